//! Bounded per-worker containers: an interner for values that many sessions share, and a cache of
//! recently used values.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A map whose keys are hashes already.
pub type HashedMap<T> = HashMap<u64, T, BuildHasherDefault<PassThrough>>;

/// A hasher that uses a `u64` key as its own hash.
#[derive(Debug, Default)]
pub struct PassThrough(u64);

impl Hasher for PassThrough {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = key;
    }
}

/// The interner does not sweep out unused values while it holds fewer than this.
const MIN_SWEEP_LEN: usize = 64;
/// The interner sweeps at the latest when it has been given this many new bytes.
const SWEEP_BYTES: usize = 4 << 20;

/// Shares one `Arc` among equal values. Holds at most twice as many values as were in use at its
/// last sweep, or `MIN_SWEEP_LEN` if that is more.
#[derive(Debug)]
pub struct Interner<T> {
    known: HashSet<Arc<T>>,
    /// The size at which unused values are dropped next.
    sweep_at: usize,
    /// The bytes of the values that were added since the last sweep.
    added_bytes: usize,
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self {
            known: HashSet::new(),
            sweep_at: MIN_SWEEP_LEN,
            added_bytes: 0,
        }
    }
}

impl<T: Eq + Hash> Interner<T> {
    /// Returns the shared copy of `value`, and adds it if it is new.
    pub fn intern(&mut self, value: T) -> Arc<T> {
        self.intern_sized(value, |_| 0)
    }

    /// Like [`Self::intern`], for values whose `bytes` a client chooses.
    pub fn intern_sized(&mut self, value: T, bytes: impl FnOnce(&T) -> usize) -> Arc<T> {
        if let Some(known) = self.known.get(&value) {
            return Arc::clone(known);
        }
        if self.known.len() >= self.sweep_at || self.added_bytes >= SWEEP_BYTES {
            self.added_bytes = 0;
            self.known.retain(|known| Arc::strong_count(known) > 1);
            self.sweep_at = MIN_SWEEP_LEN.max(2 * self.known.len());
        }
        self.added_bytes += bytes(&value);
        let value = Arc::new(value);
        self.known.insert(Arc::clone(&value));
        value
    }
}

/// An approximate LRU cache, keyed by hash, with two generations. When the young generation is full
/// it replaces the old one, which drops every value that was not used in the meantime.
#[derive(Debug)]
pub struct RecentCache<T> {
    young: Generation<T>,
    old: Generation<T>,
    /// The total size of the young generation.
    bytes: usize,
    max: usize,
    max_bytes: usize,
}

/// Maps a hash to a value's size in bytes and the value.
type Generation<T> = HashedMap<(usize, T)>;

impl<T: Clone> RecentCache<T> {
    /// Creates a cache whose generations each hold at most `max` values and `max_bytes` bytes.
    pub fn new(max: usize, max_bytes: usize) -> Self {
        Self {
            young: HashMap::default(),
            old: HashMap::default(),
            bytes: 0,
            max,
            max_bytes,
        }
    }

    /// Looks up `hash`. `is_wanted` compares the full key, because hashes can collide. A hit in the
    /// old generation moves to the young one.
    pub fn get(&mut self, hash: u64, is_wanted: impl Fn(&T) -> bool) -> Option<T> {
        if let Some((_, value)) = self.young.get(&hash).filter(|(_, value)| is_wanted(value)) {
            return Some(value.clone());
        }
        self.old.get(&hash).filter(|(_, value)| is_wanted(value))?;
        let (bytes, value) = self.old.remove(&hash)?;
        self.insert(hash, bytes, value.clone());
        Some(value)
    }

    /// Stores a value of size `bytes`, unless it is larger than a whole generation.
    pub fn insert(&mut self, hash: u64, bytes: usize, value: T) {
        if bytes > self.max_bytes {
            return;
        }
        if self.young.len() >= self.max || self.bytes + bytes > self.max_bytes {
            (self.old, self.bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.bytes += bytes;
        if let Some((replaced, _)) = self.young.insert(hash, (bytes, value)) {
            self.bytes -= replaced;
        }
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = Self::new(self.max, self.max_bytes);
    }

    /// The number of entries.
    #[expect(clippy::len_without_is_empty, reason = "only bounds are checked by it")]
    pub fn len(&self) -> usize {
        self.young.len() + self.old.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_ones_are_one() {
        let mut interner = Interner::default();
        let one = interner.intern(1);
        assert!(Arc::ptr_eq(&one, &interner.intern(1)));
        assert!(!Arc::ptr_eq(&one, &interner.intern(2)));
    }

    #[test]
    fn large_values_are_forgotten_sooner() {
        let mut interner = Interner::default();
        for number in 0..10 {
            interner.intern_sized(number, |_| SWEEP_BYTES / 2);
            assert!(interner.known.len() <= 2);
        }
    }

    #[test]
    fn those_that_are_gone_are_forgotten() {
        let mut interner = Interner::default();
        let kept = interner.intern(u32::MAX);
        for number in 0..1000 {
            interner.intern(number);
        }
        assert!(
            interner.known.len() <= MIN_SWEEP_LEN,
            "{}",
            interner.known.len()
        );
        assert!(Arc::ptr_eq(&kept, &interner.intern(u32::MAX)));
        let many: Vec<_> = (0..1000).map(|number| interner.intern(number)).collect();
        drop(many);
        for number in 1000..4000 {
            interner.intern(number);
        }
        assert!(interner.known.len() <= 2 * 1001, "{}", interner.known.len());
    }

    #[test]
    fn what_is_used_stays_and_the_rest_is_bounded() {
        let mut recent = RecentCache::new(10, 100);
        recent.insert(1, 5, "kept");
        for hash in 2..100 {
            recent.insert(hash, if hash < 50 { 1 } else { 30 }, "other");
            assert_eq!(
                recent.get(1, |value| *value == "kept"),
                Some("kept"),
                "{hash}"
            );
            assert!(recent.len() <= 20 && recent.bytes <= 100);
        }
        assert_eq!(
            recent.get(1, |value| *value == "another of this hash"),
            None
        );
        recent.insert(200, 101, "too large");
        assert_eq!(recent.get(200, |_| true), None);
        recent.clear();
        assert_eq!(recent.len(), 0);
    }
}
