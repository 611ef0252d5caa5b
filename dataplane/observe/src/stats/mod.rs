//! The data plane's statistics. Each worker counts in its own cells, and readers sum them.
//!
//! Sessions and pooled connections are listed only on request ([`inventory`]). `node/stats` turns
//! the sums into tables and metrics.

pub mod budget;
mod cells;
pub mod classes;
pub mod client_errors;
mod closes;
pub mod commands;
pub mod digests;
pub mod errors;
mod histogram;
pub mod inventory;
pub mod recent;
mod seqlock;

use quorumsql_config::rules::RuleHits;
use quorumsql_types::{HostgroupId, Protocol, ServerAddress, ServerStatus};

pub use cells::{ProtocolCells, RowCells, SessionStats, WorkerCells};
pub use closes::{CloseKey, CloseReason};
pub use commands::CommandRow;
pub use digests::{DigestKey, DigestRow};
pub use errors::{ErrorKey, ErrorRow, ErrorSource};
pub use histogram::Percentiles;
pub(crate) use histogram::WideHistogram;

/// The waits of a hostgroup's statements that found no idle connection, and so opened one or
/// queued.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConnectionWaits {
    /// The distribution of the wait times.
    pub times: Percentiles,
    /// The sum of the wait times, in microseconds.
    pub sum_micros: u64,
    /// Statements that got no connection.
    pub failed: u64,
    /// Clients that wait now.
    pub waiting: u64,
    /// Clients that have given up after a second or more. The other fields do not count their waits.
    pub abandoned: u64,
    /// On one worker: the peak of `waiting` since the last reading of [`Peaks`].
    pub recent_max_waiting: u64,
}

/// The highest counts of one protocol between two readings. Workers keep their own peaks, which
/// need not coincide, so the sums are exact only if the readings are close together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Peaks {
    /// Clients that have logged in.
    pub clients: u64,
    /// Server connections that sessions hold.
    pub connections_used: u64,
    /// Clients that wait for a server connection.
    pub waiting: u64,
}

/// A limit of `pgsql_pools` at which clients wait or have timed out.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LimitRow {
    /// The hostgroup whose connections it counts; `None` = all.
    pub hostgroup: Option<HostgroupId>,
    /// The limit's column in `pgsql_pools`.
    pub column: &'static str,
    /// The column with the user and the database, for people.
    pub name: String,
    /// The user whose connections it counts; `None` = all.
    pub user: Option<String>,
    /// The database whose connections it counts; `None` = all.
    pub database: Option<String>,
    /// The limit, without its reserve.
    pub max: u32,
    /// The connections under it, idle or in use.
    pub held: u32,
    /// Sessions in its queue.
    pub queued: u64,
    /// Waits that have ended with a connection or the right to open one.
    pub served: u64,
    /// Waits that have timed out.
    pub timeouts: u64,
}

/// A row of `stats_*_connection_pool`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PoolRow {
    /// The server's protocol.
    pub protocol: Protocol,
    /// The server's hostgroup.
    pub hostgroup: HostgroupId,
    /// The server's address.
    pub address: ServerAddress,
    /// The server's status, including shunning by this node.
    pub status: ServerStatus,
    /// Connections that sessions hold now.
    pub used: u64,
    /// Idle connections.
    pub free: u64,
    /// Connections that were opened.
    pub ok: u64,
    /// Failed attempts to open a connection.
    pub err: u64,
    /// The peak number of connections in use, as the sum of the workers' own peaks.
    pub max_used: u64,
    /// Statements sent to the server.
    pub queries: u64,
    /// Bytes sent to the server.
    pub bytes_sent: u64,
    /// Bytes received from the server.
    pub bytes_recv: u64,
    /// The monitor's last ping time in microseconds; 0 if unknown.
    pub latency_us: u64,
    /// Sessions that queue because the server is at its `max_connections`.
    pub queued: u64,
    /// The part of `err` in which the server has refused the login.
    pub refused: u64,
    /// The last failed attempt to open a connection.
    pub last_failure: LoginFailure,
}

/// A pool's failed attempt to open a connection. The default stands for no failure.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LoginFailure {
    /// The kind of the error.
    pub kind: LoginFailureKind,
    /// The text of the error.
    pub message: String,
    /// The user name on the server.
    pub user: String,
    /// The id of the MCP target that wanted the connection; empty for a client.
    pub target: String,
}

/// The kinds of [`LoginFailure`] that point to a password.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LoginFailureKind {
    /// The account's `password_ref` gives no password.
    UnreadablePassword,
    /// The server has denied the account access.
    AccessDenied,
    /// Any other failure, such as a timeout or a full server.
    #[default]
    Other,
}

/// A snapshot of the data plane's counters. It is not atomic: workers keep counting while their
/// cells are summed.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// The hit counters of MySQL's and PostgreSQL's rules, in evaluation order.
    pub rules: [Vec<RuleHits>; 2],
    /// Rows of the connection pools, both protocols.
    pub pool: Vec<PoolRow>,
    /// Pool rows that are no longer configured. Totals include them, so that totals do not fall
    /// when a server moves.
    pub former_pool: Vec<PoolRow>,
    /// The session counters of MySQL and PostgreSQL.
    pub sessions: [SessionStats; 2],
    /// The query cache sizes of MySQL and PostgreSQL.
    pub caches: [CacheStats; 2],
    /// The number of sessions on each worker.
    pub workers: Vec<usize>,
    /// Session tasks that ended by a panic.
    pub panics: u64,
}

impl Stats {
    /// Counters of one protocol's sessions.
    #[must_use]
    pub fn sessions(&self, protocol: Protocol) -> &SessionStats {
        &self.sessions[protocol.index()]
    }

    /// Counters of one protocol's rules.
    #[must_use]
    pub fn rules(&self, protocol: Protocol) -> &[RuleHits] {
        &self.rules[protocol.index()]
    }

    /// Adds one worker's session counters and panics to the totals.
    pub fn add_worker(&mut self, cells: &WorkerCells) {
        self.panics += cells.panics.get();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            self.sessions[protocol.index()].add(cells.protocol(protocol));
        }
    }
}

/// The size of one protocol's query cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CacheStats {
    /// The number of cached results.
    pub entries: u64,
    /// The memory that the results use, including keys and bookkeeping.
    pub bytes: u64,
    /// Results that have expired, or were replaced, evicted or flushed.
    pub purged: u64,
}
