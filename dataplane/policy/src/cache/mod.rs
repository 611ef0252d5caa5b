//! The query cache, shared by all workers. It stores each result as the bytes that the first client
//! received.
//!
//! ```text
//! pipeline ─► CachePolicy ─┐                ┌─► Hit: the session sends the cached bytes
//! session ──► CacheKey ────┴─► CachedRead ──┼─► Wait: an identical statement is running
//!                                           └─► Run: the result is recorded and stored
//! ```
//!
//! Identical statements wait for the first one, which protects the server from a cache stampede.
//! The cache never interprets the bytes, so the key must cover everything that affects them,
//! including the wire format.

mod key;
mod read;
mod store;
#[cfg(test)]
mod tests;
mod timeout;

use std::time::Duration;

use quorumsql_config::{CacheSettings, HostgroupId};

pub use key::CacheKey;
pub use read::{CacheStep, CachedRead};
pub use store::{CachedResult, QueryCache};
pub use timeout::{Timeout, TimeoutKind};

/// The terms on which one statement may use the cache. Timestamps come from
/// [`micros`](quorumsql_io::ticker::micros).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CachePolicy {
    /// The hostgroup that the rules chose, even if the statement runs elsewhere.
    pub hostgroup: HostgroupId,
    /// How long a stored result may be used (`cache_ttl`).
    pub ttl: Duration,
    /// The longest time to wait for an identical running statement (`cache_timeout`).
    pub max_wait: Duration,
    /// The time of the session's last write. A usable result's query must have begun after it.
    pub wrote: u64,
    /// The hostgroup that received all of the session's writes, if there was only one. A result
    /// from that hostgroup needs no check of the replication position.
    pub wrote_in: Option<HostgroupId>,
    /// A usable result must reflect everything that the writer had committed at this time.
    pub since: u64,
    /// The cache variables, with the rules' overrides applied.
    pub settings: CacheSettings,
}

impl CachePolicy {
    /// The time up to which a result from `hostgroup` must be known to reflect the writer's
    /// commits.
    fn required_time(&self, hostgroup: HostgroupId) -> u64 {
        if self.wrote_in == Some(hostgroup) {
            0
        } else {
            self.since
        }
    }
}
