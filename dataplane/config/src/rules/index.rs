//! An index of the rules that only `match_pattern` can exclude, so that thousands of them cost one
//! pass over a statement instead of one each.
//!
//! Each is filed under four bytes that every match contains: those that the fewest others have.
//! A rule is tried only on texts with its bytes.

use std::collections::{BTreeSet, HashMap};

/// With fewer such rules, trying all is as fast.
const MIN_RULES: usize = 8;
/// Bits of the filter for each rule: one in so many places of a text needs a search in vain.
const BITS_A_RULE: usize = 128;
const MAX_BITS: usize = 1 << 24;

/// Four bytes of a text, without regard to case.
type Key = u32;

/// The indexed rules of one rule set.
#[derive(Debug)]
pub(super) struct PatternIndex {
    /// Keys with the positions of their rules, sorted.
    entries: Vec<(Key, u32)>,
    /// One bit for each hash of a key.
    filter: Box<[u64]>,
}

impl PatternIndex {
    /// Of rules by their positions, each with the literals that its matches contain. `None` = too
    /// few of them have a key.
    pub(super) fn new(rules: impl Iterator<Item = (u32, Vec<Box<[u8]>>)>) -> Option<Self> {
        let all_keys = |literals: Vec<Box<[u8]>>| -> BTreeSet<Key> {
            literals.iter().flat_map(|literal| keys(literal)).collect()
        };
        let rules: Vec<_> = rules
            .map(|(at, literals)| (at, all_keys(literals)))
            .collect();
        let mut counts: HashMap<Key, u32> = HashMap::new();
        for key in rules.iter().flat_map(|(_, keys)| keys) {
            *counts.entry(*key).or_default() += 1;
        }
        let rarest = |(at, keys): &(u32, BTreeSet<Key>)| {
            Some((*keys.iter().min_by_key(|key| counts[*key])?, *at))
        };
        let mut entries: Vec<_> = rules.iter().filter_map(rarest).collect();
        if entries.len() < MIN_RULES {
            return None;
        }
        entries.sort_unstable();
        let bits = (entries.len() * BITS_A_RULE)
            .next_power_of_two()
            .min(MAX_BITS);
        let mut filter = vec![0; bits / 64].into_boxed_slice();
        for (key, _) in &entries {
            let (word, bit) = place(*key, filter.len());
            filter[word] |= bit;
        }
        Some(Self { entries, filter })
    }

    /// The positions of its rules.
    pub(super) fn positions(&self) -> impl Iterator<Item = u32> {
        self.entries.iter().map(|(_, position)| *position)
    }

    /// The positions of `others` and of the indexed rules that may match `sql`, in order. `None` =
    /// no indexed rule may.
    #[inline(never)]
    pub(super) fn merge(&self, sql: &[u8], others: &[u32]) -> Option<Vec<u32>> {
        let mut firsts = BTreeSet::new();
        for key in keys(sql) {
            let (word, bit) = place(key, self.filter.len());
            if self.filter[word] & bit != 0 {
                let first = self.entries.partition_point(|(other, _)| *other < key);
                let is_known = self.entries.get(first).is_some_and(|entry| entry.0 == key);
                firsts.extend(is_known.then_some(first));
            }
        }
        firsts.first()?;
        let mut positions = others.to_vec();
        for filed in firsts.into_iter().map(|first| &self.entries[first..]) {
            let equal = filed.iter().take_while(|(key, _)| *key == filed[0].0);
            positions.extend(equal.map(|(_, position)| *position));
        }
        positions.sort_unstable();
        Some(positions)
    }
}

/// The bit that tells small letters from capitals is set in every byte. That also makes a few other
/// signs equal, which costs a needless try at most.
fn keys(text: &[u8]) -> impl Iterator<Item = Key> {
    let windows = text.windows(4).filter_map(<[u8]>::first_chunk);
    windows.map(|bytes| Key::from_le_bytes(*bytes) | 0x2020_2020)
}

/// The word and the bit of a key in a filter of so many `words`, which are a power of two.
fn place(key: Key, words: usize) -> (usize, u64) {
    let hash = u64::from(key).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40;
    ((hash >> 6) as usize & (words - 1), 1 << (hash & 63))
}
