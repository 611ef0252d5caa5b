//! Adaptive concurrency: how many statements of a hostgroup run at once. Pure.
//!
//! Beyond what a server can do at once, more statements only make each one slower. So the limit
//! grows while latency is near that of an unloaded server, and falls when it is twice as high.

use std::time::Duration;

use super::{AdaptiveLimit, AdaptiveSample};

/// The limit stays between these. Latency at the least is taken for that of an unloaded server, so
/// a workload that has become slower is learned anew there.
const CONCURRENCY: [u32; 2] = [4, 10_000];
/// Ratios to the unloaded latency below which the limit doubles, and grows, and above which it falls.
const RATIOS: [f64; 3] = [1.2, 1.6, 2.0];
/// A statement is long after so many times the unloaded latency, but never before this time.
const LONG: (f64, Duration) = (16.0, Duration::from_millis(100));
/// Fewer statements say nothing about latency.
const MIN_SAMPLES: u64 = 8;

/// What one hostgroup's limit remembers. Latencies are microseconds.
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

    /// The same after a sample.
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

/// The mean time of the statements that were not `long`: a report or a lock wait says nothing about
/// how busy the server is.
fn short_latency(sample: &AdaptiveSample, long: Duration) -> Option<f64> {
    let long = u64::try_from(long.as_micros()).unwrap_or(u64::MAX);
    let (count, sum) = sample.times.sum_up_to(long);
    (count >= MIN_SAMPLES).then(|| (sum as f64 / count as f64).max(1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limits after each of 100 samples of 256 clients. `latency` is that of the short
    /// statements at a concurrency; each sample has `long` ones of a second, too.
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
