//! The active rows of the four `workload_*` tables of one protocol, as a LOAD has checked them.

mod limits;
mod tenants;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_types::HostgroupId;
pub use quorumsql_wire::sql::WorkloadClass as Class;

use crate::hostgroups::ReplicationPair;
pub use limits::{Account, Criteria};

/// One protocol's part of the module WORKLOAD.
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

/// Sends a class from the hostgroup that rules or the user have chosen to another.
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

/// What becomes of a routed statement while the destination has no usable server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fallback {
    /// It runs in the source hostgroup.
    Source,
    /// It fails at once.
    Error,
    /// It waits for a server up to `connect_timeout_server_max`.
    Wait,
}

/// One allowance that all matching statements share. A statement needs room in every row that it
/// matches. A criterion of `None` matches all.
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
    /// How much runs and waits.
    pub allowance: Allowance,
    /// `max_connections_pct` if it is below 100: at most this share of the `max_connections` of
    /// the servers of `hostgroup` runs at once. Without a hostgroup it has no effect.
    pub max_connections_pct: Option<u32>,
    /// `over_action`.
    pub over_action: OverAction,
    /// `adaptive`: the number that runs at once follows their latency. Only for a row with a hostgroup.
    pub is_adaptive: bool,
}

/// How many statements run and wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Allowance {
    /// `max_concurrency`; 0 = no limit.
    pub max_concurrency: u32,
    /// `max_rps`; 0 = no limit. One second's worth may come at once.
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

/// For whom `max_concurrency` and `max_rps` hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Each node.
    Node,
    /// All nodes together: each takes the value divided by the number of live nodes, rounded up.
    Cluster,
}

/// What becomes of a statement for which a limit has no room.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OverAction {
    /// It waits.
    #[default]
    Queue,
    /// It fails at once.
    Reject,
    /// A read goes to `divert_hostgroup`, under that one's limits. Anything else waits.
    Divert(HostgroupId),
}

/// Names the tenant of sessions. The most specific matching row counts. Rows with one `name` share
/// one allowance, and must agree in all but their patterns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tenant {
    /// `username`; `*` stands for any text and `?` for any character. Empty matches all.
    pub username: String,
    /// `schemaname`, likewise. For PostgreSQL it is the database.
    pub schemaname: String,
    /// `tenant`.
    pub name: Arc<str>,
    /// `weight`, at least 1: its share of a limit for which several tenants wait.
    pub weight: u32,
    /// `priority`: waiting statements of a higher one go first.
    pub priority: u32,
    /// How much runs and waits.
    pub allowance: Allowance,
    /// `vector_enabled`: whether it may send statements of class `vector`.
    pub vector_enabled: bool,
}

/// Watches OLTP, and sheds other classes when it suffers.
#[derive(Clone, PartialEq, Debug)]
pub struct Breaker {
    /// `breaker_id`.
    pub id: Arc<str>,
    /// `protected_hostgroups`.
    pub protected: Vec<HostgroupId>,
    /// `classes`: what it sheds.
    pub classes: Vec<Class>,
    /// `p99_limit_ms`; zero = `p99_factor` times the baseline.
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
    /// The hostgroups that it watches: a writer stands for its readers, too.
    #[must_use]
    pub fn protected_with_readers(&self, pairs: &[ReplicationPair]) -> BTreeSet<HostgroupId> {
        let pairs = pairs
            .iter()
            .filter(|pair| self.protected.contains(&pair.writer));
        let readers = pairs.map(|pair| pair.reader);
        readers.chain(self.protected.iter().copied()).collect()
    }
}
