//! The rows of the statistics on tenants and limits.

use std::sync::Arc;

use quorumsql_config::workload::Limit;

/// What one tenant has done since its name was loaded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TenantRow {
    /// Its name.
    pub tenant: Arc<str>,
    /// `weight`.
    pub weight: u32,
    /// `priority`.
    pub priority: u32,
    /// Statements that run now.
    pub running: u64,
    /// Statements that wait now, for any limit.
    pub queued: u64,
    /// Statements that were admitted.
    pub queries: u64,
    /// As `ClassRow::rejected`.
    pub rejected: u64,
    /// As `ClassRow::shed`.
    pub shed: u64,
    /// As `ClassRow::queue_timeouts`.
    pub queue_timeouts: u64,
    /// From admission to end, of all its statements.
    pub sum_micros: u64,
    /// Their waits for admission.
    pub wait_micros: u64,
}

/// The state of one row of `workload_limits` on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LimitRow {
    /// The row.
    pub limit: Limit,
    /// Statements that may run at once, by scope, connections and the adaptive limit; 0 = any.
    pub concurrency: u32,
    /// Statements a second, by scope; 0 = any.
    pub rps: u32,
    /// Statements that run now.
    pub running: u64,
    /// Statements that wait for it now.
    pub queued: u64,
    /// Statements that it has refused, other than after their `queue_timeout_ms`.
    pub rejected: u64,
    /// Statements that have waited for it for their `queue_timeout_ms`.
    pub queue_timeouts: u64,
}
