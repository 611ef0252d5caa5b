//! Decides which digests are short and small enough for a pipeline, by their earlier runs.

use quorumsql_config::intern::HashedMap;

/// The most digests that a worker remembers. Beyond that, all begin anew.
const MAX_DIGESTS: usize = 8192;
/// The longest floor of a short read, in microseconds. This includes the network.
const MAX_FLOOR: u64 = 2000;
/// A run of this many microseconds would have stalled a pipeline.
const SLOW: u64 = 20_000;
/// The runs alone that a digest needs at first, and after a slow run.
const TRIAL: u32 = 16;
/// The runs alone that a digest needs after trouble. Trouble delays up to 7 other reads and may cost
/// a login, so this keeps the share of delayed reads under a thousandth.
const PENALTY: u32 = 10_000;

/// The records of one worker's digests.
#[derive(Debug, Default)]
pub(super) struct History(HashedMap<Record>);

#[derive(Clone, Copy, Debug)]
struct Record {
    /// The shortest run, in microseconds: the digest's time if it waits for nothing.
    floor: u64,
    /// The runs alone that must come before the next pipeline.
    due: u32,
}

impl Record {
    fn floor_if_short(self) -> Option<u64> {
        (self.due == 0 && self.floor <= MAX_FLOOR).then_some(self.floor)
    }
}

impl History {
    /// The shortest run of a digest that may be pipelined, in microseconds.
    #[inline]
    pub(super) fn floor(&self, digest: u64) -> Option<u64> {
        self.0.get(&digest)?.floor_if_short()
    }

    /// Records a small answer after `time` microseconds on a connection of its own. Returns the new
    /// [`Self::floor`].
    #[inline]
    pub(super) fn note_alone(&mut self, digest: u64, time: u64) -> Option<u64> {
        let record = self.record(digest);
        record.floor = record.floor.min(time.max(1));
        record.due = if time < SLOW {
            record.due.saturating_sub(1)
        } else {
            record.due.max(TRIAL)
        };
        record.floor_if_short()
    }

    /// Records a run that has broken a pipeline, or would have.
    pub(super) fn bar(&mut self, digest: u64) {
        self.record(digest).due = PENALTY;
    }

    #[inline]
    fn record(&mut self, digest: u64) -> &mut Record {
        if self.0.len() >= MAX_DIGESTS {
            self.0.clear();
        }
        self.0.entry(digest).or_insert(Record {
            floor: u64::MAX,
            due: TRIAL,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs_until_short(history: &mut History, time: u64) -> Option<u32> {
        (1..=2 * PENALTY).find(|_| history.note_alone(7, time).is_some())
    }

    #[test]
    fn a_digest_needs_a_record_of_short_runs_and_a_longer_one_after_trouble() {
        let history = &mut History::default();
        assert_eq!(runs_until_short(history, MAX_FLOOR + 1), None);
        assert_eq!(history.note_alone(7, 90), Some(90));
        assert_eq!(history.note_alone(7, SLOW), None);
        assert_eq!(runs_until_short(history, 500), Some(TRIAL));
        assert_eq!((history.floor(7), history.floor(8)), (Some(90), None));
        history.bar(7);
        assert_eq!(runs_until_short(history, 500), Some(PENALTY));
    }

    #[test]
    fn digests_that_never_repeat_take_bounded_memory() {
        let mut history = History::default();
        for digest in 0..3 * MAX_DIGESTS as u64 {
            assert_eq!(history.note_alone(digest, 1), None);
            assert!(history.0.len() <= MAX_DIGESTS);
        }
    }
}
