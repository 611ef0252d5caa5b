//! A search over the stores of several sources: by words, by vectors, or both.
//!
//! Each source is ranked by itself, and the rankings are merged. Every order ends in the chunk's
//! id, so equal stores and equal query vectors give equal answers.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::filter::Condition;
pub(crate) use crate::filter::Filter;
use crate::store::{ChunkSet, Error, Metric, Ranked, Snapshot, Snapshots};

/// The parameters of a search.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Search {
    /// The FTS5 query; `None` if there are no words.
    pub words: Option<String>,
    /// How chunks are ranked.
    pub method: Method,
    /// The number of hits to return.
    pub k: usize,
    /// The number of best hits to skip.
    pub offset: usize,
    pub filter: Filter,
    /// The least score of a hit.
    pub min_score: Option<f64>,
}

/// A way of ranking.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Method {
    /// By words, with BM25.
    Words,
    /// By the cosine of vectors.
    Vectors {
        /// Measures every vector exactly, without preselection by the 8-bit copy.
        is_exact: bool,
    },
    /// Reciprocal rank fusion of both.
    Fuse(Fusion),
    /// The best chunks by words, ordered by their vectors.
    Rerank {
        /// How many chunks the words select.
        candidates: usize,
        /// Cosine or Euclidean.
        metric: Metric,
    },
}

/// The settings of reciprocal rank fusion: a hit scores `weight / (k0 + rank)` in each ranking that
/// has it.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Fusion {
    /// The length of the ranking by words.
    pub words_k: usize,
    /// The length of the ranking by vectors.
    pub vectors_k: usize,
    /// A higher value gives the first ranks less of a lead.
    pub k0: f64,
    /// The weight of words.
    pub words_weight: f64,
    /// The weight of vectors.
    pub vectors_weight: f64,
}

/// One source of a search.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    /// The position of the source's store among the snapshots.
    pub store: usize,
    /// The query's vector from the store's active model, if there is one.
    pub vector: Option<Arc<[f32]>>,
    /// The keys of the rows that must not be found.
    pub excluded: Vec<String>,
}

/// A chunk's place in one ranking.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Place {
    /// The rank, from 1.
    pub rank: usize,
    /// Higher is better.
    pub score: f64,
}

/// A chunk that was found.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Hit {
    /// The position of the chunk's store among the snapshots.
    pub store: usize,
    pub chunk: Ranked,
    /// Higher is better.
    pub score: f64,
    /// The chunk's place in the ranking by words.
    pub by_words: Option<Place>,
    /// The chunk's place in the ranking by vectors.
    pub by_vector: Option<Place>,
}

impl Hit {
    fn order(&self, other: &Self) -> Ordering {
        let name = |hit: &Self| (hit.chunk.chunk_id.clone(), hit.store, hit.chunk.key.clone());
        let by_score = other.score.total_cmp(&self.score);
        by_score.then_with(|| name(self).cmp(&name(other)))
    }
}

impl Search {
    /// The hits, the best first.
    pub(crate) fn run(&self, stores: &Snapshots<'_>, parts: &[Part]) -> Result<Vec<Hit>, Error> {
        let doc_ids = self.filter.doc_ids.as_deref();
        let conditions = self.filter.conditions();
        let mut sources = Vec::new();
        for part in parts {
            let among = stores.on(part.store, |store| {
                store.without_rows(store.select_chunks(doc_ids, &conditions)?, &part.excluded)
            })?;
            sources.push((part, among));
        }
        let rankings = Rankings {
            stores,
            sources,
            conditions,
        };
        let words = self.words.as_deref();
        let depth = self.offset + self.k;
        let mut hits = match self.method {
            Method::Words => rankings.by_words(words, depth)?,
            Method::Vectors { is_exact } => rankings.by_vectors(Metric::Cosine, depth, is_exact)?,
            Method::Fuse(fusion) => fusion.fuse(
                rankings.by_words(words, fusion.words_k)?,
                rankings.by_vectors(Metric::Cosine, fusion.vectors_k, false)?,
            ),
            Method::Rerank { candidates, metric } => {
                let candidates = rankings.by_words(words, candidates)?;
                rankings.rerank(candidates, metric)?
            }
        };
        hits.retain(|hit| self.min_score.is_none_or(|least| hit.score >= least));
        Ok(hits.into_iter().take(depth).skip(self.offset).collect())
    }
}

impl Fusion {
    fn fuse(&self, by_words: Vec<Hit>, by_vectors: Vec<Hit>) -> Vec<Hit> {
        let mut hits = join(by_words, by_vectors);
        let share = |place: Option<Place>, weight: f64| {
            place.map_or(0.0, |place| weight / (self.k0 + place.rank as f64))
        };
        for hit in &mut hits {
            hit.score =
                share(hit.by_words, self.words_weight) + share(hit.by_vector, self.vectors_weight);
        }
        hits.sort_by(Hit::order);
        hits
    }
}

/// Each chunk of either ranking once, with both of its places.
fn join(by_words: Vec<Hit>, by_vectors: Vec<Hit>) -> Vec<Hit> {
    let keyed = |hit: Hit| ((hit.store, hit.chunk.id), hit);
    let mut hits: HashMap<_, _> = by_words.into_iter().map(keyed).collect();
    for (key, hit) in by_vectors.into_iter().map(keyed) {
        let place = hit.by_vector;
        hits.entry(key).or_insert(hit).by_vector = place;
    }
    hits.into_values().collect()
}

/// The sources of a search, each with the chunks that the filter admits.
struct Rankings<'a> {
    stores: &'a Snapshots<'a>,
    sources: Vec<(&'a Part, Option<ChunkSet>)>,
    conditions: Vec<Condition>,
}

impl Rankings<'_> {
    fn by_words(&self, query: Option<&str>, k: usize) -> Result<Vec<Hit>, Error> {
        let rank = |store: &Snapshot<'_>, _: &Part, among: Option<&ChunkSet>| match query {
            Some(query) => store.match_words(query, k, among),
            None => Ok(Vec::new()),
        };
        self.merge(k, rank, |cost| -cost, |hit| &mut hit.by_words)
    }

    fn by_vectors(&self, metric: Metric, k: usize, is_exact: bool) -> Result<Vec<Hit>, Error> {
        let rank = |store: &Snapshot<'_>, part: &Part, among: Option<&ChunkSet>| match &part.vector
        {
            Some(vector) => store.nearest_chunks(vector, metric, k, among, is_exact),
            None => Ok(Vec::new()),
        };
        let score = |distance: f64| match metric {
            Metric::Cosine => 1.0 - distance,
            _ => 1.0 / (1.0 + distance),
        };
        self.merge(k, rank, score, |hit| &mut hit.by_vector)
    }

    /// Orders `candidates` by their vectors. Candidates without a vector come last, in their order
    /// by words.
    fn rerank(mut self, candidates: Vec<Hit>, metric: Metric) -> Result<Vec<Hit>, Error> {
        const LEAST_COSINE: f64 = -1.0;
        if self.sources.iter().all(|(part, _)| part.vector.is_none()) {
            return Ok(candidates);
        }
        for (part, among) in &mut self.sources {
            let own = candidates.iter().filter(|hit| hit.store == part.store);
            *among = Some(own.map(|hit| hit.chunk.id).collect());
        }
        let by_vectors = self.by_vectors(metric, candidates.len(), true)?;
        let mut hits = join(candidates, by_vectors);
        for hit in &mut hits {
            hit.score = hit.by_vector.map_or(LEAST_COSINE, |place| place.score);
        }
        let rank = |place: Option<Place>| place.map_or(usize::MAX, |place| place.rank);
        hits.sort_by_key(|hit| (rank(hit.by_vector), rank(hit.by_words)));
        Ok(hits)
    }

    /// The best `k` of all sources' rankings.
    fn merge(
        &self,
        k: usize,
        rank: impl Fn(&Snapshot<'_>, &Part, Option<&ChunkSet>) -> Result<Vec<Ranked>, Error>,
        score: impl Fn(f64) -> f64,
        place: impl Fn(&mut Hit) -> &mut Option<Place>,
    ) -> Result<Vec<Hit>, Error> {
        let mut hits = Vec::new();
        for (part, among) in &self.sources {
            let ranking = self.stores.on(part.store, |store| {
                store.confirm(rank(store, part, among.as_ref())?, &self.conditions)
            })?;
            hits.extend(ranking.into_iter().map(|chunk| Hit {
                store: part.store,
                score: score(chunk.cost),
                chunk,
                by_words: None,
                by_vector: None,
            }));
        }
        hits.sort_by(Hit::order);
        hits.truncate(k);
        for (rank, hit) in (1..).zip(&mut hits) {
            let score = hit.score;
            *place(hit) = Some(Place { rank, score });
        }
        Ok(hits)
    }
}
