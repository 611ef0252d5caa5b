//! Schedules the start of rounds. Nodes take turns by the wall clock, so that the first of n nodes
//! sees a change after 1/n of an interval. Clock skew costs only that advantage.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use quorumsql_runtime::Schedule;
use tokio::time::Instant;

/// The number of batches in which a round's probes start. Waking a thread costs more than a probe.
pub(super) const SLOTS: u32 = 10;

pub(super) struct Phase {
    /// A single moment, by the monotonic clock and by the wall clock.
    origin: (Instant, Duration),
    /// Thousandths of an interval by which this node's rounds are shifted.
    shift: AtomicU32,
}

impl Phase {
    pub(super) fn of_wall_clock() -> Self {
        Self::at(UNIX_EPOCH.elapsed().unwrap_or_default())
    }

    /// Creates the phase for a wall clock that shows `time` now.
    pub(super) fn at(time: Duration) -> Self {
        Self {
            origin: (Instant::now(), time),
            shift: AtomicU32::new(0),
        }
    }

    pub(super) fn set_rank(&self, rank: usize, nodes: usize) {
        self.shift.store(
            (rank * 1000 / nodes.max(1) % 1000) as u32,
            Ordering::Relaxed,
        );
    }

    /// The first moment after `now` at which the servers of `slot` are due.
    pub(super) fn next(&self, schedule: Schedule, slot: u32, now: Instant) -> Instant {
        let interval = schedule.interval.as_nanos().max(1);
        let thousandths =
            self.shift.load(Ordering::Relaxed) + schedule.window_percent * 10 * slot / SLOTS;
        let offset = interval * u128::from(thousandths % 1000) / 1000;
        let time = (self.origin.1 + (now - self.origin.0)).as_nanos();
        now + Duration::from_nanos((interval - (time + interval - offset) % interval) as u64)
    }
}

/// The batch for `key`, which is equal on all nodes.
pub(super) fn slot(key: impl Hash) -> u32 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key) as u32 % SLOTS
}
