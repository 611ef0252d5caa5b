//! Failed logins by client address (`*-client_host_cache_size`, `*-client_host_error_counts`).

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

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
    /// The rows by the serial number of their last failure, oldest first.
    rows: BTreeMap<u64, HostErrors>,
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

    pub(super) fn is_blocked(&self, address: IpAddr) -> bool {
        self.watches(address) && self.hosts.lock().is_blocked(address)
    }

    pub(super) fn note_failure(&self, address: IpAddr) {
        if !self.watches(address) {
            return;
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let hosts = &mut *self.hosts.lock();
        let before = hosts.remove(address).map_or(0, |row| row.count);
        let row = HostErrors {
            address,
            count: before.saturating_add(1),
            updated: now.unwrap_or_default().as_secs(),
        };
        hosts.serial += 1;
        hosts.serials.insert(address, hosts.serial);
        hosts.rows.insert(hosts.serial, row);
        hosts.trim();
    }

    /// Clears the address's failures. A login that began before the address was blocked does not
    /// lift the block.
    pub(super) fn note_success(&self, address: IpAddr) {
        if self.watches(address) {
            let mut hosts = self.hosts.lock();
            if !hosts.is_blocked(address) {
                hosts.remove(address);
            }
        }
    }

    /// The rows, oldest first. With `take`, the cache is empty afterwards.
    pub(crate) fn rows(&self, take: bool) -> Vec<HostErrors> {
        let mut hosts = self.hosts.lock();
        let rows = hosts.rows.values().copied().collect();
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
    fn is_blocked(&self, address: IpAddr) -> bool {
        let row = self.serials.get(&address).and_then(|at| self.rows.get(at));
        self.limit > 0 && row.is_some_and(|row| row.count >= self.limit)
    }

    fn remove(&mut self, address: IpAddr) -> Option<HostErrors> {
        self.rows.remove(&self.serials.remove(&address)?)
    }

    fn trim(&mut self) {
        while self.rows.len() > self.size
            && let Some((_, oldest)) = self.rows.pop_first()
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
        assert!(cache.is_blocked(host(1)) && !cache.is_blocked(host(3)));
        cache.note_success(host(1));
        cache.note_success(host(3));
        assert_eq!(counts(&cache), [(host(1), 2)]);
        cache.configure(2, 0);
        assert!(!cache.is_blocked(host(1)));
        cache.configure(0, 2);
        assert_eq!(counts(&cache), []);
    }
}
