//! A domain: the hostgroups and servers among which one writer role moves, and the policy for it.

use std::fmt;
use std::time::Duration;

use quorumsql_types::{HostgroupId, Protocol, ServerAddress};

use super::discovery::Aurora;
use super::{ServerFacts, ServerId, words};

/// The name of a domain. Displayed as `mysql hostgroup 10`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DomainId {
    /// Each protocol has its own hostgroup numbers.
    pub protocol: Protocol,
    /// `writer_hostgroup`.
    pub writer: HostgroupId,
}

impl DomainId {
    /// The name as `FAILOVER` commands take it on either admin port: `MYSQL HOSTGROUP 10`.
    pub fn in_sql(self) -> String {
        self.to_string().to_uppercase()
    }

    /// What to do for a managed domain that has no open writer and no promotion under way, as
    /// after a restore. No record then tells which replica has every acknowledged write.
    pub fn advice_without_writer(self) -> String {
        format!(
            "start the primary if it can return, and do not change replication by hand. If it is \
             lost or stays read-only, the cluster promotes nothing by itself: make sure that no \
             server takes writes, and run FAILOVER PROMOTE 'HOST:PORT' IN {} FORCE for the most \
             advanced server, which loses the writes that it lacks",
            self.in_sql()
        )
    }

    /// The id that is displayed as `name`.
    pub fn named(name: &str) -> Option<Self> {
        let (protocol, writer) = name.split_once(" hostgroup ")?;
        Self::of_columns(protocol, writer.parse().ok()?)
    }

    /// The id in the columns `protocol` and `writer_hostgroup`.
    pub fn of_columns(protocol: &str, writer: u32) -> Option<Self> {
        let protocol = match protocol {
            "mysql" => Protocol::Mysql,
            "pgsql" => Protocol::Pgsql,
            _ => return None,
        };
        let writer = HostgroupId(writer);
        Some(Self { protocol, writer })
    }

    /// The column `protocol`: `mysql` or `pgsql`.
    pub const fn protocol_name(self) -> &'static str {
        match self.protocol {
            Protocol::Mysql => "mysql",
            Protocol::Pgsql => "pgsql",
        }
    }
}

impl fmt::Display for DomainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} hostgroup {}", self.protocol_name(), self.writer.0)
    }
}

/// An active row of `*_replication_hostgroups`, `mysql_galera_hostgroups`,
/// `mysql_group_replication_hostgroups` or `mysql_aws_aurora_hostgroups`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Domain {
    /// The protocol and the writer hostgroup.
    pub id: DomainId,
    /// `reader_hostgroup`.
    pub reader: HostgroupId,
    /// The kind of replication.
    pub kind: DomainKind,
    /// The rules for choosing the writer.
    pub policy: Policy,
    /// Every server with a row in any of the domain's hostgroups, listed once and ordered by
    /// address.
    pub members: Vec<DomainMember>,
    /// Set for a row of `mysql_aws_aurora_hostgroups`.
    pub aurora: Option<Aurora>,
    /// Whether a discovery source adds and removes members.
    pub is_discovered: bool,
}

impl Domain {
    /// The domain's hostgroups in the order writer, backup, reader, offline.
    pub fn hostgroups(&self) -> Vec<HostgroupId> {
        match self.kind.group() {
            Some(group) => vec![self.id.writer, group.backup, self.reader, group.offline],
            None => vec![self.id.writer, self.reader],
        }
    }

    /// The members, as the ids that the monitor uses.
    pub fn servers(&self) -> impl Iterator<Item = ServerId> {
        self.members
            .iter()
            .map(|member| (self.id.protocol, member.address.clone()))
    }

    /// The member with this address.
    pub fn member(&self, address: &ServerAddress) -> Option<&DomainMember> {
        self.members
            .binary_search_by(|member| member.address.cmp(address))
            .ok()
            .map(|at| &self.members[at])
    }

    /// Whether the cluster promotes replicas in this domain. LOAD refuses `executor = 'managed'`
    /// for groups and for `writers=many`.
    pub fn is_managed(&self) -> bool {
        self.policy.executor == Executor::Managed
            && self.kind.group().is_none()
            && self.policy.writers == Writers::Single
    }

    /// Whether commits should be confirmed from outside the writer's zone.
    pub fn has_zones(&self) -> bool {
        self.policy.confirm_from == ConfirmFrom::OtherSegment
    }

    /// The configured `segment` of a member.
    pub fn zone(&self, server: &ServerAddress) -> Option<u32> {
        self.member(server)?.segment
    }

    /// Whether `server` shares the zone of `primary`, and so should not confirm its commits.
    pub fn is_beside(&self, server: &ServerAddress, primary: &ServerAddress) -> bool {
        self.has_zones() && self.zone(server) == self.zone(primary)
    }

    /// Whether a member has `promotion_rule = 'must_not'`.
    pub fn never_promotes(&self, server: &ServerAddress) -> bool {
        self.member(server)
            .is_some_and(|member| member.rule == PromotionRule::MustNot)
    }

    /// Whether a member that reports `facts` reads the writer's storage, and so cannot have
    /// diverged. Never true in a managed domain, because the executor handles only servers that
    /// replicate.
    pub fn shares_storage(&self, facts: Option<&ServerFacts>) -> bool {
        let is_configured = self.kind == DomainKind::Pair(CheckType::InnodbReadOnly);
        !self.is_managed() && (is_configured || facts.is_some_and(ServerFacts::has_shared_storage))
    }

    /// Whether the domain is a pair with `writers=many`, whose servers are not compared with each
    /// other.
    pub fn has_independent_writers(&self) -> bool {
        self.kind.group().is_none() && self.policy.writers == Writers::Many
    }
}

/// How the servers of a domain replicate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DomainKind {
    /// Asynchronous replication of MySQL, MariaDB or PostgreSQL.
    Pair(CheckType),
    /// A Galera cluster.
    Galera(Group),
    /// A MySQL replication group.
    GroupReplication(Group),
}

impl DomainKind {
    /// The column `kind` of `failover_state`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pair(_) => "replication",
            Self::Galera(_) => "galera",
            Self::GroupReplication(_) => "group_replication",
        }
    }

    /// Whether a reader must have a replication source. Readers on shared storage have none; such a
    /// domain has a writer without a position, or checks `innodb_read_only`.
    pub const fn needs_source(self, writer_has_position: bool) -> bool {
        writer_has_position
            && matches!(
                self,
                Self::Pair(CheckType::ReadOnly | CheckType::SuperReadOnly)
            )
    }

    /// The advice for bringing back a member that is down, as an instruction in lower case. A
    /// former primary must not simply be started, because it would take writes beside its
    /// successor.
    pub const fn way_back(self, was_primary: bool) -> &'static str {
        match self {
            Self::Pair(CheckType::InnodbReadOnly) => {
                "bring it back as a reader of the shared storage, or correct or delete its row"
            }
            Self::Pair(_) if was_primary => {
                "keep this former primary down until it is rewound or rebuilt as a read-only replica of the new primary, or delete its row"
            }
            Self::Pair(_) => {
                "bring it back as a read-only replica of the primary, or correct or delete its row"
            }
            Self::Galera(_) | Self::GroupReplication(_) => {
                "let it rejoin the running members without a bootstrap, or correct or delete its row"
            }
        }
    }

    /// The settings of a Galera cluster or a replication group.
    pub const fn group(self) -> Option<Group> {
        match self {
            Self::Pair(_) => None,
            Self::Galera(group) | Self::GroupReplication(group) => Some(group),
        }
    }
}

words! {
    /// The variable that tells writers from readers in a pair.
    CheckType {
        /// On PostgreSQL, the check is `pg_is_in_recovery()`.
        ReadOnly = "read_only",
        InnodbReadOnly = "innodb_read_only",
        SuperReadOnly = "super_read_only",
        Either = "read_only|innodb_read_only",
        Both = "read_only&innodb_read_only",
    }
}

/// The columns that only `mysql_galera_hostgroups` and `mysql_group_replication_hostgroups` have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Group {
    /// `backup_writer_hostgroup`.
    pub backup: HostgroupId,
    /// `offline_hostgroup`.
    pub offline: HostgroupId,
    /// How many members may be writers at once.
    pub max_writers: usize,
    /// `writer_is_also_reader`.
    pub readers: Readers,
    /// The longest queue that a member may have; 0 disables the check.
    pub max_transactions_behind: u64,
}

words! {
    /// `writer_is_also_reader`: the servers in the reader hostgroup besides the read-only servers.
    Readers {
        ReadOnly = "0",
        All = "1",
        Backups = "2",
    }
}

/// A server of a domain, with its row of `failover_servers`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DomainMember {
    /// Host and port.
    pub address: ServerAddress,
    /// The first of the domain's hostgroups in which the server has a row.
    pub hostgroup: HostgroupId,
    /// The row that the server would use as a writer is OFFLINE_SOFT or OFFLINE_HARD.
    pub disabled: bool,
    /// The operator's preference for this server as the writer.
    pub rule: PromotionRule,
    /// `promotion_weight`, or else the weight of the server's row.
    pub weight: u32,
    /// The zone, or the Galera segment; `None` uses the segment that the server reports.
    pub segment: Option<u32>,
    /// `max_replication_lag` of the server's row. With Galera, a desynced server stays in use while
    /// its receive queue is below this value.
    pub max_lag: u64,
    /// Discovery has added the row, so no operator has vouched for the server's data.
    pub is_discovered: bool,
}

words! {
    /// `failover_servers.promotion_rule`, best first.
    PromotionRule {
        Prefer = "prefer",
        Neutral = "neutral",
        PreferNot = "prefer_not",
        MustNot = "must_not",
    }
}

/// A row of `failover_domains`, or its defaults.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Policy {
    /// True if the column `active`, `failover-enabled` and `*-monitor_enabled` are all on.
    /// Otherwise nothing is decided automatically.
    pub active: bool,
    /// Whether a pair may have several writers.
    pub writers: Writers,
    /// The statements that a node without a route lease refuses.
    pub minority: MinorityPolicy,
    /// How long a node may use the writer after the node's last contact with the leader.
    pub route_lease: Duration,
    /// Monitor rounds for which a soft fault, such as a long queue, is tolerated.
    pub retry_down: u64,
    /// Good monitor rounds before a server that had a soft fault is used again.
    pub retry_up: u64,
    /// Whether a better server takes the role back from a healthy writer.
    pub fail_back: bool,
    /// The treatment of a writer that only a minority of the nodes reaches.
    pub partial_visibility: PartialVisibility,
    /// How long transactions may continue on the old writer after a planned switchover.
    pub drain: Duration,
    /// The source of the weight and limits in a writer's rows.
    pub role_attributes: RoleAttributes,
    /// The main Galera segment.
    pub segment: u32,
    /// Whether writers are chosen from the main segment.
    pub segment_policy: SegmentPolicy,
    /// Who promotes a replica.
    pub executor: Executor,
    /// The servers that must have each commit. With 2, commits wait while no replica answers. With
    /// 1, commits continue unprotected.
    pub min_copies: u8,
    /// Appended to the replicas' connection settings.
    pub replication_options: String,
    /// The replicas that confirm commits.
    pub confirm_from: ConfirmFrom,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            active: true,
            writers: Writers::Single,
            minority: MinorityPolicy::ServeLastKnown,
            route_lease: Duration::from_secs(3),
            retry_down: 1,
            retry_up: 1,
            fail_back: false,
            partial_visibility: PartialVisibility::Hold,
            drain: Duration::from_secs(5),
            role_attributes: RoleAttributes::Own,
            segment: 0,
            segment_policy: SegmentPolicy::Prefer,
            executor: Executor::None,
            min_copies: 2,
            replication_options: String::new(),
            confirm_from: ConfirmFrom::Any,
        }
    }
}

words! {
    /// Who promotes a replica: an external tool, or the cluster.
    Executor {
        None = "none",
        Managed = "managed",
    }
}

words! {
    /// The replicas that confirm commits: all, or those outside the writer's zone.
    ConfirmFrom {
        Any = "any",
        OtherSegment = "other_segment",
    }
}

words! {
    /// How many servers of a pair may be writers.
    Writers {
        Single = "single",
        Many = "many",
    }
}

words! {
    /// The statements that a node without a route lease refuses.
    MinorityPolicy {
        /// Writes and `strong` reads go on while the servers confirm the writer.
        ServeLastKnown = "serve_last_known",
        /// Everything goes on, although the writer may have been replaced.
        ServeUnproven = "serve_unproven",
        FenceWrites = "fence_writes",
        FenceAll = "fence_all",
    }
}

impl MinorityPolicy {
    /// Whether the end of the lease stops writes, whatever the servers say.
    pub const fn fences(self) -> bool {
        matches!(self, Self::FenceWrites | Self::FenceAll)
    }
}

words! {
    /// The treatment of a writer that only a minority of the nodes reaches.
    PartialVisibility {
        Hold = "hold",
        Majority = "majority",
    }
}

words! {
    /// The rows of a writer that take weight and limits from the configured writer's rows: none,
    /// the row in the writer hostgroup, or both.
    RoleAttributes {
        Own = "own",
        Writer = "writer",
        Both = "both",
    }
}

words! {
    /// The effect of the main segment on the choice of a writer.
    SegmentPolicy {
        Prefer = "prefer",
        Require = "require",
        Ignore = "ignore",
    }
}

/// The `failover-*` variables that the leader reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FailoverVariables {
    /// The time between two reports of a node to the leader.
    pub observation_interval: Duration,
    /// The shortest time between two probe bursts for one server.
    pub burst_min: Duration,
    /// The period in which failovers count against `failover-openings_max`.
    pub openings_window: Duration,
    /// How long a writer may answer no write before it counts as stalled.
    pub write_stall: Duration,
    /// How long the executor waits for a server before continuing without the server or raising an
    /// alert.
    pub executor_timeout: Duration,
}

impl Default for FailoverVariables {
    fn default() -> Self {
        Self {
            observation_interval: Duration::from_millis(500),
            burst_min: Duration::from_millis(200),
            openings_window: Duration::from_secs(300),
            write_stall: Duration::from_secs(5),
            executor_timeout: Duration::from_secs(3),
        }
    }
}
