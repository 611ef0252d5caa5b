//! Workload control: classes of statements, routes for them, and their admission under limits.
//!
//! ```text
//! plan: class ─► route ─► Ticket ─► gate: breakers ─► meters ─► (queue) ─► connection
//! ```
//! Every statement is counted by class in its worker's own cells (`stats`). Only a statement that
//! a limit, a tenant or a breaker concerns takes the lock of its protocol's `gate`, which decides
//! without I/O or a clock of its own. `admission` is a session's side of that. `breaker` and
//! `adaptive` steer the gate by what they measure, outside the query path.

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

pub use admission::{Admission, Entry, Standing, Ticket};
pub use breaker::Scene;
pub use breaker::{BreakerEvent, BreakerReport, BreakerRow, Position, Reading, Trigger};
pub use refusal::Refusal;
pub use stats::{LimitRow, TenantRow};

/// What an open breaker asks of admission.
///
/// | level | `rag_ingest`, `vector_admin`, `mirror` | `mcp` | `vector` | `analytic` |
/// |---|---|---|---|---|
/// | 1 | refused | half | half | as ever |
/// | 2 | refused | refused | a tenth, and no tenant above its share | half |
/// | 3 | refused | refused | refused | refused |
///
/// The fractions are of the class's `max_concurrency`, or without one of what ran when the breaker
/// opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shedding {
    /// `breaker_id`.
    pub breaker: Arc<str>,
    /// 1 to 3.
    pub level: u8,
    /// While it is half open: this many of 100 statements that the level refuses run all the same.
    pub trial_pct: u8,
    /// What it sheds. OLTP and `vector_write` never are.
    pub classes: Vec<Class>,
    /// Where; empty = in every hostgroup.
    pub hostgroups: Vec<HostgroupId>,
    /// Why, for clients: `OLTP p99 48ms > 20ms`.
    pub reason: Arc<str>,
    /// When clients should try again.
    pub retry_after: Duration,
}

/// How many statements of a hostgroup's adaptive limit run at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AdaptiveLimit {
    /// At least 1. The row's `max_concurrency` still holds.
    pub concurrency: u32,
    /// A statement that has run for longer, such as one that waits for a lock, no longer counts.
    pub long: Duration,
}

/// What has passed a hostgroup's adaptive limit since the last sample.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AdaptiveSample {
    /// The hostgroup.
    pub hostgroup: HostgroupId,
    /// Statements that run now and count.
    pub running: u32,
    /// Those that run and no longer count, because they are long.
    pub long: u32,
    /// Those that wait now.
    pub queued: u32,
    /// Most that counted at once.
    pub peak: u32,
    /// Whether a statement has had to wait.
    pub was_full: bool,
    /// From admission to end, of the statements that have ended.
    pub times: Percentiles,
    /// The sum of those times in microseconds.
    pub sum_micros: u64,
}

/// A node's admission, as the control plane steers and reads it: `DataPlane::workload`.
#[derive(Debug, Default)]
pub struct Workload {
    /// MySQL's and PostgreSQL's.
    sides: [Side; 2],
}

#[derive(Debug, Default)]
struct Side {
    gate: Mutex<Gate>,
    /// Which meters of the gate a statement needs. Workers read it without the lock.
    policy: ArcSwap<Policy>,
    classes: ClassRegistry,
    breakers: Mutex<Breakers>,
    governors: Mutex<BTreeMap<HostgroupId, Governor>>,
}

impl Workload {
    fn side(&self, protocol: Protocol) -> &Side {
        &self.sides[protocol.index()]
    }

    /// Puts the rows of `state` in force. Statements that run go on counting in rows that stay.
    pub fn follow(&self, state: &RuntimeState) {
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let (side, config) = (self.side(protocol), state.config.side(protocol));
            let rows = config.workload.clone().unwrap_or_default();
            let mut gate = side.gate.lock();
            if side.policy.load().config != rows {
                side.policy.store(gate.configure(rows));
            }
            let servers = state.placement.servers(protocol);
            let patience = config.variables.connect_timeout_server_max;
            gate.set_pools(policy::connections(servers), patience, micros());
        }
    }

    /// Moves the breakers and the adaptive limits of a protocol.
    pub fn steer(&self, scene: &Scene<'_>) {
        let side = self.side(scene.protocol);
        let open = (side.breakers.lock()).advance(scene, || side.classes.rows(), micros());
        let (mut governors, mut gate) = (side.governors.lock(), side.gate.lock());
        gate.set_shedding(open, micros());
        let earlier = std::mem::take(&mut *governors);
        for sample in gate.take_samples(micros()) {
            let governor = earlier.get(&sample.hostgroup).copied();
            // The first sample was taken without a limit.
            let governor = governor.map_or_else(Governor::default, |it| it.after(&sample));
            gate.set_adaptive(sample.hostgroup, governor.limit(), micros());
            governors.insert(sample.hostgroup, governor);
        }
    }

    /// The breakers of a protocol, and their moves.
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

    /// The counters of each class in each hostgroup that has had it, since the start. It waits for
    /// no worker; `DataPlane::classes` tells what runs.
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
