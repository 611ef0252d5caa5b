//! Digests and accounts that a replica has rejected because it is a replica. Their later statements
//! go to the writer.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use quorumsql_config::origin::Origin;
use quorumsql_io::ticker::micros;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The most refusals that are remembered. At the limit all are dropped, and learned again.
const MAX_REFUSALS: usize = 4096;
/// How long an account is treated as serializable, in microseconds. The entry expires because the
/// account's default isolation level may change.
const ACCOUNT_TTL: u64 = 60_000_000;

/// The statements and accounts that replicas have rejected, for one protocol. All workers share it.
#[derive(Debug, Default)]
pub struct Refusals {
    /// Skips the lookup in `until` on the many nodes that have no refusals.
    has_any: AtomicBool,
    /// The expiry time of each refusal, by a hash of the statement or account.
    until: ArcSwap<HashMap<u64, u64>>,
}

impl Refusals {
    /// Whether a reader has rejected this digest in the origin's schema.
    #[inline]
    pub fn has_statement(&self, origin: &Origin, digest: u64) -> bool {
        self.has_any.load(Ordering::Relaxed) && self.has(key(origin, digest))
    }

    /// Whether readers reject all reads of the origin's account, because its default isolation
    /// level is serializable.
    #[inline]
    pub fn has_account(&self, origin: &Origin) -> bool {
        self.has_any.load(Ordering::Relaxed) && self.has(account_key(origin))
    }

    /// Records that a reader has rejected this digest in the origin's schema.
    pub fn add_statement(&self, origin: &Origin, digest: u64) {
        self.add(key(origin, digest), u64::MAX);
    }

    /// Records that a reader has rejected the isolation level of the origin's account.
    pub fn add_account(&self, origin: &Origin) {
        self.add(account_key(origin), micros() + ACCOUNT_TTL);
    }

    fn has(&self, key: u64) -> bool {
        let until = self.until.load().get(&key).copied();
        until.is_some_and(|until| micros() < until)
    }

    fn add(&self, key: u64, until: u64) {
        self.until.rcu(|known| {
            let mut known = HashMap::clone(known);
            if known.len() >= MAX_REFUSALS {
                known.clear();
            }
            known.insert(key, until);
            known
        });
        self.has_any.store(true, Ordering::Relaxed);
    }
}

/// The key includes the schema, because the same text names other tables in another schema.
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
        let refusals = Refusals::default();
        let ann = origin("ann", "shop");
        refusals.add_statement(&ann, 7);
        refusals.add_account(&ann);
        let bob = origin("bob", "shop");
        let elsewhere = origin("ann", "blog");
        assert!(refusals.has_statement(&bob, 7) && !refusals.has_statement(&bob, 8));
        assert!(refusals.has_account(&ann) && !refusals.has_account(&bob));
        assert!(!refusals.has_statement(&elsewhere, 7) && !refusals.has_account(&elsewhere));
        let full: HashMap<u64, u64> = (0..).zip([u64::MAX; MAX_REFUSALS]).collect();
        refusals.until.store(full.into());
        refusals.add_statement(&ann, 9);
        assert!(refusals.has_statement(&ann, 9));
        assert_eq!(refusals.until.load().len(), 1);
    }
}
