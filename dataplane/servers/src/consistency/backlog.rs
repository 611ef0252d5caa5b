//! The writer positions that one reader is not yet known to have applied. Times are in
//! microseconds.

use std::collections::VecDeque;
use std::rc::Rc;

use quorumsql_positions::proof::Report;

/// Reads do not wait for a reader that lags by more than this.
const LONGEST_WAIT: u64 = 50_000;
/// The bounds of [`Pause::most`].
const PAUSE: (u64, u64) = (250, 250_000);
/// The bounds of a [`Pause::least`] other than 0. Shorter sleeps would be rounded up.
const LEAST_PAUSE: (u64, u64) = (1_000, 5_000);
/// A backlog keeps about this many samples for each stretch of time that equals the reader's lag.
const RESOLUTION: u64 = 32;
/// Most samples in a backlog. When it is full the newest sample is replaced, so that a lagging
/// reader can still reach the oldest.
const MAX_SAMPLES: usize = 256;

/// The positions that the writers had committed at one time.
#[derive(Clone, Debug)]
pub(super) struct WriterSample {
    /// The time just before the writers were queried.
    pub(super) time: u64,
    /// One report for each writer.
    pub(super) reports: Rc<[Report]>,
}

impl WriterSample {
    fn is_applied_by(&self, reader: &Report) -> bool {
        self.reports.iter().all(|writer| reader.has_reached(writer))
    }
}

/// The result of comparing a reader's position with its backlog.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ReaderStatus {
    /// The reader has applied everything that the writer had committed at this time; 0 if nothing
    /// new is known.
    pub(super) applied: u64,
    /// Reads should not wait for this reader.
    pub(super) is_late: bool,
    /// The reader's position at the start of its epoch does not prove `applied`.
    pub(super) begins_epoch: bool,
}

/// The time between two polls of a reader that is behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Pause {
    /// Grows with the lag, so that busy sessions do not flood a lagging reader with polls.
    pub(super) least: u64,
    /// Is short while the newest sample is young, because a read may be waiting for the answer.
    pub(super) most: u64,
}

/// The writer samples that one reader has yet to reach, oldest first.
#[derive(Debug, Default)]
pub(super) struct Backlog(VecDeque<WriterSample>);

impl Backlog {
    pub(super) fn push(&mut self, sample: WriterSample) {
        let lag = self.0.front().map_or(0, |oldest| sample.time - oldest.time);
        let mut newest = self.0.iter().rev().map(|sample| sample.time);
        let gap = (newest.next().zip(newest.next())).map(|(last, before)| last - before);
        if self.0.len() >= MAX_SAMPLES || gap.is_some_and(|gap| gap < lag / RESOLUTION) {
            self.0.pop_back();
        }
        self.0.push_back(sample);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn newest(&self) -> Option<&WriterSample> {
        self.0.back()
    }

    /// Whether a reader at this position has reached all samples.
    pub(super) fn is_met_by(&self, reader: &Report) -> bool {
        self.newest()
            .is_some_and(|sample| sample.is_applied_by(reader))
    }

    /// Whether the newest sample has a position for every writer. If not, polling the reader is
    /// useless.
    pub(super) fn has_positions(&self) -> bool {
        let is_whole =
            |sample: &WriterSample| sample.reports.iter().all(|it| it.position.is_some());
        self.0.back().is_some_and(is_whole)
    }

    /// Drops the samples that a reader at this position has reached, and reports how current it is.
    /// `epoch_start` is the reader's position at the start of its epoch.
    /// The reports of the reader's `relays` must have reached a sample too, or the filters in those
    /// reports may be outdated.
    pub(super) fn settle(
        &mut self,
        reader: &Report,
        relays: &[Rc<Report>],
        epoch_start: &Report,
        now: u64,
    ) -> ReaderStatus {
        let is_applied = |sample: &&WriterSample| {
            sample.is_applied_by(reader) && relays.iter().all(|relay| sample.is_applied_by(relay))
        };
        let newest = (self.newest().filter(is_applied))
            .or_else(|| self.0.iter().take_while(is_applied).last());
        let (applied, begins_epoch) = newest.map_or((0, false), |sample| {
            (sample.time, !sample.is_applied_by(epoch_start))
        });
        self.0.retain(|sample| sample.time > applied);
        let is_old = |sample: &WriterSample| now.saturating_sub(sample.time) >= LONGEST_WAIT;
        ReaderStatus {
            applied,
            is_late: self.0.front().is_some_and(is_old),
            begins_epoch,
        }
    }

    /// The pause before the next poll of the reader; `None` if the reader has reached all samples.
    pub(super) fn pause(&self, now: u64) -> Option<Pause> {
        let age = |sample: &WriterSample| now.saturating_sub(sample.time);
        let least = (age(self.0.front()?) / 16).min(LEAST_PAUSE.1);
        Some(Pause {
            least: if least < LEAST_PAUSE.0 { 0 } else { least },
            most: (age(self.0.back()?) / 2).clamp(PAUSE.0, PAUSE.1),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 100_000_000;

    fn at(lsn: u64) -> Report {
        Report {
            position: Some(quorumsql_positions::Position::Lsn(lsn)),
            ..Report::default()
        }
    }

    fn sample(time: u64, reports: &[Report]) -> WriterSample {
        WriterSample {
            time: START + time,
            reports: reports.into(),
        }
    }

    #[test]
    fn a_reader_has_applied_the_time_of_the_newest_sample_that_it_has() {
        let mut backlog = Backlog::default();
        for (time, lsn) in [(1, 10), (2, 20), (3, 30)] {
            backlog.push(sample(time, &[at(lsn)]));
        }
        let mut settle = |lsn, now| {
            let status = backlog.settle(&at(lsn), &[], &at(0), START + now);
            (status.applied, status.is_late)
        };
        assert_eq!(settle(9, 4), (0, false));
        assert_eq!(settle(29, 5), (START + 2, false));
        assert_eq!(settle(29, START), (0, true), "time is no position");
        assert_eq!(settle(30, START), (START + 3, false));
        assert!(backlog.is_empty());
    }

    #[test]
    fn every_writer_counts() {
        let mut backlog = Backlog::default();
        backlog.push(sample(1, &[at(10), at(12)]));
        assert!(!backlog.is_met_by(&at(11)) && backlog.is_met_by(&at(12)));
    }

    #[test]
    fn a_sample_that_only_a_newer_position_contains_begins_an_epoch() {
        for (needed, expected) in [
            (10, (true, false)),
            (11, (true, true)),
            (21, (false, false)),
        ] {
            let mut backlog = Backlog::default();
            backlog.push(sample(1, &[at(needed)]));
            let status = backlog.settle(&at(20), &[], &at(10), START);
            assert_eq!((status.applied > 0, status.begins_epoch), expected);
        }
    }

    #[test]
    fn a_long_backlog_keeps_samples_from_all_of_its_time() {
        let mut backlog = Backlog::default();
        (1..=10_000).for_each(|millis| backlog.push(sample(millis * 1000, &[at(millis)])));
        assert!(backlog.0.len() < MAX_SAMPLES);
        for millis in [5, 700, 6_000, 10_000] {
            let applied = backlog.settle(&at(millis), &[], &at(0), START).applied;
            let lost = millis - (applied - START) / 1000;
            assert!(lost <= 2 * millis / RESOLUTION, "{lost} of {millis} ms");
        }
        assert!(backlog.is_empty());
    }

    #[test]
    fn a_full_backlog_keeps_its_oldest_and_its_newest() {
        let mut backlog = Backlog::default();
        (1..=100_000).for_each(|step| backlog.push(sample(step, &[at(step)])));
        assert_eq!(backlog.0.len(), MAX_SAMPLES);
        for step in [5, 100_000] {
            let status = backlog.settle(&at(step), &[], &at(0), START);
            assert_eq!(status.applied, START + step);
        }
    }
}
