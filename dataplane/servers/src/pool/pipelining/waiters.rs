//! The reads that wait for the pool, and would follow another read instead. A new pipeline invites
//! the oldest, so that the pool's queue moves by whole pipelines and nobody overtakes it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use quorumsql_config::HostgroupId;

use crate::pool::PoolKey;

/// The hash of a pool key, a hostgroup, and the order of arrival.
type Position = (u64, HostgroupId, u64);

/// One worker's waiting reads.
#[derive(Debug, Default)]
pub(in crate::pool) struct Waiters {
    all: RefCell<BTreeMap<Position, Waiter>>,
    arrivals: Cell<u64>,
}

#[derive(Debug)]
enum Waiter {
    Waiting(Option<Waker>),
    Invited,
}

/// A read's entry, which is removed when this is dropped.
pub(super) struct Place<'a> {
    waiters: &'a Waiters,
    position: Position,
}

impl Waiters {
    pub(super) fn enter(&self, key: &PoolKey, hostgroup: HostgroupId) -> Place<'_> {
        let arrival = self.arrivals.replace(self.arrivals.get() + 1);
        let position = (key.hash(), hostgroup, arrival);
        (self.all.borrow_mut()).insert(position, Waiter::Waiting(None));
        Place {
            waiters: self,
            position,
        }
    }

    /// Wakes the oldest `count` reads with this key and hostgroup that have no invitation yet.
    pub(super) fn invite(&self, key: &PoolKey, hostgroup: HostgroupId, count: usize) {
        let mut all = self.all.borrow_mut();
        let alike = all.range_mut((key.hash(), hostgroup, 0)..(key.hash(), hostgroup, u64::MAX));
        let waiting = alike.filter(|(_, waiter)| matches!(waiter, Waiter::Waiting(_)));
        for (_, waiter) in waiting.take(count) {
            if let Waiter::Waiting(Some(waker)) = std::mem::replace(waiter, Waiter::Invited) {
                waker.wake();
            }
        }
    }
}

impl Place<'_> {
    /// Waits for the next invitation.
    pub(super) async fn invited(&self) {
        poll_fn(|cx| {
            let waiting = Waiter::Waiting(Some(cx.waker().clone()));
            match self.waiters.all.borrow_mut().insert(self.position, waiting) {
                Some(Waiter::Invited) => Poll::Ready(()),
                _ => Poll::Pending,
            }
        })
        .await;
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.waiters.all.borrow_mut().remove(&self.position);
    }
}
