//! The operators' requests to the leader. Requests and replies travel between nodes as JSON.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_proto::admin::{Alert, CutoverFinding, Plan, ServerVerdict, UpgradeFacts};
use quorumsql_topology::cutover::{Cause, Failure};
use quorumsql_topology::promotion::Leftover;
use quorumsql_topology::promotion::rebuild::{Event, StandbyHistory};
use serde::{Deserialize, Serialize};

/// A request to the leader. Domains are identified by their display names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum HolderRequest {
    /// Asks for the alerts alone. `Evaluate` includes the alerts too.
    Alerts(Vec<String>),
    Verdicts(Vec<String>),
    /// Asks for the diagnoses of broken replicas.
    Faults(Vec<String>),
    Evaluate(Vec<String>),
    /// Repeats the logins and checks of a domain's rehearsal.
    Verify(String),
    /// Checks a cutover to `server`.
    CheckCutover {
        domain: String,
        server: String,
        /// With `COMPARE`: a key that stays equal while the node asks for the result.
        comparison: Option<String>,
    },
    /// Examines a domain's serving side for the scripts of an upgrade.
    DescribeUpgrade(String),
    Change(String, ChangeOrder),
}

/// A change that an operator can request. Servers are given as `host:port`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Switchover {
        server: String,
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        accept: BTreeSet<Leftover>,
    },
    Promote {
        server: String,
        force: bool,
        /// Counts if the primary works, so that the promotion is a switchover.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        accept: BTreeSet<Leftover>,
    },
    Freeze {
        duration_s: Option<u32>,
    },
    Unfreeze,
    Acknowledge,
    /// The part of `Acknowledge` that concerns the alert `ineffective`. Only a leader that has
    /// raised the alert gets this action.
    Retry,
    Quarantine {
        server: String,
    },
    Release {
        server: String,
    },
    Downtime {
        server: String,
        duration_s: u32,
    },
    EndDowntime {
        server: String,
    },
    AcceptIdentity,
    TakeOver,
    Abort,
    Cutover {
        server: String,
        accept: BTreeSet<Cause>,
    },
    Rebuild {
        server: String,
        discard: bool,
    },
    ReportRebuild {
        server: String,
        report: HostReport,
    },
}

impl Action {
    /// The server that the action concerns.
    pub(crate) fn server(&self) -> Option<&str> {
        match self {
            Self::Switchover { server, .. }
            | Self::Cutover { server, .. }
            | Self::Promote { server, .. }
            | Self::Quarantine { server }
            | Self::Release { server }
            | Self::Rebuild { server, .. }
            | Self::ReportRebuild { server, .. }
            | Self::Downtime { server, .. }
            | Self::EndDowntime { server } => Some(server),
            Self::Freeze { .. }
            | Self::Unfreeze
            | Self::Acknowledge
            | Self::Retry
            | Self::AcceptIdentity
            | Self::TakeOver
            | Self::Abort => None,
        }
    }
}

/// A host's report, as the node that has received it passes it on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct HostReport {
    pub(crate) id: u64,
    pub(crate) event: Option<Event>,
    pub(crate) progress: String,
    pub(crate) has_stopped: bool,
    pub(crate) has_written: bool,
    /// The role version at which the server's standing was `replaced`.
    pub(crate) replaced_at: Option<u64>,
    #[serde(default)]
    pub(crate) history: Option<StandbyHistory>,
}

/// The options that every change takes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Options {
    /// The reason that the operator gave.
    pub(crate) reason: String,
    pub(crate) dry_run: bool,
    pub(crate) expected_role_version: Option<u64>,
}

impl Options {
    /// Fails if the operator expects another role version.
    pub(crate) fn check_version(&self, role_version: u64) -> Result<(), CommandError> {
        match self.expected_role_version {
            Some(expected) if expected != role_version => Err(CommandError::Conflict(format!(
                "version_conflict: the role version is {role_version}, not {expected}; SHOW FAILOVER HISTORY says what has changed"
            ))),
            _ => Ok(()),
        }
    }
}

/// A change with its author.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ChangeOrder {
    pub(crate) action: Action,
    pub(crate) options: Options,
    pub(crate) user: String,
    pub(crate) address: String,
    /// Makes retries safe: requests with the same user, id and action are carried out once.
    pub(crate) request_id: String,
}

pub(crate) type Reply = Result<Outcome, CommandError>;

/// The result of a request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The alerts of each domain in the request.
    Alerts(Vec<Vec<Alert>>),
    Verdicts(Vec<ServerVerdict>),
    /// The word for the fault of each broken replica, by `host:port`.
    Faults(BTreeMap<String, String>),
    Findings(Vec<CutoverFinding>),
    Upgrade(Box<UpgradeFacts>),
    /// A comparison still runs, and ends unless the node asks again.
    Pending,
    /// Plans that were not committed.
    Plans(Vec<Plan>),
    /// The id of the committed decision, whose row has the details.
    Committed(String),
}

/// Why a command failed. Only after `Unknown` may the command have been carried out.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum CommandError {
    /// The arguments are invalid.
    #[error("{0}")]
    Invalid(String),
    /// There is no such domain, server or decision.
    #[error("{0}")]
    NotFound(String),
    /// The state of the domain does not allow the command.
    #[error("{reason}: {text}")]
    Refused {
        /// The obstacle, as a word for programs.
        reason: String,
        /// The obstacle and the remedy, for the operator.
        text: String,
    },
    /// Somebody else has changed the roles.
    #[error("{0}")]
    Conflict(String),
    /// No leader is available.
    #[error("{0}")]
    Unavailable(String),
    /// The command may or may not have been carried out.
    #[error("{0}")]
    Unknown(String),
}

impl From<Failure> for CommandError {
    fn from(Failure { cause, text }: Failure) -> Self {
        Self::Refused {
            reason: cause.to_string(),
            text,
        }
    }
}

impl CommandError {
    /// Appends `note` to the error's text.
    pub(crate) fn with_note(mut self, note: &str) -> Self {
        use CommandError::{Conflict, Invalid, NotFound, Refused, Unavailable, Unknown};
        let (Invalid(text)
        | NotFound(text)
        | Refused { text, .. }
        | Conflict(text)
        | Unavailable(text)
        | Unknown(text)) = &mut self;
        *text = format!("{text} ({note})");
        self
    }
}
