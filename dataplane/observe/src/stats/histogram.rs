//! Log-linear histograms of durations. Four buckets per power of two keep a percentile within an
//! eighth of its true value. Like every counter of a worker, a histogram has one writing thread.

use std::sync::atomic::{AtomicU32, Ordering};

use quorumsql_types::Counter;

/// The buckets cover 1 µs to 2^29 µs (about nine minutes). Longer durations count in the last
/// bucket.
const BUCKETS: usize = 112;

/// A compact histogram (448 bytes) whose 32-bit buckets saturate.
#[derive(Debug)]
pub(crate) struct Histogram([AtomicU32; BUCKETS]);

impl Default for Histogram {
    fn default() -> Self {
        Self([const { AtomicU32::new(0) }; BUCKETS])
    }
}

impl Histogram {
    /// Counts a duration in microseconds. Only the owning worker may call it.
    #[inline]
    pub(crate) fn add(&self, micros: u64) {
        let bucket = &self.0[bucket_of(micros)];
        bucket.store(
            bucket.load(Ordering::Relaxed).saturating_add(1),
            Ordering::Relaxed,
        );
    }

    /// Adds the counts of `other`. Only the owner may call it.
    pub(crate) fn merge(&self, other: &Self) {
        for (mine, theirs) in self.0.iter().zip(&other.0) {
            mine.store(
                mine.load(Ordering::Relaxed)
                    .saturating_add(theirs.load(Ordering::Relaxed)),
                Ordering::Relaxed,
            );
        }
    }

    /// Adds the current counts to `sum`.
    pub(crate) fn add_to(&self, sum: &mut Percentiles) {
        for (total, bucket) in sum.buckets.iter_mut().zip(&self.0) {
            *total += u64::from(bucket.load(Ordering::Relaxed));
        }
    }
}

/// A histogram with 64-bit buckets, which never saturate, so that two readings can be subtracted.
#[derive(Debug)]
pub(crate) struct WideHistogram([Counter; BUCKETS]);

impl Default for WideHistogram {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Counter::default()))
    }
}

impl WideHistogram {
    /// Counts a duration in microseconds. Only the owning worker may call it.
    #[inline]
    pub(crate) fn add(&self, micros: u64) {
        self.0[bucket_of(micros)].add(1);
    }

    /// Adds the current counts to `sum`.
    pub(crate) fn add_to(&self, sum: &mut Percentiles) {
        for (total, bucket) in sum.buckets.iter_mut().zip(&self.0) {
            *total += bucket.get();
        }
    }
}

/// A snapshot of one or more duration histograms, from which percentiles are read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Percentiles {
    buckets: Box<[u64]>,
}

impl Default for Percentiles {
    fn default() -> Self {
        Self {
            buckets: vec![0; BUCKETS].into(),
        }
    }
}

impl Percentiles {
    /// Counts a duration in microseconds.
    pub fn record(&mut self, micros: u64) {
        self.buckets[bucket_of(micros)] += 1;
    }

    /// The number of durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The number of durations up to `micros`, each taken as the midpoint of its bucket.
    #[must_use]
    pub fn at_most(&self, micros: u64) -> u64 {
        let buckets = self.buckets.iter().enumerate();
        let below = buckets.take_while(|(bucket, _)| middle_of(*bucket) <= micros);
        below.map(|(_, count)| count).sum()
    }

    /// The number and the sum of the durations up to `micros`, each taken as the midpoint of its
    /// bucket.
    #[must_use]
    pub fn sum_up_to(&self, micros: u64) -> (u64, u64) {
        let buckets = self.buckets.iter().enumerate();
        let below = buckets.take_while(|(bucket, _)| middle_of(*bucket) <= micros);
        let sum = below.map(|(bucket, count)| middle_of(bucket) * count).sum();
        (self.at_most(micros), sum)
    }

    /// The durations that were counted after the `earlier` snapshot.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let pairs = self.buckets.iter().zip(&earlier.buckets);
        Self {
            buckets: pairs.map(|(now, then)| now.saturating_sub(*then)).collect(),
        }
    }

    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.buckets
            .iter_mut()
            .zip(&other.buckets)
            .for_each(|(sum, count)| *sum += count);
    }

    /// A percentile in microseconds; `per_mille` is 990 for p99. The result is the midpoint of a
    /// bucket, so it is off by at most an eighth. Returns 0 if nothing was counted.
    #[must_use]
    pub fn get(&self, per_mille: u64) -> u64 {
        let wanted = (self.count() * per_mille).div_ceil(1000).max(1);
        let mut seen = 0;
        for (bucket, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                return middle_of(bucket);
            }
        }
        0
    }
}

#[inline]
fn bucket_of(micros: u64) -> usize {
    if micros < 4 {
        return micros as usize;
    }
    let power = micros.ilog2() as usize;
    let quarter = (micros >> (power - 2)) & 3;
    ((power - 1) * 4 + quarter as usize).min(BUCKETS - 1)
}

fn middle_of(bucket: usize) -> u64 {
    if bucket < 8 {
        return bucket as u64;
    }
    let power = bucket / 4 + 1;
    let quarter = (bucket % 4) as u64;
    let width = 1_u64 << (power - 2);
    (4 + quarter) * width + width / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_at_most_an_eighth_off() {
        for micros in (0..10_000)
            .chain((14..28).flat_map(|power| [(1 << power) - 1, 1 << power, (1 << power) + 12_345]))
        {
            let middle = middle_of(bucket_of(micros));
            assert!(
                middle.abs_diff(micros) * 8 <= micros.max(1),
                "{micros} is told as {middle}"
            );
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn percentiles_of_a_known_sequence() {
        let histogram = Histogram::default();
        (1..=1000).for_each(|micros| histogram.add(micros));
        let other = Histogram::default();
        other.merge(&histogram);
        let mut sum = Percentiles::default();
        assert_eq!(sum.get(500), 0);
        other.add_to(&mut sum);
        for (per_mille, exact) in [(1, 1), (500, 500), (950, 950), (990, 990), (1000, 1000)] {
            let told = sum.get(per_mille);
            assert!(
                told.abs_diff(exact) * 8 <= exact,
                "p{per_mille}: {told} for {exact}"
            );
        }
    }
}
