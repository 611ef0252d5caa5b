//! An inverted index of the documents' metadata in memory, so that a filter reads no document.
//!
//! The index has a 64-bit key for each term instead of the term. A search therefore checks its hits
//! against their metadata once more.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use rusqlite::Connection;

use super::chunk_set::{BLOCK_IDS, Bitmap, locate};
use super::{ChunkSet, Error};
use crate::batch::Layout;
use crate::filter::{Condition, Field, Term, Test, terms};

/// The metadata of all chunks, by block.
#[derive(Default)]
pub(super) struct MetadataIndex(BTreeMap<i64, Block>);

#[derive(Default)]
struct Block {
    /// The terms of each document, under the document's first chunk in this block.
    fields: HashMap<Field, Postings>,
    /// The offsets of the chunks that continue the document of the offset before, ascending.
    continuations: Vec<u16>,
}

/// Pairs of a key and an offset, in the order of keys.
#[derive(Default)]
struct Postings {
    keys: Vec<u64>,
    offsets: Vec<u16>,
}

/// The key of a term. The keys of instants are ordered as the instants are.
fn key(term: &Term) -> u64 {
    // The seed is secret, so nobody can write a row that collides with another's value.
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    match term {
        Term::Instant(time) => time.cast_unsigned() ^ (1 << 63),
        other => HASHER.hash_one(other),
    }
}

/// The keys that decide a test.
#[expect(clippy::single_range_in_vec_init, reason = "the elements are ranges")]
fn key_ranges(test: &Test) -> Vec<RangeInclusive<u64>> {
    match test {
        Test::AnyOf(terms) => terms.iter().map(key).map(|key| key..=key).collect(),
        Test::Between(first, last) => {
            vec![key(&Term::Instant(*first))..=key(&Term::Instant(*last))]
        }
        Test::IsNull => vec![0..=u64::MAX],
    }
}

impl Postings {
    fn pairs(&self) -> impl Iterator<Item = (u64, u16)> {
        self.keys.iter().copied().zip(self.offsets.iter().copied())
    }

    fn from_pairs(mut pairs: Vec<(u64, u16)>) -> Self {
        pairs.sort_by_key(|(key, _)| *key);
        let (keys, offsets) = pairs.into_iter().unzip();
        Self { keys, offsets }
    }

    fn offsets(&self, keys: &RangeInclusive<u64>) -> &[u16] {
        let start = self.keys.partition_point(|key| key < keys.start());
        let count = match self.keys.get(start) {
            Some(first) if first <= keys.end() => {
                self.keys[start..].partition_point(|key| key <= keys.end())
            }
            _ => 0,
        };
        &self.offsets[start..start + count]
    }
}

impl Block {
    /// Adds postings in any order.
    fn add(&mut self, other: Self) {
        for (field, added) in other.fields {
            let postings = self.fields.entry(field).or_default();
            *postings = Postings::from_pairs(postings.pairs().chain(added.pairs()).collect());
        }
        self.continuations.extend(other.continuations);
        self.continuations.sort_unstable();
    }

    fn remove(&mut self, gone: &Bitmap) {
        self.fields.retain(|_, postings| {
            let kept = postings.pairs().filter(|(_, it)| !gone.contains(*it));
            *postings = Postings::from_pairs(kept.collect());
            !postings.keys.is_empty()
        });
        self.continuations.retain(|it| !gone.contains(*it));
    }

    fn select(&self, conditions: &[(&Condition, Vec<RangeInclusive<u64>>)]) -> Bitmap {
        let mut admitted = [1; BLOCK_IDS];
        for (Condition { field, test }, ranges) in conditions {
            let is_negated = u8::from(*test == Test::IsNull);
            let mut holds = [is_negated; BLOCK_IDS];
            if let Some(postings) = self.fields.get(field) {
                for keys in ranges {
                    for offset in postings.offsets(keys) {
                        holds[usize::from(*offset) % BLOCK_IDS] = 1 - is_negated;
                    }
                }
            }
            for (admitted, holds) in admitted.iter_mut().zip(&holds) {
                *admitted &= holds;
            }
        }
        for offset in self.continuations.iter().copied().map(usize::from) {
            admitted[offset] = admitted[offset - 1];
        }
        Bitmap::from_flags(&admitted)
    }
}

impl MetadataIndex {
    /// Indexes the documents in the file, from the one with the chunk `first` on, or else all.
    pub(super) fn load(
        connection: &Connection,
        layout: &Layout,
        first: Option<i64>,
    ) -> Result<Self, Error> {
        let sql = "SELECT chunks.id, document, metadata
                   FROM documents CROSS JOIN chunks ON documents.id = document
                   WHERE documents.id >= coalesce((SELECT document FROM chunks WHERE id = ?1), 0)
                       AND metadata != ''
                   ORDER BY documents.id, position";
        let types = layout.field_types.clone().unwrap_or_default();
        let mut statement = connection.prepare_cached(sql)?;
        let mut rows = statement.query([first])?;
        let mut unsorted = Self::default();
        let mut previous = None;
        while let Some(row) = rows.next()? {
            let chunk: i64 = row.get(0)?;
            let document: i64 = row.get(1)?;
            let (number, offset) = locate(chunk);
            let block = unsorted.0.entry(number).or_default();
            if previous.replace((chunk, document)) == Some((chunk - 1, document)) && offset > 0 {
                block.continuations.push(offset);
                continue;
            }
            for (field, terms) in terms(&row.get::<_, String>(2)?, &types) {
                let postings = block.fields.entry(field).or_default();
                postings.keys.extend(terms.iter().map(key));
                postings.offsets.resize(postings.keys.len(), offset);
            }
        }
        let mut index = Self::default();
        index.add(unsorted);
        Ok(index)
    }

    pub(super) fn add(&mut self, added: Self) {
        for (number, block) in added.0 {
            self.0.entry(number).or_default().add(block);
        }
    }

    /// Removes the chunks of whole documents.
    pub(super) fn remove(&mut self, chunks: &ChunkSet) {
        for (number, gone) in &chunks.blocks {
            if let Some(block) = self.0.get_mut(number) {
                block.remove(gone);
                if block.fields.is_empty() {
                    self.0.remove(number);
                }
            }
        }
    }

    /// The chunks whose documents meet all `conditions`. An error of `check_caller`, which is asked
    /// before each block, ends the work.
    pub(super) fn select(
        &self,
        conditions: &[Condition],
        check_caller: impl Fn() -> Result<(), Error>,
    ) -> Result<ChunkSet, Error> {
        let keyed = conditions.iter().map(|it| (it, key_ranges(&it.test)));
        let keyed: Vec<_> = keyed.collect();
        let select = |(number, block): (&i64, &Block)| {
            check_caller().map(|()| (*number, Box::new(block.select(&keyed))))
        };
        Ok(ChunkSet {
            blocks: self.0.iter().map(select).collect::<Result<_, Error>>()?,
            has_other_blocks: conditions.iter().all(|it| it.test == Test::IsNull),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selection_ends_with_its_caller() {
        let index = MetadataIndex(BTreeMap::from([(0, Block::default())]));
        assert!(index.select(&[], || Ok(())).is_ok());
        let abandoned = index.select(&[], || Err(Error::Abandoned));
        assert!(matches!(abandoned, Err(Error::Abandoned)));
    }
}
