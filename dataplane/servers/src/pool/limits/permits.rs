//! Enforces one connection limit across all workers, and holds that limit's wait queue.
//!
//! A [`Permit`] is the right to have one connection, idle or in use. Taking a permit is an atomic
//! operation. The queue's mutex is locked only at the limit, and when a permit gains or loses its
//! connection.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::queue::{Queue, Waiter};
use crate::gauge::Gauge;
use crate::pool::Fault;

/// A connection limit, its count of taken permits, and its wait queue.
#[derive(Debug, Default)]
pub(crate) struct Limit {
    /// The limit in the newest configuration; 0 for a removed row.
    max: AtomicU32,
    /// `max` plus the reserve pool, which serves only sessions that have waited long.
    ceiling: AtomicU32,
    /// A lower limit that applies while a new writer ramps up.
    pub(crate) allowance: AtomicU32,
    /// The taken permits that are exempt from the limit, each of which raises `max` and `ceiling`.
    exempt: AtomicU32,
    held: Gauge,
    /// The highest value that `held` has reached.
    peak: AtomicU32,
    /// Length of the queue.
    waiting: AtomicU64,
    /// Waits that were served, and that timed out. Only limits of `pgsql_pools` count them.
    pub(crate) served: AtomicU64,
    pub(crate) timeouts: AtomicU64,
    /// A bit for each worker that may have idle connections under the limit. Rows count theirs
    /// instead.
    idle_on: AtomicU64,
    queue: Mutex<Queue<WaitEntry>>,
}

/// A waiter's entry in the queue.
#[derive(Debug)]
pub(crate) struct WaitEntry {
    /// The waiter's requirements on a connection. The type is erased because limits know no dialect.
    pub(crate) requirements: Box<dyn Any + Send>,
    pub(crate) grant: oneshot::Sender<Grant>,
    /// The server's reason for refusing the waiter's login. `None` at the pool's own limits.
    pub(crate) refusal: Option<Fault>,
}

/// The permit or connection that a waiter receives.
#[derive(Debug)]
pub(crate) enum Grant {
    /// The right to open a connection, as far as this limit is concerned.
    Permit(Permit),
    /// A connection of the waiter's own worker, which is parked in that worker's pool.
    Local,
    /// A connection detached from another worker.
    Moved(Box<dyn Any + Send>),
}

/// The right to have one connection under a limit. Dropping the permit passes it to the first
/// waiter, or frees it.
#[derive(Debug)]
pub(crate) struct Permit {
    pub(crate) limit: Arc<Limit>,
    /// The hash of the connection's key, under which the queue counts the connection.
    kind: Option<u64>,
    is_exempt: bool,
}

impl Permit {
    /// Takes a free permit, unless sessions are queued for one.
    pub(crate) fn take(limit: &Arc<Limit>) -> Option<Self> {
        (!limit.has_waiters() && limit.take()).then(|| Self::taken(limit))
    }

    fn taken(limit: &Arc<Limit>) -> Self {
        Self {
            limit: Arc::clone(limit),
            kind: None,
            is_exempt: false,
        }
    }

    /// Stops counting the permit against its limit, which lets a waiter open a connection.
    pub(crate) fn exempt(&mut self) {
        if !std::mem::replace(&mut self.is_exempt, true) {
            self.limit.exempt.fetch_add(1, Ordering::SeqCst);
            self.limit.serve_waiters();
        }
    }

    #[inline]
    pub(crate) fn is_exempt(&self) -> bool {
        self.is_exempt
    }

    /// Sets the kind under which the queue counts this permit's connection.
    pub(crate) fn assign(&mut self, kind: Option<u64>) {
        let former = std::mem::replace(&mut self.kind, kind);
        if former != kind {
            let mut queue = self.limit.queue.lock();
            former
                .into_iter()
                .for_each(|kind| queue.remove_connection(kind));
            kind.into_iter().for_each(|kind| queue.add_connection(kind));
        }
    }

    /// Gives the permit to a waiter. If the waiter has just given up, the permit goes to the next.
    pub(crate) fn grant(mut self, waiter: Waiter<WaitEntry>) {
        self.assign(Some(waiter.kind));
        let _ = waiter.entry.grant.send(Grant::Permit(self));
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.assign(None);
        if self.is_exempt {
            self.limit.exempt.fetch_sub(1, Ordering::SeqCst);
        }
        self.limit.held.put_back();
        self.limit.serve_waiters();
    }
}

/// Beyond 64 workers several share a bit, and are then woken together.
fn worker_bit(worker: usize) -> u64 {
    1 << (worker % 64)
}

impl Limit {
    /// Hands free permits to waiters in order of arrival.
    pub(crate) fn serve_waiters(self: &Arc<Self>) {
        while self.has_waiters() && self.take() {
            self.grant_to_first();
        }
    }

    /// Hands a permit of the reserve pool to the first waiter. Returns `false` if none is left.
    pub(crate) fn serve_from_reserve(self: &Arc<Self>) -> bool {
        let is_taken = self.take_below(self.ceiling());
        if is_taken {
            self.grant_to_first();
        }
        is_taken
    }

    /// Gives the first waiter a permit that the caller has just counted in `held`.
    fn grant_to_first(self: &Arc<Self>) {
        let permit = Permit::taken(self);
        if let Some(waiter) = self.with_queue(Queue::next) {
            permit.grant(waiter);
        }
    }

    /// Records that `worker` has an idle connection under this limit.
    pub(crate) fn note_idle(&self, worker: usize) {
        if self.idle_on.load(Ordering::SeqCst) & worker_bit(worker) == 0 {
            self.idle_on.fetch_or(worker_bit(worker), Ordering::SeqCst);
        }
    }

    /// Returns a test for the workers that may have idle connections under this limit, and forgets
    /// them. The caller must ask each to offer its connections, which records it anew.
    pub(crate) fn take_idle_workers(&self) -> impl Fn(usize) -> bool {
        let workers = self.idle_on.swap(0, Ordering::SeqCst);
        move |worker| workers & worker_bit(worker) != 0
    }

    pub(crate) fn new(max: u32) -> Self {
        Self {
            max: AtomicU32::new(max),
            ceiling: AtomicU32::new(max),
            allowance: AtomicU32::new(u32::MAX),
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) fn max(&self) -> u32 {
        self.raised(self.max.load(Ordering::Relaxed))
    }

    #[inline]
    pub(crate) fn ceiling(&self) -> u32 {
        self.raised(self.ceiling.load(Ordering::Relaxed))
    }

    /// Adds the exempt permits to a configured `limit`. A limit of 0 admits nobody.
    #[inline]
    fn raised(&self, limit: u32) -> u32 {
        if limit == 0 {
            0
        } else {
            limit.saturating_add(self.exempt())
        }
    }

    /// The number of taken permits that do not count against the limit.
    #[inline]
    pub(crate) fn exempt(&self) -> u32 {
        self.exempt.load(Ordering::SeqCst)
    }

    /// Sets the limits. A `max` of 0 gets no reserve pool either.
    pub(crate) fn set_max(&self, max: u32, reserve: u32) {
        let ceiling = if max == 0 {
            0
        } else {
            max.saturating_add(reserve)
        };
        self.max.store(max, Ordering::Relaxed);
        self.ceiling.store(ceiling, Ordering::Relaxed);
    }

    /// Counts the connections of one kind on all workers, including those being opened.
    pub(crate) fn connections(&self, kind: u64) -> u64 {
        self.queue.lock().connections(kind)
    }

    /// The tick at which a session last had to queue.
    pub(crate) fn last_wait(&self) -> Option<u64> {
        self.queue.lock().last_arrival()
    }

    /// The number of permits that are taken.
    #[inline]
    pub(crate) fn held(&self) -> u32 {
        self.held.get()
    }

    /// The most permits that were ever taken at once.
    pub(crate) fn peak(&self) -> u32 {
        self.peak.load(Ordering::Relaxed)
    }

    /// The length of the queue.
    pub(crate) fn queued(&self) -> u64 {
        self.waiting.load(Ordering::Relaxed)
    }

    fn take(&self) -> bool {
        self.take_below(self.max())
    }

    fn take_below(&self, limit: u32) -> bool {
        let taken = self
            .held
            .try_take(limit.min(self.allowance.load(Ordering::Relaxed)));
        if taken {
            self.peak.fetch_max(self.held.get(), Ordering::Relaxed);
        }
        taken
    }

    /// Whether any session is queued. Costs one atomic load.
    #[inline]
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
    }

    /// Empties the queue, which makes each waiter pick a server again.
    pub(crate) fn dismiss(&self) {
        drop(self.with_queue(Queue::dismiss));
    }

    /// Runs `act` with the queue locked. `act` must not drop a [`Permit`], which would deadlock.
    pub(crate) fn with_queue<T>(&self, act: impl FnOnce(&mut Queue<WaitEntry>) -> T) -> T {
        let mut queue = self.queue.lock();
        let done = act(&mut queue);
        self.waiting.store(queue.len(), Ordering::SeqCst);
        done
    }
}
