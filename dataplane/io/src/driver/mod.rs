//! The executor of a worker's thread: its tasks, and the sockets that wake them.
//!
//! A single thread needs little of what a general runtime does: no task moves, no socket has two
//! readers, time comes from the ticker. On tokio's runtime, a sixth of a point select's
//! instructions were the runtime's own. Futures and wakers are the standard ones, so that channels
//! of other crates work here. Sockets are watched by epoll or by io_uring ([`DriverKind`]).
//!
//! ```text
//! block_on ─► run what has been woken (at most a round) ─► turn: wait for sockets, or only look ─► …
//!               task.poll ─► socket.poll_read ─► not ready: keeps the task's waker
//!               turn ─► event ─► readiness of the socket, its wakers ─► queue
//! ```

mod epoll;
mod kind;
mod sleep;
mod socket;
mod tasks;
mod uring;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::task::{Context, Poll, Waker};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::{EventfdFlags, eventfd};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

pub use kind::{DriverKind, NoIoUring};
use sleep::Sleepers;
pub use sleep::{sleep, yield_to_sockets};
pub(crate) use socket::Driven;
use tasks::{MAIN, TaskWaker, Tasks};

use crate::ticker::TICK;

/// The most tasks that run before the sockets are polled again.
const ROUND: usize = 64;
/// The most steps of one task in a row. Each read and each awaited write is a step. A task that has
/// more to do goes on after the sockets have been polled.
const BUDGET: u32 = 128;
/// The most bytes of one read or write. So many bytes also use up a task's budget.
pub const SLICE: usize = 256 * 1024;
/// The bytes that count as one further step.
const STEP: usize = SLICE / BUDGET as usize;
/// The most bytes that are queued for a socket. Copying more would cost as much as a system call.
const QUEUED: usize = 8 * 1024;
/// Emptied buffers of sends that are kept for reuse.
const SPARE_BUFFERS: usize = 128;
/// How long a closed socket may take to send its last bytes. The kernel tries as long with the
/// bytes in its own buffer.
const LINGER: Duration = Duration::from_secs(60);
/// Replaces [`LINGER`] when the driver ends.
const LAST_LINGER: Duration = Duration::from_secs(1);

thread_local! {
    static CURRENT: RefCell<Option<Rc<Driver>>> = const { RefCell::new(None) };
    /// The rest of the running task's [`BUDGET`].
    static BUDGET_LEFT: Cell<u32> = const { Cell::new(0) };
}

/// The executor of one thread.
pub struct Driver {
    reactor: Reactor,
    tasks: Tasks,
    remote: Arc<Remote>,
    /// A timer that expires every [`TICK`].
    clock: OwnedFd,
    /// The clock has expired, and no task has read it since.
    has_ticked: Cell<bool>,
    /// The task that waits for the next tick.
    listener: RefCell<Option<Waker>>,
    /// The ticks that may pass unseen if nothing else happens in the next turn.
    rest: Cell<u32>,
    sleepers: Sleepers,
    /// The tasks that have used up their budget since the last turn.
    exhausted: RefCell<Vec<Waker>>,
}

/// The source of the sockets' events.
enum Reactor {
    Epoll(Rc<epoll::Reactor>),
    Uring(Rc<uring::Reactor>),
}

/// The events of a reactor's turn that concern no socket.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Signals {
    /// Other threads have woken tasks.
    bell: bool,
    /// A tick has passed.
    clock: bool,
}

/// The part of a driver that other threads may use.
struct Remote {
    woken: Mutex<Vec<usize>>,
    /// An eventfd that wakes the driver. Each write raises an event, so the value is never read.
    bell: OwnedFd,
}

fn current() -> Option<Rc<Driver>> {
    CURRENT.with(|current| current.borrow().clone())
}

/// Starts a task on this thread, to run after the current task. The task is dropped if no driver
/// runs, or when the driver ends.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    if let Some(driver) = current() {
        driver.tasks.add(Box::pin(task), &driver.remote);
    }
}

/// Starts a thread that runs `work` on a new driver, and returns once that driver exists. A panic
/// of `work` drops all tasks of the thread, and restarts `work`.
///
/// # Errors
/// The system cannot start a thread, or [`Driver::new`] fails.
pub fn start_thread(
    name: String,
    kind: DriverKind,
    mut work: impl AsyncFnMut() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let (started, standing) = sync_channel(1);
    let thread = thread::Builder::new().name(name).spawn(move || {
        let (driver, outcome) = match Driver::new(kind) {
            Ok(driver) => (Some(driver), Ok(())),
            Err(error) => (None, Err(error)),
        };
        // `start_thread` waits for this message.
        let _ = started.send(outcome);
        if let Some(driver) = driver {
            while driver.block_on(panics(work())) {}
        }
    })?;
    standing
        .recv()
        .unwrap_or_else(|_| Err(io::Error::other("the thread ended at its start")))?;
    Ok(thread)
}

/// Whether `work` ends by a panic.
async fn panics(work: impl Future<Output = ()>) -> bool {
    let mut work = pin!(work);
    std::future::poll_fn(
        |cx| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx))) {
            Ok(polled) => polled.map(|()| false),
            Err(_) => Poll::Ready(true),
        },
    )
    .await
}

/// Waits for the next [`TICK`], and returns the number of ticks since the last call. Only one task
/// of a thread may call this.
pub async fn next_tick() -> u64 {
    let Some(driver) = current() else {
        return std::future::pending().await;
    };
    std::future::poll_fn(|cx| {
        if driver.has_ticked.take() {
            // The timer raises no further event until it is read, so it does not wake a thread that
            // ignores ticks.
            let mut passed = [0; 8];
            let _ = rustix::io::read(&driver.clock, &mut passed);
            return Poll::Ready(u64::from_ne_bytes(passed));
        }
        *driver.listener.borrow_mut() = Some(cx.waker().clone());
        Poll::Pending
    })
    .await
}

/// Lets [`next_tick`] return up to `ticks` at once, unless anything else happens first. An event
/// ends the rest, and the waiter of [`next_tick`] then runs before any other task. Never completes:
/// poll it as the last branch beside [`next_tick`].
pub async fn rest(ticks: u64) {
    if ticks > 1
        && let Some(driver) = current()
        && driver.tasks.is_idle()
    {
        driver.rest.set(u32::try_from(ticks).unwrap_or(u32::MAX));
    }
    std::future::pending().await
}

/// Lets the other tasks of this thread run.
pub async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// For tests: runs a future to its end on a new driver. A worker creates its driver first, so that
/// it can report a failure.
#[cfg(test)]
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    Driver::new(DriverKind::of_environment())
        .unwrap()
        .block_on(future)
}

/// Makes a driver the thread's until it is dropped.
struct Entered;

impl Drop for Entered {
    fn drop(&mut self) {
        let driver = CURRENT.with(|current| current.borrow_mut().take());
        let Some(driver) = driver else { return };
        // The thread has none any more: what is dropped spawns in vain.
        driver.tasks.clear();
        match &driver.reactor {
            Reactor::Epoll(epoll) => epoll.finish(),
            Reactor::Uring(uring) => uring.finish(),
        }
    }
}

impl Driver {
    /// A driver without tasks, for this thread. Fails if the system has no descriptors left, or
    /// refuses this kind.
    pub fn new(kind: DriverKind) -> io::Result<Rc<Self>> {
        let bell = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let clock = timerfd_create(
            TimerfdClockId::Monotonic,
            TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK,
        )?;
        let tick = Timespec {
            tv_sec: 0,
            tv_nsec: TICK.subsec_nanos().into(),
        };
        timerfd_settime(
            &clock,
            TimerfdTimerFlags::empty(),
            &Itimerspec {
                it_interval: tick,
                it_value: tick,
            },
        )?;
        let reactor = match kind {
            DriverKind::Epoll => Reactor::Epoll(Rc::new(epoll::Reactor::new(&bell, &clock)?)),
            DriverKind::IoUring => Reactor::Uring(Rc::new(uring::Reactor::new(&bell, &clock)?)),
        };
        Ok(Rc::new(Self {
            reactor,
            tasks: Tasks::default(),
            remote: Arc::new(Remote {
                woken: Mutex::default(),
                bell,
            }),
            clock,
            has_ticked: Cell::new(false),
            listener: RefCell::default(),
            rest: Cell::new(0),
            sleepers: Sleepers::default(),
            exhausted: RefCell::default(),
        }))
    }

    /// Runs `future`, and the tasks that it and they spawn, until it ends; tasks that are left then are dropped.
    pub fn block_on<T>(self: &Rc<Self>, future: impl Future<Output = T>) -> T {
        CURRENT.with(|current| *current.borrow_mut() = Some(Rc::clone(self)));
        let _entered = Entered;
        let mut future = pin!(future);
        let main = TaskWaker::new(MAIN, &self.remote);
        let waker = Waker::from(Arc::clone(&main));
        waker.wake_by_ref();
        loop {
            for _ in 0..ROUND {
                match self.tasks.next() {
                    None => break,
                    Some(MAIN) => {
                        main.starts();
                        BUDGET_LEFT.set(BUDGET);
                        if let Poll::Ready(done) =
                            future.as_mut().poll(&mut Context::from_waker(&waker))
                        {
                            return done;
                        }
                    }
                    Some(task) => {
                        BUDGET_LEFT.set(BUDGET);
                        self.tasks.run(task);
                    }
                }
            }
            self.turn();
        }
    }

    /// Takes what the kernel has to tell; waits for it if there is nothing else to do.
    fn turn(&self) {
        if !self.exhausted.borrow().is_empty() {
            self.exhausted.take().into_iter().for_each(Waker::wake);
        }
        let next_sleeper = self.sleepers.wake_due();
        let patience = if self.tasks.is_idle() {
            next_sleeper
        } else {
            Some(Duration::ZERO)
        };
        let rest = self.rest.take();
        let may_rest = rest > 0 && self.tasks.is_idle();
        let mut signals = self.wait(patience);
        if may_rest && signals.clock && !signals.bell && self.tasks.is_idle() {
            signals.bell = self.skip_ticks(rest - 1);
        }
        if signals.bell {
            let woken = std::mem::take(&mut *self.remote.woken.lock());
            woken.into_iter().for_each(|task| self.tasks.push(task));
        }
        if signals.clock {
            self.has_ticked.set(true);
            self.listener.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Waits for an event for at most `ticks`, and returns whether the bell has rung. The clock has
    /// expired, and raises no further event until it is read.
    #[cold]
    fn skip_ticks(&self, ticks: u32) -> bool {
        let next_sleeper = self.sleepers.wake_due();
        if !self.tasks.is_idle() {
            return false;
        }
        // The listener comes first in the queue, so that no task arms a deadline by an old tick.
        self.listener.take().into_iter().for_each(Waker::wake);
        let patience = (TICK * ticks).min(next_sleeper.unwrap_or(Duration::MAX));
        self.wait(Some(patience)).bell
    }

    #[inline]
    fn wait(&self, patience: Option<Duration>) -> Signals {
        let signals = match &self.reactor {
            Reactor::Epoll(epoll) => epoll.turn(patience),
            Reactor::Uring(uring) => uring.turn(patience),
        };
        // Only a bad descriptor or bad memory can be the reason: nothing that could be lived with.
        signals.unwrap_or_else(|error| {
            panic!("the kernel does not tell about sockets any more: {error}")
        })
    }
}

/// Takes one step of the running task's budget; `false` = it must let others run.
#[inline]
fn spend(running: &Waker) -> bool {
    let Some(left) = BUDGET_LEFT.get().checked_sub(1) else {
        wake_at_next_turn(running);
        return false;
    };
    BUDGET_LEFT.set(left);
    true
}

/// Takes the bytes of a read or write from the running task's budget.
#[inline]
fn spend_bytes(moved: &Poll<io::Result<usize>>) {
    if let Poll::Ready(Ok(count @ STEP..)) = moved {
        BUDGET_LEFT.set(BUDGET_LEFT.get().saturating_sub((count / STEP) as u32));
    }
}

/// A task that was woken at once could run for a whole round before other sockets are noticed.
#[cold]
pub(crate) fn wake_at_next_turn(running: &Waker) {
    match current() {
        Some(driver) => driver.exhausted.borrow_mut().push(running.clone()),
        None => running.wake_by_ref(),
    }
}

impl Remote {
    /// Puts a task into the queue of this driver's thread.
    fn wake(self: &Arc<Self>, task: usize) {
        let here = CURRENT.try_with(|current| match current.try_borrow().as_deref() {
            Ok(Some(driver)) if Arc::ptr_eq(&driver.remote, self) => {
                driver.tasks.push(task);
                true
            }
            _ => false,
        });
        if here != Ok(true) {
            self.wake_from_outside(task);
        }
    }

    /// The bell rings once for all tasks that are woken before the driver takes them.
    fn wake_from_outside(&self, task: usize) {
        let mut woken = self.woken.lock();
        woken.push(task);
        if woken.len() == 1 {
            drop(woken);
            // It fails only after 2^64 times.
            let _ = rustix::io::write(&self.bell, &1_u64.to_ne_bytes());
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
