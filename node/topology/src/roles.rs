//! The cluster's decisions about a domain: the rows of `failover_state`, `failover_roles` and
//! `failover_downtimes`.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_types::ServerAddress;

use super::cutover::Cutover;
use super::promotion::Promotion;
use super::promotion::rebuild::{Orders, Stage};
use super::{Domain, DomainMember, Position, ServerFacts, words};

/// The committed state of one domain. The default is a domain about which nothing has been decided.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DomainState {
    /// The number of decisions so far. A decision that was made on an older version is refused.
    pub role_version: u64,
    /// Whether the domain has a writer.
    pub phase: Phase,
    /// An operator has frozen the domain, so nothing changes automatically.
    pub frozen: bool,
    /// `failover-openings_max` is used up, so no other server becomes the writer automatically.
    pub blocked: bool,
    /// PostgreSQL's system identifier, Galera's state UUID, or the group's name.
    pub identity: Option<String>,
    /// The highest timeline of a PostgreSQL writer of this domain; 0 = none yet.
    pub highest_timeline: u32,
    /// The position of a lost writer, if one was recorded since a writer was last opened.
    pub last_position: Option<Position>,
    /// The role of each server. A member without an entry is new, and an entry may outlive its
    /// member.
    pub roles: BTreeMap<ServerAddress, Assignment>,
    /// For each entry of `roles`, the identity of a quarantined server, or an empty text. There are
    /// no entries before the cluster can store them.
    pub identities: BTreeMap<ServerAddress, String>,
    /// Servers in a downtime.
    pub downtimes: BTreeSet<ServerAddress>,
    /// The executor's state; the default unless the domain is managed.
    pub promotion: Promotion,
    /// The orders to rebuild servers.
    pub rebuilds: Orders,
    /// The cutover that has work left.
    pub cutover: Option<Cutover>,
    /// The number of cutovers that have changed the OIDs of types, and so ended all sessions.
    pub type_changes: u64,
}

impl DomainState {
    /// The servers that have the writer role.
    pub fn writers(&self) -> impl Iterator<Item = &ServerAddress> {
        self.roles
            .iter()
            .filter(|(_, assignment)| assignment.role == Role::Writer)
            .map(|(address, _)| address)
    }

    /// Whether the host of `server` is about to replace the server's data, or is doing so.
    pub fn is_copying(&self, server: &ServerAddress) -> bool {
        self.rebuilds
            .get(server)
            .is_some_and(|order| order.stage == Stage::Copy)
    }

    /// Whether `server` is out of use for a rebuild, or its new copy has not been in use yet.
    pub fn is_rebuilding(&self, server: &ServerAddress) -> bool {
        let stage = self.rebuilds.get(server).map(|order| order.stage);
        matches!(stage, Some(Stage::Copy | Stage::Start))
    }

    /// Whether any member has a role. A domain whose servers were all replaced starts anew.
    pub fn is_decided(&self, domain: &Domain) -> bool {
        domain
            .members
            .iter()
            .any(|member| self.roles.contains_key(&member.address))
    }

    /// Whether only the executor may move the writer role. The rules of unmanaged domains still
    /// choose the first writer, and the writer after a restore or after the last writer was
    /// quarantined or deleted.
    pub fn is_managed(&self, domain: &Domain) -> bool {
        let has_writer = self.phase == Phase::Open
            && self.writers().any(|writer| domain.member(writer).is_some());
        domain.is_managed() && (has_writer || self.promotion.step.is_some())
    }

    /// The cluster identity and the timeline against which members are checked.
    pub fn lineage(&self, domain: &Domain) -> (Option<&str>, u32) {
        if self.is_decided(domain) && !domain.has_independent_writers() {
            (self.identity.as_deref(), self.highest_timeline)
        } else {
            (None, 0)
        }
    }

    /// The role of a member. A new member reads if an operator has put it into the reader
    /// hostgroup, and is excluded otherwise.
    pub fn assignment(&self, domain: &Domain, member: &DomainMember) -> Assignment {
        match self.roles.get(&member.address) {
            Some(assignment) => *assignment,
            None if member.hostgroup == domain.reader && !member.is_discovered => {
                Assignment::new(Role::Reader, Reason::Configured)
            }
            None => Assignment::new(Role::Excluded, Reason::New),
        }
    }
}

/// The role of one server, with the reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
pub struct Assignment {
    /// The server's role.
    pub role: Role,
    /// The reason for the role.
    pub reason: Reason,
    /// The server's data may differ from the writer's, so the server is not promoted, even if no
    /// other server is writable.
    pub latched: bool,
}

impl Assignment {
    /// An assignment that is not latched.
    pub const fn new(role: Role, reason: Reason) -> Self {
        Self {
            role,
            reason,
            latched: false,
        }
    }

    /// Whether a server with this role and these last `facts` has been a primary since it was last
    /// seen replicating. Such a server may have data that the writer lacks.
    pub fn was_primary(self, facts: Option<&ServerFacts>) -> bool {
        use Reason::{Diverged, StaleTimeline, TwoWritable, WriterDown, WriterReadOnly};
        if facts.is_some_and(ServerFacts::has_shared_storage) {
            return false;
        }
        self.role == Role::Writer
            || matches!(
                self.reason,
                WriterDown | WriterReadOnly | StaleTimeline | TwoWritable | Diverged
            )
            || facts.is_some_and(|facts| facts.read_only() == Some(false))
    }

    /// A quarantine that bars the server from the writer role until the latch is lifted.
    pub const fn latched(reason: Reason) -> Self {
        Self {
            role: Role::Quarantined,
            reason,
            latched: true,
        }
    }
}

words! {
    /// Whether a domain takes writes.
    #[derive(Default)]
    Phase {
        Open = "open",
        #[default]
        Closed = "closed",
        /// The old writer is closed. The new writer is opened once every node has applied the close
        /// or lost its route lease.
        Moving = "moving",
    }
}

words! {
    /// The use that the cluster makes of a server.
    Role {
        Writer = "writer",
        /// The server could write, but there are enough writers.
        Backup = "backup",
        Reader = "reader",
        /// Out of use until the server's fault is over.
        Offline = "offline",
        /// Out of use because the server's data may differ from the writer's.
        Quarantined = "quarantined",
        /// Out of use until the server has passed its checks.
        Excluded = "excluded",
    }
}

impl Role {
    /// Whether a server in this role gets traffic.
    pub const fn serves(self) -> bool {
        matches!(self, Self::Writer | Self::Backup | Self::Reader)
    }
}

words! {
    /// Why a server has its role, or why a decision was made.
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
        QueueTooLong = "queue_too_long",
        SurplusWriter = "surplus_writer",
        FailBack = "fail_back",
        LastResort = "last_resort",
        Operator = "operator",
        Switchover = "switchover",
        New = "new",
        Downtime = "downtime",
        Starting = "starting",
        /// The executor has made the server the primary.
        Promoted = "promoted",
        /// A promotion was abandoned, and the old writer has the role again.
        WentBack = "went_back",
        /// The executor keeps the domain protected.
        Upkeep = "upkeep",
        Cutover = "cutover",
        Collation = "collation",
    }
}

impl Reason {
    /// The reason as a clause about the server.
    pub const fn explanation(self) -> &'static str {
        match self {
            Self::Configured => "the configuration says so",
            Self::FollowDatabase => "its own state fits the role",
            Self::WriterDown => "it went down as the primary",
            Self::Down => "it is down",
            Self::WriterReadOnly => "it became read-only as the primary",
            Self::NotPrimaryComponent => "it is not in the primary component",
            Self::NotViable => "it is not ONLINE in a group that has a majority",
            Self::StaleView => "it reports a membership that the other members have left behind",
            Self::StaleTimeline => "it is a primary on an older timeline than the last one in use",
            Self::StaleData => "it lacks transactions that the last primary had",
            Self::WrongCluster => {
                "it belongs to another cluster (its system identifier, state UUID or group name differs)"
            }
            Self::TwoWritable => "it was found writable while another server was the primary",
            Self::TwoComponents => "the members do not agree on one primary component",
            Self::Diverged => {
                "it has not been seen to apply the primary's changes, so its data may differ"
            }
            Self::Inconsistent => "it is a secondary, but writable",
            Self::Desynced => "it is desynced",
            Self::Donor => "it is a donor",
            Self::RejectsQueries => "it rejects queries",
            Self::Maintenance => "it is in maintenance",
            Self::QueueTooLong => "its receive queue grew beyond max_transactions_behind",
            Self::SurplusWriter => {
                "it could write, but comes after the primary (incumbent, promotion_rule, segment, weight, address)"
            }
            Self::FailBack => "a better candidate is back",
            Self::LastResort => "it is desynced, a donor or behind, but no better member is left",
            Self::Operator => "an operator asked for it",
            Self::Switchover => "an operator asked for a switchover",
            Self::New => "its health has not been checked yet",
            Self::Downtime => "it is in maintenance mode (downtime)",
            Self::Starting => "it is starting, joining or shutting down",
            Self::Promoted => "it was promoted",
            Self::WentBack => "it was the primary, and its replacement was given up",
            Self::Upkeep => "the replicas that confirm commits have changed",
            Self::Cutover => "an operator asked for a cutover",
            Self::Collation => {
                "it sorts text in another order than its indexes, so its reads could miss rows"
            }
        }
    }
}
