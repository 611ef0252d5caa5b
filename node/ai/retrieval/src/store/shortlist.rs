//! Collects, during a scan, the chunks that may be among the best. Pure.
//!
//! The result depends only on the set of chunks that were offered, not on their order or their
//! ids. A chunk is dropped when its least cost exceeds a limit, which further chunks can only lower.

use super::rounded::Bounds;

/// For each wanted result, at least this many estimates are kept, in case a bound is wrong.
const OVERSAMPLING: usize = 4;
/// The most estimates that are kept because their bounds overlap, as those of near-duplicates do.
/// Each costs a read from the file.
const MAX_OVERLAPPING: usize = 4096;

/// A chunk and its cost.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) chunk: i64,
    /// The result for which the chunk competes: the chunk's own id, or its document's.
    pub(super) owner: i64,
    pub(super) cost: Bounds,
}

pub(super) struct Shortlist {
    /// The number of owners that are wanted.
    k: usize,
    /// The least and the greatest number of owners that are kept, not counting ties.
    sizes: (usize, usize),
    limit: f64,
    entries: Vec<Entry>,
    /// The number of entries at which the limit is lowered next.
    prune_at: usize,
}

impl Shortlist {
    /// A list for exact costs: the best `k` owners, and all that tie with the last.
    pub(super) fn of_exact(k: usize) -> Self {
        Self::new(k, (k, k))
    }

    /// A list for estimates: the owners whose bounds allow a place among the best `k`.
    pub(super) fn of_estimates(k: usize) -> Self {
        let least = k.saturating_mul(OVERSAMPLING);
        Self::new(k, (least, least.max(MAX_OVERLAPPING)))
    }

    fn new(k: usize, sizes: (usize, usize)) -> Self {
        Self {
            k,
            sizes,
            limit: f64::MAX,
            entries: Vec::new(),
            prune_at: sizes.0.saturating_mul(2),
        }
    }

    /// Whether a chunk with this cost is worth adding.
    #[inline(always)]
    pub(super) fn wants(&self, cost: Bounds) -> bool {
        cost.least <= self.limit && cost.most.is_finite()
    }

    pub(super) fn add(&mut self, entry: Entry) {
        self.entries.push(entry);
        if self.entries.len() >= self.prune_at {
            self.prune();
            self.prune_at = self.prune_at.max(2 * self.entries.len());
        }
    }

    /// The entries, in the order of their chunks' ids.
    pub(super) fn finish(mut self) -> Vec<Entry> {
        self.prune();
        self.entries.sort_unstable_by_key(|entry| entry.chunk);
        self.entries
    }

    fn prune(&mut self) {
        self.entries.sort_unstable_by_key(|entry| entry.owner);
        let owners = self.entries.chunk_by(|a, b| a.owner == b.owner);
        let best = |chunks: &[Entry]| {
            let costs = chunks.iter().map(|entry| entry.cost);
            costs.fold((f64::MAX, f64::MAX), |(least, most), cost| {
                (least.min(cost.least), most.min(cost.most))
            })
        };
        let (mut least, mut most): (Vec<_>, Vec<_>) = owners.map(best).unzip();
        let limit = nth_lowest(&mut most, self.k)
            .max(nth_lowest(&mut least, self.sizes.0))
            .min(nth_lowest(&mut least, self.sizes.1));
        self.limit = self.limit.min(limit);
        self.entries.retain(|entry| entry.cost.least <= self.limit);
    }
}

/// The greatest of the lowest `n` costs; no limit if there are fewer.
fn nth_lowest(costs: &mut [f64], n: usize) -> f64 {
    match n.checked_sub(1) {
        None => f64::NEG_INFINITY,
        Some(at) if at >= costs.len() => f64::MAX,
        Some(at) => *costs.select_nth_unstable_by(at, f64::total_cmp).1,
    }
}
