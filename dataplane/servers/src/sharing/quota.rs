//! The few connections that a node's catalog readers may have to one server, however many databases
//! or users there are.
//!
//! A reader needs a *turn* to connect, and keeps it between polls until another reader waits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use super::budget::{Budgets, Priority};

/// The most catalog connections of a node to one server.
const CONNECTIONS: usize = 4;
/// The most turns for routine polls, and the most for slow reads. Neither can take all turns from
/// the reads that clients wait for.
const SHARE: usize = CONNECTIONS / 2;
/// How long a server counts as crowded after a reader has found no free turn.
const CROWDED_FOR: Duration = Duration::from_secs(60);

/// The turns of one server.
pub(super) struct Quota {
    pub(super) budgets: Mutex<Budgets>,
    turns: Semaphore,
    routine: Semaphore,
    /// The permits for attempts that take long. An attempt without one gives way to waiting readers.
    pub(super) slow: Semaphore,
    /// Each reader that waits for a turn holds a clone.
    waiting: Arc<()>,
    /// Asks a reader that is between two polls for its turn.
    wanted: Notify,
    last_wait: Mutex<Option<Instant>>,
    /// The server's newest [`Snapshot::text`], and when it was asked for.
    snapshot: Mutex<Option<(Instant, String)>>,
    accounts: Mutex<Option<String>>,
}

/// A server's state from before a catalog was read: PostgreSQL's list of finished transactions, or
/// MySQL's counters of DDL. While any reader finds the same state, no catalog there has changed.
pub(super) struct Snapshot {
    quota: Arc<Quota>,
    text: String,
    /// The time at which the catalog must be polled in any case.
    pub(super) end: Option<Instant>,
}

impl Default for Quota {
    fn default() -> Self {
        Self {
            budgets: Mutex::default(),
            turns: Semaphore::new(CONNECTIONS),
            routine: Semaphore::new(SHARE),
            slow: Semaphore::new(SHARE),
            waiting: Arc::default(),
            wanted: Notify::new(),
            last_wait: Mutex::default(),
            snapshot: Mutex::default(),
            accounts: Mutex::default(),
        }
    }
}

impl Quota {
    /// Waits for a turn, in order of arrival. Until `urgent` completes, the reader counts as a
    /// routine poll, and those enter the queue only a few at a time.
    pub(super) async fn turn(
        &self,
        urgent: impl Future<Output = ()>,
    ) -> Option<SemaphorePermit<'_>> {
        let _routine = tokio::select! {
            biased;
            () = urgent => None,
            permit = self.routine.acquire() => permit.ok(),
        };
        if let Ok(turn) = self.turns.try_acquire() {
            return Some(turn);
        }
        let _waiting = Arc::clone(&self.waiting);
        self.note_crowded();
        self.wanted.notify_one();
        self.turns.acquire().await.ok()
    }

    /// Whether the budget lets a read begin now.
    pub(super) fn admits(&self, priority: Priority) -> bool {
        let is_crowded = self.is_crowded();
        (self.budgets.lock()).admit(priority, is_crowded, Instant::now())
    }

    /// Records that a reader has found the server's accounts changed to this hash. Returns `false` if
    /// the reader of another database has found that before.
    pub(super) fn note_accounts(&self, hash: &str) -> bool {
        self.accounts.lock().replace(hash.into()).as_deref() != Some(hash)
    }

    pub(super) fn has_free_turn(&self) -> bool {
        self.turns.available_permits() > 0
    }

    /// Records that a reader has found no free turn.
    pub(super) fn note_crowded(&self) {
        *self.last_wait.lock() = Some(Instant::now());
    }

    /// Whether a reader waits for a turn.
    pub(super) fn has_waiters(&self) -> bool {
        Arc::strong_count(&self.waiting) > 1
    }

    pub(super) async fn await_waiter(&self) {
        while !self.has_waiters() {
            self.wanted.notified().await;
        }
    }

    /// Whether the server has more catalogs in use than turns.
    pub(super) fn is_crowded(&self) -> bool {
        (self.last_wait.lock()).is_some_and(|last| last.elapsed() < CROWDED_FOR)
    }
}

impl Snapshot {
    /// Records the answer `text` to a query that was sent at `asked`.
    pub(super) fn new(quota: &Arc<Quota>, asked: Instant, text: String) -> Self {
        let mut newest = quota.snapshot.lock();
        if newest.as_ref().is_none_or(|(known, _)| *known < asked) {
            *newest = Some((asked, text.clone()));
        }
        Self {
            quota: Arc::clone(quota),
            text,
            end: None,
        }
    }

    /// The latest time up to which the catalog is known to be unchanged.
    pub(super) fn unchanged_until(&self) -> Option<Instant> {
        let newest = self.quota.snapshot.lock();
        let (asked, text) = newest.as_ref()?;
        (*text == self.text).then(|| self.end.map_or(*asked, |end| end.min(*asked)))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    #[test]
    fn an_urgent_reader_passes_the_queue_of_routine_polls() {
        let quota = Quota::default();
        let mut turns: Vec<_> = (0..CONNECTIONS)
            .map(|_| quota.turn(pending()).now_or_never().unwrap())
            .collect();
        assert!(!quota.is_crowded());
        let mut polls: Vec<_> = (0..100).map(|_| Box::pin(quota.turn(pending()))).collect();
        assert!(polls.iter_mut().all(|poll| poll.now_or_never().is_none()));
        let mut urgent = Box::pin(quota.turn(ready(())));
        assert!((&mut urgent).now_or_never().is_none());
        assert!(quota.has_waiters() && quota.is_crowded());
        turns.truncate(CONNECTIONS - SHARE - 1);
        assert!(urgent.now_or_never().is_some());
        drop(polls);
        assert!(!quota.has_waiters());
    }

    #[test]
    fn a_snapshot_vouches_for_a_catalog_until_something_commits() {
        let quota = Arc::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mine = Snapshot::new(&quota, at(0), "7:7:".into());
        Snapshot::new(&quota, at(2), "7:7:".into());
        assert_eq!(mine.unchanged_until(), Some(at(2)));
        let mut limited = Snapshot::new(&quota, at(0), "7:7:".into());
        limited.end = Some(at(1));
        assert_eq!(limited.unchanged_until(), Some(at(1)));
        Snapshot::new(&quota, at(4), "8:8:".into());
        Snapshot::new(&quota, at(3), "7:7:".into());
        assert_eq!(mine.unchanged_until(), None);
    }
}
