//! The best chunks of one store, by words or by distance.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::atomic;

use super::distance::{Metric, Probe, length};
use super::matrix::{self, Row};
use super::rounded::Bounds;
use super::shortlist::{Entry, Shortlist};
use super::{ChunkSet, Error, Snapshot, all, bigrams};
use crate::batch::Model;

/// A chunk in a ranking.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Ranked {
    /// The chunk's id in this snapshot.
    pub id: i64,
    /// The id that callers see.
    pub chunk_id: String,
    /// The primary key of the chunk's row.
    pub key: String,
    /// The distance, or the negative BM25. Less is better.
    pub cost: f64,
}

/// A row of the source near a vector.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Neighbor {
    /// The row's primary key.
    pub key: String,
    /// The distance of the row's nearest chunk.
    pub distance: f64,
}

/// The id of a chunk or a document, and its cost.
type Candidate = (i64, f64);

/// The kind of result that a search by distance ranks.
#[derive(Clone, Copy)]
enum Unit {
    Chunk,
    /// A document is as near as its nearest chunk.
    Document,
}

impl Unit {
    fn entry(self, chunk: i64, document: i64, cost: Bounds) -> Entry {
        let owner = match self {
            Self::Chunk => chunk,
            Self::Document => document,
        };
        Entry { chunk, owner, cost }
    }
}

impl Ranked {
    /// Best first. Keys decide only where a format gives two rows the same `doc_id`.
    pub(crate) fn order(&self, other: &Self) -> Ordering {
        let by_name = || (&self.chunk_id, &self.key).cmp(&(&other.chunk_id, &other.key));
        self.cost.total_cmp(&other.cost).then_with(by_name)
    }
}

/// Keeps the best `k` candidates, and all that tie with the last of them. Ids differ between nodes,
/// so they must not break a tie.
fn keep_best(candidates: &mut Vec<Candidate>, k: usize) {
    if k == 0 {
        candidates.clear();
    } else if candidates.len() > k {
        let by_cost = |a: &Candidate, b: &Candidate| a.1.total_cmp(&b.1);
        let (_, &mut (_, worst), _) = candidates.select_nth_unstable_by(k - 1, by_cost);
        candidates.retain(|&(_, cost)| cost <= worst);
    }
}

impl Snapshot<'_> {
    /// The `k` chunks that match an FTS5 query best. A word in the title counts double.
    pub(crate) fn match_words(
        &self,
        query: &str,
        k: usize,
        among: Option<&ChunkSet>,
    ) -> Result<Vec<Ranked>, Error> {
        let sql = "SELECT rowid, bm25(words, 2.0, 1.0) FROM words WHERE words MATCH ?1";
        let read = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?));
        let mut candidates: Vec<Candidate> =
            all(&self.connection, sql, [self.for_index(query)], read)?;
        candidates.retain(|(id, _)| among.is_none_or(|set| set.contains(*id)));
        self.rank(candidates, k)
    }

    /// Up to `tokens` words of a chunk around those that match an FTS5 query, if any does.
    pub(crate) fn snippet(
        &self,
        query: &str,
        chunk: i64,
        tokens: u8,
    ) -> Result<Option<String>, Error> {
        if self.layout().uses_bigrams() {
            // FTS5's `snippet` would apply the positions of bigrams to the original text's words.
            let text = self.passage(chunk)?.text;
            if bigrams::applies_to(&text) {
                return Ok(bigrams::snippet(query, &text, tokens.into()));
            }
        }
        let sql = "SELECT snippet(words, 1, '[', ']', '…', ?3) FROM words
                   WHERE words MATCH ?1 AND rowid = ?2";
        let read = |row: &rusqlite::Row<'_>| Ok(row.get(0)?);
        Ok(all(
            &self.connection,
            sql,
            (self.for_index(query), chunk, tokens),
            read,
        )?
        .pop())
    }

    fn for_index<'a>(&self, query: &'a str) -> Cow<'a, str> {
        if self.layout().uses_bigrams() {
            bigrams::query(query)
        } else {
            query.into()
        }
    }

    /// Whether scans use the 8-bit copy.
    pub(crate) fn is_rounded(&self) -> bool {
        self.memory.matrix.is_rounded()
    }

    /// The `k` chunks nearest to `query`. With `is_exact`, the 8-bit copy preselects nothing, and
    /// all admitted vectors are read from the file instead.
    pub(crate) fn nearest_chunks(
        &self,
        query: &[f32],
        metric: Metric,
        k: usize,
        among: Option<&ChunkSet>,
        is_exact: bool,
    ) -> Result<Vec<Ranked>, Error> {
        let probe = Probe::new(query, metric);
        self.rank(self.nearest(&probe, Unit::Chunk, k, among, is_exact)?, k)
    }

    /// The `k` rows of the source that are nearest to `query`, of all or of those with the keys
    /// `among`. Ties are ordered by key.
    pub(crate) fn nearest_documents(
        &self,
        query: &[f32],
        metric: Metric,
        k: usize,
        among: Option<&[String]>,
    ) -> Result<Vec<Neighbor>, Error> {
        let among = among.map(|keys| self.chunks_where("key", keys));
        let among = among.transpose()?.map(ChunkSet::from_iter);
        let probe = Probe::new(query, metric);
        let mut neighbors = Vec::new();
        for (id, distance) in self.nearest(&probe, Unit::Document, k, among.as_ref(), false)? {
            let sql = "SELECT key FROM documents WHERE id = ?1";
            let keys = all(&self.connection, sql, [id], |row| Ok(row.get(0)?))?;
            neighbors.extend(keys.into_iter().map(|key| Neighbor { key, distance }));
        }
        neighbors.sort_by(|a, b| a.distance.total_cmp(&b.distance).then(a.key.cmp(&b.key)));
        neighbors.truncate(k);
        Ok(neighbors)
    }

    fn model_for(&self, query: &[f32]) -> Result<&Model, Error> {
        let model = self.layout().active.as_ref().ok_or(Error::NoVectors)?;
        let expected = model.dim as usize;
        let given = query.len();
        match expected == given {
            true => Ok(model),
            false => Err(Error::Dimension { expected, given }),
        }
    }

    pub(super) fn check_caller(&self) -> Result<(), Error> {
        match self.abandoned.load(atomic::Ordering::Relaxed) {
            true => Err(Error::Abandoned),
            false => Ok(()),
        }
    }

    /// The nearest `k` with their exact distances, and all that tie with the last.
    fn nearest(
        &self,
        probe: &Probe<'_>,
        unit: Unit,
        k: usize,
        among: Option<&ChunkSet>,
        is_exact: bool,
    ) -> Result<Vec<Candidate>, Error> {
        let model = self.model_for(probe.values)?;
        let matrix = &self.memory.matrix;
        let preselects = matrix.is_rounded() && !is_exact;
        let preselected = preselects.then(|| self.preselect(probe, unit, k, among));
        let preselected = preselected.transpose()?;
        let mut best = Shortlist::of_exact(k);
        let mut found = |chunk, document, distance| {
            let cost = Bounds {
                least: distance,
                most: distance,
            };
            if best.wants(cost) {
                best.add(unit.entry(chunk, document, cost));
            }
        };
        let mut read = |chunks: Vec<i64>| {
            matrix::read_rows(&self.connection, model, chunks, |row: Row| {
                if let Some(distance) = probe.distance(&row.values, length(&row.values)) {
                    found(row.chunk, row.document, distance);
                }
            })
        };
        if let Some(chunks) = preselected {
            read(chunks)?;
        } else if matrix.is_rounded() {
            for (block, slots) in matrix.select(among) {
                self.check_caller()?;
                read(slots.into_iter().map(|slot| block.chunk(slot)).collect())?;
            }
        } else {
            for (block, slots) in matrix.select(among) {
                self.check_caller()?;
                block.measure(probe, &slots, |slot, distance| {
                    found(block.chunk(slot), block.document(slot), distance);
                });
            }
        }
        let entries = best.finish().into_iter();
        let mut candidates: Vec<_> = entries.map(|it| (it.owner, it.cost.least)).collect();
        candidates.sort_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        candidates.dedup_by_key(|(owner, _)| *owner);
        Ok(candidates)
    }

    /// The chunks that may give the nearest `k`, judged by the 8-bit copy.
    fn preselect(
        &self,
        probe: &Probe<'_>,
        unit: Unit,
        k: usize,
        among: Option<&ChunkSet>,
    ) -> Result<Vec<i64>, Error> {
        let matrix = &self.memory.matrix;
        let estimator = matrix.estimator(probe);
        let mut list = Shortlist::of_estimates(k);
        let entry = |chunk, document, cost| unit.entry(chunk, document, cost);
        for (block, offsets) in matrix.blocks(among) {
            self.check_caller()?;
            block.estimate(&estimator, offsets, &mut list, entry);
        }
        Ok(list.finish().iter().map(|entry| entry.chunk).collect())
    }

    fn rank(&self, mut candidates: Vec<Candidate>, k: usize) -> Result<Vec<Ranked>, Error> {
        keep_best(&mut candidates, k);
        let sql = "SELECT doc_id || '#' || position, key
                   FROM chunks JOIN documents ON documents.id = document WHERE chunks.id = ?1";
        let mut ranking = Vec::new();
        for (id, cost) in candidates {
            ranking.extend(all(&self.connection, sql, [id], |row| {
                Ok(Ranked {
                    id,
                    chunk_id: row.get(0)?,
                    key: row.get(1)?,
                    cost,
                })
            })?);
        }
        ranking.sort_by(Ranked::order);
        ranking.truncate(k);
        Ok(ranking)
    }
}
