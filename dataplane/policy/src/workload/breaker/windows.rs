//! Turns cumulative counters into the measurements of one breaker window.

use std::collections::VecDeque;
use std::time::Duration;

use quorumsql_observe::stats::Percentiles;

use super::Reading;

/// A window with too few statements is merged with earlier ones, up to this many windows in total.
const MAX_WINDOWS: usize = 10;
/// The minimum and maximum number of healthy windows whose median p99 forms the baseline.
const BASELINE_WINDOWS: [usize; 2] = [30, 3600];

/// Cumulative OLTP counters of the protected hostgroups.
#[derive(Clone, Debug, Default)]
pub(super) struct Traffic {
    pub(super) latency: Percentiles,
    /// The waits for admission or for a connection. Statements that did not wait are not recorded.
    pub(super) waits: Percentiles,
    pub(super) errors: u64,
}

#[derive(Debug, Default)]
pub(super) struct Windows {
    /// The counters at the end of each recent window, newest first.
    earlier: VecDeque<Traffic>,
    healthy_p99s: VecDeque<Duration>,
}

impl Windows {
    /// Ends a window at the counters `now`, and returns its measurements.
    pub(super) fn read(&mut self, now: Traffic, min_samples: u64) -> Reading {
        let mut reading = Reading {
            baseline: self.baseline(),
            ..Reading::default()
        };
        for then in &self.earlier {
            let latency = now.latency.since(&then.latency);
            let waits = now.waits.since(&then.waits);
            reading.samples = latency.count();
            if reading.samples >= min_samples {
                let errors = now.errors.saturating_sub(then.errors);
                reading.p99 = Some(Duration::from_micros(latency.get(990)));
                reading.queue_p99 = Some(p99_among(&waits, reading.samples));
                reading.error_rate = Some(errors as f64 / reading.samples as f64);
                break;
            }
        }
        self.earlier.truncate(MAX_WINDOWS - 1);
        self.earlier.push_front(now);
        reading
    }

    /// Adds the p99 of a healthy window to the baseline.
    pub(super) fn learn(&mut self, p99: Duration) {
        self.healthy_p99s.truncate(BASELINE_WINDOWS[1] - 1);
        self.healthy_p99s.push_front(p99);
    }

    fn baseline(&self) -> Option<Duration> {
        let mut all = Vec::from(self.healthy_p99s.clone());
        let middle = all.len() / 2;
        (all.len() >= BASELINE_WINDOWS[0]).then(|| *all.select_nth_unstable(middle).1)
    }
}

/// The 99th percentile of the wait over all `statements`, counting those missing from `waits` as
/// zero.
fn p99_among(waits: &Percentiles, statements: u64) -> Duration {
    let waited = waits.count();
    let longest = statements.max(waits.count()) / 100;
    if waited <= longest {
        return Duration::ZERO;
    }
    Duration::from_micros(waits.get((waited - longest) * 1000 / waited))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thin_window_takes_in_earlier_ones() {
        let mut windows = Windows::default();
        let mut traffic = Traffic::default();
        let mut window = |count: u64, waits: u64| {
            (0..count).for_each(|_| traffic.latency.record(5));
            (0..waits).for_each(|_| traffic.waits.record(7));
            let reading = windows.read(traffic.clone(), 50);
            let micros = |time: Option<Duration>| time.map(|time| time.as_micros());
            (
                reading.samples,
                micros(reading.p99),
                micros(reading.queue_p99),
            )
        };
        assert_eq!(
            window(999, 999),
            (0, None, None),
            "what came before is no window"
        );
        assert_eq!(window(30, 0), (30, None, None));
        assert_eq!(window(30, 0), (60, Some(5), Some(0)));
        assert_eq!(window(200, 2), (200, Some(5), Some(0)));
        assert_eq!(window(200, 3), (200, Some(5), Some(7)));
        let last = (0..MAX_WINDOWS)
            .map(|_| window(0, 0))
            .fold(None, |_, it| Some(it));
        assert_eq!(last, Some((0, None, None)));
    }

    #[test]
    fn the_baseline_is_a_median_of_enough_windows() {
        let mut windows = Windows::default();
        for millis in (1..=29).chain([9000]) {
            assert_eq!(windows.baseline(), None);
            windows.learn(Duration::from_millis(millis));
        }
        assert_eq!(windows.baseline(), Some(Duration::from_millis(16)));
    }
}
