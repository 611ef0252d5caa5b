//! The state that the executor reads from a server, in terms that fit MySQL, MariaDB and
//! PostgreSQL.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorumsql_types::ServerAddress;

use crate::Gtid;
use crate::Position;

/// The inspections of one round; an error says why a server gave none. The writer, or in step
/// `promote` the target, is inspected after all other servers.
pub type Inspections = BTreeMap<ServerAddress, Result<Inspection, String>>;

/// The state of one server's replication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inspection {
    /// `read_only` is off, or PostgreSQL is not in recovery.
    pub is_writable: bool,
    /// The server is read-only, but not through the executor. MySQL and MariaDB show a restart by
    /// lacking the semi-sync timeout that every [`Require`](super::Operation::Require) sets.
    pub has_restarted: bool,
    /// The server's own commits may be gone: MariaDB has restarted with `init_rpl_role=SLAVE`, or
    /// PostgreSQL is in recovery.
    pub may_lack_commits: bool,
    /// The position that the server has written or applied, including commits that wait for a
    /// replica. On PostgreSQL, a primary's flushed LSN or a standby's replayed LSN.
    pub applied: Position,
    /// Like `applied`, but on MariaDB with the last transaction of every `server_id`.
    pub history: Position,
    /// `applied` plus the changes that are not yet applied. A standby that has replayed all it can
    /// gives its replayed LSN: the rest is a torn record, which was never acknowledged.
    pub received: Position,
    /// The applied transactions that no writer wrote; see [`mark_errant`](super::mark_errant).
    pub errant: Option<Position>,
    /// MariaDB's `server_id`; see `Gap`.
    pub origin: Option<u64>,
    /// MySQL's `server_uuid`.
    pub uuid: Option<String>,
    /// Whether `received` is applied.
    pub backlog: Backlog,
    /// The blocker that keeps the server from applying, or the executor from changing the server's
    /// replication.
    pub hold: Option<super::Hold>,
    /// The present wait of a replica's replay.
    pub replay_wait: Option<super::ReplayWait>,
    /// The configured replication source.
    pub source: Option<Source>,
    /// The server is proven to receive nothing until it is attached again. Never true of a writable
    /// server.
    pub is_revoked: bool,
    /// The replica's connection confirms commits: the connection uses semi-sync, or the standby has
    /// the name that the executor gives it. Meaningful only while the replica receives.
    pub confirms: bool,
    /// The replica still has everything that it confirmed. Always true on PostgreSQL. On MySQL and
    /// MariaDB, true if the semi-sync flag is on and SQL has set the flag since the process
    /// started.
    pub remembers: bool,
    /// The confirmation that the server's own commits wait for.
    pub waiting: Waiting,
    /// The number of replica connections that can confirm the server's commits.
    pub confirmers: usize,
    /// Some commit is waiting for a replica.
    pub commits_wait: bool,
    /// Changes whenever a replica confirms a commit.
    pub confirmations: u64,
    /// MySQL or MariaDB has logged a commit in the last seconds, so its storage does not hang.
    pub has_recent_commit: bool,
    /// The executor's own write has found no room. Tried only while the nodes report a full disk.
    pub fails_write_probe: bool,
    /// The logs of a writable server that wait for the disk.
    pub pending_flushes: Vec<super::PendingFlush>,
    /// The statements that may hold up a promotion, the likeliest first. Read only from the old
    /// writer in step `drain`, and from a blocked replica.
    pub long_statements: Vec<super::LongStatement>,
    /// PostgreSQL's WAL.
    pub wal: Option<Wal>,
    /// PostgreSQL's replication slots.
    pub slots: super::Slots,
    /// How the server shows the failover user's password, if it does.
    pub exposure: Option<super::Exposure>,
    /// The grants and settings that the server is missing.
    pub lacks: Vec<Lack>,
    /// The evidence about the server as the next writer, which may be older than the rest.
    pub fitness: super::Fitness,
}

/// The WAL of a PostgreSQL server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wal {
    /// The server's timeline. A standby that does not stream may show an earlier one.
    pub timeline: u32,
    /// Like `timeline`, but a standby that is revoked or does not stream shows the newest timeline
    /// of which it has WAL.
    pub last_timeline: u32,
    /// The LSN up to which the WAL is on disk, including a torn record.
    pub flushed: u64,
    /// A primary's replication connections that bear the name of a member.
    pub senders: Vec<Sender>,
    /// The WAL that a primary can send. Read only while some member does not stream from it.
    pub kept: Option<KeptWal>,
}

/// The WAL in a primary's `pg_wal`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeptWal {
    /// The first LSN of the oldest segment.
    pub oldest: u64,
    /// The earlier timelines of the primary's history, each with the LSN at which the history leaves
    /// that timeline.
    pub forks: BTreeMap<u32, u64>,
}

impl KeptWal {
    /// The query for [`Self::oldest`], which a member of `pg_monitor` may run. A segment's name has
    /// three groups of 8 hexadecimal digits: the timeline, the upper half of the LSN, and the number
    /// of the segment within that half (`XLogFileName` in `xlog_internal.h`).
    pub const OLDEST_SQL: &str = "SELECT ('x' || left(segment, 8))::bit(32)::bigint * 4294967296::numeric \
        + ('x' || right(segment, 8))::bit(32)::bigint * pg_size_bytes(current_setting('wal_segment_size')) \
        FROM (SELECT min(right(name, 16) COLLATE \"C\") AS segment FROM pg_ls_waldir() \
        WHERE name ~ '^[0-9A-F]{24}$') AS oldest";
}

/// A replication connection, as the primary sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sender {
    /// The process id of the WAL sender.
    pub id: u64,
    /// The member whose name the connection bears.
    pub standby: ServerAddress,
    /// The address that the connection comes from.
    pub client: String,
    /// The LSN that the connection has confirmed.
    pub confirmed: u64,
}

/// The state of the changes that a replica has received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Backlog {
    /// All changes are applied. On PostgreSQL, the startup process is waiting for more WAL.
    Applied,
    /// Some changes are left, or that cannot be ruled out.
    Applying,
    /// Changes are left that the replica cannot apply, for the given reason: the SQL thread has an
    /// error, or MariaDB has both threads stopped and would drop the changes at the next start.
    Stuck(String),
}

/// Commits that a MariaDB server made as a primary and dropped in a restart, but that its source
/// has. Without the semi-sync flag, a replica skips all commits of its own `server_id` and reports
/// no error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Gap {
    /// The server has yet to fetch the commits, so it must be attached as a synchronous replica or
    /// not at all.
    Ahead,
    /// The server has skipped the commits, and lacks their rows for good.
    Skipped,
}

/// A replica's connection to its source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Source {
    /// The source's address, as the replica names it.
    pub address: ServerAddress,
    /// No replication thread is stopped: the replica applies, and receives or keeps trying.
    pub is_running: bool,
    /// The replica is connected to the source.
    pub is_receiving: bool,
    /// The last error of the IO thread.
    pub error: Option<String>,
}

/// The confirmation that a server's commits wait for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Waiting {
    /// Commits do not wait.
    Off,
    /// MySQL and MariaDB: a commit waits without a timeout for any semi-synchronous replica, before
    /// the commit is visible.
    ForAny,
    /// PostgreSQL: a commit waits for any one of these standbys. An empty set is `quorumsql_none`.
    For(BTreeSet<ServerAddress>),
    /// A setting that the executor has not made, or that does not protect. The text is a clause,
    /// such as "rpl_semi_sync_master_timeout is 10000".
    Otherwise(String),
}

/// A grant or setting that a server is missing: a row of `FAILOVER PREPARE`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lack {
    /// The fault, as a clause about the server.
    pub problem: String,
    /// The statement or setting that fixes the fault.
    pub remedy: Remedy,
    /// How much the lack matters.
    pub kind: LackKind,
}

/// The fix for a [`Lack`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Remedy {
    /// A `GRANT` or `ALTER ROLE`, which `ctl setup` adds to the SQL that it prints.
    AccountSql(String),
    /// Statements that change a setting of this server.
    Setting(String),
    /// A statement that changes a setting of this server from its next start on.
    SettingAtRestart(String),
    /// An instruction in words that ends with a restart of this server.
    Restart(String),
    /// Any other statement, or an instruction in words.
    Advice(String),
}

impl<T: AsRef<str>> From<T> for Remedy {
    fn from(text: T) -> Self {
        Self::Advice(text.as_ref().into())
    }
}

impl Remedy {
    /// The text for a row that names a server. On a replica, an account statement would fail or
    /// become an errant transaction.
    pub fn with_place(&self) -> String {
        match self {
            Self::AccountSql(sql) => format!("{sql} /* on the primary */"),
            other => other.to_string(),
        }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SettingAtRestart(sql) => write!(f, "{sql}; -- then restart the server"),
            Self::AccountSql(text)
            | Self::Setting(text)
            | Self::Restart(text)
            | Self::Advice(text) => f.write_str(text),
        }
    }
}

/// The severity of a [`Lack`], which decides where the lack is reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LackKind {
    /// The executor must not rely on the server until the lack is fixed.
    Blocking,
    /// The server can drop an acknowledged write. The executor keeps managing the server, but a
    /// writer is unprotected, and only `FORCE` promotes a replica.
    Lossy,
    /// A question that SQL cannot answer. The rehearsal lists it as `problem (remedy)`.
    Unverified,
    /// Like `Unverified`, but an answer may yet come, so the protection waits for it.
    Unanswered,
    /// A failover works, but leaves something behind, or a later `rejoin` or restart fails.
    Advisory,
    /// Work that a promotion leaves to the operator. Only `FAILOVER PREPARE` and a switchover
    /// report a reminder, because a server in good order can have one permanently.
    Reminder,
    /// An optional grant, reported only when a problem of the rehearsal needs the grant.
    Optional(Purpose),
}

/// The ability that an optional grant gives the executor.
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

    /// Whether a protected domain cannot rest on the server.
    pub fn prevents_protection(&self) -> bool {
        matches!(self.kind, LackKind::Blocking | LackKind::Lossy)
    }

    /// Whether the lack should be fixed in every managed domain.
    pub fn is_unmet(&self) -> bool {
        matches!(
            self.kind,
            LackKind::Blocking | LackKind::Lossy | LackKind::Advisory
        )
    }
}

impl Inspection {
    /// Whether the server has every grant and setting that the executor relies on.
    pub fn is_prepared(&self) -> bool {
        self.lacks.iter().all(|lack| !lack.blocks())
    }

    /// The optional grant that the executor lacks for `purpose`.
    pub fn missing_grant(&self, purpose: Purpose) -> Option<&Lack> {
        (self.lacks.iter()).find(|lack| lack.kind == LackKind::Optional(purpose))
    }

    pub(super) fn is_mariadb(&self) -> bool {
        self.origin.is_some()
    }

    pub(super) fn timeline(&self) -> Option<u32> {
        self.wal.as_ref().map(|wal| wal.timeline)
    }

    pub(super) fn senders(&self) -> &[Sender] {
        self.wal.as_ref().map_or(&[], |wal| &wal.senders)
    }

    /// Whether `source` has commits that this server once made and has lost.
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
            // A server that was restored from a backup has the rows but no history of its own
            // commits, which is no gap.
            (last(&self.history, &is_own)? < wanted.sequence).then_some(Gap::Skipped)
        };
        let gaps = source.history.gtids().filter(is_own).filter_map(gap);
        gaps.max_by_key(|gap| *gap == Gap::Skipped)
    }

    /// Whether this server's data is a prefix of the data of `source`.
    pub(super) fn can_follow(&self, source: &Self) -> bool {
        source.history.includes(&self.applied) && self.gap(source) != Some(Gap::Skipped)
    }

    /// Whether this server has applied everything that `other` has received from writers.
    pub(super) fn has_all_of(&self, other: &Self) -> bool {
        self.history.includes(&other.received_from_writers()) && self.gap(other).is_none()
            || self.has_replayed_wal_of(other)
    }

    /// Whether this replica has received everything that `other` has received from writers.
    pub(super) fn has_received_all_of(&self, other: &Self) -> bool {
        self.received_from_writers()
            .contains(&other.received_from_writers())
            || self.has_replayed_wal_of(other)
    }

    /// Whether the replica is cut off, and has nothing left to apply.
    pub(super) fn is_settled(&self) -> bool {
        self.is_revoked && self.backlog == Backlog::Applied
    }

    /// Whether this standby has replayed every whole record of a standby with a backlog, whose
    /// `received` may still include a torn record.
    fn has_replayed_wal_of(&self, other: &Self) -> bool {
        let (Some(own), Some(theirs)) = (&self.wal, &other.wal) else {
            return false;
        };
        self.is_settled()
            && !other.is_settled()
            && own.last_timeline == theirs.last_timeline
            && own.flushed >= theirs.flushed
            && self.applied.contains(&other.applied)
    }

    /// Whether `writer` has everything that this replica has received, apart from errant
    /// transactions, which no client of `writer` has seen.
    pub(super) fn is_covered_by(&self, writer: &Self) -> bool {
        let received = self.received_from_writers();
        let Some(extra) = received.beyond(&writer.history) else {
            return writer.history.includes(&received);
        };
        // The replica's own transactions are errant, also where nothing has marked them yet.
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

    /// Whether this MySQL or MariaDB server is the origin of any of these `transactions`.
    pub(super) fn has_made_any_of(&self, transactions: &Position) -> bool {
        match &self.uuid {
            Some(uuid) => transactions.parts().any(|part| part.is_only_from(uuid)),
            None => (transactions.gtids()).any(|gtid| Some(gtid.server_id) == self.origin),
        }
    }

    /// The replica's connection to `writer`, if `writer` is its source.
    pub(super) fn link_to(&self, writer: &ServerAddress) -> Option<&Source> {
        (self.source.as_ref()).filter(|source| source.address == *writer)
    }

    /// Whether the replica is connected to `writer`.
    pub(crate) fn receives_from(&self, writer: &ServerAddress) -> bool {
        self.link_to(writer).is_some_and(|link| link.is_receiving)
    }
}
