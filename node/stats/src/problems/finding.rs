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
    /// The kind of a problem. The words are in metrics and alert rules, and the comments are the
    /// text of `docs/reference/alerts.md`.
    Kind {
        /// Critical. A failover domain has no usable primary, or no server of a user's default
        /// hostgroup answers.
        NoWriter = "no_writer",
        /// Critical. No server answers in another hostgroup that rules or statements need. Repair
        /// or add a server.
        NoServer = "no_server",
        /// Critical. The primary answers health checks, but no writes of any node.
        WritesStalled = "writes_stalled",
        /// Critical. A node has lost the leader, and refuses writes. Take it out of the load
        /// balancer, and repair its network.
        NodeFenced = "node_fenced",
        /// A domain has a [failover alert](#failover-alerts). Critical if writes wait or two
        /// primaries serve.
        FailoverAlert = "failover_alert",
        /// Info. The primary has changed in the last 10 minutes. Rewind or rebuild a failed primary
        /// before it runs again. The alert ends sooner once that server is a replica.
        WriterChanged = "writer_changed",
        /// Warning. For 7 s, a discovery source has failed, been empty or named unusable servers.
        DiscoveryFailing = "discovery_failing",
        /// Warning. A server does not answer. Bring it back as a replica, or set `OFFLINE_HARD`.
        ServerDown = "server_down",
        /// Warning. A server is kept out of use.
        ServerShunned = "server_shunned",
        /// Info. An operator has set a server offline, quarantined it, or put it into maintenance
        /// mode.
        ServerOffline = "server_offline",
        /// Warning. A replica does not receive or does not apply changes. Read its status and its
        /// log.
        ReplicaStopped = "replica_stopped",
        /// Warning. The lag is above `max_replication_lag`, or above 10 s without that limit. Look
        /// for large transactions, long queries or a slow disk. Give a deliberately delayed replica
        /// a limit above its delay.
        ReplicaLagging = "replica_lagging",
        /// Warning, or info if the servers have no positions. In the last minute, reads have needed
        /// a replica whose [position proves nothing](docs/configure/read-write-split.md#what-the-servers-need).
        ReplicaUnproven = "replica_unproven",
        /// Warning. Clients queue at a server's `max_connections` or at a limit of `pgsql_pools`.
        /// Critical if the queue stands still or clients time out. Find the sessions in
        /// `stats_*_connection_holders`, or raise the limit.
        PoolFull = "pool_full",
        /// Warning. A node has more connections to a MySQL server than `max_connections`, because
        /// sessions are pinned by code whose effects it may not read. Run the `GRANT` that it names.
        PoolExceeded = "pool_exceeded",
        /// Warning. Statements have waited for a lock for 5 s; critical from 10 statements, and info
        /// for fewer that wait for advisory locks. The alert names
        /// [the blocker](docs/operate/monitoring.md#statements-wait-for-a-lock).
        LockWaits = "lock_waits",
        /// Warning. Ten statements of a node have been on one server for a minute, and wait for no
        /// lock. Or three have for 10 s, and the server's lock waits cannot be read.
        StatementsHanging = "statements_hanging",
        /// Warning. For 10 s, the node could not read the triggers, views and functions of a
        /// running server. Connections are reset between clients, and writes may wait.
        CatalogUnread = "catalog_unread",
        /// Warning. No account is certain to see all triggers and views. Connections are reset between
        /// clients, and a client can lose what such code has left. Run the `GRANT` that it names.
        GrantMissing = "grant_missing",
        /// Warning. A server refuses a node's login. Critical at 3 refusals without a success.
        ServerLoginsRefused = "server_logins_refused",
        /// Warning. Within the last hour, PostgreSQL has sent a warning at an account's latest
        /// login, such as that its password will expire.
        ServerWarning = "server_warning",
        /// Warning. A node has refused 3 logins, or one because of a connection limit. Critical at
        /// 3 refusals because of a limit.
        LoginsRefused = "logins_refused",
        /// Critical. A password's file or program gives no password.
        PasswordUnreadable = "password_unreadable",
        /// Statements fail with [outage errors, or many are rejected](#classes-of-errors). Read the
        /// errors in `stats_*_errors`.
        StatementsFailing = "statements_failing",
        /// Warning. A circuit breaker refuses statements. Relieve the hostgroup that
        /// `stats_workload_breakers` names.
        BreakerOpen = "breaker_open",
        /// Warning. For 6 s, a node has refused all MCP calls: it has no quorum, cannot write its
        /// audit, cannot open the port, or its `ai-worker` has ended.
        McpDown = "mcp_down",
        /// Warning. Logins to an MCP target fail.
        TargetFailing = "target_failing",
        /// Warning. An embedding endpoint gives no usable vectors.
        EndpointFailing = "endpoint_failing",
        /// Warning. The OAuth issuer's keys cannot be fetched.
        IssuerFailing = "issuer_failing",
        /// Critical. A node finds no leader, so there is no failover and no change of the
        /// configuration. [Bring a majority back](docs/operate/backup.md#lost-majority).
        NoQuorum = "no_quorum",
        /// Warning. A node has been silent for 3 s.
        NodeLost = "node_lost",
        /// Warning, or critical without a quorum. For 6 s, a node has not reached a server that
        /// other nodes reach. Repair the node's network.
        NodeCutOff = "node_cut_off",
        /// Critical. A node has left Raft, waits for its disk, was reverted to a snapshot, has
        /// diverged tables or an invalid row, or cannot bind its `*-interfaces`.
        NodeTrouble = "node_trouble",
        /// Critical. Two processes claim to be one member. Stop the clone.
        NodeCloned = "node_cloned",
        /// Warning. For 10 s, a member has been behind the leader without advancing.
        NodeBehind = "node_behind",
        /// Warning. For 10 s, a node's health checks have taken all the time of their thread. That
        /// node counts no timeout against a server, so it misses a server that falls silent.
        ChecksBehind = "checks_behind",
        /// Warning. The `name` or `advertise` in a node's configuration file differs from the
        /// cluster's record, which stays in force. Undo the edit, or replace the node.
        BootstrapIgnored = "bootstrap_ignored",
        /// Warning. A node has been starting, paused or draining for 10 s.
        NodeNotServing = "node_not_serving",
        /// Warning. A node has a [local override](docs/operate/backup.md#local-overrides). Make the
        /// change for the cluster, and drop the override.
        LocalOverride = "local_override",
        /// Warning. The file of `quorumsql run FILE` was refused. Or one applied file was refused 3
        /// times in a row, as when the Helm chart keeps trying a faulty `config`.
        ConfigRefused = "config_refused",
        /// Info. The nodes run different builds.
        MixedBuilds = "mixed_builds",
        /// Info. An upgrade of the nodes is not finalized.
        UpgradePending = "upgrade_pending",
        /// Info. The cluster was restored with `--drill`.
        Drill = "drill",
        /// Warning. A node's certificate, chain or CA has under 21 days left. Critical under a day.
        /// The certificates of database servers and clients are not watched.
        CertificateExpiring = "certificate_expiring",
        /// Warning. Changed TLS files cannot be used, so the node keeps the former ones. Correct
        /// the files.
        CertificateRefused = "certificate_refused",
        /// Warning. The data directory's disk has under 10 % and under 5 GiB free. Critical without
        /// a free inode, or below the size of `state.db` plus 8 MiB.
        DiskLow = "disk_low",
        /// Warning. The limit of open files is too low, or 85 % of it is used. Critical at 97 %.
        /// Raise `LimitNOFILE`.
        DescriptorsLow = "descriptors_low",
        /// Warning. A node's clock is over 2 s from the median.
        ClockSkew = "clock_skew",
        /// Warning. The name of a server or member repeatedly fails to resolve.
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
            // A node that starts has yet to hear from a quorum.
            Self::McpDown => 5500,
            // A single failed lookup at the default interval is no problem.
            Self::DiscoveryFailing => 6500,
            Self::ReplicaStopped
            | Self::ReplicaUnproven
            | Self::ServerShunned
            | Self::NoQuorum
            | Self::BootstrapIgnored
            | Self::PoolFull
            | Self::LockWaits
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
