//! A statistics counter that is cheap enough for the query path.

use std::sync::atomic::{AtomicU64, Ordering};

/// A counter that one thread writes and any thread may read.
///
/// An update is a plain load and store instead of an atomic read-modify-write. So only the owning
/// thread may change the counter: two writers would lose counts.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `count`, wrapping on overflow. For the owning thread only.
    #[inline]
    pub fn add(&self, count: u64) {
        self.0.store(
            self.0.load(Ordering::Relaxed).wrapping_add(count),
            Ordering::Relaxed,
        );
    }

    /// Subtracts `count`, stopping at zero. For the owning thread only.
    #[inline]
    pub fn sub(&self, count: u64) {
        self.0.store(
            self.0.load(Ordering::Relaxed).saturating_sub(count),
            Ordering::Relaxed,
        );
    }

    /// Raises the counter to `value` if it is lower. For the owning thread only.
    #[inline]
    pub fn raise_to(&self, value: u64) {
        if value > self.get() {
            self.0.store(value, Ordering::Relaxed);
        }
    }

    /// Replaces the value. For the owning thread only.
    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Reads the value, from any thread.
    #[must_use]
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
