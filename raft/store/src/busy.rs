//! Measures how long a disk operation has been running, so that another thread can detect one that
//! hangs in the kernel.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// A stopwatch for one operation at a time. `since` is the operation's start in milliseconds after
/// `epoch`, plus one; 0 = idle.
#[derive(Debug)]
pub struct Busy {
    epoch: Instant,
    since: AtomicU64,
}

impl Busy {
    /// An idle stopwatch.
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            epoch: Instant::now(),
            since: AtomicU64::new(0),
        })
    }

    /// Runs `work` and lets other threads see how long it takes. Calls must not overlap.
    pub fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        self.since.store(self.now() + 1, Ordering::Relaxed);
        let result = work();
        self.since.store(0, Ordering::Relaxed);
        result
    }

    /// How long the current operation has been running; zero when idle.
    pub fn elapsed(&self) -> Duration {
        match self.since.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => Duration::from_millis((self.now() + 1).saturating_sub(since)),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_under_way_takes_time() {
        let busy = Busy::new();
        assert_eq!(busy.elapsed(), Duration::ZERO);
        busy.during(|| {
            while busy.elapsed() < Duration::from_millis(2) {
                std::thread::yield_now();
            }
        });
        assert_eq!(busy.elapsed(), Duration::ZERO);
    }
}
