//! An index of `match_pattern`s or of `match_digest`s, so that thousands of rules cost one pass over
//! a text instead of one pass each.
//!
//! A rule's key is a sequence of four bytes that every match of its pattern contains. Of those
//! sequences, the index takes the one that the fewest other rules share. A rule is tried only on
//! statements that contain its key.

use std::collections::{BTreeSet, HashMap};

/// With fewer indexable rules, trying them all is as fast as the index.
pub(super) const MIN_RULES: usize = 8;
/// Filter bits per rule. About one in this many positions of a text is a false positive.
const BITS_PER_RULE: usize = 128;
const MAX_BITS: usize = 1 << 24;

/// Four consecutive bytes of a text, case-folded.
type Key = u32;

/// The indexed rules of one rule set.
#[derive(Debug)]
pub(super) struct PatternIndex {
    /// Sorted pairs of a key and the position of its rule.
    entries: Vec<(Key, u32)>,
    /// A bitmap of the keys' hashes, which spares most positions of a text the search in `entries`.
    filter: Box<[u64]>,
}

impl PatternIndex {
    /// Builds the index from rule positions, each with the literals that every match of the rule
    /// contains. Returns `None` if too few rules have a key.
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
        let bits = (entries.len() * BITS_PER_RULE)
            .next_power_of_two()
            .min(MAX_BITS);
        let mut filter = vec![0; bits / 64].into_boxed_slice();
        for (key, _) in &entries {
            let (word, bit) = filter_bit(*key, filter.len());
            filter[word] |= bit;
        }
        Some(Self { entries, filter })
    }

    /// The positions of the indexed rules.
    pub(super) fn positions(&self) -> impl Iterator<Item = u32> {
        self.entries.iter().map(|(_, position)| *position)
    }

    /// Merges `others` with the positions of the indexed rules that may match `sql`, in ascending
    /// order. Returns `None` if no indexed rule may match.
    #[inline(never)]
    pub(super) fn merge(&self, sql: &[u8], others: &[u32]) -> Option<Vec<u32>> {
        let found = self.find(sql).flatten().map(|(_, position)| *position);
        merge(found.collect(), others)
    }

    /// Like [`Self::merge`], for the indexed rules at the ascending positions `among`. Many users
    /// may have the same pattern, so the shorter list is searched for in the longer.
    #[inline(never)]
    pub(super) fn merge_among(
        &self,
        sql: &[u8],
        among: &[u32],
        others: &[u32],
    ) -> Option<Vec<u32>> {
        let mut found = Vec::new();
        for filed in self.find(sql) {
            if filed.len() <= among.len() {
                let positions = filed.iter().map(|(_, position)| position);
                found.extend(positions.filter(|position| among.binary_search(position).is_ok()));
            } else {
                let is_filed =
                    |position: &&u32| filed.binary_search(&(filed[0].0, **position)).is_ok();
                found.extend(among.iter().filter(is_filed));
            }
        }
        merge(found, others)
    }

    /// The entries of each key that `sql` contains.
    fn find(&self, sql: &[u8]) -> impl Iterator<Item = &[(Key, u32)]> {
        let mut firsts = BTreeSet::new();
        for key in keys(sql) {
            let (word, bit) = filter_bit(key, self.filter.len());
            if self.filter[word] & bit != 0 {
                let first = self.entries.partition_point(|(other, _)| *other < key);
                let is_known = self.entries.get(first).is_some_and(|entry| entry.0 == key);
                firsts.extend(is_known.then_some(first));
            }
        }
        firsts.into_iter().map(|first| {
            let rest = &self.entries[first..];
            &rest[..rest.partition_point(|(key, _)| *key == rest[0].0)]
        })
    }
}

/// Both lists in ascending order, or `None` if nothing was `found`.
fn merge(mut found: Vec<u32>, others: &[u32]) -> Option<Vec<u32>> {
    found.first()?;
    found.extend_from_slice(others);
    found.sort_unstable();
    Some(found)
}

/// All keys of `text`. Setting bit 0x20 in every byte folds ASCII case. It also makes a few other
/// characters equal, which at worst tries a rule needlessly.
fn keys(text: &[u8]) -> impl Iterator<Item = Key> {
    let windows = text.windows(4).filter_map(<[u8]>::first_chunk);
    windows.map(|bytes| Key::from_le_bytes(*bytes) | 0x2020_2020)
}

/// The word index and bit mask of `key` in a filter of `words` words, a power of two.
fn filter_bit(key: Key, words: usize) -> (usize, u64) {
    let hash = u64::from(key).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40;
    ((hash >> 6) as usize & (words - 1), 1 << (hash & 63))
}
