//! The query cache: results as their first client received them, shared by all workers.
//!
//! ```text
//! pipeline::cache ─► CachePolicy ─┐                ┌─► Hit: the session sends the bytes
//! frontend/*/cache ─► CacheKey ───┴─► CachedRead ──┼─► Wait: an equal statement is on a server
//!                                                  └─► Run: the answer is recorded, and stored
//! ```
//! The bytes mean nothing here. The key has all that decides them, the protocol's form included.

mod key;
mod read;
mod store;
#[cfg(test)]
mod tests;
mod timeout;

use std::time::Duration;

use quorumsql_config::CacheSettings;
use quorumsql_config::HostgroupId;

pub use key::CacheKey;
pub use read::{CacheStep, CachedRead};
pub use store::{CachedResult, QueryCache};
pub use timeout::{Timeout, TimeoutKind};

/// How one statement of one session may use the cache. Times are of
/// [`micros`](quorumsql_io::ticker::micros).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CachePolicy {
    /// The hostgroup that the rules chose, wherever the statement runs.
    pub hostgroup: HostgroupId,
    pub(crate) ttl: Duration,
    /// The longest wait for an equal statement.
    pub(crate) patience: Duration,
    /// When the session wrote last: a result must have been asked for after that.
    pub(crate) wrote: u64,
    /// The hostgroup of all the session's writes. A result from there needs no position.
    pub(crate) wrote_in: Option<HostgroupId>,
    /// A result must have all that the writer had committed at this time.
    pub(crate) since: u64,
    /// The variables, with what the rules overrule.
    pub settings: CacheSettings,
}

impl CachePolicy {
    /// The time up to which a result from `hostgroup` must be known to have the writer's commits.
    fn needed_of(&self, hostgroup: HostgroupId) -> u64 {
        if self.wrote_in == Some(hostgroup) {
            0
        } else {
            self.since
        }
    }
}
