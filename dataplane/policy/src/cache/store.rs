//! The storage of one protocol's query cache: results, and the running statements that will produce
//! results.
//!
//! The cache is split into shards, each with a lock that is held for one lookup. Only statements
//! with a `cache_ttl` take these locks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_config::HostgroupId;
use quorumsql_config::intern::HashedMap;
use quorumsql_observe::stats::CacheStats;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{CacheKey, CachePolicy, Timeout};

const SHARDS: usize = 64;
/// The bytes charged for each entry in addition to its key and result.
const OVERHEAD: usize = 192;
/// The maximum number of results that one sweep removes from a shard, so that it cannot stall its
/// worker.
const MAX_SWEPT: usize = 256;

/// A result as its first client received it. Times are microseconds of the monotonic clock.
#[derive(Debug)]
pub struct CachedResult {
    /// The protocol messages to send to the client.
    pub bytes: Box<[u8]>,
    /// The number of rows.
    pub rows: u64,
    pub(super) key: Box<[u8]>,
    /// The hostgroup that ran the statement.
    pub(super) hostgroup: HostgroupId,
    /// The time at which the statement began.
    pub(super) started: u64,
    /// The server had applied everything that the writer had committed at this time.
    pub(super) applied: u64,
    pub(super) stored: u64,
    pub(super) expires: u64,
}

impl CachedResult {
    fn size(&self) -> usize {
        self.bytes.len() + self.key.len() + OVERHEAD
    }

    /// Whether the result reflects all writes that the session must see.
    pub(super) fn has_required_writes(&self, policy: &CachePolicy) -> bool {
        self.started > policy.wrote && self.applied >= policy.required_time(self.hostgroup)
    }

    /// Whether the result's age has reached `percent` of its own TTL or of the policy's TTL,
    /// whichever is shorter.
    fn has_reached_age(&self, percent: u8, policy: &CachePolicy, now: u64) -> bool {
        let ttl = micros_of(policy.ttl).min(self.expires - self.stored);
        now.saturating_sub(self.stored) >= (ttl / 100).saturating_mul(percent.into())
    }
}

pub(super) fn micros_of(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// The outcome of a running statement, as reported to the statements that wait for it.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Result(Arc<CachedResult>),
    /// The result cannot be shared, so each waiter runs the statement itself.
    Private,
    /// The statement was cancelled, timed out or lost its client; one waiter takes over. Carries
    /// the server's time limit if known, since identical statements have the same limit.
    Abandoned(Option<Timeout>),
}

/// A running statement that identical statements can wait for.
#[derive(Debug)]
struct Flight {
    key: Box<[u8]>,
    started: u64,
    outcome: watch::Receiver<Option<Outcome>>,
}

#[derive(Debug, Default)]
struct Shard {
    results: HashedMap<Arc<CachedResult>>,
    /// The expiry time and hash of each result.
    by_expiry: BTreeSet<(u64, u64)>,
    flights: HashedMap<Flight>,
    /// The number of flushes so far. A claim from before a flush must not store its result.
    flushes: u64,
}

/// The result of a lookup.
pub(super) enum Found {
    Result(Arc<CachedResult>),
    /// An identical statement is running.
    Flight(watch::Receiver<Option<Outcome>>),
    Nothing(Claim),
}

/// The right to store a result after a miss. Dropping the claim wakes the waiting statements.
#[derive(Debug)]
pub(super) struct Claim {
    cache: Arc<QueryCache>,
    hash: u64,
    flushes: u64,
    pub(super) started: u64,
    /// `None` if another statement's flight already has this hash, so nobody waits for this one.
    waiters: Option<watch::Sender<Option<Outcome>>>,
}

/// The query cache of one protocol.
#[derive(Debug)]
pub struct QueryCache {
    shards: Box<[Mutex<Shard>]>,
    /// Random, so that a client cannot craft a key that collides with another and displaces it.
    seed: u64,
    bytes: AtomicUsize,
    entries: AtomicU64,
    purged: AtomicU64,
    /// The shard to evict from next.
    next_victim: AtomicUsize,
}

impl Default for QueryCache {
    fn default() -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            seed: quorumsql_io::random::random_u64(),
            bytes: AtomicUsize::default(),
            entries: AtomicU64::default(),
            purged: AtomicU64::default(),
            next_victim: AtomicUsize::default(),
        }
    }
}

impl QueryCache {
    /// Selects the shard by bits of the hash that the shard's own tables do not use.
    fn shard(&self, hash: u64) -> &Mutex<Shard> {
        &self.shards[(hash >> 40) as usize % SHARDS]
    }

    /// Finds a result that `policy` accepts, or else, if `may_wait`, an identical running
    /// statement. Otherwise returns a claim to store the result.
    pub(super) fn find(
        self: &Arc<Self>,
        key: &CacheKey,
        policy: &CachePolicy,
        may_wait: bool,
        now: u64,
    ) -> Found {
        let hash = xxh3_64_with_seed(key.bytes(), self.seed);
        let mut shard = self.shard(hash).lock();
        let flight = shard.flights.get(&hash);
        if let Some(result) = shard.results.get(&hash)
            && *result.key == *key.bytes()
            && result.has_required_writes(policy)
        {
            // After the soft TTL, one statement refreshes the result while the others still hit it.
            let percent = match policy.settings.soft_ttl_pct {
                soft @ 1..100 if flight.is_none() => soft,
                _ => 100,
            };
            if !result.has_reached_age(percent, policy, now) {
                return Found::Result(Arc::clone(result));
            }
        }
        let waiters = match flight {
            Some(flight)
                if may_wait && flight.started > policy.wrote && *flight.key == *key.bytes() =>
            {
                return Found::Flight(flight.outcome.clone());
            }
            Some(_) => None,
            None => {
                let (sender, outcome) = watch::channel(None);
                let key = key.bytes().into();
                let started = now;
                let flight = Flight {
                    key,
                    started,
                    outcome,
                };
                shard.flights.insert(hash, flight);
                Some(sender)
            }
        };
        Found::Nothing(Claim {
            cache: Arc::clone(self),
            hash,
            flushes: shard.flushes,
            started: now,
            waiters,
        })
    }

    /// Reserves `size` bytes within `limit`. To make room, takes the shards in turn and evicts the
    /// result that expires first in each.
    fn reserve(&self, size: usize, limit: usize) -> bool {
        let fits = |bytes: usize| Some(bytes + size).filter(|all| *all <= limit);
        let mut empty_shards = 0;
        while self.bytes.try_update(Relaxed, Relaxed, fits).is_err() {
            if size > limit || empty_shards == SHARDS {
                return false;
            }
            let victim = self.next_victim.fetch_add(1, Relaxed) % SHARDS;
            let has_evicted = self.remove_first(&mut self.shards[victim].lock(), u64::MAX);
            empty_shards = if has_evicted { 0 } else { empty_shards + 1 };
        }
        true
    }

    /// Removes the result that expires first, if it does so by `time`.
    fn remove_first(&self, shard: &mut Shard, time: u64) -> bool {
        let first = shard.by_expiry.first().filter(|(end, _)| *end <= time);
        first
            .copied()
            .is_some_and(|(_, hash)| self.remove(shard, hash))
    }

    fn remove(&self, shard: &mut Shard, hash: u64) -> bool {
        let Some(result) = shard.results.remove(&hash) else {
            return false;
        };
        shard.by_expiry.remove(&(result.expires, hash));
        self.bytes.fetch_sub(result.size(), Relaxed);
        self.entries.fetch_sub(1, Relaxed);
        self.purged.fetch_add(1, Relaxed);
        true
    }

    /// Removes expired results, and further results while the cache exceeds `limit` bytes.
    pub fn sweep(&self, limit: usize, now: u64) {
        if self.entries.load(Relaxed) == 0 {
            return;
        }
        for shard in &self.shards {
            let mut shard = shard.lock();
            for _ in 0..MAX_SWEPT {
                let is_full = self.bytes.load(Relaxed) > limit;
                if !self.remove_first(&mut shard, if is_full { u64::MAX } else { now }) {
                    break;
                }
            }
        }
    }

    /// Removes all results. Statements that are still running will not store theirs.
    pub fn flush(&self) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.flushes += 1;
            shard.flights.clear();
            while self.remove_first(&mut shard, u64::MAX) {}
            shard.results.shrink_to_fit();
        }
    }

    /// The current size of the cache, and the number of results removed so far.
    pub fn stats(&self) -> CacheStats {
        CacheStats {
            entries: self.entries.load(Relaxed),
            bytes: self.bytes.load(Relaxed) as u64,
            purged: self.purged.load(Relaxed),
        }
    }
}

impl Claim {
    /// Passes the result to the waiters, and stores it if the cache can stay within `limit` bytes.
    /// Returns whether the result was stored.
    pub(super) fn store(self, result: CachedResult, limit: usize) -> bool {
        let cache = &self.cache;
        let result = Arc::new(result);
        self.notify_waiters(Outcome::Result(Arc::clone(&result)));
        if !cache.reserve(result.size(), limit) {
            return false;
        }
        let mut shard = cache.shard(self.hash).lock();
        let stored = shard.results.get(&self.hash);
        let is_outdated = stored.is_some_and(|stored| stored.started > result.started);
        if shard.flushes != self.flushes || is_outdated {
            cache.bytes.fetch_sub(result.size(), Relaxed);
            return false;
        }
        cache.remove(&mut shard, self.hash);
        shard.by_expiry.insert((result.expires, self.hash));
        shard.results.insert(self.hash, result);
        cache.entries.fetch_add(1, Relaxed);
        true
    }

    pub(super) fn notify_waiters(&self, outcome: Outcome) {
        if let Some(waiters) = &self.waiters {
            waiters.send_replace(Some(outcome));
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.waiters.is_some() {
            let mut shard = self.cache.shard(self.hash).lock();
            // After a flush, the flight under this hash belongs to another statement.
            if shard.flushes == self.flushes {
                shard.flights.remove(&self.hash);
            }
        }
    }
}
