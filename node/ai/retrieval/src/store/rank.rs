//! The best chunks of one store, by words or by distance.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::sync::atomic;

use super::matrix::{self, Metric, Probe, Row};
use super::{Error, Snapshot, all, bigrams, document_ids};
use crate::batch::Model;

/// The number of rows between two checks of whether the caller still waits.
const SCAN_BLOCK: usize = 4096;
/// For each wanted result, this many candidates of an 8-bit scan are measured again exactly.
const OVERSAMPLING: usize = 4;

/// Chunks of one snapshot.
pub(crate) type ChunkSet = HashSet<i64>;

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
        candidates.retain(|(id, _)| among.is_none_or(|set| set.contains(id)));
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
        let (model, probe) = (self.model_for(query)?, Probe::new(query, metric));
        let admits = |row: &Row| among.is_none_or(|set| set.contains(&row.chunk));
        let mut candidates = Vec::new();
        self.scan(&probe, admits, |row, cost| {
            candidates.push((row.chunk, cost))
        })?;
        if self.is_rounded() {
            if !is_exact {
                keep_best(&mut candidates, k.saturating_mul(OVERSAMPLING));
            }
            let chunks: Vec<_> = candidates.drain(..).map(|(id, _)| id).collect();
            let found = |row: &Row, cost| candidates.push((row.chunk, cost));
            self.measure_exactly(model, &probe, &chunks, found)?;
        }
        self.rank(candidates, k)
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
        let (model, probe) = (self.model_for(query)?, Probe::new(query, metric));
        let among = among.map(|keys| document_ids(&self.connection, keys));
        let among: Option<HashSet<i64>> = among.transpose()?;
        let admits = |row: &Row| among.as_ref().is_none_or(|set| set.contains(&row.document));
        let mut nearest = Nearest::default();
        self.scan(&probe, admits, |row, cost| nearest.add(row, cost))?;
        if self.is_rounded() {
            let best = std::mem::take(&mut nearest).best(k.saturating_mul(OVERSAMPLING));
            let documents: HashSet<_> = best.into_iter().map(|(id, _)| id).collect();
            let rows = self.memory.matrix.rows().iter();
            let rows = rows.filter(|row| documents.contains(&row.document));
            let chunks: Vec<_> = rows.map(|row| row.chunk).collect();
            self.measure_exactly(model, &probe, &chunks, |row, cost| nearest.add(row, cost))?;
        }
        let mut neighbors = Vec::new();
        for (id, distance) in nearest.best(k) {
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
        let (expected, given) = (model.dim as usize, query.len());
        match expected == given {
            true => Ok(model),
            false => Err(Error::Dimension { expected, given }),
        }
    }

    fn check_caller(&self) -> Result<(), Error> {
        match self.abandoned.load(atomic::Ordering::Relaxed) {
            true => Err(Error::Abandoned),
            false => Ok(()),
        }
    }

    fn scan(
        &self,
        probe: &Probe<'_>,
        admits: impl Fn(&Row) -> bool,
        mut found: impl FnMut(&Row, f64),
    ) -> Result<(), Error> {
        for block in self.memory.matrix.rows().chunks(SCAN_BLOCK) {
            self.check_caller()?;
            for row in block.iter().filter(|row| admits(row)) {
                if let Some(distance) = probe.distance(&row.point) {
                    found(row, distance);
                }
            }
        }
        Ok(())
    }

    fn measure_exactly(
        &self,
        model: &Model,
        probe: &Probe<'_>,
        chunks: &[i64],
        mut found: impl FnMut(&Row, f64),
    ) -> Result<(), Error> {
        for block in chunks.chunks(SCAN_BLOCK) {
            self.check_caller()?;
            for row in matrix::read_rows(&self.connection, model, block.iter().copied(), false)? {
                if let Some(distance) = probe.distance(&row.point) {
                    found(&row, distance);
                }
            }
        }
        Ok(())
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

/// The distance of each document's nearest chunk.
#[derive(Default)]
struct Nearest(HashMap<i64, f64>);

impl Nearest {
    fn add(&mut self, row: &Row, distance: f64) {
        let least = self.0.entry(row.document).or_insert(distance);
        *least = least.min(distance);
    }

    fn best(self, k: usize) -> Vec<Candidate> {
        let mut candidates = self.0.into_iter().collect();
        keep_best(&mut candidates, k);
        candidates
    }
}
