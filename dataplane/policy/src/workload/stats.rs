//! What classes, tenants and limits have done. Each worker counts classes in cells of its own.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Class, Limit};
use crate::ids::{HostgroupId, Protocol};
use crate::stats::{Counter, Percentiles, WideHistogram};
use crate::worker::WorkerContext;

/// Most pairs of class and hostgroup that a worker tells apart, per protocol. A hint can name any
/// hostgroup; further pairs are not counted.
const MAX_PAIRS: usize = 4096;

/// What one class has done in one hostgroup. All but `queued` only grow.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClassRow {
    /// The class.
    pub class: Class,
    /// The hostgroup.
    pub hostgroup: HostgroupId,
    /// Statements that wait for admission now.
    pub queued: u64,
    /// Statements that were admitted and have ended.
    pub queries: u64,
    /// Those of them that a server has answered with an error.
    pub errors: u64,
    /// Statements that a limit has refused, other than after their `queue_timeout_ms`.
    pub rejected: u64,
    /// Statements that a breaker has refused.
    pub shed: u64,
    /// Statements that have waited for their `queue_timeout_ms`.
    pub queue_timeouts: u64,
    /// Statements that a limit has sent from here to its `divert_hostgroup`.
    pub diverted: u64,
    /// The times of `queries`, with their waits for admission.
    pub latency: Percentiles,
    /// The sum of those times.
    pub sum_micros: u64,
    /// The waits for admission, of statements that have waited and were admitted.
    pub waits: Percentiles,
    /// The sum of those waits.
    pub wait_micros: u64,
}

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
    /// As [`ClassRow::rejected`].
    pub rejected: u64,
    /// As [`ClassRow::shed`].
    pub shed: u64,
    /// As [`ClassRow::queue_timeouts`].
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

/// One worker's part of a [`ClassRow`].
#[derive(Debug, Default)]
pub(crate) struct ClassCells {
    pub(super) queued: Counter,
    pub(crate) errors: Counter,
    pub(super) rejected: Counter,
    pub(super) shed: Counter,
    pub(super) queue_timeouts: Counter,
    pub(super) diverted: Counter,
    sum_micros: Counter,
    latency: WideHistogram,
    wait_micros: Counter,
    waits: WideHistogram,
}

impl ClassCells {
    /// Counts a statement that has ended.
    #[inline]
    pub(crate) fn record(&self, micros: u64) {
        self.sum_micros.add(micros);
        self.latency.add(micros);
    }

    /// Counts a wait that has ended in admission.
    pub(super) fn record_wait(&self, micros: u64) {
        self.wait_micros.add(micros);
        self.waits.add(micros);
    }

    fn add_to(&self, row: &mut ClassRow) {
        row.queued += self.queued.get();
        row.errors += self.errors.get();
        row.rejected += self.rejected.get();
        row.shed += self.shed.get();
        row.queue_timeouts += self.queue_timeouts.get();
        row.diverted += self.diverted.get();
        row.sum_micros += self.sum_micros.get();
        row.wait_micros += self.wait_micros.get();
        self.latency.add_to(&mut row.latency);
        self.waits.add_to(&mut row.waits);
        row.queries = row.latency.count();
    }
}

type Pair = (Class, HostgroupId);

/// The cells of all workers. A worker locks it once for each pair.
#[derive(Debug, Default)]
pub(super) struct ClassRegistry(Mutex<Vec<(Pair, Arc<ClassCells>)>>);

impl ClassRegistry {
    /// Their sums, in the order of class and hostgroup.
    pub(super) fn rows(&self) -> Vec<ClassRow> {
        let mut rows = BTreeMap::new();
        let all = self.0.lock().clone();
        for ((class, hostgroup), cells) in all {
            cells.add_to(rows.entry((class, hostgroup)).or_insert_with(|| ClassRow {
                class,
                hostgroup,
                ..ClassRow::default()
            }));
        }
        rows.into_values().collect()
    }
}

/// One worker's cells for one protocol.
#[derive(Debug, Default)]
pub(crate) struct WorkerClasses(RefCell<BTreeMap<Pair, Arc<ClassCells>>>);

impl WorkerContext {
    /// Where this worker counts a class in a hostgroup.
    #[inline(never)]
    pub(crate) fn class_cells(
        &self,
        protocol: Protocol,
        class: Class,
        hostgroup: HostgroupId,
    ) -> Arc<ClassCells> {
        let mut own = self.classes[protocol.index()].0.borrow_mut();
        if let Some(cells) = own.get(&(class, hostgroup)) {
            return Arc::clone(cells);
        }
        let cells = Arc::<ClassCells>::default();
        if own.len() < MAX_PAIRS {
            own.insert((class, hostgroup), Arc::clone(&cells));
            let all = &self.shared().workload.side(protocol).classes;
            all.0.lock().push(((class, hostgroup), Arc::clone(&cells)));
        }
        cells
    }
}
