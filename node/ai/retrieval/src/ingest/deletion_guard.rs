//! Decides which documents without a row are deleted, and which are kept. Pure.
//!
//! The guard remembers the keys that it has kept, and judges later deletions apart from them. It
//! remembers them only in memory, so a new task first takes all missing rows for one change.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

/// Up to this many deletions are never suspicious, however small the table is.
const FEW_DELETIONS: u64 = 10;
/// The most keys that are remembered, at eight bytes each.
const MAX_KEYS: usize = 2_000_000;

/// The keys whose deletion the last comparison has refused, as sorted hashes. A collision only
/// keeps one more document.
#[derive(Default)]
pub(super) struct KeptKeys(Vec<u64>);

/// The keys for which a comparison has found no row.
#[derive(Default)]
pub(super) struct MissingKeys {
    pub(super) count: u64,
    /// The hashes of the first `MAX_KEYS`.
    hashes: Vec<u64>,
}

/// The guard's decision to keep documents.
pub(super) struct Refusal {
    pub(super) reason: String,
    pub(super) kept: KeptKeys,
    /// How many of the missing keys are not kept.
    pub(super) deletions: u64,
}

impl KeptKeys {
    pub(super) fn contains(&self, key: &str) -> bool {
        self.0.binary_search(&hash(key)).is_ok()
    }
}

impl MissingKeys {
    pub(super) fn add(&mut self, key: &str) {
        self.count += 1;
        if self.hashes.len() < MAX_KEYS {
            self.hashes.push(hash(key));
        }
    }

    /// Judges the deletion of these keys from an index of `total`; `None` allows all of it.
    pub(super) fn judge(
        self,
        earlier: &KeptKeys,
        total: u64,
        max_fraction: f64,
    ) -> Option<Refusal> {
        let Self { count, mut hashes } = self;
        let reason = refusal(count, total, max_fraction)?;
        hashes.sort_unstable();
        let was_kept = |hash: &u64| earlier.0.binary_search(hash).is_ok();
        let old = hashes.iter().copied().filter(was_kept).count() as u64;
        let new = count - old;
        if count > MAX_KEYS as u64 || refusal(new, total - old, max_fraction).is_some() {
            return Some(Refusal {
                reason,
                kept: KeptKeys(hashes),
                deletions: 0,
            });
        }
        hashes.retain(was_kept);
        Some(Refusal {
            reason: refusal(old, total - new, max_fraction)?,
            kept: KeptKeys(hashes),
            deletions: new,
        })
    }
}

fn hash(key: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
}

/// The reason for refusing to delete `missing` of `total` documents, if they are too many. The
/// table may be empty by mistake, or the wrong one.
fn refusal(missing: u64, total: u64, max_fraction: f64) -> Option<String> {
    let is_suspicious = missing > FEW_DELETIONS && missing as f64 > total as f64 * max_fraction;
    is_suspicious.then(|| {
        format!(
            "{missing} of {total} documents have no row any more, and are kept: \
             if that is right, raise watermark_json.max_delete_fraction from {max_fraction}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_deletions_that_are_a_large_share_are_refused() {
        let is_refused = |missing, total, most| refusal(missing, total, most).is_some();
        assert!(is_refused(11, 11, 0.2) && is_refused(201, 1000, 0.2));
        assert!(
            !is_refused(10, 10, 0.2) && !is_refused(200, 1000, 0.2) && !is_refused(99, 99, 1.0)
        );
    }

    #[test]
    fn a_later_change_is_judged_apart_from_the_kept_keys() {
        let judge = |count: u32, earlier: &KeptKeys| {
            let mut missing = MissingKeys::default();
            (0..count).for_each(|key| missing.add(&key.to_string()));
            missing.judge(earlier, 1000, 0.2)
        };
        let first = judge(500, &KeptKeys::default()).unwrap();
        assert_eq!(first.deletions, 0);

        let ordinary = judge(600, &first.kept).unwrap();
        assert_eq!(ordinary.deletions, 100);
        assert!(ordinary.kept.contains("499") && !ordinary.kept.contains("500"));
        assert!(ordinary.reason.starts_with("500 of 900"));

        let suspicious = judge(601, &first.kept).unwrap();
        assert!(suspicious.deletions == 0 && suspicious.kept.contains("600"));
        assert!(judge(5, &first.kept).is_none(), "most rows have returned");
    }
}
