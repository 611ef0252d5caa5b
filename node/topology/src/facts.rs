//! The state that a server reports in a role check. The Raft log stores the same JSON as evidence.

pub use quorumsql_positions::status::ReplicationSource;
use quorumsql_types::ServerAddress;
use serde::{Deserialize, Serialize};

use crate::Position;
use crate::proof::{Filter, Report};

/// Whether two answers are known to come from one machine, as under two names of a server.
pub fn is_same_machine(one: Option<&str>, other: Option<&str>) -> bool {
    one.is_some() && one == other
}

/// The answer to one role check.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerFacts {
    /// MySQL or MariaDB in a replication pair.
    Mysql(MysqlFacts),
    /// A Galera node.
    Galera(GaleraFacts),
    /// Group Replication.
    Group(GroupFacts),
    /// A PostgreSQL primary or standby.
    Pgsql(PgsqlFacts),
}

/// A MySQL or MariaDB server with asynchronous replication.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MysqlFacts {
    /// The result of the pair's `check_type`; `None` if the answer was neither on nor off.
    pub read_only: Option<bool>,
    /// `@@server_id`.
    pub server_id: u64,
    /// MySQL's `@@server_uuid`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<String>,
    /// The executed transactions; `None` if the server uses no GTIDs.
    pub position: Option<Position>,
    /// MariaDB's `gtid_slave_pos`: the part of `position` that came from other servers.
    pub replicated: Option<Position>,
    /// MariaDB's `gtid_binlog_state`: the last transaction of each `server_id` in the binary log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logged: Option<Position>,
    /// Commits are waiting for a semi-synchronous replica, so the end of `position` is not yet
    /// acknowledged to any client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub commits_wait: bool,
    /// With `commits_wait`: the last position that is known to have been acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<Position>,
    /// `@@offline_mode`, which refuses clients and also counts as `read_only`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offline_mode: bool,
    /// The server is writable, and semi-synchronous replication is known to be off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expects_no_replica: bool,
    /// The replication filter of any channel, as last seen.
    #[serde(default, skip_serializing_if = "Filter::is_unset")]
    pub filter: Filter,
    /// The source of each replication channel; `None` if the monitor lacks the privilege to ask.
    pub sources: Option<Vec<ReplicationSource>>,
    /// Seconds behind the source; `None` if the server is no replica or cannot tell. This value is
    /// not sent to other nodes.
    #[serde(skip)]
    pub lag: Option<u64>,
}

/// A Galera node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GaleraFacts {
    /// `wsrep_cluster_state_uuid`; `None` until the node has joined a cluster.
    pub cluster_uuid: Option<String>,
    /// `wsrep_cluster_status` is Primary.
    pub primary: bool,
    /// `wsrep_ready`.
    pub ready: bool,
    /// `wsrep_local_state`: 2 donor or desynced, 4 synced.
    pub local_state: u8,
    /// `wsrep_cluster_conf_id`; `None` outside a primary component.
    pub conf_id: Option<u64>,
    /// `wsrep_cluster_size`.
    pub cluster_size: u32,
    /// `@@read_only`.
    pub read_only: bool,
    /// `wsrep_desync`.
    pub desync: bool,
    /// `wsrep_reject_queries` is not NONE.
    pub rejects_queries: bool,
    /// `wsrep_sst_donor_rejects_queries`.
    pub donor_rejects_queries: bool,
    /// `pxc_maint_mode` is not DISABLED.
    pub maintenance: bool,
    /// `wsrep_local_recv_queue`.
    pub recv_queue: u64,
    /// `wsrep_local_recv_queue_max`.
    pub recv_queue_max: u64,
    /// `gmcast.segment`.
    pub segment: u32,
    /// `pc.weight`.
    pub weight: u32,
    /// `wsrep_last_committed`.
    pub position: Option<Position>,
}

/// A server that is, or should be, a member of a replication group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupFacts {
    /// `group_replication_group_name`; `None` = not set.
    pub group_name: Option<String>,
    /// The server's own `MEMBER_STATE`; `Offline` if the server has no row.
    pub state: MemberState,
    /// The server's own `MEMBER_ROLE` is PRIMARY.
    pub primary: bool,
    /// `group_replication_single_primary_mode`.
    pub single_primary: bool,
    /// `VIEW_ID`: the incarnation of the group, and the counter of its views.
    pub view: Option<(u64, u64)>,
    /// `server_uuid`, which is also the `MEMBER_ID`.
    pub id: String,
    /// All members of the server's view, including the server.
    pub members: Vec<GroupMember>,
    /// `read_only` or `super_read_only`.
    pub read_only: bool,
    /// `@@offline_mode`.
    pub offline_mode: bool,
    /// `COUNT_TRANSACTIONS_REMOTE_IN_APPLIER_QUEUE`.
    pub applier_queue: u64,
}

/// A row of `replication_group_members`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupMember {
    /// `MEMBER_ID`.
    pub id: String,
    /// `MEMBER_HOST`.
    pub host: String,
    /// `MEMBER_PORT`.
    pub port: u16,
    /// `MEMBER_STATE`.
    pub state: MemberState,
    /// `MEMBER_ROLE` is PRIMARY.
    pub primary: bool,
}

/// `MEMBER_STATE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// A working member.
    Online,
    /// The member is catching up with the group.
    Recovering,
    /// The reporting server cannot reach the member.
    Unreachable,
    /// The member has left the group after an error.
    Error,
    /// The server belongs to no group.
    #[default]
    Offline,
}

/// A PostgreSQL server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PgsqlFacts {
    /// `pg_is_in_recovery()`.
    pub in_recovery: bool,
    /// `default_transaction_read_only`.
    pub default_read_only: bool,
    /// The server is an instance of Aurora. Such facts have no timeline, position or source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared_storage: bool,
    /// The cluster's system identifier; `None` if the monitor may not read it.
    pub system_identifier: Option<String>,
    /// On a primary, the timeline of the current WAL file. On a standby, `received_tli`, which is
    /// `None` without a WAL receiver or without `pg_monitor`.
    pub timeline: Option<u32>,
    /// A primary's current LSN; the greater of a standby's received and replayed LSN.
    pub position: Option<Position>,
    /// `primary_slot_name`, if it is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<String>,
    /// The server is a primary, and is known to have no replication slot, no WAL sender and no
    /// `synchronous_standby_names`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expects_no_replica: bool,
    /// A standby's replayed LSN.
    pub replayed: Option<Position>,
    /// The source of the WAL receiver, or an empty list without a receiver. `None` if the monitor
    /// lacks `pg_monitor` and cannot see the receiver's state.
    pub sources: Option<Vec<ReplicationSource>>,
    /// Seconds behind the source; `None` if the server is no replica or cannot tell. This value is
    /// not sent to other nodes.
    #[serde(skip)]
    pub lag: Option<u64>,
}

impl ServerFacts {
    /// Whether the server refuses writes; `None` if the answer was unclear.
    pub fn read_only(&self) -> Option<bool> {
        match self {
            Self::Mysql(facts) => facts.read_only,
            Self::Galera(facts) => Some(facts.read_only),
            Self::Group(facts) => Some(facts.read_only),
            Self::Pgsql(facts) => Some(facts.in_recovery || facts.default_read_only),
        }
    }

    /// Whether the server reports that it runs on shared storage. On MySQL, only the domain's
    /// `check_type` shows that.
    pub fn has_shared_storage(&self) -> bool {
        matches!(self, Self::Pgsql(facts) if facts.shared_storage)
    }

    /// The identifier that all servers of a database cluster share. Asynchronous MySQL has none.
    pub fn cluster_identity(&self) -> Option<&str> {
        match self {
            Self::Mysql(_) => None,
            Self::Galera(facts) => facts.cluster_uuid.as_deref(),
            Self::Group(facts) => facts.group_name.as_deref(),
            Self::Pgsql(facts) => facts.system_identifier.as_deref(),
        }
    }

    /// The server's replication position.
    pub fn position(&self) -> Option<&Position> {
        match self {
            Self::Mysql(facts) => facts.position.as_ref(),
            Self::Galera(facts) => facts.position.as_ref(),
            Self::Group(_) => None,
            Self::Pgsql(facts) => facts.position.as_ref(),
        }
    }

    /// The part of the server's [`Report`] that a role check reads, and that outlasts the writer.
    pub(crate) fn report(&self) -> Report {
        Report {
            position: self.position().cloned(),
            cluster: self.cluster_identity().map(String::from),
            apply_filter: match self {
                Self::Mysql(facts) => facts.filter.clone(),
                _ => Filter::Unset,
            },
            ..Report::default()
        }
    }

    /// The position up to which writes may have been acknowledged to clients.
    pub(crate) fn acknowledged(&self) -> Option<&Position> {
        match self {
            Self::Mysql(facts) if facts.commits_wait => facts.acknowledged.as_ref(),
            _ => self.position(),
        }
    }

    /// The server's replication sources; `None` if unknown.
    pub fn sources(&self) -> Option<&[ReplicationSource]> {
        match self {
            Self::Mysql(facts) => facts.sources.as_deref(),
            Self::Pgsql(facts) => facts.sources.as_deref(),
            Self::Galera(_) | Self::Group(_) => None,
        }
    }

    /// Whether nothing on the server shows that it has had a replica, or has been one.
    pub fn stands_alone(&self) -> bool {
        match self {
            Self::Mysql(facts) => {
                let has_foreign_gtids = match (&facts.position, &facts.uuid) {
                    (Some(set @ Position::GtidSet(_)), Some(uuid)) => !set.is_only_from(uuid),
                    (Some(Position::GtidSet(_)), None) => true,
                    _ => facts.names_other_servers(),
                };
                let has_source = self.sources().is_some_and(|sources| !sources.is_empty());
                facts.expects_no_replica && !has_foreign_gtids && !has_source
            }
            // A later timeline begins with a promotion or a recovery.
            Self::Pgsql(facts) => facts.expects_no_replica && facts.timeline == Some(1),
            Self::Galera(_) | Self::Group(_) => false,
        }
    }

    /// Seconds behind the source; `None` if the server is no replica or cannot tell.
    pub fn lag(&self) -> Option<u64> {
        match self {
            Self::Mysql(facts) => facts.lag,
            Self::Pgsql(facts) => facts.lag,
            Self::Galera(_) | Self::Group(_) => None,
        }
    }

    /// Why a replica does not replicate, as a clause. A missing source is a fault only with
    /// `needs_source`, because readers on shared storage have no source.
    pub fn replication_fault(&self, needs_source: bool) -> Option<String> {
        let sources = self.sources()?;
        let stopped = sources.iter().find(|source| !source.is_running());
        Some(match stopped {
            Some(source) if source.receiving => "it does not apply what it receives".into(),
            Some(source) if source.error != 0 => format!(
                "it does not receive from {}:{} (error {})",
                source.host, source.port, source.error
            ),
            Some(source) => format!("it does not receive from {}:{}", source.host, source.port),
            None if sources.is_empty() && needs_source => "it is connected to no source".into(),
            None => return None,
        })
    }

    /// Whether this server is receiving from the server at `address`, whose facts are `theirs`;
    /// `None` if unknown.
    pub fn replicates_from(&self, address: &ServerAddress, theirs: &Self) -> Option<bool> {
        Some(
            self.sources()?
                .iter()
                .any(|source| source.receiving && is_source(source, address, Some(theirs))),
        )
    }

    /// The sources through which this server receives the history of the primary at `address`,
    /// whose facts are `theirs`. Servers often know each other by other names than the nodes use, so
    /// identities count where there are any. On PostgreSQL, the source may be a standby in between.
    pub fn streams_from(
        &self,
        address: &ServerAddress,
        theirs: &Self,
    ) -> impl Iterator<Item = &ReplicationSource> {
        let has_its_timeline = match (self, theirs) {
            // Each promotion begins a new timeline.
            (Self::Pgsql(standby), Self::Pgsql(primary)) => {
                (standby.timeline.zip(primary.timeline)).map(|(own, theirs)| {
                    own == theirs && standby.system_identifier == primary.system_identifier
                })
            }
            _ => None,
        };
        let sources = self.sources().unwrap_or_default().iter();
        sources.filter(move |source| {
            source.receiving
                && has_its_timeline.unwrap_or_else(|| is_source(source, address, Some(theirs)))
        })
    }

    /// The facts without positions and queues, which change with every transaction.
    pub fn without_progress(&self) -> Self {
        match self.clone() {
            Self::Mysql(facts) => Self::Mysql(MysqlFacts {
                position: None,
                replicated: None,
                logged: None,
                commits_wait: false,
                acknowledged: None,
                lag: None,
                ..facts
            }),
            Self::Galera(facts) => Self::Galera(GaleraFacts {
                position: None,
                recv_queue: 0,
                recv_queue_max: 0,
                ..facts
            }),
            Self::Group(facts) => Self::Group(GroupFacts {
                applier_queue: 0,
                ..facts
            }),
            Self::Pgsql(facts) => Self::Pgsql(PgsqlFacts {
                position: None,
                replayed: None,
                lag: None,
                ..facts
            }),
        }
    }
}

/// Whether `source` is the server at `address`, whose facts are `theirs`.
pub fn is_source(
    source: &ReplicationSource,
    address: &ServerAddress,
    theirs: Option<&ServerFacts>,
) -> bool {
    match theirs {
        // Servers often know each other by other addresses than the proxy uses.
        Some(ServerFacts::Mysql(theirs)) if source.server_id != 0 => {
            source.server_id == theirs.server_id
        }
        _ => source.is_at(&address.host, address.port),
    }
}

/// The primary among several `writable` servers: the one that all the others replicate from, and
/// that replicates from none of `all`.
pub fn common_source<Server: Copy + PartialEq>(
    writable: &[Server],
    all: impl Iterator<Item = Server> + Clone,
    replicates_from: impl Fn(Server, Server) -> bool,
) -> Option<Server> {
    writable.iter().copied().find(|&server| {
        let has_source = all.clone().any(|other| replicates_from(server, other));
        let is_followed = |&other: &Server| other == server || replicates_from(other, server);
        !has_source && writable.iter().all(is_followed)
    })
}

impl MysqlFacts {
    /// Whether the server has all transactions up to `position`. Sequence numbers alone do not
    /// prove that: MariaDB numbers local writes on from the last replicated transaction, so a local
    /// write can take the number of a transaction that never arrived.
    pub(crate) fn has_executed(&self, position: &Position) -> bool {
        if !matches!(position, Position::GtidList(_)) {
            return self
                .position
                .as_ref()
                .is_some_and(|own| own.contains(position));
        }
        position.parts().all(|wanted| {
            let reaches = |list: &Option<Position>| list.iter().any(|it| it.contains(&wanted));
            let includes = |list: &Option<Position>| list.iter().any(|it| it.includes(&wanted));
            let is_own = wanted.gtids().all(|gtid| gtid.server_id == self.server_id);
            reaches(&self.replicated)
                || includes(&self.logged)
                || is_own && reaches(&self.position)
                || self.replicated.is_none() && includes(&self.position)
        })
    }

    /// Whether the record of replicated transactions was cleared since the `earlier` facts, by
    /// `SET GLOBAL gtid_slave_pos = ''` or `RESET MASTER`.
    pub(crate) fn is_cleared_since(&self, earlier: &Self) -> bool {
        match &earlier.position {
            Some(had @ Position::GtidSet(_)) => self
                .position
                .as_ref()
                .is_none_or(|own| !own.shares_origin_with(had)),
            _ => earlier.names_other_servers() && !self.names_other_servers(),
        }
    }

    fn names_other_servers(&self) -> bool {
        [&self.position, &self.replicated, &self.logged]
            .into_iter()
            .flatten()
            .flat_map(Position::gtids)
            .any(|gtid| gtid.server_id != self.server_id)
    }
}

impl GroupFacts {
    /// `viable_candidate`: the member is ONLINE, and more than half of its view is ONLINE or
    /// RECOVERING.
    pub fn is_viable(&self) -> bool {
        let present = self
            .members
            .iter()
            .filter(|member| matches!(member.state, MemberState::Online | MemberState::Recovering));
        self.state == MemberState::Online && 2 * present.count() > self.members.len()
    }
}
