//! The peaks, the latency and the errors that the samples of `stats_history` would miss. A sample
//! shows one moment of a minute, and an incident may lie between two.

use quorumsql_config::Protocol;
use quorumsql_dataplane::DataPlane;
use quorumsql_observe::stats::{CommandRow, Peaks};
use rusqlite::types::Value;

use crate::history::HistoryBatch;
use crate::spelling::spell;
use crate::tables::IntoValue as _;
use crate::{PROTOCOLS, Statistics};

/// The seconds that a row of `history_*_peaks` covers.
pub(crate) const PERIOD: u64 = 10;
/// The number of latency buckets.
pub const BUCKETS: usize = CommandRow::BOUNDS.len() + 1;

/// The counters of one protocol since the node's start.
#[derive(Clone, Copy, Default)]
struct Counters {
    errors: u64,
    buckets: [u64; BUCKETS],
}

impl Counters {
    fn of(dataplane: &DataPlane, protocol: Protocol) -> Self {
        let commands = dataplane.commands(protocol);
        Self {
            errors: failed_statements(dataplane, protocol),
            buckets: std::array::from_fn(|at| commands.iter().map(|row| row.buckets[at]).sum()),
        }
    }
}

/// One protocol's figures for one period.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Period {
    pub(crate) peaks: Peaks,
    pub(crate) errors: u64,
    /// `None` if no statement has ended.
    pub(crate) p99_us: Option<u64>,
}

/// The period that is under way, for each protocol.
#[derive(Default)]
pub(crate) struct Recorder {
    peaks: [Peaks; 2],
    at_begin: [Counters; 2],
    /// The peaks of the period before.
    earlier: [Peaks; 2],
}

impl Recorder {
    fn period(&self, index: usize, now: &Counters) -> Period {
        let begin = &self.at_begin[index];
        let buckets = std::array::from_fn(|at| now.buckets[at].saturating_sub(begin.buckets[at]));
        Period {
            peaks: self.peaks[index],
            errors: now.errors.saturating_sub(begin.errors),
            p99_us: p99_micros(&buckets),
        }
    }
}

impl Statistics {
    /// Adds the peaks since the last call, which must be frequent: see [`Peaks`].
    pub(crate) fn note_peaks(&self) {
        let mut recorder = self.peaks.lock();
        for (protocol, peaks) in PROTOCOLS.into_iter().zip(&mut recorder.peaks) {
            let new = self.dataplane.take_peaks(protocol);
            peaks.clients = peaks.clients.max(new.clients);
            peaks.connections_used = peaks.connections_used.max(new.connections_used);
            peaks.waiting = peaks.waiting.max(new.waiting);
        }
    }

    /// The period that is under way.
    pub(crate) fn present_period(&self, protocol: Protocol) -> Period {
        self.note_peaks();
        let now = Counters::of(&self.dataplane, protocol);
        self.peaks.lock().period(protocol.index(), &now)
    }

    /// Ends the period. Leaves out a protocol on which nothing has happened.
    pub(crate) fn end_period(&self) -> Vec<(Protocol, Period)> {
        let mut recorder = self.peaks.lock();
        let mut periods = Vec::new();
        for protocol in PROTOCOLS {
            let index = protocol.index();
            let now = Counters::of(&self.dataplane, protocol);
            let period = recorder.period(index, &now);
            let idle = Period {
                peaks: recorder.earlier[index],
                ..Period::default()
            };
            periods.extend((period != idle).then_some((protocol, period)));
            recorder.at_begin[index] = now;
            recorder.earlier[index] = std::mem::take(&mut recorder.peaks[index]);
        }
        periods
    }
}

pub(crate) fn save(
    batch: &HistoryBatch<'_>,
    periods: &[(Protocol, Period)],
) -> rusqlite::Result<()> {
    periods.iter().try_for_each(|(protocol, period)| {
        let row: Vec<Value> = vec![
            period.peaks.clients.value(),
            period.peaks.connections_used.value(),
            period.peaks.waiting.value(),
            period.errors.value(),
            period.p99_us.value(),
        ];
        batch.samples(&spell("history_{mysql|pgsql}_peaks", *protocol), &[row])
    })
}

/// The errors that clients have received since the start, plus the waits for a connection that
/// they have abandoned.
#[must_use]
pub fn failed_statements(dataplane: &DataPlane, protocol: Protocol) -> u64 {
    let waits = dataplane.connection_waits(protocol);
    let abandoned: u64 = waits.values().map(|waits| waits.abandoned).sum();
    dataplane.client_errors(protocol).statements() + abandoned
}

/// The 99th percentile, interpolated within its bucket as Prometheus does.
#[must_use]
pub fn p99_micros(buckets: &[u64; BUCKETS]) -> Option<u64> {
    let rank = buckets.iter().sum::<u64>() as f64 * 0.99;
    let mut below = 0.0;
    let mut lower = 0;
    for (count, upper) in buckets.iter().zip(CommandRow::BOUNDS) {
        let count = *count as f64;
        if count > 0.0 && below + count >= rank {
            return Some(lower + ((upper - lower) as f64 * (rank - below) / count) as u64);
        }
        (below, lower) = (below + count, upper);
    }
    (rank > 0.0).then_some(lower)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentile_lies_in_its_bucket() {
        let p99 = |counts: &[(usize, u64)]| {
            let mut buckets = [0; BUCKETS];
            for &(bucket, count) in counts {
                buckets[bucket] = count;
            }
            p99_micros(&buckets)
        };
        assert_eq!(p99(&[]), None);
        assert_eq!(p99(&[(0, 98), (3, 2)]), Some(3000));
        assert_eq!(p99(&[(0, 1), (BUCKETS - 1, 1)]), Some(10_000_000));
    }
}
