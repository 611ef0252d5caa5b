//! What the cluster has decided about a domain: the rows of `failover_state`, `failover_roles` and `failover_downtimes`.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_dataplane::config::ServerAddress;

use super::words;

/// The committed state of one domain. The default is a domain about which nothing has been decided.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DomainState {
    pub(crate) role_version: u64,
    pub(crate) phase: Phase,
    /// By an operator: nothing changes automatically.
    pub(crate) frozen: bool,
    /// The opening budget is used up: no other server is opened automatically.
    pub(crate) blocked: bool,
    /// PostgreSQL's system identifier, Galera's state UUID, or the group's name.
    pub(crate) identity: Option<String>,
    /// The highest timeline of a PostgreSQL writer of this domain; 0 = none yet.
    pub(crate) highest_timeline: u32,
    /// A member without an entry is new. An entry may outlive its member.
    pub(crate) roles: BTreeMap<ServerAddress, Assignment>,
    /// Servers in a downtime.
    pub(crate) downtimes: BTreeSet<ServerAddress>,
}

impl DomainState {
    /// The servers that have the writer role.
    pub(crate) fn writers(&self) -> impl Iterator<Item = &ServerAddress> {
        self.roles.iter().filter(|(_, assignment)| assignment.role == Role::Writer).map(|(address, _)| address)
    }
}

/// The role of one server and why it has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
pub(crate) struct Assignment {
    pub(crate) role: Role,
    pub(crate) reason: Reason,
    /// A latched server is not promoted, even if it is the only writable one.
    pub(crate) latched: bool,
}

impl Assignment {
    /// One that is not latched.
    pub(crate) const fn new(role: Role, reason: Reason) -> Self {
        Self { role, reason, latched: false }
    }

    /// A latched quarantine.
    pub(crate) const fn latched(reason: Reason) -> Self {
        Self { role: Role::Quarantined, reason, latched: true }
    }
}

words! {
    /// Whether a domain takes writes.
    #[derive(Default)]
    Phase {
        Open = "open",
        #[default]
        Closed = "closed",
        /// The old writer is closed; the new one is opened when every node knows that or has lost its route lease.
        Moving = "moving",
    }
}

words! {
    /// What a server is used for.
    Role {
        Writer = "writer",
        /// Could write, but there are enough writers.
        Backup = "backup",
        Reader = "reader",
        /// Out of use until its fault is over.
        Offline = "offline",
        /// Out of use because its data may differ from the writer's.
        Quarantined = "quarantined",
        /// Not judged yet.
        Excluded = "excluded",
    }
}

words! {
    /// Why a server has its role, or why a decision was made (monitoring-and-failover.md E5.7).
    Reason {
        Configured = "configured",
        FollowDatabase = "follow_database",
        WriterDown = "writer_down",
        /// A server that was not the writer is down.
        Down = "down",
        WriterReadOnly = "writer_read_only",
        NotPrimaryComponent = "not_primary_component",
        NotViable = "not_viable",
        StaleView = "stale_view",
        StaleTimeline = "stale_timeline",
        StaleData = "stale_data",
        WrongCluster = "wrong_cluster",
        TwoWritable = "two_writable",
        TwoComponents = "two_components",
        Diverged = "diverged",
        Inconsistent = "inconsistent",
        Desynced = "desynced",
        Donor = "donor",
        RejectsQueries = "rejects_queries",
        Maintenance = "maintenance",
        Lagging = "lagging",
        QueueTooLong = "queue_too_long",
        SurplusWriter = "surplus_writer",
        FailBack = "fail_back",
        LastResort = "last_resort",
        Operator = "operator",
        Switchover = "switchover",
        New = "new",
        Downtime = "downtime",
        Starting = "starting",
    }
}
