//! Counters of the data plane: cells per worker, summed when they are read.

mod cells;
pub mod classes;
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
pub use commands::CommandRow;
pub use digests::{DigestKey, DigestRow};
pub use errors::{ErrorKey, ErrorRow, ErrorSource};
pub use histogram::Percentiles;
pub(crate) use histogram::WideHistogram;

/// The statements of a hostgroup that found no idle connection, and opened one or waited.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConnectionWaits {
    /// How long that took.
    pub times: Percentiles,
    /// The sum of those times.
    pub sum_micros: u64,
    /// Those that got none.
    pub failed: u64,
}

/// A row of `stats_*_connection_pool`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PoolRow {
    /// Which data plane.
    pub protocol: Protocol,
    /// The server's hostgroup.
    pub hostgroup: HostgroupId,
    /// The server.
    pub address: ServerAddress,
    /// Its status, combined with shunning by this data plane.
    pub status: ServerStatus,
    /// Connections that sessions hold now.
    pub used: u64,
    /// Idle connections.
    pub free: u64,
    /// Connections that were opened.
    pub ok: u64,
    /// Attempts that failed.
    pub err: u64,
    /// Most connections used at once (sum of the workers' own maxima).
    pub max_used: u64,
    /// Statements that were sent to it.
    pub queries: u64,
    /// Bytes sent to it.
    pub bytes_sent: u64,
    /// Bytes received from it.
    pub bytes_recv: u64,
    /// Last monitor ping in microseconds; 0 = unknown.
    pub latency_us: u64,
}

/// All counters of the data plane at one moment (not one instant: workers go on while they are summed).
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// MySQL's and PostgreSQL's rules in evaluation order.
    pub rules: [Vec<RuleHits>; 2],
    /// Rows of the connection pools, both protocols.
    pub pool: Vec<PoolRow>,
    /// Rows that have left the configuration. Totals include them, so that they do not fall when a server moves.
    pub former_pool: Vec<PoolRow>,
    /// MySQL's and PostgreSQL's sessions.
    pub sessions: [SessionStats; 2],
    /// MySQL's and PostgreSQL's query cache.
    pub caches: [CacheStats; 2],
    /// Sessions that each worker has.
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

    pub fn add_worker(&mut self, cells: &WorkerCells) {
        self.panics += cells.panics.get();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            self.sessions[protocol.index()].add(cells.protocol(protocol));
        }
    }
}

/// What the cache of one protocol holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CacheStats {
    /// Results now.
    pub entries: u64,
    /// Their bytes, with keys and bookkeeping.
    pub bytes: u64,
    /// Results that have expired, or were replaced, evicted or flushed.
    pub purged: u64,
}
