//! The signals between the sessions of all workers and the watcher of one domain. Each signal is
//! read before it is written, so the usual statement writes no shared memory. Times are in
//! microseconds.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use quorumsql_io::driver::sleep;
use quorumsql_io::ticker::micros;
use tokio::sync::Notify;

/// For this long after a `session` read, writes are followed promptly.
const READS_EXPECTED: u64 = 10_000_000;
/// For this long after a read has needed a position, a replica without proof is a problem.
const NEED_LASTS: u64 = 60_000_000;

/// How urgently the writer's position is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Demand {
    /// Later reads may find a use for the position.
    Soon = 1,
    /// A session's reads stay on the writer until a reader is known to have the position.
    Prompt = 2,
    /// A read is waiting for the position.
    Now = 3,
}

/// The sessions' hints at how the writer's position has changed since the last sample.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Hints {
    /// A write through this node has been acknowledged.
    pub(super) has_write: bool,
    /// The answer of an early read has been discarded.
    pub(super) has_discard: bool,
}

/// The signals of one domain. Only `demand` and `progress` matter to correctness; the others decide
/// when servers are queried and whether reads run early.
#[derive(Debug, Default)]
pub(super) struct Signals {
    /// The highest [`Demand`] since the writer was last queried; 0 if there is none.
    demand: AtomicU8,
    demanded: Notify,
    /// The time of the newest sample, which may still be under way.
    sampled: AtomicU64,
    /// The approximate time of the last `session` read.
    last_read: AtomicU64,
    /// The time until which reads count as needing positions.
    needed_until: AtomicU64,
    /// A read has gone to the writer since the last sample.
    has_miss: AtomicBool,
    has_write: AtomicBool,
    has_discard: AtomicBool,
    /// The time since which the writer's position is expected to stand still; 0 if it is not.
    still_since: AtomicU64,
    /// A poller is waiting for `missed`.
    awaits_miss: AtomicBool,
    missed: Notify,
    /// Notified when the status of a reader is updated.
    pub(super) progress: Notify,
}

impl Signals {
    /// Makes the watcher query the writer's position after this call.
    pub(super) fn demand(&self, demand: Demand) {
        if self.demand.load(Ordering::SeqCst) < demand as u8 {
            self.demand.fetch_max(demand as u8, Ordering::SeqCst);
            self.demanded.notify_one();
        }
    }

    /// Notes a write that was acknowledged at `now`. With `is_followed`, its session's reads must
    /// see the write.
    pub(super) fn note_write(&self, now: u64, is_followed: bool) {
        raise(&self.has_write);
        if is_followed {
            // Without reads, prompt samples would add a query to each write for nothing.
            let has_reads = now < self.last_read.load(Ordering::Relaxed) + READS_EXPECTED;
            self.demand(if has_reads {
                Demand::Prompt
            } else {
                Demand::Soon
            });
        }
    }

    /// Notes a `session` read.
    pub(super) fn note_read(&self, now: u64) {
        if now > self.last_read.load(Ordering::Relaxed) + READS_EXPECTED / 10 {
            self.last_read.store(now, Ordering::Relaxed);
        }
    }

    /// Notes a read that goes to the writer because no reader is known to have applied `since`.
    /// The read makes the watcher look again, for the benefit of the next.
    pub(super) fn note_miss(&self, since: u64, is_strong: bool) {
        raise(&self.has_miss);
        // Each strong read has a new `since`, and would demand a sample of its own.
        let lacks_sample = !is_strong && self.sampled.load(Ordering::Relaxed) < since;
        self.demand(if lacks_sample {
            Demand::Prompt
        } else {
            Demand::Soon
        });
        if lower(&self.awaits_miss) {
            self.missed.notify_waiters();
        }
    }

    /// Notes that the answer of an early read is discarded.
    pub(super) fn note_discard(&self) {
        raise(&self.has_discard);
    }

    /// The time since which the writer is expected to have committed nothing, if there is one.
    pub(super) fn still_since(&self) -> Option<u64> {
        let since = self.still_since.load(Ordering::Relaxed);
        (since > 0 && !self.has_write.load(Ordering::Relaxed)).then_some(since)
    }

    pub(super) fn set_still_since(&self, since: Option<u64>) {
        (self.still_since).store(since.unwrap_or(0), Ordering::Relaxed);
    }

    /// Waits for a demand, and until the last sample is old enough for that demand.
    pub(super) async fn sample_due(&self) {
        loop {
            let Some(interval) = interval(self.demand.load(Ordering::SeqCst)) else {
                self.demanded.notified().await;
                continue;
            };
            let left = (self.sampled.load(Ordering::Relaxed) + interval).saturating_sub(micros());
            if left == 0 {
                return;
            }
            tokio::select! {
                biased;
                () = self.demanded.notified() => {}
                () = sleep(Duration::from_micros(left)) => {}
            }
        }
    }

    /// Begins a sample and returns its time. The demand is cleared before the clock is read, so the
    /// sample serves every read that has found a demand already set.
    pub(super) fn begin_sample(&self) -> (u64, Hints) {
        let demand = self.demand.swap(0, Ordering::SeqCst);
        let time = micros();
        if lower(&self.has_miss) || demand > Demand::Soon as u8 {
            self.needed_until
                .store(time + NEED_LASTS, Ordering::Relaxed);
        }
        self.sampled.store(time, Ordering::Relaxed);
        let hints = Hints {
            has_write: lower(&self.has_write),
            has_discard: lower(&self.has_discard),
        };
        if hints.has_write {
            self.set_still_since(None);
        }
        (time, hints)
    }

    /// Whether reads have needed positions lately.
    pub(super) fn is_needed(&self) -> bool {
        micros() < self.needed_until.load(Ordering::Relaxed)
    }

    /// Waits until a read goes to the writer for lack of a current reader.
    pub(super) async fn next_miss(&self) {
        let missed = self.missed.notified();
        raise(&self.awaits_miss);
        missed.await;
    }
}

/// The shortest time between two samples at a value of [`Signals::demand`].
fn interval(demand: u8) -> Option<u64> {
    const SOON: u8 = Demand::Soon as u8;
    const PROMPT: u8 = Demand::Prompt as u8;
    match demand {
        0 => None,
        SOON => Some(100_000),
        PROMPT => Some(1_000),
        _ => Some(0),
    }
}

fn raise(flag: &AtomicBool) {
    if !flag.load(Ordering::Relaxed) {
        flag.store(true, Ordering::Relaxed);
    }
}

/// Clears `flag`, and returns whether it was set.
fn lower(flag: &AtomicBool) -> bool {
    flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_reads_may_follow_is_sampled_promptly_and_only_once() {
        let signals = Signals::default();
        let now = 10 * READS_EXPECTED;
        let take = || signals.demand.swap(0, Ordering::SeqCst);
        signals.note_write(now, true);
        assert_eq!(take(), Demand::Soon as u8);
        signals.note_read(now);
        signals.note_write(now, false);
        assert_eq!(take(), 0);
        signals.note_write(now, true);
        assert_eq!(take(), Demand::Prompt as u8);

        let (sampled, _) = signals.begin_sample();
        for (since, is_strong, expected) in [
            (sampled + 1, false, Demand::Prompt),
            (sampled, false, Demand::Soon),
            (sampled + 1, true, Demand::Soon),
        ] {
            signals.note_miss(since, is_strong);
            assert_eq!(take(), expected as u8);
        }
    }
}
