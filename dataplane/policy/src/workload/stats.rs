//! The rows of the statistics tables for tenants and limits.

use std::sync::Arc;

use quorumsql_config::workload::Limit;

/// The counters of one tenant since it was first loaded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TenantRow {
    /// The tenant's name.
    pub tenant: Arc<str>,
    /// The configured `weight`.
    pub weight: u32,
    /// The configured `priority`.
    pub priority: u32,
    /// Running statements.
    pub running: u64,
    /// Statements that are waiting for any limit.
    pub queued: u64,
    /// Statements that were admitted.
    pub queries: u64,
    /// Statements that a limit refused, other than by queue timeout.
    pub rejected: u64,
    /// Statements that a breaker refused.
    pub shed: u64,
    /// Statements that were refused after waiting for `queue_timeout_ms`.
    pub queue_timeouts: u64,
    /// The total time from admission to end of the tenant's statements.
    pub sum_micros: u64,
    /// The total time that the tenant's statements waited for admission.
    pub wait_micros: u64,
}

/// The state of one row of `workload_limits` on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LimitRow {
    /// The configured row.
    pub limit: Limit,
    /// The effective concurrency limit on this node, after scope, `max_connections_pct` and the
    /// adaptive limit; 0 = unlimited.
    pub concurrency: u32,
    /// This node's share of `max_rps`; 0 = unlimited.
    pub rps: u32,
    /// Running statements.
    pub running: u64,
    /// Statements that are waiting for this limit.
    pub queued: u64,
    /// Statements that this limit refused, other than by queue timeout.
    pub rejected: u64,
    /// Statements that were refused after waiting for this limit for `queue_timeout_ms`.
    pub queue_timeouts: u64,
}
