//! Decides which digests are short and small enough for a pipeline, by their earlier runs. Times are
//! in microseconds.
//!
//! A read's time alone does not tell a busy server, which pipelines relieve, from a slow disk, whose
//! waits they would add up. Behind another read it does: a wait for a disk is as long there as alone,
//! while the reads of a pipeline share their waits for a core. Until a digest's delays there are known
//! to be short, at most one read follows it.

use quorumsql_config::intern::HashedMap;

use super::pipeline::MAX_WORK;

/// The most digests that a worker remembers. Beyond that, all begin anew.
const MAX_DIGESTS: usize = 8192;
/// The longest floor of a short read. This includes the network.
const MAX_FLOOR: u64 = 2000;
/// A run of this length would have stalled a pipeline.
const SLOW: u64 = 20_000;
/// The runs alone that a digest needs at first, and after a slow run.
const TRIAL: u32 = 16;
/// The runs alone that a digest needs after trouble. Trouble delays about 10 other reads and may cost
/// a login, so this keeps the share of delayed reads near a thousandth.
const PENALTY: u32 = 10_000;
/// A follower has waited if its answer comes this much later than twice its work and half its usual
/// wait explain.
const MIN_WAIT: u64 = 250;
/// Each wait of a follower adds to its digest's [`Record::waits`], and each prompt answer takes one
/// off. These are the value of a new digest, the highest of a prompt one, and the one that bars it.
const UNKNOWN_WAITS: u8 = 8;
const FEW_WAITS: u8 = 6;
const MAX_WAITS: u8 = 16;

/// Whether a digest's runs qualify it for pipelines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fitness {
    /// They do.
    Short,
    /// It lacks enough short runs in a row.
    Unsteady,
    /// Even its fastest run, which has taken these microseconds, is too long.
    Slow(u64),
    /// It stays out for many runs.
    Barred(Offence),
}

/// Why a digest is barred.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Offence {
    /// An answer had too many rows or bytes, a warning or an error.
    Answer,
    /// A run has stalled its pipeline, or has lost the connection.
    Stall,
    /// Most of its runs wait for something else than a core, such as a disk.
    Waits,
}

/// The records of one worker's digests.
#[derive(Debug, Default)]
pub(super) struct History(HashedMap<Record>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    /// The shortest run: the digest's time if it waits for nothing.
    floor: u64,
    /// The moving average of what runs alone take beyond the floor.
    usual_wait: u64,
    /// The runs alone that must come before the next pipeline.
    due: u32,
    waits: u8,
    /// The last result of a method that returns news.
    told: Option<Fitness>,
}

impl History {
    #[inline]
    pub(super) fn find(&self, digest: u64) -> Option<&Record> {
        self.0.get(&digest)
    }

    #[inline]
    pub(super) fn record(&mut self, digest: u64) -> &mut Record {
        if self.0.len() >= MAX_DIGESTS {
            self.0.clear();
        }
        self.0.entry(digest).or_insert(Record {
            floor: u64::MAX,
            usual_wait: 0,
            due: TRIAL,
            waits: UNKNOWN_WAITS,
            told: None,
        })
    }
}

/// The methods that record a run return the digest's fitness if that has changed.
impl Record {
    /// The shortest run, if the digest may be pipelined.
    #[inline]
    pub(super) fn floor(&self) -> Option<u64> {
        (self.due == 0 && self.floor <= MAX_FLOOR).then_some(self.floor)
    }

    /// The time for which a read delays those behind it, on a server with this `round_trip`. `None` if
    /// the read must run alone.
    #[inline]
    pub(super) fn work(&self, round_trip: u64) -> Option<u64> {
        let work = self.floor()?.saturating_sub(round_trip);
        let is_prompt = self.waits <= FEW_WAITS;
        Some(if is_prompt { work } else { work.max(MAX_WORK) })
    }

    /// Records a small answer after `time` on a connection of its own.
    #[inline]
    pub(super) fn note_alone(&mut self, time: u64) -> Option<Fitness> {
        self.floor = self.floor.min(time.max(1));
        let wait = time.saturating_sub(self.floor).min(SLOW);
        self.usual_wait = (7 * self.usual_wait + wait) / 8;
        self.due = if time < SLOW {
            self.due.saturating_sub(1)
        } else {
            self.due.max(TRIAL)
        };
        let is_slow = self.floor > MAX_FLOOR && (self.due == 0 || time >= SLOW);
        let fitness = match self.told {
            _ if is_slow => Fitness::Slow(self.floor),
            _ if self.floor().is_some() => Fitness::Short,
            Some(Fitness::Short | Fitness::Slow(_)) => Fitness::Unsteady,
            _ => return None,
        };
        self.tell(fitness)
    }

    /// Records a run behind another read, whose answer has come this `delay` after that read's.
    #[inline]
    pub(super) fn note_follower(&mut self, delay: u64, round_trip: u64) -> Option<Fitness> {
        let work = self.floor()?.saturating_sub(round_trip);
        if delay < MIN_WAIT + 2 * work + self.usual_wait / 2 {
            self.waits = self.waits.saturating_sub(1);
            return None;
        }
        self.waits += 1;
        if self.waits < MAX_WAITS {
            return None;
        }
        self.waits = UNKNOWN_WAITS;
        self.bar(Offence::Waits)
    }

    /// Records a run that has harmed a pipeline, or would have.
    pub(super) fn bar(&mut self, offence: Offence) -> Option<Fitness> {
        self.due = PENALTY;
        self.tell(Fitness::Barred(offence))
    }

    #[inline]
    fn tell(&mut self, fitness: Fitness) -> Option<Fitness> {
        (self.told.replace(fitness) != Some(fitness)).then_some(fitness)
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_basics::random::SeededRandom;

    use super::*;

    fn runs_until_short(record: &mut Record, time: u64) -> Option<u32> {
        (1..=2 * PENALTY).find(|_| record.note_alone(time) == Some(Fitness::Short))
    }

    #[test]
    fn a_digest_needs_a_record_of_short_runs_and_a_longer_one_after_trouble() {
        let mut history = History::default();
        let record = history.record(7);
        assert_eq!(record.note_alone(SLOW), Some(Fitness::Slow(SLOW)));
        assert_eq!(runs_until_short(record, MAX_FLOOR + 1), None);
        assert_eq!(record.note_alone(90), Some(Fitness::Short));
        assert_eq!(record.note_alone(SLOW), Some(Fitness::Unsteady));
        assert_eq!(runs_until_short(record, 500), Some(TRIAL));
        assert_eq!(record.floor(), Some(90));
        record.bar(Offence::Stall);
        assert_eq!(runs_until_short(record, 500), Some(PENALTY));
    }

    /// Of 100,000 runs, those that are pipelined, and those that more than one read may follow. So
    /// many percent wait: for `alone` on a connection of their own, and for `behind` in a pipeline.
    fn pipelined_runs(percent: usize, alone: u64, behind: u64) -> [u32; 2] {
        let mut history = History::default();
        let record = history.record(7);
        record.note_alone(80);
        let mut dice = SeededRandom(1);
        let mut counts = [0, 0];
        for _ in 0..100_000 {
            let waits = dice.below(100) < percent;
            let Some(work) = record.work(50) else {
                record.note_alone(if waits { 80 + alone } else { 80 });
                continue;
            };
            counts[0] += 1;
            counts[1] += u32::from(work < MAX_WORK);
            record.note_follower(if waits { behind } else { 40 }, 50);
        }
        counts
    }

    #[test]
    fn reads_that_mostly_wait_for_a_disk_are_seldom_tried() {
        for disk in [1000, 8000] {
            let [tried, followed] = pipelined_runs(80, disk, disk);
            assert!(tried < 200 && followed < 10, "{tried} and {followed}");
        }
        let [_, followed] = pipelined_runs(20, 1000, 1000);
        assert!(followed > 99_000, "{followed}");
    }

    #[test]
    fn reads_that_wait_for_a_core_are_pipelined_even_if_followers_wait_too() {
        let [_, followed] = pipelined_runs(90, 1700, 700);
        assert!(followed > 99_000, "{followed}");
    }

    #[test]
    fn digests_that_never_repeat_take_bounded_memory() {
        let mut history = History::default();
        for digest in 0..3 * MAX_DIGESTS as u64 {
            assert_eq!(history.record(digest).note_alone(1), None);
            assert!(history.0.len() <= MAX_DIGESTS);
        }
    }
}
