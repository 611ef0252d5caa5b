//! Counts how often a worker sees each read, in a table of fixed size.

/// The number of counters.
const SLOTS: usize = 4096;
/// The longest gap, in microseconds, between two executions that count together.
const MAX_GAP: u64 = super::plans::LIFETIME;
/// How long a read that has proved unfit is left alone, in microseconds.
const EXCLUSION: u64 = 60_000_000;

/// The execution counts of one worker. The table is allocated at the first use.
#[derive(Debug, Default)]
pub struct Frequencies(Vec<Slot>);

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    hash: u64,
    /// The time from which the slot is free.
    until: u64,
    count: u32,
    is_excluded: bool,
}

/// How a read is treated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Frequency {
    /// The read is not worth a new plan.
    Rare,
    /// The read has reached the threshold.
    Frequent,
    /// The read has proved unfit a short time ago.
    Excluded,
}

impl Frequencies {
    /// Counts an execution of the read with this `hash`.
    #[inline]
    pub fn count(&mut self, hash: u64, threshold: u32, now: u64) -> Frequency {
        let slot = self.slot(hash);
        if now >= slot.until || slot.hash != hash && slot.count <= 1 {
            *slot = Slot {
                hash,
                ..Slot::default()
            };
        } else if slot.hash != hash {
            // Texts that never repeat wear a frequent one down, and do not displace it at once.
            slot.count -= 1;
            return Frequency::Rare;
        }
        slot.count = slot
            .count
            .saturating_add(1)
            .min(threshold.saturating_mul(4));
        if slot.is_excluded {
            return Frequency::Excluded;
        }
        slot.until = now + MAX_GAP;
        if slot.count >= threshold {
            Frequency::Frequent
        } else {
            Frequency::Rare
        }
    }

    /// Leaves a read alone for a while, so that a text which always fails does not run twice each
    /// time.
    #[cold]
    pub fn exclude(&mut self, hash: u64, now: u64) {
        let slot = self.slot(hash);
        (slot.hash, slot.until, slot.is_excluded) = (hash, now + EXCLUSION, true);
    }

    #[inline]
    fn slot(&mut self, hash: u64) -> &mut Slot {
        if self.0.is_empty() {
            self.0 = vec![Slot::default(); SLOTS];
        }
        &mut self.0[hash as usize % SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use super::Frequency::{Excluded, Frequent, Rare};
    use super::*;

    #[test]
    fn a_read_is_frequent_until_it_pauses() {
        let mut all = Frequencies::default();
        let seen = [0, 1, 2, MAX_GAP, 2 * MAX_GAP].map(|now| all.count(7, 3, now));
        assert_eq!(seen, [Rare, Rare, Frequent, Frequent, Rare]);
    }

    #[test]
    fn a_text_that_never_repeats_does_not_displace_a_frequent_one() {
        let mut all = Frequencies::default();
        for _ in 0..5 {
            all.count(7, 3, 0);
        }
        for other in 1..100 {
            assert_eq!(all.count(7 + other * SLOTS as u64, 3, 0), Rare);
            assert_eq!(all.count(7, 3, 0), Frequent);
        }
    }

    #[test]
    fn an_exclusion_ends_although_the_read_goes_on() {
        let mut all = Frequencies::default();
        all.exclude(7, 0);
        let seen = [1, EXCLUSION - 1, EXCLUSION].map(|now| all.count(7, 1, now));
        assert_eq!(seen, [Excluded, Excluded, Frequent]);
    }
}
