//! Workload management settings: the validated active rows of the four `workload_*` tables.

mod limits;
mod tenants;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_types::HostgroupId;
pub use quorumsql_wire::sql::WorkloadClass as Class;

use crate::hostgroups::ReplicationPair;

pub use limits::{Account, Criteria};

/// The workload routes, limits, tenants and breakers of one protocol.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct WorkloadConfig {
    /// `workload_routes`.
    pub routes: Vec<Route>,
    /// `workload_limits`, in any order.
    pub limits: Vec<Limit>,
    /// `workload_tenants`, in any order.
    pub tenants: Vec<Tenant>,
    /// `workload_breakers`.
    pub breakers: Vec<Breaker>,
}

/// A row of `workload_routes`: redirects one class of statements from the hostgroup that the rules
/// or the user's default have chosen to another hostgroup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Route {
    /// `class`.
    pub class: Class,
    /// `source_hostgroup`.
    pub source: HostgroupId,
    /// `destination_hostgroup`.
    pub destination: HostgroupId,
    /// `fallback`.
    pub fallback: Fallback,
}

/// The handling of a routed statement while the route's destination has no usable server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fallback {
    /// Run the statement in the source hostgroup.
    Source,
    /// Fail the statement at once.
    Error,
    /// Wait for a server, up to `connect_timeout_server_max`.
    Wait,
}

/// A row of `workload_limits`: one allowance that all matching statements share. A statement needs
/// capacity in every row that it matches. A criterion of `None` matches all statements.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Limit {
    /// `class`.
    pub class: Option<Class>,
    /// `hostgroup`.
    pub hostgroup: Option<HostgroupId>,
    /// `tenant`.
    pub tenant: Option<Arc<str>>,
    /// `username`.
    pub username: Option<Arc<str>>,
    /// `digest`.
    pub digest: Option<u64>,
    /// The limits on concurrency, rate and queueing.
    pub allowance: Allowance,
    /// `max_connections_pct`, if below 100: limits concurrency to this share of the
    /// `max_connections` of the servers in `hostgroup`. Has no effect without a hostgroup.
    pub max_connections_pct: Option<u32>,
    /// `over_action`.
    pub over_action: OverAction,
    /// `adaptive`: the concurrency limit adapts to the statements' latency. Requires a hostgroup.
    pub is_adaptive: bool,
}

/// The concurrency, rate and queue limits of a limit row or a tenant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Allowance {
    /// `max_concurrency`; 0 means no limit.
    pub max_concurrency: u32,
    /// `max_rps`; 0 means no limit. Allows a burst of one second's worth.
    pub max_rps: u32,
    /// `max_queue`.
    pub max_queue: u32,
    /// `queue_timeout_ms`.
    pub queue_timeout: Duration,
    /// `scope`.
    pub scope: Scope,
}

impl Default for Allowance {
    fn default() -> Self {
        Self {
            max_concurrency: 0,
            max_rps: 0,
            max_queue: 100,
            queue_timeout: Duration::from_secs(1),
            scope: Scope::Node,
        }
    }
}

/// The scope of `max_concurrency` and `max_rps`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// The values apply to each node separately.
    Node,
    /// The values apply to the whole cluster: each node takes the value divided by the number of
    /// live nodes, rounded up.
    Cluster,
}

/// The handling of a statement that exceeds a limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OverAction {
    /// Queue the statement.
    #[default]
    Queue,
    /// Fail the statement at once.
    Reject,
    /// Send a read to `divert_hostgroup`, whose own limits then apply. Queue any other statement.
    Divert(HostgroupId),
}

/// A row of `workload_tenants`: assigns sessions to a tenant by user and schema. The most specific
/// matching row wins. Rows with the same `name` share one allowance, and may differ only in their
/// patterns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tenant {
    /// `username`; `*` matches any text and `?` any character. Empty matches all users.
    pub username: String,
    /// `schemaname`, a pattern like `username`. For PostgreSQL it matches the database.
    pub schemaname: String,
    /// `tenant`.
    pub name: Arc<str>,
    /// `weight`, at least 1: the tenant's share of a limit that several tenants wait for.
    pub weight: u32,
    /// `priority`: queued statements of a tenant with a higher priority go first.
    pub priority: u32,
    /// The tenant's limits on concurrency, rate and queueing.
    pub allowance: Allowance,
    /// `vector_enabled`: whether the tenant may send statements of class `vector`.
    pub vector_enabled: bool,
}

/// A row of `workload_breakers`: a circuit breaker that sheds other classes when OLTP statements in
/// the protected hostgroups slow down or fail.
#[derive(Clone, PartialEq, Debug)]
pub struct Breaker {
    /// `breaker_id`.
    pub id: Arc<str>,
    /// `protected_hostgroups`.
    pub protected: Vec<HostgroupId>,
    /// `classes`: the classes that the breaker sheds.
    pub classes: Vec<Class>,
    /// `p99_limit_ms`; zero uses `p99_factor` times the baseline.
    pub p99_limit: Duration,
    /// `p99_factor`.
    pub p99_factor: f64,
    /// `lag_limit_ms`.
    pub lag_limit: Duration,
    /// `queue_limit_ms`.
    pub queue_limit: Duration,
    /// `error_rate_limit`.
    pub error_rate_limit: f64,
    /// `window_ms`.
    pub window: Duration,
    /// `min_samples`.
    pub min_samples: u64,
    /// `open_windows`.
    pub open_windows: u32,
    /// `close_windows`.
    pub close_windows: u32,
    /// `close_ratio`.
    pub close_ratio: f64,
    /// `step_ms`.
    pub step: Duration,
    /// `max_level`.
    pub max_level: u8,
    /// `half_open_pct`.
    pub half_open_pct: u8,
}

impl Breaker {
    /// The protected hostgroups, plus the reader hostgroup of each protected writer.
    #[must_use]
    pub fn protected_with_readers(&self, pairs: &[ReplicationPair]) -> BTreeSet<HostgroupId> {
        let pairs = pairs
            .iter()
            .filter(|pair| self.protected.contains(&pair.writer));
        let readers = pairs.map(|pair| pair.reader);
        readers.chain(self.protected.iter().copied()).collect()
    }
}
