//! Failed logins by client address (`*-client_host_cache_size`, `*-client_host_error_counts`).

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

/// How long an address stays blocked after its last failure. Attempts during the block do not
/// prolong it, so an application that keeps retrying gets in once its password is repaired.
const BLOCK_TIME: Duration = Duration::from_secs(60);

/// A row of `stats_*_client_host_cache`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HostErrors {
    /// The client's address.
    pub address: IpAddr,
    /// Failed logins since the address's last successful one.
    pub count: u32,
    /// Unix seconds of the last failure.
    pub updated: u64,
}

/// Counts failed logins by client address, for one protocol on this node.
#[derive(Default)]
pub(crate) struct HostCache {
    /// Lets logins skip the lock while the cache is off.
    is_on: AtomicBool,
    hosts: Mutex<Hosts>,
}

#[derive(Default)]
struct Hosts {
    size: usize,
    /// The number of failures that blocks an address; 0 never blocks.
    limit: u32,
    /// The serial number of the latest failure.
    serial: u64,
    /// The rows by the serial number of their last failure, oldest first, each with its time.
    rows: BTreeMap<u64, (HostErrors, Instant)>,
    serials: HashMap<IpAddr, u64>,
}

impl HostCache {
    /// A `size` of 0 empties the cache and turns it off.
    pub(crate) fn configure(&self, size: usize, limit: u32) {
        let mut hosts = self.hosts.lock();
        (hosts.size, hosts.limit) = (size, limit);
        hosts.trim();
        self.is_on.store(size > 0, Ordering::Relaxed);
    }

    /// The time for which `address` stays blocked; `None` = it is not blocked.
    pub(super) fn blocked_for(&self, address: IpAddr) -> Option<Duration> {
        if !self.watches(address) {
            return None;
        }
        self.hosts.lock().blocked_for(address, Instant::now())
    }

    pub(super) fn note_failure(&self, address: IpAddr) {
        if self.watches(address) {
            self.hosts.lock().note_failure(address, Instant::now());
        }
    }

    /// Clears the address's failures. A login that began before the address was blocked does not
    /// lift the block.
    pub(super) fn note_success(&self, address: IpAddr) {
        if self.watches(address) {
            let mut hosts = self.hosts.lock();
            if hosts.blocked_for(address, Instant::now()).is_none() {
                hosts.remove(address);
            }
        }
    }

    /// The rows, oldest first. With `take`, the cache is empty afterwards.
    pub(crate) fn rows(&self, take: bool) -> Vec<HostErrors> {
        let mut hosts = self.hosts.lock();
        let now = Instant::now();
        let current = hosts
            .rows
            .values()
            .filter(|row| !hosts.has_expired(row, now));
        let rows = current.map(|(row, _)| *row).collect();
        if take {
            (hosts.rows, hosts.serials) = Default::default();
        }
        rows
    }

    /// Whether failures of `address` are counted. Localhost is never locked out.
    fn watches(&self, address: IpAddr) -> bool {
        self.is_on.load(Ordering::Relaxed)
            && address != Ipv4Addr::LOCALHOST
            && address != Ipv6Addr::LOCALHOST
    }
}

impl Hosts {
    fn blocks(&self, row: &HostErrors) -> bool {
        self.limit > 0 && row.count >= self.limit
    }

    /// Whether the row's block has expired. Such a row counts as absent.
    fn has_expired(&self, (row, failed): &(HostErrors, Instant), now: Instant) -> bool {
        self.blocks(row) && now >= *failed + BLOCK_TIME
    }

    fn blocked_for(&self, address: IpAddr, now: Instant) -> Option<Duration> {
        let (row, failed) = self.rows.get(self.serials.get(&address)?)?;
        let left = (*failed + BLOCK_TIME).saturating_duration_since(now);
        (self.blocks(row) && !left.is_zero()).then_some(left)
    }

    fn note_failure(&mut self, address: IpAddr, now: Instant) {
        let before = self
            .remove(address)
            .filter(|row| !self.has_expired(row, now));
        let clock = SystemTime::now().duration_since(UNIX_EPOCH);
        let row = HostErrors {
            address,
            count: before.map_or(1, |(row, _)| row.count.saturating_add(1)),
            updated: clock.unwrap_or_default().as_secs(),
        };
        self.serial += 1;
        self.serials.insert(address, self.serial);
        self.rows.insert(self.serial, (row, now));
        self.trim();
    }

    fn remove(&mut self, address: IpAddr) -> Option<(HostErrors, Instant)> {
        self.rows.remove(&self.serials.remove(&address)?)
    }

    fn trim(&mut self) {
        while self.rows.len() > self.size
            && let Some((_, (oldest, _))) = self.rows.pop_first()
        {
            self.serials.remove(&oldest.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: u8) -> IpAddr {
        [10, 0, 0, number].into()
    }

    fn counts(cache: &HostCache) -> Vec<(IpAddr, u32)> {
        let rows = cache.rows(false).into_iter();
        rows.map(|row| (row.address, row.count)).collect()
    }

    #[test]
    fn a_block_expires_and_the_count_begins_anew() {
        let cache = HostCache::default();
        let start = Instant::now();
        cache.configure(10, 2);
        let mut hosts = cache.hosts.lock();
        let second = Duration::from_secs(1);
        hosts.note_failure(host(1), start);
        hosts.note_failure(host(1), start);
        let end = start + BLOCK_TIME;
        assert_eq!(hosts.blocked_for(host(1), end - second), Some(second));
        assert_eq!(hosts.blocked_for(host(1), end), None);
        hosts.note_failure(host(1), end);
        assert_eq!(hosts.blocked_for(host(1), end), None);
        hosts.note_failure(host(1), end + BLOCK_TIME);
        assert_eq!(
            hosts.blocked_for(host(1), end + BLOCK_TIME),
            Some(BLOCK_TIME)
        );
    }

    #[test]
    fn the_address_that_failed_longest_ago_makes_room() {
        let cache = HostCache::default();
        cache.note_failure(host(1));
        assert_eq!(counts(&cache), []);
        cache.configure(2, 2);
        for address in [
            host(1),
            host(2),
            host(1),
            host(3),
            Ipv4Addr::LOCALHOST.into(),
        ] {
            cache.note_failure(address);
        }
        assert_eq!(counts(&cache), [(host(1), 2), (host(3), 1)]);
        assert!(cache.blocked_for(host(1)).is_some() && cache.blocked_for(host(3)).is_none());
        cache.note_success(host(1));
        cache.note_success(host(3));
        assert_eq!(counts(&cache), [(host(1), 2)]);
        cache.configure(2, 0);
        assert_eq!(cache.blocked_for(host(1)), None);
        cache.configure(0, 2);
        assert_eq!(counts(&cache), []);
    }
}
