//! Random numbers for spreading load, for sampling and for tests. Secrets come from `getrandom`.
//!
//! A seed gives the same numbers on every machine. The generator is not taken from a library, so
//! that no update of a dependency changes what a seeded test does.

/// Wang Yi's generator wyrand, with the constants of wyhash 4.2. The field is the seed, and then
/// the state; every value is valid.
#[derive(Clone, Debug)]
pub struct SeededRandom(pub u64);

impl SeededRandom {
    /// A separate generator for the purpose that `labels` name, so that a draw added for one
    /// purpose does not change the numbers of the others.
    #[must_use]
    pub fn stream(seed: u64, labels: &[u64]) -> Self {
        let mix = |value| Self(value).draw();
        let mut state = mix(seed);
        for label in labels {
            state = mix(state ^ label);
        }
        Self(state)
    }

    /// The next 64 random bits.
    #[inline]
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x2d35_8dcc_aa6c_78a5);
        let product = u128::from(self.0) * u128::from(self.0 ^ 0x8bb8_4b93_962e_acc9);
        (product >> 64) as u64 ^ product as u64
    }

    /// A number from 0 to `limit` - 1; 0 if `limit` is 0.
    pub fn below(&mut self, limit: usize) -> usize {
        self.below_u64(limit as u64) as usize
    }

    /// [`Self::below`] for a `u64`.
    pub fn below_u64(&mut self, limit: u64) -> u64 {
        ((u128::from(self.draw()) * u128::from(limit)) >> 64) as u64
    }

    /// True once in so many times.
    pub fn once_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    /// True in `chance` of 100 cases.
    pub fn percent(&mut self, chance: u64) -> bool {
        self.below_u64(100) < chance
    }

    /// Chooses a random item.
    ///
    /// # Panics
    /// `items` is empty.
    pub fn of<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// Puts `items` into a random order.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_always_gives_the_same_numbers() {
        let mut random = SeededRandom(0);
        assert_eq!(random.draw(), 0x9a45_cd88_8d59_f0d6);
        assert_eq!(random.draw(), 0x0144_5b6a_1896_63f5);
        assert_eq!(random.below(1000), 94);
    }

    /// Tests count their seeds from 0, and often make an important choice with the first draw.
    #[test]
    fn neighbouring_seeds_begin_with_evenly_spread_numbers() {
        let mut counts = [0; 10];
        for seed in 0..10_000 {
            counts[SeededRandom(seed).below(10)] += 1;
        }
        let is_even = counts.iter().all(|count| (900..1100).contains(count));
        assert!(is_even, "{counts:?}");
    }

    #[test]
    fn streams_differ_by_their_seed_and_by_the_order_of_their_labels() {
        let streams: [(u64, &[u64]); 5] =
            [(1, &[]), (1, &[2]), (2, &[1]), (1, &[2, 3]), (1, &[3, 2])];
        let firsts = streams.map(|(seed, labels)| SeededRandom::stream(seed, labels).draw());
        assert_eq!(BTreeSet::from(firsts).len(), streams.len());
    }

    #[test]
    fn a_shuffle_reaches_every_order() {
        let mut random = SeededRandom(1);
        let mut orders = BTreeSet::new();
        for _ in 0..100 {
            let mut items = [1, 2, 3];
            random.shuffle(&mut items);
            orders.insert(items);
        }
        assert_eq!(orders.len(), 6);
    }
}
