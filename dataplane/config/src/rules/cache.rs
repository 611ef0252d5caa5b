//! The per-worker cache of the rules whose static criteria match a digest, user, schema and
//! listener.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_types::HostgroupId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::evaluate::RuleInput;
use crate::intern::RecentCache;
use crate::origin::{Origin, OriginCache};

/// The entries and bytes of one generation of the cache.
const MAX_COMBINATIONS: usize = 4096;
const MAX_BYTES: usize = 4 << 20;
/// The candidates for a longer digest text are kept only with their statement.
const MAX_TEXT: usize = 4096;

/// A worker's cache of [`CandidateRules`]. It empties itself when the rule set changes.
#[derive(Debug)]
pub struct RuleCache {
    stamp: u64,
    known: RecentCache<Rc<CandidateRules>>,
}

/// The rules that can still match, given one combination of digest, user, schema and listener.
#[derive(Debug)]
pub struct CandidateRules {
    /// The stamp of the rule set that the candidates were computed from.
    pub(super) stamp: u64,
    digest: u64,
    text: Box<[u8]>,
    /// One origin with this user, schema and listener. Its client address is irrelevant.
    origin: Arc<Origin>,
    pub(super) candidates: Candidates,
}

/// The result of testing the static criteria of all rules.
#[derive(Debug)]
pub(super) struct Candidates {
    /// The positions of the rules that passed, in ascending order, without the indexed rules.
    pub(super) positions: Box<[u32]>,
    /// The rules that passed, and are tried only if the conditional index returns them for a text.
    pub(super) conditional: Box<[u32]>,
    /// The rules of both lists whose pattern has given up.
    pub(super) undecided: Box<[u32]>,
    /// The destination of the fast route for flag 0.
    pub(super) fast_route: Option<HostgroupId>,
    /// The rules have also passed their `match_pattern` on one text, and include the indexed ones.
    pub(super) match_text: bool,
}

impl Candidates {
    #[inline]
    pub(super) fn is_undecided(&self, position: u32) -> bool {
        !self.undecided.is_empty() && self.undecided.binary_search(&position).is_ok()
    }
}

impl CandidateRules {
    /// Candidates that are kept with their statement, and not in a [`RuleCache`].
    pub(super) fn of_statement(stamp: u64, input: &RuleInput<'_>, candidates: Candidates) -> Self {
        Self {
            stamp,
            digest: input.digest,
            text: Box::default(),
            origin: Arc::clone(input.origin),
            candidates,
        }
    }

    /// A statement's own cache that starts with these candidates.
    pub fn into_cache(self) -> OriginCache<Rc<Self>> {
        OriginCache::holding(Arc::clone(&self.origin), Rc::new(self))
    }

    /// Whether `origin` has the same user, schema and listener. The client address is ignored.
    pub(super) fn fits_origin(&self, origin: &Arc<Origin>) -> bool {
        let Origin {
            user,
            schema,
            is_looked_up: _,
            client_addr: _,
            proxy_addr,
            proxy_port,
        } = &**origin;
        let own = &*self.origin;
        Arc::ptr_eq(&self.origin, origin)
            || (own.proxy_port == *proxy_port
                && own.user == *user
                && own.schema == *schema
                && own.proxy_addr == *proxy_addr)
    }
}

impl Default for RuleCache {
    fn default() -> Self {
        Self {
            stamp: 0,
            known: RecentCache::new(MAX_COMBINATIONS, MAX_BYTES),
        }
    }
}

impl RuleCache {
    /// Returns the candidates for `input` under the rule set `stamp`. Calls `find` on a cache miss.
    #[cold]
    pub(super) fn get(
        &mut self,
        stamp: u64,
        input: &RuleInput<'_>,
        find: impl FnOnce() -> Candidates,
    ) -> Rc<CandidateRules> {
        if input.digest_text.len() > MAX_TEXT {
            return Rc::new(CandidateRules::of_statement(stamp, input, find()));
        }
        if self.stamp != stamp {
            self.known.clear();
            self.stamp = stamp;
        }
        let RuleInput {
            origin,
            digest,
            digest_text,
            ..
        } = *input;
        let hash = hash(input);
        let is_for = |known: &Rc<CandidateRules>| {
            known.digest == digest && *known.text == *digest_text && known.fits_origin(origin)
        };
        self.known.get(hash, is_for).unwrap_or_else(|| {
            let text = Box::from(digest_text);
            let candidates = find();
            let rules = candidates.positions.len() + candidates.conditional.len();
            let bytes = size_of::<CandidateRules>() + digest_text.len() + 4 * rules;
            let found = Rc::new(CandidateRules {
                stamp,
                digest,
                text,
                origin: Arc::clone(origin),
                candidates,
            });
            self.known.insert(hash, bytes, Rc::clone(&found));
            found
        })
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.known.len()
    }
}

/// Mixes user, schema and listener into the digest, which is a hash already. Collisions are
/// harmless, because a lookup compares the full key.
fn hash(input: &RuleInput<'_>) -> u64 {
    let origin = input.origin;
    let user = xxh3_64_with_seed(origin.user.as_bytes(), input.digest);
    let schema = xxh3_64_with_seed(origin.schema.as_bytes(), user);
    xxh3_64_with_seed(
        origin.proxy_addr.as_bytes(),
        schema ^ u64::from(origin.proxy_port),
    )
}
