//! The latest finding of any worker about each of many things, for commands that explain the node's
//! decisions. Workers write only when a finding changes.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The most findings. Beyond that, the older half is forgotten.
const LIMIT: usize = 16_384;

/// Findings by key.
#[derive(Debug)]
pub struct Latest<K, T>(Mutex<HashMap<K, (T, Instant)>>);

impl<K, T> Default for Latest<K, T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, T: Copy> Latest<K, T> {
    /// Replaces the finding about `key`.
    #[cold]
    pub fn note(&self, key: K, finding: T) {
        let mut all = self.0.lock();
        if all.len() >= LIMIT {
            let mut times: Vec<_> = all.values().map(|(_, time)| *time).collect();
            let median = *times.select_nth_unstable(LIMIT / 2).1;
            all.retain(|_, (_, time)| *time > median);
        }
        all.insert(key, (finding, Instant::now()));
    }

    /// The finding about `key`, and its age.
    pub fn get(&self, key: &K) -> Option<(T, Duration)> {
        let (finding, time) = *self.0.lock().get(key)?;
        Some((finding, time.elapsed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_findings_make_room() {
        let latest = Latest::default();
        (0..2 * LIMIT).for_each(|key| latest.note(key, ()));
        assert!(latest.0.lock().len() <= LIMIT);
        assert!(latest.get(&0).is_none() && latest.get(&(2 * LIMIT - 1)).is_some());
    }
}
