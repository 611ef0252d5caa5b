//! What the executor reads from a server, in words that fit all three products.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorumsql_types::ServerAddress;

use crate::Position;
use crate::position::Gtid;

/// One round of inspections; an error says why the server gave none. The writer, or in step
/// `promote` the target, is inspected after all others.
pub type Inspections = BTreeMap<ServerAddress, Result<Inspection, String>>;

/// The state of one server's replication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inspection {
    /// `read_only` is off, or PostgreSQL is not in recovery.
    pub is_writable: bool,
    /// It is not writable, and the executor has not made it so. MySQL and MariaDB: the process
    /// lacks the semi-sync timeout that every [`Require`](super::Operation::Require) sets.
    pub has_restarted: bool,
    /// Its own commits may be gone: MariaDB has restarted with `init_rpl_role=SLAVE`, or
    /// PostgreSQL is in recovery.
    pub may_lack_commits: bool,
    /// What it has written or applied, commits that wait for a replica included. PostgreSQL: the
    /// flushed LSN of a primary, the replayed LSN of a standby.
    pub applied: Position,
    /// `applied`, but for MariaDB with the last transaction of every `server_id`.
    pub history: Position,
    /// `applied` and what it has yet to apply. A standby that has replayed all that it can gives
    /// its replayed LSN: the rest is a torn record, of which no client was told.
    pub received: Position,
    /// MariaDB's `server_id`; see [`Gap`].
    pub origin: Option<u64>,
    /// MySQL's `server_uuid`.
    pub uuid: Option<String>,
    /// Whether `received` is applied.
    pub backlog: Backlog,
    /// What keeps the server from applying, or the executor from changing its replication.
    pub hold: Option<super::Hold>,
    /// The server that it is set to replicate from.
    pub source: Option<Source>,
    /// It is proven to receive nothing until it is attached again. Never true of a writable server.
    pub is_revoked: bool,
    /// Its connection to its source confirms commits: semi-sync is in use on it, or the standby has
    /// the name that the executor gives it. Only meaningful while it receives.
    pub confirms: bool,
    /// It has all that it ever confirmed. MySQL and MariaDB: the semi-sync flag is on, and SQL has
    /// set it since the start of the process. PostgreSQL: always.
    pub remembers: bool,
    /// What its own commits wait for.
    pub waiting: Waiting,
    /// The replicas' connections that can confirm its commits.
    pub confirmers: usize,
    /// Some commit is waiting for a replica.
    pub commits_wait: bool,
    /// Changes whenever a replica confirms a commit.
    pub confirmations: u64,
    /// PostgreSQL's replication slots.
    pub slots: super::Slots,
    /// The grants and settings that it lacks.
    pub lacks: Vec<Lack>,
}

/// What becomes of the changes that a replica has received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Backlog {
    /// All are applied. PostgreSQL: the startup process waits for more.
    Applied,
    /// Some are left, or that cannot be ruled out.
    Applying,
    /// Some are left that it cannot apply, for this reason: an error of the SQL thread, or MariaDB
    /// has both threads stopped and would drop them at the next start.
    Stuck(String),
}

/// Commits that a MariaDB made as a primary, dropped in a restart, and that its source has. Without
/// the semi-sync flag a replica skips all commits of its own `server_id`, and reports no error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Gap {
    /// It has yet to fetch them, so it must be attached as an acker or not at all.
    Ahead,
    /// It has passed them, and lacks their rows for good.
    Skipped,
}

/// A replica's connection to its source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Source {
    /// As the replica names it.
    pub address: ServerAddress,
    /// It receives or keeps trying, and applies: no thread is stopped.
    pub is_running: bool,
    /// It is connected.
    pub is_receiving: bool,
    /// The last error of its IO thread.
    pub error: Option<String>,
}

/// What the commits of a server wait for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Waiting {
    /// Nothing.
    Off,
    /// MySQL and MariaDB: any semi-synchronous replica, for ever, before the commit is visible.
    ForAny,
    /// PostgreSQL: any one of these; none = `quorumsql_none`.
    For(BTreeSet<ServerAddress>),
    /// Something that the executor has not set, or that does not protect. The text is a clause,
    /// such as "rpl_semi_sync_master_timeout is 10000".
    Otherwise(String),
}

/// A grant or setting that a server lacks: a row of `FAILOVER PREPARE`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lack {
    /// What is wrong, as a clause about the server.
    pub problem: String,
    /// The statement or setting that mends it.
    pub remedy: Remedy,
    /// How much the lack matters.
    pub kind: LackKind,
}

/// The fix for a [`Lack`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Remedy {
    /// A `GRANT` or `ALTER ROLE`, which `ctl setup` adds to the SQL that it prints.
    AccountSql(String),
    /// Any other statement, or an instruction in words.
    Advice(String),
}

impl<T: AsRef<str>> From<T> for Remedy {
    fn from(text: T) -> Self {
        Self::Advice(text.as_ref().into())
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::AccountSql(text) | Self::Advice(text)) = self;
        f.write_str(text)
    }
}

/// How much a [`Lack`] matters, and so who is told of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LackKind {
    /// The executor must not rely on the server meanwhile.
    Blocking,
    /// A failover works, but leaves something behind, or a later `rejoin` or restart fails.
    Advisory,
    /// Work that a promotion leaves to the operator. Only `FAILOVER PREPARE` and a switchover name
    /// it, because a server in good order can have it for ever.
    Reminder,
    /// An optional grant. Nobody is told of it, unless a problem of the rehearsal needs it.
    Optional(Purpose),
}

/// What an optional grant lets the executor do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// See and end the sessions that block a replica.
    EndSessions,
}

impl Lack {
    /// Whether the executor must not rely on the server.
    pub fn blocks(&self) -> bool {
        self.kind == LackKind::Blocking
    }

    /// Whether every managed domain should mend the lack.
    pub fn is_unmet(&self) -> bool {
        matches!(self.kind, LackKind::Blocking | LackKind::Advisory)
    }
}

impl Inspection {
    /// Whether it lacks nothing that the executor relies on.
    pub fn is_prepared(&self) -> bool {
        self.lacks.iter().all(|lack| !lack.blocks())
    }

    /// The optional grant that the executor lacks for `purpose`.
    pub fn missing_grant(&self, purpose: Purpose) -> Option<&Lack> {
        (self.lacks.iter()).find(|lack| lack.kind == LackKind::Optional(purpose))
    }

    /// Whether `source` has commits of this server that this server lacks.
    pub(super) fn gap(&self, source: &Self) -> Option<Gap> {
        let is_own = |gtid: &Gtid| Some(gtid.server_id) == self.origin;
        let gap = |wanted: Gtid| {
            let last = |position: &Position, is_alike: &dyn Fn(&Gtid) -> bool| {
                let mut gtids = position.gtids().filter(|gtid| gtid.domain == wanted.domain);
                gtids.find(is_alike).map(|gtid| gtid.sequence)
            };
            if last(&self.applied, &|_| true) < Some(wanted.sequence) {
                return Some(Gap::Ahead);
            }
            // A server that was restored from a backup has the rows, but not their history.
            (last(&self.history, &is_own)? < wanted.sequence).then_some(Gap::Skipped)
        };
        let gaps = source.history.gtids().filter(is_own).filter_map(gap);
        gaps.max_by_key(|gap| *gap == Gap::Skipped)
    }

    /// Whether its data is a prefix of the data of `source`.
    pub(super) fn can_follow(&self, source: &Self) -> bool {
        source.history.includes(&self.applied) && self.gap(source) != Some(Gap::Skipped)
    }

    /// Whether `writer` has all that this replica has received, apart from errant transactions that
    /// the replica has made itself. No client of `writer` was told of those.
    pub(super) fn is_covered_by(&self, writer: &Self) -> bool {
        let Some(extra) = self.received.beyond(&writer.history) else {
            return writer.history.includes(&self.received);
        };
        if let Some(uuid) = &self.uuid {
            return extra.is_only_from(uuid);
        }
        // MariaDB's position shows the errant transaction in place of the writer's last one.
        let lacked = self.history.beyond(&writer.history);
        let mut lacked = lacked.iter().flat_map(Position::gtids);
        extra
            .gtids()
            .all(|gtid| Some(gtid.server_id) == self.origin)
            && lacked.all(|gtid| Some(gtid.server_id) != writer.origin)
    }

    /// Its connection to `writer`, if that is its source.
    pub(super) fn link_to(&self, writer: &ServerAddress) -> Option<&Source> {
        (self.source.as_ref()).filter(|source| source.address == *writer)
    }

    /// Whether it is connected to `writer`.
    pub(super) fn receives_from(&self, writer: &ServerAddress) -> bool {
        self.link_to(writer).is_some_and(|link| link.is_receiving)
    }
}
