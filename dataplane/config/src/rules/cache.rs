//! What is remembered per digest: the rules that are still to be tried.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_types::HostgroupId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::evaluate::RuleInput;
use crate::intern::Recent;
use crate::origin::Origin;

/// Combinations that are surely remembered, unless they take more than [`MAX_BYTES`].
const MAX_COMBINATIONS: usize = 4096;
const MAX_BYTES: usize = 4 << 20;
/// Statements with a longer digest text are not remembered.
pub(super) const MAX_TEXT: usize = 4096;

/// A worker's memory of which rules apply to which digest. Forgets everything when the rules change.
#[derive(Debug)]
pub struct RuleCache {
    stamp: u64,
    known: Recent<Rc<CandidateRules>>,
}

/// The rules that are still to be tried for a combination of digest, user, schema and listener.
#[derive(Debug)]
pub struct CandidateRules {
    /// The rule set's.
    pub(super) stamp: u64,
    digest: u64,
    text: Box<[u8]>,
    /// One of those that it holds for.
    origin: Arc<Origin>,
    pub(super) candidates: Candidates,
}

/// What digest, user, schema and listener leave open.
#[derive(Debug)]
pub(super) struct Candidates {
    /// Of the rules, in order.
    pub(super) positions: Box<[u32]>,
    /// The destination of the fast route for flag 0.
    pub(super) fast_route: Option<HostgroupId>,
}

impl CandidateRules {
    /// Whether it holds for statements of `origin`, whatever the client's address.
    pub(super) fn are_for(&self, origin: &Arc<Origin>) -> bool {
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
            known: Recent::new(MAX_COMBINATIONS, MAX_BYTES),
        }
    }
}

impl RuleCache {
    /// The rules to try for `input` by the rule set that `stamp` names; `find` finds them if they are not known.
    #[cold]
    pub(super) fn get(
        &mut self,
        stamp: u64,
        input: &RuleInput<'_>,
        find: impl FnOnce() -> Candidates,
    ) -> Rc<CandidateRules> {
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
            known.digest == digest && *known.text == *digest_text && known.are_for(origin)
        };
        self.known.get(hash, is_for).unwrap_or_else(|| {
            let (text, candidates) = (Box::from(digest_text), find());
            let bytes =
                size_of::<CandidateRules>() + digest_text.len() + 4 * candidates.positions.len();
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

/// The digest hash spreads already; user, schema and listener are mixed in. What is remembered is compared in full.
fn hash(input: &RuleInput<'_>) -> u64 {
    let origin = input.origin;
    let user = xxh3_64_with_seed(origin.user.as_bytes(), input.digest);
    let schema = xxh3_64_with_seed(origin.schema.as_bytes(), user);
    xxh3_64_with_seed(
        origin.proxy_addr.as_bytes(),
        schema ^ u64::from(origin.proxy_port),
    )
}
