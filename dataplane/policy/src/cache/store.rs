//! The results of one protocol, and the statements that are on their way to becoming one.
//!
//! It is split into shards, each under a lock that is held for one lookup. Only statements with a
//! `cache_ttl` come here.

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
/// What a result takes beside its key and its bytes.
const OVERHEAD: usize = 192;
/// Results that one sweep removes from a shard, so that its worker is not held up.
const SWEEP: usize = 256;

/// An answer as its first client received it. Times are microseconds of the monotonic clock.
#[derive(Debug)]
pub struct CachedResult {
    pub bytes: Box<[u8]>,
    pub rows: u64,
    pub(super) key: Box<[u8]>,
    /// Where its statement ran.
    pub(super) hostgroup: HostgroupId,
    /// When its statement began.
    pub(super) asked: u64,
    /// Its server had all that the writer had committed at this time.
    pub(super) applied: u64,
    pub(super) stored: u64,
    pub(super) expires: u64,
}

impl CachedResult {
    fn size(&self) -> usize {
        self.bytes.len() + self.key.len() + OVERHEAD
    }

    /// Whether it has the writes that a session must see.
    pub(super) fn suits(&self, policy: &CachePolicy) -> bool {
        self.asked > policy.wrote && self.applied >= policy.needed_of(self.hostgroup)
    }

    /// Whether it has lived for `percent` of its ttl, or of the shorter one of `policy`.
    fn has_lived(&self, percent: u8, policy: &CachePolicy, now: u64) -> bool {
        let ttl = micros_of(policy.ttl).min(self.expires - self.stored);
        now.saturating_sub(self.stored) >= (ttl / 100).saturating_mul(percent.into())
    }
}

pub(super) fn micros_of(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// How a statement has ended for which others wait.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Result(Arc<CachedResult>),
    /// Its answer cannot be shared, and neither will theirs.
    Private,
    /// Cancelled, timed out or left by its client: one waiter takes over. Equal statements have
    /// the same time limit on the server, which is passed on if it is known.
    Abandoned(Option<Timeout>),
}

/// A statement that is on a server, for which equal ones may wait.
#[derive(Debug)]
struct Flight {
    key: Box<[u8]>,
    asked: u64,
    outcome: watch::Receiver<Option<Outcome>>,
}

#[derive(Debug, Default)]
struct Shard {
    results: HashedMap<Arc<CachedResult>>,
    /// The end and the hash of each result.
    by_expiry: BTreeSet<(u64, u64)>,
    flights: HashedMap<Flight>,
    /// How often it was emptied.
    flushes: u64,
}

/// What a lookup finds.
pub(super) enum Found {
    Result(Arc<CachedResult>),
    /// An equal statement that is on a server.
    Flight(watch::Receiver<Option<Outcome>>),
    Nothing(Claim),
}

/// The right to store a result. Those who wait for it are woken when it is dropped.
#[derive(Debug)]
pub(super) struct Claim {
    cache: Arc<QueryCache>,
    hash: u64,
    flushes: u64,
    pub(super) asked: u64,
    /// `None` = nobody can wait for it.
    waiters: Option<watch::Sender<Option<Outcome>>>,
}

/// The cache of one protocol.
#[derive(Debug)]
pub struct QueryCache {
    shards: Box<[Mutex<Shard>]>,
    /// Random, so that no client can choose a key that displaces another.
    seed: u64,
    bytes: AtomicUsize,
    entries: AtomicU64,
    purged: AtomicU64,
    /// The shard that gives up a result next.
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
    /// By bits of the hash that the shard's own tables do not use.
    fn shard(&self, hash: u64) -> &Mutex<Shard> {
        &self.shards[(hash >> 40) as usize % SHARDS]
    }

    /// A result that `policy` accepts; else, if `may_wait`, an equal statement to wait for.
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
            && result.suits(policy)
        {
            // Past the soft ttl one statement renews it, and the others still get it.
            let percent = match policy.settings.soft_ttl_pct {
                soft @ 1..100 if flight.is_none() => soft,
                _ => 100,
            };
            if !result.has_lived(percent, policy, now) {
                return Found::Result(Arc::clone(result));
            }
        }
        let waiters = match flight {
            Some(flight)
                if may_wait && flight.asked > policy.wrote && *flight.key == *key.bytes() =>
            {
                return Found::Flight(flight.outcome.clone());
            }
            Some(_) => None,
            None => {
                let (sender, outcome) = watch::channel(None);
                let (key, asked) = (key.bytes().into(), now);
                let flight = Flight {
                    key,
                    asked,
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
            asked: now,
            waiters,
        })
    }

    /// Counts `size` more bytes, after evicting what would expire first in one shard after another.
    fn reserve(&self, size: usize, limit: usize) -> bool {
        let fits = |bytes: usize| Some(bytes + size).filter(|all| *all <= limit);
        let mut empty_shards = 0;
        while self.bytes.fetch_update(Relaxed, Relaxed, fits).is_err() {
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

    /// Removes results that have expired, and others while there are more than `limit` bytes.
    pub fn sweep(&self, limit: usize, now: u64) {
        if self.entries.load(Relaxed) == 0 {
            return;
        }
        for shard in &self.shards {
            let mut shard = shard.lock();
            for _ in 0..SWEEP {
                let is_full = self.bytes.load(Relaxed) > limit;
                if !self.remove_first(&mut shard, if is_full { u64::MAX } else { now }) {
                    break;
                }
            }
        }
    }

    /// Forgets all results, also those of statements that have begun and not ended.
    pub fn flush(&self) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.flushes += 1;
            shard.flights.clear();
            while self.remove_first(&mut shard, u64::MAX) {}
            shard.results.shrink_to_fit();
        }
    }

    pub fn stats(&self) -> CacheStats {
        CacheStats {
            entries: self.entries.load(Relaxed),
            bytes: self.bytes.load(Relaxed) as u64,
            purged: self.purged.load(Relaxed),
        }
    }
}

impl Claim {
    /// Hands the result to those who wait, and stores it within `limit` bytes; `false` = not stored.
    pub(super) fn store(self, result: CachedResult, limit: usize) -> bool {
        let (cache, result) = (&self.cache, Arc::new(result));
        self.tell(Outcome::Result(Arc::clone(&result)));
        if !cache.reserve(result.size(), limit) {
            return false;
        }
        let mut shard = cache.shard(self.hash).lock();
        let stored = shard.results.get(&self.hash);
        let is_outdated = stored.is_some_and(|stored| stored.asked > result.asked);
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

    pub(super) fn tell(&self, outcome: Outcome) {
        if let Some(waiters) = &self.waiters {
            waiters.send_replace(Some(outcome));
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.waiters.is_some() {
            let mut shard = self.cache.shard(self.hash).lock();
            // Behind a flush, the flight under this hash is somebody else's.
            if shard.flushes == self.flushes {
                shard.flights.remove(&self.hash);
            }
        }
    }
}
