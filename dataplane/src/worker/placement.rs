//! Which worker gets a new client.
//!
//! Waking a thread costs more than a query's own work. A worker with several clients often finds
//! the next query waiting, so few clients are kept together. A session stays with its worker, which
//! is why the number is bounded: clients that are idle now may all work later.

use std::time::Duration;

use quorumsql_io::TICK;
use quorumsql_io::ticker::thread_time;

/// A worker that uses more than this percentage of a core is busy.
const BUSY_PERCENT: u32 = 60;

/// What a worker has to do.
#[derive(Clone, Copy, Debug)]
pub(super) struct WorkerLoad {
    pub(super) sessions: usize,
    pub(super) is_busy: bool,
}

/// The first worker that is not busy and has fewer than `pack` sessions; without one, the first of
/// those with the fewest.
pub(super) fn choose(workers: impl Iterator<Item = WorkerLoad> + Clone, pack: usize) -> usize {
    let has_room = |load: WorkerLoad| !load.is_busy && load.sessions < pack;
    workers.clone().position(has_room).unwrap_or_else(|| {
        let emptiest = workers.enumerate().min_by_key(|(_, load)| load.sessions);
        emptiest.map_or(0, |(index, _)| index)
    })
}

/// Measures how much of a core this thread uses.
pub(super) struct LoadMeter {
    used: Duration,
}

impl LoadMeter {
    pub(super) fn new() -> Self {
        Self {
            used: thread_time(),
        }
    }

    /// Whether the thread was busy during the `ticks` since the last call.
    pub(super) fn is_busy(&mut self, ticks: u64) -> bool {
        let before = std::mem::replace(&mut self.used, thread_time());
        let passed = TICK.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX));
        self.used.saturating_sub(before) > passed * BUSY_PERCENT / 100
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sessions of each worker after so many clients have come.
    fn placed(busy: [bool; 3], pack: usize, clients: usize) -> [usize; 3] {
        let mut workers = busy.map(|is_busy| WorkerLoad {
            sessions: 0,
            is_busy,
        });
        for _ in 0..clients {
            workers[choose(workers.into_iter(), pack)].sessions += 1;
        }
        workers.map(|load| load.sessions)
    }

    #[test]
    fn few_clients_stay_together_and_many_are_spread() {
        assert_eq!(placed([false; 3], 16, 16), [16, 0, 0]);
        assert_eq!(placed([false; 3], 16, 20), [16, 4, 0]);
        assert_eq!(placed([false; 3], 16, 301), [101, 100, 100]);
        assert_eq!(placed([false; 3], 0, 4), [2, 1, 1]);
    }

    #[test]
    fn a_busy_worker_is_passed_over_while_another_has_room() {
        assert_eq!(placed([true, false, false], 16, 20), [0, 16, 4]);
        assert_eq!(placed([true; 3], 16, 6), [2, 2, 2]);
    }

    #[test]
    fn a_thread_is_busy_by_the_processor_time_that_it_uses() {
        let mut meter = LoadMeter::new();
        while thread_time() < meter.used + TICK {}
        assert!(meter.is_busy(1));
        assert!(!meter.is_busy(600));
    }
}
