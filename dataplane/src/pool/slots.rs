//! `max_connections` of a server's row over all workers, and the one queue of those who wait for a connection of it.
//!
//! A [`Slot`] is the right to have one connection, idle or used, and every connection owns one. Taking one is an atomic; the queue
//! behind the mutex is touched at the limit only. A connection stays with its worker, whose clients get it in the order of their arrival;
//! now and then one is closed, and its slot goes to whoever waits longest (`pool/connection.rs`).

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use quorumsql_io::TICK;
use tokio::sync::oneshot;

use super::row::ServerRow;
use crate::client_limits::Gauge;

/// How many slots a row has, and who waits for one.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    /// Most connections, as the newest configuration says; 0 for a removed row.
    max: AtomicU32,
    /// A lower limit, while a new writer is being opened.
    pub(super) allowance: AtomicU32,
    held: Gauge,
    /// Most that were held at a time.
    peak: AtomicU32,
    /// Length of the queue.
    waiting: AtomicU32,
    queue: Mutex<SlotQueue>,
}

#[derive(Debug, Default)]
struct SlotQueue {
    /// Those who have given up stay until it is their turn.
    waiters: VecDeque<SlotWaiter>,
    /// When a slot last went to another worker though its own had use for the connection.
    moved: Option<Instant>,
}

#[derive(Debug)]
struct SlotWaiter {
    worker: usize,
    since: Instant,
    slot: oneshot::Sender<Slot>,
}

/// The right to have one connection of a row, to which it derefs. Dropping it gives it to the first who waits, else back.
#[derive(Debug)]
pub(crate) struct Slot(Arc<ServerRow>);

impl Slot {
    /// One that is free, if nobody waits for it.
    pub(super) fn take(row: &Arc<ServerRow>) -> Option<Self> {
        (!row.slots.has_waiters() && row.slots.take()).then(|| Self(Arc::clone(row)))
    }
}

impl Deref for Slot {
    type Target = Arc<ServerRow>;

    fn deref(&self) -> &Arc<ServerRow> {
        &self.0
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.held.put_back();
        self.0.serve_waiters();
    }
}

impl ServerRow {
    /// Hands free slots to waiters in their order.
    pub(super) fn serve_waiters(self: &Arc<Self>) {
        while self.slots.has_waiters() && self.slots.take() {
            let (slot, waiter) = (
                Slot(Arc::clone(self)),
                self.slots.with_waiters(|queue| queue.waiters.pop_front()),
            );
            // Who gives up in this moment leaves it to the next.
            let _ = waiter.map(|waiter| waiter.slot.send(slot));
        }
    }

    /// Waits for a slot; an error = the server is not to be waited for any more.
    pub(super) fn next_slot(self: &Arc<Self>, worker: usize) -> oneshot::Receiver<Slot> {
        let (slot, next) = oneshot::channel();
        self.slots.with_waiters(|queue| {
            queue.waiters.push_back(SlotWaiter {
                worker,
                since: Instant::now(),
                slot,
            })
        });
        // One may have become free in the meantime.
        self.serve_waiters();
        next
    }
}

impl Slots {
    /// For so many connections.
    pub(super) fn new(max: u32) -> Self {
        Self {
            max: AtomicU32::new(max),
            allowance: AtomicU32::new(u32::MAX),
            ..Self::default()
        }
    }

    pub(super) fn max(&self) -> u32 {
        self.max.load(Ordering::Relaxed)
    }

    /// Says how many there are from now on.
    pub(super) fn set_max(&self, max: u32) {
        self.max.store(max, Ordering::Relaxed);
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
        let taken = self
            .held
            .try_take(self.max().min(self.allowance.load(Ordering::Relaxed)));
        if taken {
            self.peak.fetch_max(self.held.get(), Ordering::Relaxed);
        }
        taken
    }

    /// Whether somebody waits. A load unless the row is at its limit.
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
            && self.with_waiters(|queue| !queue.waiters.is_empty())
    }

    /// Whether a connection that comes back to `worker` is to be closed though a client there may wait for it, because the first in the queue is
    /// elsewhere and has waited for long. That costs a login, so it happens once in a while.
    pub(super) fn is_due_elsewhere(&self, worker: usize, now: Instant) -> bool {
        let is_long_ago = |then: Instant| now.saturating_duration_since(then) > TICK;
        self.with_waiters(|queue| {
            let is_due = queue
                .waiters
                .front()
                .is_some_and(|first| first.worker != worker && is_long_ago(first.since))
                && queue.moved.is_none_or(is_long_ago);
            if is_due {
                queue.moved = Some(now);
            }
            is_due
        })
    }

    /// Sends all waiters away to choose another server.
    pub(super) fn dismiss(&self) {
        let waiters = self.with_waiters(|queue| std::mem::take(&mut queue.waiters));
        drop(waiters);
    }

    /// Uses the queue without those at its front who have given up.
    fn with_waiters<T>(&self, act: impl FnOnce(&mut SlotQueue) -> T) -> T {
        let mut queue = self.queue.lock();
        while queue
            .waiters
            .front()
            .is_some_and(|first| first.slot.is_closed())
        {
            queue.waiters.pop_front();
        }
        let done = act(&mut queue);
        self.waiting.store(
            u32::try_from(queue.waiters.len()).unwrap_or(u32::MAX),
            Ordering::SeqCst,
        );
        done
    }
}
