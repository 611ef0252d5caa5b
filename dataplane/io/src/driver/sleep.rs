//! Waits that are shorter than a tick. While no task sleeps, they cost the driver one check of an
//! empty list.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use super::{Driver, current};

/// A sleeper's due time, and a number that orders sleepers with the same time.
type Key = (Instant, u64);

/// The tasks that sleep on one thread.
#[derive(Default)]
pub(super) struct Sleepers {
    waiting: RefCell<BTreeMap<Key, Waker>>,
    count: Cell<u64>,
}

impl Sleepers {
    /// Wakes the sleepers that are due, and returns the time until the next is due.
    #[inline]
    pub(super) fn wake_due(&self) -> Option<Duration> {
        if self.waiting.borrow().is_empty() {
            return None;
        }
        let now = Instant::now();
        let mut waiting = self.waiting.borrow_mut();
        while let Some(first) = waiting.first_entry() {
            if first.key().0 > now {
                return Some(first.key().0 - now);
            }
            first.remove().wake();
        }
        None
    }
}

/// An entry in [`Sleepers`] that is removed when the sleep is dropped.
struct Place(Rc<Driver>, Key);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.sleepers.waiting.borrow_mut().remove(&self.1);
    }
}

/// Sleeps for `time`, to the millisecond. Never completes if no driver runs on this thread.
pub async fn sleep(time: Duration) {
    let due = Instant::now() + time;
    sleep_until(due, || Instant::now() >= due).await;
}

/// Waits until the driver has polled the sockets again. A task that only yields can run many times
/// before that.
pub async fn yield_to_sockets() {
    let mut has_waited = false;
    sleep_until(Instant::now(), || std::mem::replace(&mut has_waited, true)).await;
}

/// Asks `is_over` at each poll. The first turn at or after `due` wakes the task.
async fn sleep_until(due: Instant, mut is_over: impl FnMut() -> bool) {
    let Some(driver) = current() else {
        return std::future::pending().await;
    };
    let count = &driver.sleepers.count;
    let key = (due, count.replace(count.get() + 1));
    let place = Place(driver, key);
    std::future::poll_fn(|cx| {
        if is_over() {
            return Poll::Ready(());
        }
        let mut waiting = place.0.sleepers.waiting.borrow_mut();
        waiting.insert(key, cx.waker().clone());
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::super::{block_on, spawn, yield_now};
    use super::*;

    #[test]
    fn a_task_that_yields_to_sockets_runs_once_in_a_turn() {
        block_on(async {
            let polls = Rc::new(Cell::new(0));
            let counted = Rc::clone(&polls);
            spawn(async move {
                loop {
                    counted.set(counted.get() + 1);
                    yield_now().await;
                }
            });
            yield_to_sockets().await;
            assert!(polls.get() >= super::super::ROUND - 1);
        });
    }

    #[test]
    fn sleepers_wake_and_one_that_is_dropped_leaves_nothing() {
        block_on(async {
            spawn(sleep(Duration::from_secs(3600)));
            yield_now().await;
            let mut dropped = Box::pin(sleep(Duration::from_secs(1800)));
            let mut context = std::task::Context::from_waker(Waker::noop());
            assert!(dropped.as_mut().poll(&mut context).is_pending());
            drop(dropped);
            sleep(Duration::from_millis(2)).await;
            assert_eq!(current().unwrap().sleepers.waiting.borrow().len(), 1);
        });
    }
}
