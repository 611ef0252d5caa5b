//! What readers have refused for being readers. It goes to the writer from then on.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use quorumsql_config::origin::Origin;
use quorumsql_io::ticker::micros;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Refusals that are remembered; with one more, all are learned anew.
const LIMIT: usize = 4096;
/// How long an account counts as serializable, in microseconds: its default may be changed.
const ACCOUNT_TIME: u64 = 60_000_000;

/// The refusals of one protocol, shared by the workers.
#[derive(Debug, Default)]
pub struct Refusals {
    /// Spares most nodes the look into `until`.
    has_any: AtomicBool,
    /// When each ends, by a hash of what was refused.
    until: ArcSwap<HashMap<u64, u64>>,
}

impl Refusals {
    /// Whether readers refuse this digest in the origin's schema.
    #[inline]
    pub fn has_statement(&self, origin: &Origin, digest: u64) -> bool {
        self.has_any.load(Ordering::Relaxed) && self.has(key(origin, digest))
    }

    /// Whether they refuse all reads of the origin's account, which is serializable by default.
    #[inline]
    pub fn has_account(&self, origin: &Origin) -> bool {
        self.has_any.load(Ordering::Relaxed) && self.has(account_key(origin))
    }

    /// A reader has refused this digest.
    pub fn add_statement(&self, origin: &Origin, digest: u64) {
        self.add(key(origin, digest), u64::MAX);
    }

    /// A reader has refused the isolation level of this account.
    pub fn add_account(&self, origin: &Origin) {
        self.add(account_key(origin), micros() + ACCOUNT_TIME);
    }

    fn has(&self, key: u64) -> bool {
        let until = self.until.load().get(&key).copied();
        until.is_some_and(|until| micros() < until)
    }

    fn add(&self, key: u64, until: u64) {
        self.until.rcu(|known| {
            let mut known = HashMap::clone(known);
            if known.len() >= LIMIT {
                known.clear();
            }
            known.insert(key, until);
            known
        });
        self.has_any.store(true, Ordering::Relaxed);
    }
}

/// The same text means other tables in another schema.
fn key(origin: &Origin, digest: u64) -> u64 {
    xxh3_64_with_seed(origin.schema.as_bytes(), digest)
}

fn account_key(origin: &Origin) -> u64 {
    xxh3_64_with_seed(origin.user.as_bytes(), key(origin, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(user: &str, schema: &str) -> Origin {
        Origin {
            user: user.into(),
            schema: schema.into(),
            ..Origin::default()
        }
    }

    #[test]
    fn a_refusal_holds_in_its_schema_and_memory_is_bounded() {
        let (refusals, ann) = (Refusals::default(), origin("ann", "shop"));
        refusals.add_statement(&ann, 7);
        refusals.add_account(&ann);
        let (bob, elsewhere) = (origin("bob", "shop"), origin("ann", "blog"));
        assert!(refusals.has_statement(&bob, 7) && !refusals.has_statement(&bob, 8));
        assert!(refusals.has_account(&ann) && !refusals.has_account(&bob));
        assert!(!refusals.has_statement(&elsewhere, 7) && !refusals.has_account(&elsewhere));
        let full: HashMap<u64, u64> = (0..).zip([u64::MAX; LIMIT]).collect();
        refusals.until.store(full.into());
        refusals.add_statement(&ann, 9);
        assert!(refusals.has_statement(&ann, 9));
        assert_eq!(refusals.until.load().len(), 1);
    }
}
