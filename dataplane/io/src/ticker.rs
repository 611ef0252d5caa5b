//! One coarse clock per worker that drives all deadlines: sessions and queries never create a timer of the runtime.
//!
//! (A timer that is created while none is pending makes the runtime wake itself: one write and one
//! wait more per query.) Arming a [`Timer`] is two stores; expiry is noticed up to one tick late,
//! never early.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use slab::Slab;

/// Length of a tick.
pub const TICK: Duration = Duration::from_millis(TICK_MILLIS as u64);
const TICK_MILLIS: u32 = 100;
const TICKS_A_SECOND: u64 = 1000 / TICK_MILLIS as u64;
/// The due tick of a timer that is not armed.
const NEVER: u64 = u64::MAX;

/// Microseconds of the monotonic clock, for durations of statements. Half the cost of `Instant`, which is read twice per query.
#[inline]
pub fn micros() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec.unsigned_abs() * 1_000_000 + now.tv_nsec.unsigned_abs() / 1_000
}

/// The error of a future that was not ready by its deadline.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("deadline has passed")]
pub struct Expired;

/// The clock of one worker. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Ticker {
    wheel: Rc<Wheel>,
}

#[derive(Debug)]
struct Wheel {
    now: Cell<u64>,
    /// No armed timer is due before this tick, so most ticks need not visit the timers.
    earliest: Cell<u64>,
    slots: RefCell<Slab<Slot>>,
}

#[derive(Debug)]
struct Slot {
    at: u64,
    waker: Option<Waker>,
}

impl Slot {
    #[inline]
    fn keep_waker(&mut self, cx: &Context<'_>) {
        match &mut self.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
    }
}

impl Default for Ticker {
    fn default() -> Self {
        Self::new()
    }
}

impl Ticker {
    /// A clock that stands at tick 0.
    #[must_use]
    pub fn new() -> Self {
        let wheel = Wheel {
            now: Cell::new(0),
            earliest: Cell::new(NEVER),
            slots: RefCell::default(),
        };
        Self {
            wheel: Rc::new(wheel),
        }
    }

    /// Ticks since the start of the worker.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.wheel.now.get()
    }

    /// The time that has passed since `tick`.
    #[must_use]
    pub fn since(&self, tick: u64) -> Duration {
        TICK * u32::try_from(self.now().saturating_sub(tick)).unwrap_or(u32::MAX)
    }

    /// No armed timer is due before this many ticks have passed.
    #[must_use]
    pub fn ticks_to_next_timer(&self) -> u64 {
        self.wheel.earliest.get().saturating_sub(self.now())
    }

    /// A new, unarmed timer. Keep one for the life of a session, and arm it again for each wait.
    #[must_use]
    pub fn timer(&self) -> Timer {
        let number = self.wheel.slots.borrow_mut().insert(Slot {
            at: NEVER,
            waker: None,
        });
        Timer {
            wheel: Rc::clone(&self.wheel),
            number,
        }
    }

    /// Runs `future` until it is ready or `limit` has passed (zero = no limit). For waits that are not per query: login,
    /// connecting, waiting for a connection. Box or pin a future that is not `Unpin`: `ticker.guard(limit, Box::pin(f))`.
    pub fn guard<F: Future + Unpin>(
        &self,
        limit: Duration,
        mut future: F,
    ) -> impl Future<Output = Result<F::Output, Expired>> + Unpin + use<F> {
        let timer = self.timer();
        timer.arm(limit);
        poll_fn(move |cx| match Pin::new(&mut future).poll(cx) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => timer.poll_expired(cx).map(|()| Err(Expired)),
        })
    }

    /// Waits for the next tick.
    pub async fn next_tick(&self) {
        self.reaches(self.now() + 1).await;
    }

    /// Waits until the clock shows `tick`.
    pub async fn reaches(&self, tick: u64) {
        let timer = self.timer();
        timer.arm_at(tick);
        timer.expired().await;
    }

    /// Moves the clock to `tick`, and wakes the timers that are due. Called by the worker's
    /// runtime, and by tests.
    pub fn advance_to(&self, tick: u64) {
        let wheel = &self.wheel;
        wheel.now.set(wheel.now.get().max(tick));
        if wheel.now.get() < wheel.earliest.get() {
            return;
        }
        let (due, earliest) = wheel.collect_due();
        wheel.earliest.set(earliest);
        for waker in due {
            waker.wake();
        }
    }
}

impl Wheel {
    /// Returns the wakers of the due timers, and the tick of the next timer. A timer stays due
    /// until it is armed again or cleared, but is woken only once.
    fn collect_due(&self) -> (Vec<Waker>, u64) {
        let now = self.now.get();
        let mut due = Vec::new();
        let mut earliest = NEVER;
        for (_, slot) in self.slots.borrow_mut().iter_mut() {
            if slot.at > now {
                earliest = earliest.min(slot.at);
            } else if let Some(waker) = slot.waker.take() {
                due.push(waker);
            }
        }
        (due, earliest)
    }

    #[inline]
    fn set(&self, number: usize, at: u64) {
        self.slots.borrow_mut()[number].at = at;
        if at < self.earliest.get() {
            self.earliest.set(at);
        }
    }
}

/// First tick at which `limit` from `now` has surely passed; zero means never.
#[inline]
fn due_at(now: u64, limit: Duration) -> u64 {
    if limit.is_zero() {
        return NEVER;
    }
    let ticks = limit
        .as_secs()
        .saturating_mul(TICKS_A_SECOND)
        .saturating_add(limit.subsec_millis().div_ceil(TICK_MILLIS).into());
    // One more, because `now` may be nearly a tick old.
    now.saturating_add(ticks).saturating_add(1)
}

/// One deadline that can be armed many times.
#[derive(Debug)]
pub struct Timer {
    wheel: Rc<Wheel>,
    number: usize,
}

impl Timer {
    /// Sets the deadline to `limit` from now; zero means never.
    #[inline]
    pub fn arm(&self, limit: Duration) {
        self.arm_at(due_at(self.wheel.now.get(), limit));
    }

    /// Sets the deadline to a tick of this worker's clock.
    #[inline]
    pub fn arm_at(&self, tick: u64) {
        self.wheel.set(self.number, tick);
    }

    /// Removes the deadline.
    pub fn clear(&self) {
        self.wheel.slots.borrow_mut()[self.number].at = NEVER;
    }

    /// Whether the deadline has passed.
    #[cfg(test)]
    fn is_due(&self) -> bool {
        self.wheel.slots.borrow()[self.number].at <= self.wheel.now.get()
    }

    /// Ready once the deadline has passed; otherwise the task is woken when it does.
    #[inline]
    pub fn poll_expired(&self, cx: &mut Context<'_>) -> Poll<()> {
        let slot = &mut self.wheel.slots.borrow_mut()[self.number];
        if slot.at <= self.wheel.now.get() {
            return Poll::Ready(());
        }
        slot.keep_waker(cx);
        Poll::Pending
    }

    /// Registers the task, to be woken at the deadline and by [`Self::wake`].
    #[inline]
    pub fn keep_waker(&self, cx: &Context<'_>) {
        self.wheel.slots.borrow_mut()[self.number].keep_waker(cx);
    }

    /// Wakes the task that waits for the deadline.
    pub fn wake(&self) {
        let waker = self.wheel.slots.borrow()[self.number].waker.clone();
        waker.into_iter().for_each(Waker::wake);
    }

    /// Waits for the deadline.
    pub async fn expired(&self) {
        poll_fn(|cx| self.poll_expired(cx)).await;
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        let used = self.wheel.slots.borrow_mut().try_remove(self.number);
        // Drop the waker after the borrow has ended, because it may be the last handle of a task.
        drop(used);
    }
}

/// The processor time that this thread has used.
#[must_use]
pub fn thread_time() -> Duration {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(used).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn counting() -> (Arc<Count>, Waker) {
        let count = Arc::new(Count::default());
        (Arc::clone(&count), Waker::from(count))
    }

    #[test]
    fn a_deadline_is_never_early_and_at_most_two_ticks_late() {
        for (limit, first_due) in [(1, 2), (100, 2), (101, 3), (1000, 11)] {
            let ticker = Ticker::new();
            ticker.advance_to(5);
            let timer = ticker.timer();
            timer.arm(Duration::from_millis(limit));
            ticker.advance_to(5 + first_due - 1);
            assert!(!timer.is_due(), "{limit} ms was early");
            ticker.advance_to(5 + first_due);
            assert!(timer.is_due(), "{limit} ms was late");
        }
    }

    #[test]
    fn a_waiter_is_woken_once_when_due() {
        let ticker = Ticker::new();
        let (count, waker) = counting();
        let mut cx = Context::from_waker(&waker);
        let timer = ticker.timer();
        timer.arm(Duration::from_millis(200));
        assert!(timer.poll_expired(&mut cx).is_pending());
        ticker.advance_to(2);
        assert_eq!(count.0.load(Ordering::Relaxed), 0);
        ticker.advance_to(3);
        ticker.advance_to(4);
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert!(timer.poll_expired(&mut cx).is_ready());
    }

    #[test]
    fn clearing_or_zero_means_never() {
        let ticker = Ticker::new();
        let timer = ticker.timer();
        timer.arm(Duration::ZERO);
        ticker.advance_to(1_000_000);
        assert!(!timer.is_due());
        timer.arm(Duration::from_secs(1));
        timer.clear();
        ticker.advance_to(2_000_000);
        assert!(!timer.is_due());
        timer.arm(Duration::MAX);
        assert!(!timer.is_due());
    }

    #[test]
    fn slots_are_reused_and_start_clear() {
        let ticker = Ticker::new();
        let first = ticker.timer();
        first.arm(Duration::from_millis(1));
        drop(first);
        let second = ticker.timer();
        ticker.advance_to(100);
        assert!(!second.is_due());
        assert_eq!(ticker.wheel.slots.borrow().len(), 1);
    }

    #[test]
    fn guard_prefers_the_result_to_the_deadline() {
        let ticker = Ticker::new();
        let (_, waker) = counting();
        let mut cx = Context::from_waker(&waker);
        let mut never = ticker.guard(Duration::from_millis(100), std::future::pending::<()>());
        let mut ready = ticker.guard(Duration::from_millis(100), std::future::ready(7));
        assert!(Pin::new(&mut never).poll(&mut cx).is_pending());
        ticker.advance_to(10);
        assert_eq!(
            Pin::new(&mut never).poll(&mut cx),
            Poll::Ready(Err(Expired))
        );
        assert_eq!(Pin::new(&mut ready).poll(&mut cx), Poll::Ready(Ok(7)));
    }
}
