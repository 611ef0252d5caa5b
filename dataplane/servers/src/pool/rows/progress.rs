//! How far the replicas behind an address have caught up with their writer. `consistency` writes
//! these values. The pool picks a row by the best of its machines, and a connection by its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;

use crate::machine::Machine;

/// Most machines that a row remembers. The one that is furthest behind makes room for a new one.
const MAX_MACHINES: usize = 64;

/// The replication progress behind one row's address. Times are microseconds of the node's clock.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// At least one machine has applied everything that the writer had committed at this time.
    best: AtomicU64,
    /// The address is the writer's, so every connection has all commits.
    is_writer: AtomicBool,
    machines: ArcSwap<Vec<Arc<MachineProgress>>>,
    /// The [`Machine::server`] that replicates from no other.
    pub(crate) sole_writer: AtomicU64,
    /// The time until which `sole_writer` is trusted.
    pub(crate) sole_writer_until: AtomicU64,
    /// The row is outside the replication pairs, and has supplied results to the query cache.
    pub(crate) fills_cache: AtomicBool,
    /// All machines lag so much that reads should not wait for them.
    pub(crate) is_late: AtomicBool,
    /// When a read last closed a connection to a late machine.
    pub(crate) replaced: AtomicU64,
    /// The log has reported a connection that does not know its machine.
    pub(crate) has_warned: AtomicBool,
}

/// The replication progress of one machine.
#[derive(Debug)]
pub(crate) struct MachineProgress {
    pub(crate) machine: Machine,
    /// The machine has applied everything that the writer had committed at this time.
    applied: AtomicU64,
    /// Grows whenever `applied` comes to depend on a newer position of the machine.
    epoch: AtomicU64,
    /// Reads should not wait for the machine: it lags, or nobody asks for its position.
    pub(crate) is_late: AtomicBool,
    /// A read has needed this progress since the watcher last cleared the flag.
    pub(crate) is_wanted: AtomicBool,
}

impl MachineProgress {
    fn new(machine: Machine) -> Self {
        Self {
            machine,
            applied: AtomicU64::new(0),
            epoch: AtomicU64::new(0),
            is_late: AtomicBool::new(true),
            is_wanted: AtomicBool::new(false),
        }
    }

    pub(crate) fn has(&self, since: u64) -> bool {
        self.applied.load(Ordering::Acquire) >= since
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Begins an epoch. Call this before the [`Progress::advance`] that needs it.
    pub(crate) fn begin_epoch(&self) {
        self.epoch.fetch_add(1, Ordering::Release);
    }

    /// Whether positions prove that the machine had the commits up to `since` when `epoch` began.
    pub(crate) fn had_in(&self, epoch: u64, since: u64) -> bool {
        // In this order, the epoch is at least that of the value of `applied`.
        self.has(since) && self.epoch() == epoch
    }

    /// Sets `is_wanted`. The usual call does not write to the memory that all workers share.
    pub(crate) fn want(&self) {
        if !self.is_wanted.load(Ordering::Relaxed) {
            self.is_wanted.store(true, Ordering::Relaxed);
        }
    }
}

impl Progress {
    /// The progress of the writer itself, which satisfies every read.
    pub(crate) const WRITER: u64 = u64::MAX;

    /// Forgets all progress.
    pub(crate) fn reset(&self) {
        self.best.store(0, Ordering::Release);
        self.is_writer.store(false, Ordering::Release);
        if !self.machines.load().is_empty() {
            self.machines.store(Arc::default());
        }
    }

    /// Records that the row leads to the writer: by its address, or `only` on one machine.
    pub(crate) fn set_writer(&self, only: Option<Machine>) {
        let writer = only.map(|machine| {
            Arc::new(MachineProgress {
                applied: Self::WRITER.into(),
                ..MachineProgress::new(machine)
            })
        });
        self.machines.store(Arc::new(Vec::from_iter(writer)));
        self.is_writer.store(only.is_none(), Ordering::Release);
        self.best.store(Self::WRITER, Ordering::Release);
    }

    /// Records that `machine` has applied the commits up to `applied`.
    pub(crate) fn advance(&self, machine: &MachineProgress, applied: u64) {
        machine.applied.fetch_max(applied, Ordering::Release);
        // Last, so that a read which picks the row finds the machine ready too.
        self.best.fetch_max(applied, Ordering::Release);
    }

    /// Whether some machine has applied everything that the writer had committed at `since`.
    #[inline]
    pub(crate) fn has(&self, since: u64) -> bool {
        self.best.load(Ordering::Acquire) >= since
    }

    /// Like [`Self::has`], for a connection to `machine`.
    #[inline]
    pub(crate) fn has_on(&self, machine: Option<Machine>, since: u64) -> bool {
        since == 0 || self.proven_on(machine) >= since
    }

    /// The time up to which positions prove the progress of `machine`.
    pub(crate) fn proven_on(&self, machine: Option<Machine>) -> u64 {
        if self.is_writer.load(Ordering::Acquire) {
            return Self::WRITER;
        }
        let all = self.machines.load();
        let own = all.iter().find(|own| Some(own.machine) == machine);
        own.inspect(|own| own.want())
            .map_or(0, |own| own.applied.load(Ordering::Acquire))
    }

    /// The progress of `machine`, which is added if it is new.
    pub(crate) fn of(&self, machine: Machine) -> Arc<MachineProgress> {
        loop {
            let all = self.machines.load();
            if let Some(own) = all.iter().find(|own| own.machine == machine) {
                return Arc::clone(own);
            }
            let mut more = Vec::clone(&all);
            if more.len() >= MAX_MACHINES {
                more.sort_by_cached_key(|own| own.applied.load(Ordering::Relaxed));
                more.remove(0);
            }
            more.push(Arc::new(MachineProgress::new(machine)));
            self.machines.compare_and_swap(&*all, Arc::new(more));
        }
    }

    /// The progress of all known machines.
    pub(crate) fn machines(&self) -> Arc<Vec<Arc<MachineProgress>>> {
        self.machines.load_full()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(number: usize) -> Machine {
        Machine::of_row(&[Some("0".to_owned()), Some(number.to_string())]).unwrap()
    }

    #[test]
    fn a_position_holds_only_for_the_machine_that_told_it() {
        let progress = Progress::default();
        let has =
            |since| [Some(machine(1)), Some(machine(2)), None].map(|on| progress.has_on(on, since));
        progress.advance(&progress.of(machine(1)), 10);
        assert!(progress.has(10));
        assert_eq!(
            (has(0), has(10), has(11)),
            ([true; 3], [true, false, false], [false; 3])
        );

        progress.set_writer(Some(machine(2)));
        assert_eq!(has(5), [false, true, false]);
        progress.set_writer(None);
        assert_eq!(has(Progress::WRITER), [true; 3]);
        progress.reset();
        assert_eq!((progress.has(1), has(1)), (false, [false; 3]));
    }

    #[test]
    fn the_machine_that_is_furthest_behind_makes_room() {
        let progress = Progress::default();
        for number in 0..=MAX_MACHINES {
            progress.advance(&progress.of(machine(number)), number as u64 + 1);
        }
        assert_eq!(progress.machines().len(), MAX_MACHINES);
        assert_eq!(
            [0, 1].map(|number| progress.proven_on(Some(machine(number)))),
            [0, 2]
        );
    }
}
