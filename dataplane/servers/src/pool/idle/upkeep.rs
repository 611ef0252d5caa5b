//! The periodic work on one worker's pools: sweeping idle connections and serving waiters.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::Ordering;

use super::Sweep;
use crate::dns::NameCache;
use crate::pool::{CutServers, Dialect, Pool, PoolKey, WorkerResources};

/// Ticks between two sweeps of the pools (one second).
const SWEEP_TICKS: u64 = 10;

/// Runs the maintenance of all pools of one worker, whatever their dialect.
pub struct Upkeep {
    worker: Rc<WorkerResources>,
    pools: RefCell<Vec<Rc<dyn Sweep>>>,
    /// The generation of configuration and rows at the last sweep, and the tick of that sweep.
    swept: Cell<(u64, u64)>,
    /// The shortages of descriptors for which this worker has made room.
    shortages: Cell<u64>,
    /// The number of logins that full servers had refused at the last sweep for that reason, and
    /// the tick of that sweep.
    relieved: Cell<(u64, u64)>,
}

impl Upkeep {
    /// Creates the upkeep of `worker`, without any pool yet.
    #[must_use]
    pub fn new(worker: Rc<WorkerResources>) -> Self {
        Self {
            shortages: Cell::new(worker.dialer.shortages.load(Ordering::Relaxed)),
            worker,
            pools: RefCell::default(),
            swept: Cell::new((0, 0)),
            relieved: Cell::new((0, 0)),
        }
    }

    /// Creates an empty pool and includes it in the maintenance.
    pub fn add_pool<D: Dialect>(&self) -> Rc<Pool<D>> {
        let pool = Rc::new(Pool::<D>::new(Rc::clone(&self.worker)));
        self.pools.borrow_mut().push(Rc::<Pool<D>>::clone(&pool));
        pool
    }

    /// Sweeps the pools once a second, after each change of the configuration or the servers, and
    /// when a server has too many connections; otherwise only serves waiters. Returns whether
    /// it has swept for one of the first two reasons.
    ///
    /// After a change, `cut` gets the servers whose sessions must abort their work.
    pub fn keep_up(
        &self,
        cut: impl FnOnce(&CutServers),
        has_client: &dyn Fn(&PoolKey) -> bool,
    ) -> bool {
        let worker = &self.worker;
        // Asking for the configuration brings the generation up to date.
        let _config = worker.config();
        let tick = worker.ticker().now();
        let names = &worker.dialer.names;
        let down: u64 = names.iter().map(NameCache::times_down).sum();
        let generation = worker.generation() + worker.rows.advance() + down;
        let (swept, at) = self.swept.get();
        if swept != generation {
            cut(&CutServers {
                rows: worker.rows.cut(),
                addresses: names.iter().flat_map(NameCache::down).collect(),
            });
        }
        let is_due = swept != generation || tick >= at + SWEEP_TICKS;
        let refusals = worker.rows.refusals();
        let (known_refusals, relieved_at) = self.relieved.get();
        if is_due {
            self.swept.set((generation, tick));
            self.sweep(has_client);
        } else if refusals != known_refusals && tick > relieved_at {
            self.relieved.set((refusals, tick));
            self.sweep(has_client);
        } else {
            self.serve_waiters();
        }
        self.free_descriptors();
        is_due
    }

    /// Closes idle connections, whose descriptors other users, servers or workers are waiting for.
    fn free_descriptors(&self) {
        let all = self.worker.dialer.shortages.load(Ordering::Relaxed);
        let mut wanted = all - self.shortages.replace(all);
        for pool in self.pools.borrow().iter() {
            if wanted > 0 {
                wanted -= pool.close_idle(wanted);
            }
        }
    }

    /// Closes the idle connections that are no longer wanted. `has_client` tells whether a session
    /// of this worker could still use a key.
    pub fn sweep(&self, has_client: &dyn Fn(&PoolKey) -> bool) {
        let config = self.worker.config();
        for pool in self.pools.borrow().iter() {
            Rc::clone(pool).sweep(&config, has_client);
        }
    }

    /// Closes the idle connections to a PostgreSQL database.
    pub fn vacate(&self, database: &str) {
        for pool in self.pools.borrow().iter() {
            pool.vacate(database);
        }
    }

    /// Gives idle connections to the sessions that wait for their servers.
    pub(crate) fn serve_waiters(&self) {
        for pool in self.pools.borrow().iter() {
            pool.serve_waiters();
        }
    }
}
