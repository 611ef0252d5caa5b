//! A finding is a condition that a rule detects at one moment: a problem without its history.

use std::fmt;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol, ServerAddress};
use quorumsql_proto::admin::Problem;
use quorumsql_topology::words;
use serde::{Deserialize, Serialize};

words! {
    /// The harm to clients, the worst first.
    Severity {
        /// Clients are not served, or the next fault will not be survived.
        Critical = "critical",
        /// Some clients are served worse, or the cluster has lost a reserve.
        Warning = "warning",
        /// No harm: something that the operator on call should know.
        Info = "info",
    }
}

words! {
    /// The kind of a problem. The words are in metrics and alert rules.
    Kind {
        NoWriter = "no_writer",
        NoServer = "no_server",
        WritesStalled = "writes_stalled",
        NodeFenced = "node_fenced",
        FailoverAlert = "failover_alert",
        WriterChanged = "writer_changed",
        DiscoveryFailing = "discovery_failing",
        ServerDown = "server_down",
        ServerShunned = "server_shunned",
        ServerOffline = "server_offline",
        ReplicaStopped = "replica_stopped",
        ReplicaLagging = "replica_lagging",
        ReplicaUnproven = "replica_unproven",
        PoolFull = "pool_full",
        CatalogUnread = "catalog_unread",
        ServerLoginsRefused = "server_logins_refused",
        ServerWarning = "server_warning",
        LoginsRefused = "logins_refused",
        PasswordUnreadable = "password_unreadable",
        StatementsFailing = "statements_failing",
        BreakerOpen = "breaker_open",
        TargetFailing = "target_failing",
        EndpointFailing = "endpoint_failing",
        IssuerFailing = "issuer_failing",
        NoQuorum = "no_quorum",
        NodeLost = "node_lost",
        NodeCutOff = "node_cut_off",
        NodeTrouble = "node_trouble",
        NodeCloned = "node_cloned",
        NodeBehind = "node_behind",
        ChecksBehind = "checks_behind",
        BootstrapIgnored = "bootstrap_ignored",
        NodeNotServing = "node_not_serving",
        LocalOverride = "local_override",
        ConfigRefused = "config_refused",
        MixedBuilds = "mixed_builds",
        UpgradePending = "upgrade_pending",
        Drill = "drill",
        CertificateExpiring = "certificate_expiring",
        CertificateRefused = "certificate_refused",
        DiskLow = "disk_low",
        DescriptorsLow = "descriptors_low",
        ClockSkew = "clock_skew",
        DnsFailing = "dns_failing",
    }
}

impl Kind {
    /// How long a finding must last to be a problem. A start, an election, a switchover and a busy
    /// pool all cause brief findings.
    pub(super) fn patience(self) -> Duration {
        Duration::from_millis(match self {
            Self::NodeNotServing | Self::NodeBehind | Self::ChecksBehind | Self::CatalogUnread => {
                9500
            }
            // The other nodes may take some seconds longer to notice a death.
            Self::NodeCutOff => 5500,
            // A single failed lookup at the default interval is no problem.
            Self::DiscoveryFailing => 6500,
            Self::ReplicaStopped
            | Self::ReplicaUnproven
            | Self::ServerShunned
            | Self::NoQuorum
            | Self::BootstrapIgnored
            | Self::PoolFull
            | Self::TargetFailing
            | Self::EndpointFailing
            | Self::IssuerFailing
            | Self::CertificateRefused
            | Self::ClockSkew => 2500,
            Self::NoWriter
            | Self::NoServer
            | Self::NodeFenced
            | Self::FailoverAlert
            | Self::ServerDown
            | Self::StatementsFailing
            | Self::PasswordUnreadable
            | Self::NodeLost => 1500,
            _ => 0,
        })
    }

    /// Whether the kind warns of future harm. These kinds belong to the check `node` of `ctl doctor`.
    pub(super) fn is_decay(self) -> bool {
        matches!(
            self,
            Self::CertificateExpiring
                | Self::CertificateRefused
                | Self::DiskLow
                | Self::DescriptorsLow
                | Self::ClockSkew
                | Self::DnsFailing
        )
    }
}

/// The subject of a problem that stands for many. It has no count, so that it is equal on all nodes.
pub(super) const MANY: &str = "Many";

/// The thing that a problem is about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Subject {
    Cluster,
    /// The host names of servers and members.
    Names,
    Node(String),
    Clients(Protocol),
    Hostgroup(Protocol, HostgroupId),
    Server(Protocol, ServerAddress),
    Pool(Protocol, HostgroupId, ServerAddress),
    /// A limit of `pgsql_pools`.
    Limit(Option<HostgroupId>, String),
    Breaker(Protocol, String),
    /// An MCP target.
    Target(String),
    /// An embedding endpoint.
    Endpoint(String),
    /// The OAuth issuer of the MCP server.
    Issuer,
}

impl Subject {
    pub(super) fn protocol(&self) -> Option<Protocol> {
        match self {
            Self::Cluster
            | Self::Names
            | Self::Node(_)
            | Self::Target(_)
            | Self::Endpoint(_)
            | Self::Issuer => None,
            Self::Limit(..) => Some(Protocol::Pgsql),
            Self::Clients(protocol)
            | Self::Hostgroup(protocol, _)
            | Self::Server(protocol, _)
            | Self::Pool(protocol, ..)
            | Self::Breaker(protocol, _) => Some(*protocol),
        }
    }

    pub(super) fn hostgroup(&self) -> Option<HostgroupId> {
        match self {
            Self::Hostgroup(_, hostgroup) | Self::Pool(_, hostgroup, _) => Some(*hostgroup),
            Self::Limit(hostgroup, _) => *hostgroup,
            _ => None,
        }
    }

    pub(super) fn server(&self) -> Option<&ServerAddress> {
        match self {
            Self::Server(_, server) | Self::Pool(_, _, server) => Some(server),
            _ => None,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("Cluster"),
            Self::Names => f.write_str("DNS"),
            Self::Node(name) => f.write_str(name),
            Self::Clients(protocol) => write!(f, "{} clients", product(*protocol)),
            Self::Hostgroup(protocol, id) => write!(f, "{} hostgroup {}", product(*protocol), id.0),
            Self::Server(_, server) => write!(f, "{server}"),
            Self::Pool(_, id, server) => write!(f, "{server} in hostgroup {}", id.0),
            Self::Limit(Some(id), name) => write!(f, "{name} in hostgroup {}", id.0),
            Self::Limit(None, name) => f.write_str(name),
            Self::Breaker(_, id) => write!(f, "Breaker {id}"),
            Self::Target(id) => write!(f, "Target {id}"),
            Self::Endpoint(id) => write!(f, "Endpoint {id}"),
            Self::Issuer => f.write_str("OAuth issuer"),
        }
    }
}

/// The name of a protocol for people.
pub(super) fn product(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Mysql => "MySQL",
        Protocol::Pgsql => "PostgreSQL",
    }
}

/// The name of a protocol in tables, variables and labels.
pub(super) fn prefix(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Mysql => "mysql",
        Protocol::Pgsql => "pgsql",
    }
}

/// Identifies a problem on all nodes, so that another problem can name it as its cause.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Cause {
    kind: String,
    protocol: String,
    subject: String,
    name: String,
}

impl Cause {
    pub(super) fn new(kind: Kind, subject: Subject) -> Self {
        Self {
            kind: kind.to_string(),
            protocol: subject.protocol().map_or("", prefix).into(),
            subject: subject.to_string(),
            name: String::new(),
        }
    }

    /// Adds the [`Finding::name`].
    pub(super) fn named(self, name: &str) -> Self {
        let name = name.into();
        Self { name, ..self }
    }

    /// The single problem that stands for many of this kind and name.
    pub(super) fn group(&self) -> Self {
        Self {
            subject: MANY.into(),
            ..self.clone()
        }
    }

    pub(super) fn of(problem: &Problem) -> Self {
        Self {
            kind: problem.kind.clone(),
            protocol: problem.protocol.clone(),
            subject: problem.subject.clone(),
            name: problem.name.clone(),
        }
    }
}

/// A condition that holds now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Finding {
    pub(super) kind: Kind,
    pub(super) severity: Severity,
    pub(super) subject: Subject,
    /// Tells findings of one kind and subject apart.
    pub(super) name: String,
    /// When the condition began, if the observations tell.
    pub(super) since_ms: Option<u64>,
    /// How long the condition holds before a rule can find it.
    pub(super) unnoticed: Duration,
    /// The condition is known not to be brief, so its kind's patience does not apply.
    pub(super) is_lasting: bool,
    pub(super) summary: String,
    pub(super) cause: String,
    /// The single remedy, in plain words.
    pub(super) action: String,
    /// The problems that would explain this finding. The finding is listed beneath the first such
    /// problem that any node has.
    pub(super) causes: Vec<Cause>,
    /// This finding's remedy is more exact than the remedy of the direct cause, and replaces that
    /// remedy.
    pub(super) fixes_cause: bool,
    /// For a finding that outlasts its last error: the number of such errors since the start.
    pub(super) total_errors: Option<u64>,
}

impl Finding {
    /// Creates a finding with empty texts.
    pub(super) fn new(kind: Kind, severity: Severity, subject: Subject) -> Self {
        Self {
            kind,
            severity,
            subject,
            name: String::new(),
            since_ms: None,
            unnoticed: Duration::ZERO,
            is_lasting: false,
            summary: String::new(),
            cause: String::new(),
            action: String::new(),
            causes: Vec::new(),
            fixes_cause: false,
            total_errors: None,
        }
    }

    /// This finding as the cause of another.
    pub(super) fn as_cause(&self) -> Cause {
        Cause::new(self.kind, self.subject.clone()).named(&self.name)
    }
}
