//! Adaptive concurrency control: computes how many statements may run at once in a hostgroup. Pure.
//!
//! Once a server is saturated, more concurrency only makes each statement slower. So the limit
//! grows while latency stays near that of an unloaded server, and shrinks when latency doubles.

use std::time::Duration;

use super::{AdaptiveLimit, AdaptiveSample};

/// The minimum and maximum limit. Latency at the minimum counts as the unloaded latency, so the
/// baseline is relearned there if the workload itself has become slower.
const CONCURRENCY: [u32; 2] = [4, 10_000];
/// Thresholds for latency divided by unloaded latency. The limit doubles below the first, grows
/// slowly below the second, and shrinks above the third.
const RATIOS: [f64; 3] = [1.2, 1.6, 2.0];
/// A statement counts as long after this multiple of the unloaded latency, but never before this
/// duration.
const LONG: (f64, Duration) = (16.0, Duration::from_millis(100));
/// The minimum number of statements for a meaningful latency.
const MIN_SAMPLES: u64 = 8;

/// The controller state of one hostgroup's adaptive limit. Latencies are in microseconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Governor {
    concurrency: u32,
    /// The unloaded and the recent latency.
    latencies: Option<(f64, f64)>,
}

impl Default for Governor {
    fn default() -> Self {
        Self {
            concurrency: CONCURRENCY[0],
            latencies: None,
        }
    }
}

impl Governor {
    pub(super) fn limit(self) -> AdaptiveLimit {
        let unloaded = self.latencies.map_or(0.0, |(unloaded, _)| unloaded);
        AdaptiveLimit {
            concurrency: self.concurrency,
            long: Duration::from_secs_f64(unloaded * LONG.0 / 1e6).max(LONG.1),
        }
    }

    /// Returns the state after one more sample.
    pub(super) fn after(self, sample: &AdaptiveSample) -> Self {
        let now = f64::from(self.concurrency);
        let grown = if sample.was_full {
            now + now.sqrt()
        } else {
            now
        };
        let Some(latency) = short_latency(sample, self.limit().long) else {
            return self.with(grown);
        };
        let (unloaded, recent) = self.latencies.unwrap_or((latency, latency));
        let recent = f64::midpoint(recent, latency);
        let is_least = self.concurrency == CONCURRENCY[0];
        let unloaded = if is_least {
            recent
        } else {
            unloaded.min(recent)
        };
        let next = match latency / unloaded {
            _ if recent / unloaded > RATIOS[2] && latency / unloaded > RATIOS[2] => {
                now * (RATIOS[2] * unloaded / recent).clamp(0.5, 0.9)
            }
            ratio if ratio < RATIOS[0] && sample.was_full => now * 2.0,
            ratio if ratio < RATIOS[1] => grown,
            _ => now,
        };
        let latencies = Some((unloaded, recent));
        Self { latencies, ..self }.with(next)
    }

    fn with(self, concurrency: f64) -> Self {
        Self {
            concurrency: (concurrency as u32).clamp(CONCURRENCY[0], CONCURRENCY[1]),
            ..self
        }
    }
}

/// The mean latency of the statements that took at most `long`. A slow report or a lock wait says
/// nothing about how busy the server is.
fn short_latency(sample: &AdaptiveSample, long: Duration) -> Option<f64> {
    let long = u64::try_from(long.as_micros()).unwrap_or(u64::MAX);
    let (count, sum) = sample.times.sum_up_to(long);
    (count >= MIN_SAMPLES).then(|| (sum as f64 / count as f64).max(1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates 256 clients and returns the limit after each of 100 samples. `latency` maps the
    /// concurrency to the latency of short statements. Each sample also has `long` statements of
    /// one second.
    fn limits(governor: &mut Governor, long: u32, latency: impl Fn(u64) -> u64) -> Vec<u32> {
        let step = |_| {
            let running = governor.concurrency.min(256);
            let mut sample = AdaptiveSample {
                was_full: running < 256,
                ..AdaptiveSample::default()
            };
            (0..100).for_each(|_| sample.times.record(latency(running.into())));
            (0..long).for_each(|_| sample.times.record(1_000_000));
            *governor = governor.after(&sample);
            governor.concurrency
        };
        (0..100).map(step).collect()
    }

    #[test]
    fn the_limit_settles_a_little_above_what_the_server_can_do() {
        for (cores, long) in [(4, 0), (16, 0), (16, 50), (64, 0)] {
            let latency = |running: u64| 1000 * running.max(cores) / cores;
            let limits = limits(&mut Governor::default(), long, latency);
            let is_near = |limit: &u32| (cores..=3 * cores).contains(&u64::from(*limit));
            assert!(
                limits[20..].iter().all(is_near),
                "{cores} {long}: {limits:?}"
            );
        }
    }

    #[test]
    fn a_server_that_does_not_slow_down_gets_all() {
        for micros in [500, 5_000_000] {
            let limits = limits(&mut Governor::default(), 0, |_| micros);
            assert!(limits[40..].iter().all(|limit| *limit >= 256), "{limits:?}");
        }
    }

    #[test]
    fn slower_statements_are_learned() {
        let mut governor = Governor::default();
        limits(&mut governor, 0, |_| 500);
        let limits = limits(&mut governor, 0, |_| 20_000);
        assert!(limits[30..].iter().all(|limit| *limit >= 256), "{limits:?}");
    }
}
