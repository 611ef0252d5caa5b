//! Workload control: admits, queues or refuses statements under limits, tenant shares and circuit
//! breakers.
//!
//! ```text
//! plan: class ─► route ─► Ticket ─► gate: breakers ─► meters ─► (queue) ─► connection
//! ```
//!
//! Each worker counts every statement by class in its own counters. Only a statement that a limit,
//! tenant or breaker applies to takes the lock of its protocol's `gate`, which decides without I/O
//! or a clock. `admission` is the sessions' interface to the gate. Outside the query path,
//! [`Workload::steer`] lets `breaker` and `adaptive` adjust the gate from measurements.

mod adaptive;
mod admission;
mod breaker;
mod gate;
mod meter;
mod policy;
mod queue;
mod refusal;
mod shedding;
mod stats;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorumsql_config::RuntimeState;
use quorumsql_config::workload::Class;
use quorumsql_io::ticker::micros;
use quorumsql_observe::stats::Percentiles;
use quorumsql_observe::stats::classes::{ClassRegistry, ClassRow};
use quorumsql_types::{HostgroupId, Protocol};

use adaptive::Governor;
use breaker::Breakers;
use gate::Gate;
use policy::Policy;

pub use admission::{Entry, SessionHolds, Ticket, WorkerAdmission};
pub use breaker::{
    BreakerEvent, BreakerInputs, BreakerReport, BreakerRow, Position, Reading, Trigger,
};
pub use refusal::Refusal;
pub use stats::{LimitRow, TenantRow};

/// The restrictions that an open breaker imposes on admission.
///
/// | level | `rag_ingest`, `vector_admin`, `mirror` | `mcp` | `vector` | `analytic` |
/// |---|---|---|---|---|
/// | 1 | refused | half | half | unchanged |
/// | 2 | refused | refused | a tenth, and no tenant above its share | half |
/// | 3 | refused | refused | refused | refused |
///
/// The fractions apply to the class's `max_concurrency`, or, if it has none, to the number of
/// statements that were running when the breaker opened.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Shedding {
    /// `breaker_id`.
    breaker: Arc<str>,
    /// The shedding level, from 1 to 3.
    level: u8,
    /// While the breaker is half open, the percentage of otherwise refused statements that run.
    trial_pct: u8,
    /// The classes to shed. OLTP and `vector_write` are never shed.
    classes: Vec<Class>,
    /// The hostgroups to shed in; empty = all.
    hostgroups: Vec<HostgroupId>,
    /// The reason shown to clients, such as `OLTP p99 48ms > 20ms`.
    reason: Arc<str>,
    /// The retry delay suggested to clients.
    retry_after: Duration,
}

/// The current value of a hostgroup's adaptive concurrency limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct AdaptiveLimit {
    /// How many statements may run at once; at least 1. The row's `max_concurrency` also applies.
    concurrency: u32,
    /// A statement that has run longer than this, for example in a lock wait, stops counting.
    long: Duration,
}

/// The traffic under a hostgroup's adaptive limit since the previous sample.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct AdaptiveSample {
    hostgroup: HostgroupId,
    /// Running statements that count against the limit.
    running: u32,
    /// Running statements that have stopped counting because they are long.
    long: u32,
    /// Waiting statements.
    queued: u32,
    /// Whether any statement had to wait.
    was_full: bool,
    /// The times from admission to end of the finished statements.
    times: Percentiles,
    /// The sum of those times in microseconds.
    sum_micros: u64,
}

/// The admission state of a node, shared by all workers. The control plane configures, steers and
/// reads it through this type.
#[derive(Debug, Default)]
pub struct Workload {
    /// Indexed by protocol.
    sides: [Side; 2],
}

#[derive(Debug, Default)]
struct Side {
    gate: Mutex<Gate>,
    /// Maps a statement to the gate's meters. Workers read it without the gate's lock.
    policy: ArcSwap<Policy>,
    classes: ClassRegistry,
    breakers: Mutex<Breakers>,
    governors: Mutex<BTreeMap<HostgroupId, Governor>>,
}

impl Workload {
    fn side(&self, protocol: Protocol) -> &Side {
        &self.sides[protocol.index()]
    }

    /// Applies the workload configuration of `state`. Running statements keep counting against the
    /// rows that remain.
    pub fn follow(&self, state: &RuntimeState) {
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let side = self.side(protocol);
            let config = state.config.side(protocol);
            let rows = config.workload.clone().unwrap_or_default();
            let mut gate = side.gate.lock();
            if side.policy.load().config != rows {
                side.policy.store(gate.configure(rows));
            }
            let servers = state.placement.servers(protocol);
            let connect_timeout = config.variables.connect_timeout_server_max;
            gate.set_pools(policy::connections(servers), connect_timeout, micros());
        }
    }

    /// Advances the breakers and adaptive limits of one protocol. Called periodically.
    pub fn steer(&self, scene: &BreakerInputs<'_>) {
        let side = self.side(scene.protocol);
        let open = (side.breakers.lock()).advance(scene, || side.classes.rows(), micros());
        let mut governors = side.governors.lock();
        let mut gate = side.gate.lock();
        gate.set_shedding(open, micros());
        let earlier = std::mem::take(&mut *governors);
        for sample in gate.take_samples(micros()) {
            let governor = earlier.get(&sample.hostgroup).copied();
            // Ignore a hostgroup's first sample, which was taken without a limit.
            let governor = governor.map_or_else(Governor::default, |it| it.after(&sample));
            gate.set_adaptive(sample.hostgroup, governor.limit(), micros());
            governors.insert(sample.hostgroup, governor);
        }
    }

    /// The state and transition history of a protocol's breakers.
    #[must_use]
    pub fn breakers(&self, protocol: Protocol) -> BreakerReport {
        self.side(protocol).breakers.lock().report()
    }

    /// Sets the number of nodes among which limits of the scope `cluster` are divided.
    pub fn set_live_nodes(&self, nodes: u32) {
        for side in &self.sides {
            side.gate.lock().set_nodes(nodes, micros());
        }
    }

    /// The cumulative counters of each class in each hostgroup where the class has occurred. Does
    /// not wait for the workers, so it lacks the running statements, which `DataPlane::classes`
    /// adds.
    #[must_use]
    pub fn classes(&self, protocol: Protocol) -> Vec<ClassRow> {
        self.side(protocol).classes.rows()
    }

    /// The counters of each tenant.
    #[must_use]
    pub fn tenants(&self, protocol: Protocol) -> Vec<TenantRow> {
        self.side(protocol).gate.lock().tenant_rows()
    }

    /// The state of each row of `workload_limits`.
    #[must_use]
    pub fn limits(&self, protocol: Protocol) -> Vec<LimitRow> {
        self.side(protocol).gate.lock().limit_rows()
    }
}
