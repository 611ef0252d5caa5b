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

/// The task number of the future that `block_on` runs.
pub(super) const MAIN: usize = usize::MAX;

/// Wakes one task, from any thread. A late wake-up may reach the next task of its number, which is then polled in vain.
pub(super) struct TaskWaker {
    number: usize,
    /// The task is in the queue of woken tasks, or is being added to it.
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

    /// Call before polling the task. A later wake-up then causes another poll, and the task sees
    /// all writes from before earlier wake-ups.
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
    /// The task's future; `None` while it is being polled.
    work: Cell<Option<Work>>,
}

/// All tasks of a driver, and the queue of woken tasks.
#[derive(Default)]
pub(super) struct Tasks {
    all: RefCell<Slab<Rc<SpawnedTask>>>,
    queue: RefCell<VecDeque<usize>>,
}

impl Tasks {
    /// Adds a task, and queues it for its first poll.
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

    /// Takes the next woken task from the queue.
    #[inline]
    pub(super) fn next(&self) -> Option<usize> {
        self.queue.borrow_mut().pop_front()
    }

    /// Queues a woken task.
    #[inline]
    pub(super) fn push(&self, number: usize) {
        self.queue.borrow_mut().push_back(number);
    }

    /// Whether no task is woken.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.queue.borrow().is_empty()
    }

    /// Polls a task. A panic ends the task, which is dropped during the unwinding so that
    /// destructors can detect the panic.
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
