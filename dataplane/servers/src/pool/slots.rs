//! `max_connections` of a server's row over all workers, and the one queue of those who wait for a connection of it.
//!
//! A [`Slot`] is the right to have one connection, idle or used, and every connection owns one. Taking one is an atomic. The queue
//! behind the mutex is touched at the limit, and when a slot gets or loses its connection.

use std::any::Any;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::queue::{Queue, Waiter};
use super::row::ServerRow;
use crate::gauge::Gauge;

/// How many slots a row has, and who waits for one.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    /// Most connections, as the newest configuration says; 0 for a removed row.
    max: AtomicU32,
    /// The same with the reserve, which is only for those who have waited long.
    ceiling: AtomicU32,
    /// A lower limit, while a new writer is being opened.
    pub(super) allowance: AtomicU32,
    held: Gauge,
    /// Most that were held at a time.
    peak: AtomicU32,
    /// Length of the queue.
    waiting: AtomicU64,
    queue: Mutex<Queue<Wish>>,
}

/// What a waiter leaves in the queue. Rows know no dialect, hence `Any`.
#[derive(Debug)]
pub(super) struct Wish {
    /// What a connection must be like for it.
    pub(super) need: Box<dyn Any + Send>,
    pub(super) grant: oneshot::Sender<Grant>,
}

/// What ends a wait.
#[derive(Debug)]
pub(super) enum Grant {
    /// The right to open a connection.
    Slot(Slot),
    /// A connection of the waiter's own worker, which lies ready in its pool.
    Near,
    /// One of another worker.
    Moved(Box<dyn Any + Send>),
}

/// The right to have one connection of a row, to which it derefs. Dropping it gives it to the first who waits, else back.
#[derive(Debug)]
pub(crate) struct Slot {
    row: Arc<ServerRow>,
    /// Hash of its connection's key, under which the queue counts it.
    kind: Option<u64>,
}

impl Slot {
    /// One that is free, if nobody waits for it.
    pub(super) fn take(row: &Arc<ServerRow>) -> Option<Self> {
        (!row.slots.has_waiters() && row.slots.take()).then(|| Self::taken(row))
    }

    fn taken(row: &Arc<ServerRow>) -> Self {
        Self {
            row: Arc::clone(row),
            kind: None,
        }
    }

    /// Says of what kind its connection is from now on.
    pub(super) fn assign(&mut self, kind: Option<u64>) {
        let former = std::mem::replace(&mut self.kind, kind);
        if former != kind {
            let mut queue = self.row.slots.queue.lock();
            former
                .into_iter()
                .for_each(|kind| queue.remove_connection(kind));
            kind.into_iter().for_each(|kind| queue.add_connection(kind));
        }
    }

    /// Gives it to a waiter. One who gives up in this moment leaves it to the next.
    pub(super) fn grant(mut self, waiter: Waiter<Wish>) {
        self.assign(Some(waiter.kind));
        let _ = waiter.wish.grant.send(Grant::Slot(self));
    }
}

impl Deref for Slot {
    type Target = Arc<ServerRow>;

    fn deref(&self) -> &Arc<ServerRow> {
        &self.row
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.assign(None);
        self.slots.held.put_back();
        self.row.serve_waiters();
    }
}

impl ServerRow {
    /// Hands free slots to waiters in their order.
    pub(super) fn serve_waiters(self: &Arc<Self>) {
        while self.slots.has_waiters() && self.slots.take() {
            self.grant_to_first();
        }
    }

    /// Hands a slot of the reserve to the one who has waited longest; `false` = none is left.
    pub(super) fn serve_from_reserve(self: &Arc<Self>) -> bool {
        let is_taken = self.slots.take_below(self.slots.ceiling());
        if is_taken {
            self.grant_to_first();
        }
        is_taken
    }

    /// Passes on a slot that has just been taken.
    fn grant_to_first(self: &Arc<Self>) {
        let slot = Slot::taken(self);
        if let Some(waiter) = self.slots.with_queue(Queue::next) {
            slot.grant(waiter);
        }
    }
}

impl Slots {
    /// For so many connections.
    pub(super) fn new(max: u32) -> Self {
        Self {
            max: AtomicU32::new(max),
            ceiling: AtomicU32::new(max),
            allowance: AtomicU32::new(u32::MAX),
            ..Self::default()
        }
    }

    pub(super) fn max(&self) -> u32 {
        self.max.load(Ordering::Relaxed)
    }

    pub(super) fn ceiling(&self) -> u32 {
        self.ceiling.load(Ordering::Relaxed)
    }

    /// Says how many there are from now on. A server that may have none has no reserve either.
    pub(super) fn set_max(&self, max: u32, reserve: u32) {
        let ceiling = if max == 0 {
            0
        } else {
            max.saturating_add(reserve)
        };
        self.max.store(max, Ordering::Relaxed);
        self.ceiling.store(ceiling, Ordering::Relaxed);
    }

    /// Connections of one kind on all workers, with those that are being opened.
    pub(super) fn connections(&self, kind: u64) -> u64 {
        self.queue.lock().connections(kind)
    }

    /// Slots that are held now.
    pub(crate) fn held(&self) -> u32 {
        self.held.get()
    }

    /// Most slots that were held at a time.
    pub(super) fn peak(&self) -> u32 {
        self.peak.load(Ordering::Relaxed)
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

    /// Whether somebody waits. One load.
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
    }

    /// Sends all waiters away to choose another server.
    pub(super) fn dismiss(&self) {
        drop(self.with_queue(Queue::dismiss));
    }

    /// Uses the queue. `act` must not drop a slot, which would lock it again.
    pub(super) fn with_queue<T>(&self, act: impl FnOnce(&mut Queue<Wish>) -> T) -> T {
        let mut queue = self.queue.lock();
        let done = act(&mut queue);
        self.waiting.store(queue.len(), Ordering::SeqCst);
        done
    }
}
