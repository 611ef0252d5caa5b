//! The tasks of one driver, and how they are woken.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use slab::Slab;

use super::Remote;

type Work = Pin<Box<dyn Future<Output = ()>>>;

/// The number of the future of `block_on` itself.
pub(super) const MAIN: usize = usize::MAX;

/// Wakes one task, from any thread. A late wake-up may reach the next task of its number, which is then polled in vain.
pub(super) struct TaskWaker {
    number: usize,
    /// In the queue, or on its way to it.
    queued: AtomicBool,
    remote: Arc<Remote>,
}

impl TaskWaker {
    pub(super) fn new(number: usize, remote: &Arc<Remote>) -> Arc<Self> {
        Arc::new(Self {
            number,
            queued: AtomicBool::new(false),
            remote: Arc::clone(remote),
        })
    }

    /// The task is about to be polled: from now on a wake-up means another poll. What was written before an earlier one is seen.
    pub(super) fn starts(&self) {
        self.queued.swap(false, Ordering::AcqRel);
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::AcqRel) {
            self.remote.wake(self.number);
        }
    }
}

struct SpawnedTask {
    state: Arc<TaskWaker>,
    waker: Waker,
    /// `None` while it is polled.
    work: Cell<Option<Work>>,
}

/// All tasks, and which of them have been woken, in that order.
#[derive(Default)]
pub(super) struct Tasks {
    all: RefCell<Slab<Rc<SpawnedTask>>>,
    queue: RefCell<VecDeque<usize>>,
}

impl Tasks {
    /// Adds a task; it is polled soon.
    pub(super) fn add(&self, work: Work, remote: &Arc<Remote>) {
        let mut all = self.all.borrow_mut();
        let place = all.vacant_entry();
        let state = TaskWaker::new(place.key(), remote);
        let waker = Waker::from(Arc::clone(&state));
        place.insert(Rc::new(SpawnedTask {
            state,
            waker: waker.clone(),
            work: Cell::new(Some(work)),
        }));
        drop(all);
        waker.wake();
    }

    /// The next that has been woken.
    pub(super) fn next(&self) -> Option<usize> {
        self.queue.borrow_mut().pop_front()
    }

    /// One that has been woken.
    pub(super) fn push(&self, number: usize) {
        self.queue.borrow_mut().push_back(number);
    }

    /// Whether nothing has been woken.
    pub(super) fn is_idle(&self) -> bool {
        self.queue.borrow().is_empty()
    }

    /// Polls a task. A panic ends it; it is dropped while the panic unwinds, so that what it owns can tell.
    pub(super) fn run(&self, number: usize) {
        let Some(task) = self.all.borrow().get(number).cloned() else {
            return;
        };
        task.state.starts();
        let Some(mut work) = task.work.take() else {
            return;
        };
        let polled = catch_unwind(AssertUnwindSafe(move || {
            let is_pending = work
                .as_mut()
                .poll(&mut Context::from_waker(&task.waker))
                .is_pending();
            task.work.set(is_pending.then_some(work));
            is_pending
        }));
        if !polled.unwrap_or(false) {
            let ended = self.all.borrow_mut().try_remove(number);
            drop(ended);
        }
    }

    /// Drops all tasks.
    pub(super) fn clear(&self) {
        let all = std::mem::take(&mut *self.all.borrow_mut());
        drop(all);
    }
}
