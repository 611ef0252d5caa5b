//! Statement statistics by workload class and hostgroup. Each worker counts in its own cells.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_config::workload::Class;
use quorumsql_types::{Counter, HostgroupId};

use super::{Percentiles, WideHistogram};

/// The maximum number of (class, hostgroup) pairs that a worker tracks per protocol. A hint can
/// name any hostgroup, so the number needs a bound. Further pairs are not counted.
const MAX_PAIRS: usize = 4096;

/// The statistics of one workload class in one hostgroup. All counters but `queued` are cumulative.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClassRow {
    /// The workload class.
    pub class: Class,
    /// The hostgroup.
    pub hostgroup: HostgroupId,
    /// Statements that wait for admission now.
    pub queued: u64,
    /// Statements that were admitted and have ended.
    pub queries: u64,
    /// Admitted statements that a server has answered with an error.
    pub errors: u64,
    /// The part of `errors` that tells of the server's own state. Only these count for a breaker.
    pub outages: u64,
    /// Statements that a limit has refused, other than after their `queue_timeout_ms`.
    pub rejected: u64,
    /// Statements that a breaker has refused.
    pub shed: u64,
    /// Statements that were refused after waiting for `queue_timeout_ms`.
    pub queue_timeouts: u64,
    /// Statements that a limit has sent from this hostgroup to its `divert_hostgroup`.
    pub diverted: u64,
    /// The durations of `queries`, including their waits for admission.
    pub latency: Percentiles,
    /// The sum of the durations, in microseconds.
    pub sum_micros: u64,
    /// The wait times of statements that were queued and then admitted.
    pub waits: Percentiles,
    /// The sum of the wait times, in microseconds.
    pub wait_micros: u64,
}

/// One worker's part of a [`ClassRow`].
#[derive(Debug, Default)]
pub struct ClassCells {
    /// See [`ClassRow::queued`].
    pub queued: Counter,
    /// See [`ClassRow::errors`].
    pub errors: Counter,
    /// See [`ClassRow::outages`].
    pub outages: Counter,
    /// See [`ClassRow::rejected`].
    pub rejected: Counter,
    /// See [`ClassRow::shed`].
    pub shed: Counter,
    /// See [`ClassRow::queue_timeouts`].
    pub queue_timeouts: Counter,
    /// See [`ClassRow::diverted`].
    pub diverted: Counter,
    sum_micros: Counter,
    latency: WideHistogram,
    wait_micros: Counter,
    waits: WideHistogram,
}

impl ClassCells {
    /// Counts a statement that has ended.
    #[inline]
    pub fn record(&self, micros: u64) {
        self.sum_micros.add(micros);
        self.latency.add(micros);
    }

    /// Counts a wait that has ended in admission.
    pub fn record_wait(&self, micros: u64) {
        self.wait_micros.add(micros);
        self.waits.add(micros);
    }

    fn add_to(&self, row: &mut ClassRow) {
        row.queued += self.queued.get();
        row.errors += self.errors.get();
        row.outages += self.outages.get();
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

/// The class cells of all workers. A worker takes the lock only once per pair, to register its
/// cells.
#[derive(Debug, Default)]
pub struct ClassRegistry(Mutex<Vec<(Pair, Arc<ClassCells>)>>);

impl ClassRegistry {
    /// Sums the cells of all workers into rows, sorted by class and hostgroup.
    pub fn rows(&self) -> Vec<ClassRow> {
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
pub struct WorkerClasses(RefCell<BTreeMap<Pair, Arc<ClassCells>>>);

impl WorkerClasses {
    /// This worker's cells for a class in a hostgroup. New cells are added to `registry`.
    pub fn cells(
        &self,
        registry: &ClassRegistry,
        class: Class,
        hostgroup: HostgroupId,
    ) -> Arc<ClassCells> {
        let mut own = self.0.borrow_mut();
        if let Some(cells) = own.get(&(class, hostgroup)) {
            return Arc::clone(cells);
        }
        let cells = Arc::<ClassCells>::default();
        if own.len() < MAX_PAIRS {
            own.insert((class, hostgroup), Arc::clone(&cells));
            registry
                .0
                .lock()
                .push(((class, hostgroup), Arc::clone(&cells)));
        }
        cells
    }
}
