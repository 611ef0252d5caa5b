//! What operators ask of the holder (monitoring-and-failover.md E10). Requests and replies travel between nodes as JSON.

mod change;
mod report;

use quorumsql_proto::admin::{Alert, Plan, ServerVerdict};
use serde::{Deserialize, Serialize};

pub(crate) use self::change::{Action, ChangeOrder, Options, committed_plan};
pub(crate) use self::report::{alerts, plan_header};
use super::holder::Holder;
use super::turn::CommitError;
use super::view::View;

/// Domains are named as they are displayed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Alerts(Vec<String>),
    Verdicts(Vec<String>),
    Evaluate(Vec<String>),
    Change(String, ChangeOrder),
}

pub(crate) type Reply = Result<Outcome, CommandError>;

/// What a request gives.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// For each domain of the request.
    Alerts(Vec<Vec<Alert>>),
    Verdicts(Vec<ServerVerdict>),
    /// Nothing was committed.
    Plans(Vec<Plan>),
    /// The id of the decision, whose row tells the rest.
    Committed(String),
}

/// Why a command was not carried out. Only after `Unknown` it may have been.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum CommandError {
    /// Its arguments make no sense.
    #[error("{0}")]
    Invalid(String),
    /// There is no such domain, server or decision.
    #[error("{0}")]
    NotFound(String),
    /// The state of the domain does not allow it.
    #[error("{reason}: {text}")]
    Refused { reason: String, text: String },
    /// Somebody else has changed the roles.
    #[error("{0}")]
    Conflict(String),
    /// There is no holder.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Unknown(String),
}

impl CommandError {
    /// The same error with `note` behind its text.
    pub(crate) fn with_note(mut self, note: &str) -> Self {
        use CommandError::{Conflict, Invalid, NotFound, Refused, Unavailable, Unknown};
        let (Invalid(text) | NotFound(text) | Refused { text, .. } | Conflict(text) | Unavailable(text) | Unknown(text)) = &mut self;
        *text = format!("{text} ({note})");
        self
    }
}

impl From<CommitError> for CommandError {
    fn from(error: CommitError) -> Self {
        let text = error.to_string();
        match error {
            CommitError::NotHolder => Self::Unavailable("the failover lock is changing hands, or the quorum is lost; try again".into()),
            CommitError::NoDomain => Self::NotFound(text),
            CommitError::Fenced | CommitError::VersionConflict => Self::Conflict(text),
            CommitError::Frozen | CommitError::Blocked | CommitError::Refused(_) => Self::Refused { reason: "refused".into(), text },
            CommitError::Unknown => Self::Unknown(text),
        }
    }
}

/// Answers `request` on the holder.
pub(super) async fn carry_out(holder: &Holder, request: Request) -> Reply {
    // The asking node may have put a LOAD in force before the holder has.
    let effective = holder.node.runtime.current().await;
    let id = |name: &String| effective.committed.domains.iter().map(|domain| domain.id).find(|id| id.to_string() == *name);
    let views =
        |names: &[String]| names.iter().map(|name| holder.view(id(name)?)).collect::<Option<Vec<View>>>().ok_or(CommitError::NoDomain);
    Ok(match request {
        Request::Alerts(domains) => Outcome::Alerts(views(&domains)?.iter().map(alerts).collect()),
        Request::Verdicts(domains) => {
            let cluster = holder.node.consensus.status();
            Outcome::Verdicts(views(&domains)?.iter().flat_map(|view| report::verdicts(view, &cluster)).collect())
        }
        Request::Evaluate(domains) => Outcome::Plans(views(&domains)?.iter().map(report::evaluation).collect()),
        Request::Change(domain, order) => change::carry_out(holder.turn(id(&domain).ok_or(CommitError::NoDomain)?).await?, &order).await?,
    })
}
