//! The DNS cache for server host names (`*-monitor_local_dns_cache_*`).
//!
//! The pools and the monitor share the cache, so that the monitor probes the same machine that gets
//! the statements.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::{ServerAddress, Variables};
use quorumsql_descriptors::Share;
use quorumsql_io::{ChunkPool, Link, connect};

/// Lookup interval for a name whose addresses accept no connection: the server may have moved.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long connections use the old addresses after a lookup that has no answer yet. A connection
/// that waits for a hanging resolver times out, and its retry must not wait again.
const UNANSWERED_PAUSE: Duration = Duration::from_secs(10);

/// With the cache disabled, an address counts as removed from its name only after it has been
/// missing from all answers for this long. Every connection then does its own lookup, and DNS
/// answers may rotate.
const REMOVAL_DELAY: Duration = Duration::from_secs(10);

/// The state of one IP address of a host name, shared by the connections to that address.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddressWatch(Arc<AddressState>);

#[derive(Debug, Default)]
struct AddressState {
    /// The name no longer resolves to the address.
    is_stale: AtomicBool,
    /// The address is stale, and has failed its probe.
    is_down: AtomicBool,
}

impl AddressWatch {
    pub(crate) fn has_stale_address(&self) -> bool {
        self.0.is_stale.load(Ordering::Relaxed)
    }

    /// Whether the address has left its name and does not answer, so that work there must end.
    pub(crate) fn is_down(&self) -> bool {
        self.0.is_down.load(Ordering::Relaxed)
    }

    /// A number other than 0 that is unique while this watch exists.
    pub(crate) fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    fn is_used(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// The DNS cache for the servers of one protocol.
#[derive(Default)]
pub struct NameCache {
    names: Mutex<Names>,
    /// Counts the addresses that have gone down, so that workers notice one without the lock.
    times_down: AtomicU64,
}

#[derive(Default)]
struct Names {
    /// Interval between two lookups of a name.
    refresh: Duration,
    /// How long cached addresses stay in use while lookups fail. Zero disables the cache.
    ttl: Duration,
    keepalive: connect::Keepalive,
    entries: HashMap<ServerAddress, CachedName>,
    /// The addresses that have connections, each with the time of the last answer that listed it.
    watched: HashMap<ServerAddress, HashMap<IpAddr, (AddressWatch, Instant)>>,
}

impl Names {
    fn has_stale_address(&self, server: &ServerAddress, address: IpAddr) -> bool {
        let entry = self.entries.get(server);
        entry.is_some_and(|entry| entry.addresses.iter().all(|one| one.ip() != address))
    }
}

struct CachedName {
    addresses: Vec<SocketAddr>,
    resolved: Instant,
    /// When the last lookup began.
    asked: Instant,
    /// The latest connection attempt has failed or is still running.
    in_doubt: bool,
    /// The last lookup is still running, or its caller has given up.
    is_unanswered: bool,
}

impl NameCache {
    /// Applies the DNS and keepalive variables, and drops expired entries.
    pub fn configure(&self, variables: &Variables) {
        let mut names = self.names.lock();
        let ttl = if variables.dns_refresh_interval.is_zero() {
            Duration::ZERO
        } else {
            variables.dns_ttl
        };
        (names.refresh, names.ttl) = (variables.dns_refresh_interval, ttl);
        names.keepalive = variables.keepalive;
        names
            .entries
            .retain(|_, entry| entry.resolved.elapsed() < ttl);
        names
            .watched
            .retain(|_, addresses| addresses.values().any(|(watch, _)| watch.is_used()));
    }

    /// Lists the cached names, each with its addresses and the time until its next lookup.
    pub fn list(&self) -> Vec<(ServerAddress, Vec<SocketAddr>, Duration)> {
        let names = self.names.lock();
        let describe = |(server, entry): (&ServerAddress, &CachedName)| {
            let left = names.refresh.saturating_sub(entry.asked.elapsed());
            (server.clone(), entry.addresses.clone(), left)
        };
        names.entries.iter().map(describe).collect()
    }

    /// Opens a socket to `server`. With `ip`, the socket goes there whatever the name resolves to.
    pub(crate) async fn connect(
        &self,
        server: &ServerAddress,
        ip: Option<IpAddr>,
        share: Share,
        chunks: &ChunkPool,
    ) -> io::Result<Link> {
        let keepalive = self.names.lock().keepalive;
        if !is_name(server) {
            return connect::connect(&server.host, server.port, keepalive, share, chunks).await;
        }
        if let Some(ip) = ip {
            return connect::connect_to(&[(ip, server.port).into()], keepalive, share, chunks)
                .await;
        }
        let addresses = self
            .addresses(
                server,
                Instant::now(),
                connect::addresses(&server.host, server.port),
            )
            .await?;
        // Set before the attempt, because a timeout drops this future.
        self.set_in_doubt(server, true);
        let link = connect::connect_to(&addresses, keepalive, share, chunks).await?;
        self.set_in_doubt(server, false);
        Ok(link)
    }

    /// Returns the cached addresses, or runs `lookup` if they are due for a refresh. Only one
    /// caller waits for a refresh; the others keep using the old addresses.
    async fn addresses(
        &self,
        server: &ServerAddress,
        now: Instant,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
    ) -> io::Result<Vec<SocketAddr>> {
        let old = {
            let Names {
                refresh,
                ttl,
                entries,
                ..
            } = &mut *self.names.lock();
            match entries
                .get_mut(server)
                .filter(|entry| now - entry.resolved < *ttl)
            {
                Some(entry)
                    if now - entry.asked < *refresh
                        && (!entry.in_doubt || now - entry.asked < RETRY_INTERVAL) =>
                {
                    return Ok(entry.addresses.clone());
                }
                Some(entry) if entry.is_unanswered && now - entry.asked < UNANSWERED_PAUSE => {
                    return Ok(entry.addresses.clone());
                }
                Some(entry) => {
                    entry.asked = now;
                    Some(entry.addresses.clone())
                }
                None => None,
            }
        };
        let found = self.look_up(server, now, lookup).await;
        found.or_else(|error| old.ok_or(error))
    }

    /// Runs a lookup that begins at `now`, and caches its result.
    async fn look_up(
        &self,
        server: &ServerAddress,
        now: Instant,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
    ) -> io::Result<Vec<SocketAddr>> {
        self.set_unanswered(server, true);
        let found = lookup.await;
        match &found {
            Ok(addresses) => self.store_lookup(server, addresses, now),
            Err(_) => self.set_unanswered(server, false),
        }
        found
    }

    /// Whether a connection attempt that began at `since` has got no address from the resolver.
    pub(crate) fn is_unresolved(&self, server: &ServerAddress, since: Instant) -> bool {
        let names = self.names.lock();
        let is_missing = |entry: &CachedName| {
            entry.resolved + names.ttl < since || entry.is_unanswered && entry.asked >= since
        };
        is_name(server) && names.entries.get(server).is_none_or(is_missing)
    }

    /// Refreshes a name that is due, without opening a connection. If `urgent`, a lookup is due
    /// every second.
    pub(crate) async fn refresh(&self, server: &ServerAddress, urgent: bool) {
        let now = Instant::now();
        {
            let names = &mut *self.names.lock();
            let pause = if urgent || names.refresh.is_zero() {
                RETRY_INTERVAL
            } else {
                names.refresh
            };
            match names.entries.get_mut(server) {
                Some(entry) if now - entry.asked < pause => return,
                Some(entry) => entry.asked = now,
                None => {}
            }
        }
        let lookup = connect::addresses(&server.host, server.port);
        drop(self.look_up(server, now, lookup).await);
    }

    /// Caches the result of a lookup that began at `now`, and updates the name's watches.
    fn store_lookup(&self, server: &ServerAddress, found: &[SocketAddr], now: Instant) {
        let names = &mut *self.names.lock();
        let entry = CachedName {
            addresses: found.to_vec(),
            resolved: now,
            asked: now,
            in_doubt: false,
            is_unanswered: false,
        };
        names.entries.insert(server.clone(), entry);
        let Some(watched) = names.watched.get_mut(server) else {
            return;
        };
        watched.retain(|_, (watch, _)| watch.is_used());
        for (address, (watch, seen)) in watched {
            let is_found = found.iter().any(|one| one.ip() == *address);
            if is_found {
                *seen = now;
            }
            let has_stale_address =
                !is_found && (!names.ttl.is_zero() || now - *seen >= REMOVAL_DELAY);
            watch
                .0
                .is_down
                .fetch_and(has_stale_address, Ordering::Relaxed);
            if !watch.0.is_stale.swap(has_stale_address, Ordering::Relaxed) && has_stale_address {
                tracing::info!(%server, %address, "the name no longer has this address; its connections end");
            }
        }
    }

    /// Returns the watch for a new connection, or `None` if the server has no host name.
    pub(crate) fn watch(&self, server: &ServerAddress, link: &Link) -> Option<AddressWatch> {
        let address = link.peer_addr().ip().filter(|_| is_name(server))?;
        Some(self.watch_address(server, address, Instant::now()))
    }

    fn watch_address(&self, server: &ServerAddress, address: IpAddr, now: Instant) -> AddressWatch {
        let mut names = self.names.lock();
        // The name may have changed its address during the login.
        let has_stale_address = !names.ttl.is_zero() && names.has_stale_address(server, address);
        let watched = names.watched.entry(server.clone()).or_default();
        let new = || {
            let state = AddressState {
                is_stale: has_stale_address.into(),
                ..AddressState::default()
            };
            (AddressWatch(Arc::new(state)), now)
        };
        watched.entry(address).or_insert_with(new).0.clone()
    }

    /// Whether `address` was missing from the last lookup of the server's name.
    pub(crate) fn has_stale_address(&self, server: &ServerAddress, address: IpAddr) -> bool {
        self.names.lock().has_stale_address(server, address)
    }

    /// The addresses that have left the server's name, still have connections, and are not down.
    pub(crate) fn former_addresses(&self, server: &ServerAddress) -> Vec<IpAddr> {
        let names = self.names.lock();
        let watched = names.watched.get(server).into_iter().flatten();
        watched
            .filter(|(_, (watch, _))| {
                watch.has_stale_address() && watch.is_used() && !watch.is_down()
            })
            .map(|(address, _)| *address)
            .collect()
    }

    /// Aborts the work on a former address, unless the address has returned to the name meanwhile.
    pub(crate) fn mark_down(&self, server: &ServerAddress, address: IpAddr) {
        let names = self.names.lock();
        let watch = names.watched.get(server).and_then(|all| all.get(&address));
        if let Some((watch, _)) = watch.filter(|(watch, _)| watch.has_stale_address()) {
            watch.0.is_down.store(true, Ordering::Relaxed);
            self.times_down.fetch_add(1, Ordering::Release);
            tracing::warn!(%server, %address, "a former address of the name does not answer; its statements are ended");
        }
    }

    /// A counter that grows whenever an address goes down.
    pub(crate) fn times_down(&self) -> u64 {
        self.times_down.load(Ordering::Acquire)
    }

    /// The addresses that are down.
    pub(crate) fn down(&self) -> Vec<AddressWatch> {
        let names = self.names.lock();
        let watches = names.watched.values().flat_map(HashMap::values);
        (watches
            .map(|(watch, _)| watch)
            .filter(|watch| watch.is_down())
            .cloned())
        .collect()
    }

    fn set_unanswered(&self, server: &ServerAddress, is_unanswered: bool) {
        if let Some(entry) = self.names.lock().entries.get_mut(server) {
            entry.is_unanswered = is_unanswered;
        }
    }

    fn set_in_doubt(&self, server: &ServerAddress, in_doubt: bool) {
        if let Some(entry) = self.names.lock().entries.get_mut(server) {
            entry.in_doubt = in_doubt;
        }
    }
}

/// Whether the server has a host name, as opposed to an IP address or a Unix socket.
fn is_name(server: &ServerAddress) -> bool {
    server.port != 0 && server.host.parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::server;

    #[test]
    fn connections_learn_that_their_address_has_left_the_name() {
        let server = server(1, "db", 1).address;
        let address = |last: u8| SocketAddr::from(([127, 0, 0, last], 1));
        // Each case: the time in seconds, the lookup's result, and whether address 1 has left.
        let cached: &[(u64, &[u8], bool)] =
            &[(1, &[2, 1], false), (2, &[2], true), (3, &[1], false)];
        let uncached: &[(u64, &[u8], bool)] =
            &[(9, &[2], false), (9, &[1], false), (19, &[2], true)];
        for (refresh, lookups) in [(60, cached), (0, uncached)] {
            let cache = NameCache::default();
            let start = Instant::now();
            cache.configure(&Variables {
                dns_refresh_interval: Duration::from_secs(refresh),
                ..Variables::default()
            });
            let watch = cache.watch_address(&server, address(1).ip(), start);
            for (second, found, has_stale_address) in lookups {
                let found: Vec<_> = found.iter().copied().map(address).collect();
                cache.store_lookup(&server, &found, start + Duration::from_secs(*second));
                assert_eq!(
                    watch.has_stale_address(),
                    *has_stale_address,
                    "{refresh} {second}"
                );
            }
        }
    }

    #[test]
    fn only_an_address_outside_its_name_is_down() {
        let cache = NameCache::default();
        let server = server(1, "db", 1).address;
        let now = Instant::now();
        let [old, new] = [1, 2].map(|last| SocketAddr::from(([127, 0, 0, last], 1)));
        cache.configure(&Variables::default());
        let watch = cache.watch_address(&server, old.ip(), now);
        cache.mark_down(&server, old.ip());
        assert!(!watch.is_down() && cache.former_addresses(&server).is_empty());

        cache.store_lookup(&server, &[new], now);
        assert_eq!(cache.former_addresses(&server), [old.ip()]);
        cache.mark_down(&server, old.ip());
        assert!(watch.is_down() && cache.former_addresses(&server).is_empty());

        cache.store_lookup(&server, &[old], now);
        assert!(!watch.is_down() && cache.down().is_empty());
    }

    #[tokio::test]
    async fn a_resolver_that_hangs_holds_up_few_attempts_and_is_blamed_for_them() {
        let cache = NameCache::default();
        let server = server(1, "db", 1).address;
        let start = Instant::now();
        cache.configure(&Variables {
            dns_refresh_interval: Duration::from_secs(1),
            ..Variables::default()
        });
        cache.store_lookup(&server, &[SocketAddr::from(([127, 0, 0, 1], 1))], start);
        // The last two attempts come after the TTL.
        for (second, waits) in [(2, true), (5, false), (12, true), (301, true), (302, true)] {
            let now = start + Duration::from_secs(second);
            let has_waited = tokio::select! {
                biased;
                _ = cache.addresses(&server, now, std::future::pending()) => false,
                () = std::future::ready(()) => true,
            };
            let is_blamed = cache.is_unresolved(&server, now);
            assert_eq!((has_waited, is_blamed), (waits, waits), "second {second}");
        }
    }

    #[tokio::test]
    async fn a_name_is_looked_up_when_it_is_due_and_outlives_its_resolver_for_the_ttl() {
        let cache = NameCache::default();
        let server = server(1, "db", 1).address;
        let start = Instant::now();
        // Addresses are told apart by their ports.
        let ask = async |second, resolver: Option<u16>| {
            let lookup = async {
                resolver
                    .map(|port| vec![([127, 0, 0, 1], port).into()])
                    .ok_or_else(|| io::Error::other("no such name"))
            };
            cache
                .addresses(&server, start + Duration::from_secs(second), lookup)
                .await
                .ok()
                .map(|found| found[0].port())
        };
        cache.configure(&Variables::default());
        for (second, in_doubt, resolver, expected) in [
            (0, false, Some(1), Some(1)),
            (59, false, Some(2), Some(1)),
            (60, false, Some(2), Some(2)),
            (60, true, Some(3), Some(2)),
            (61, true, Some(3), Some(3)),
            (360, false, None, Some(3)),
            (361, false, None, None),
        ] {
            cache.set_in_doubt(&server, in_doubt);
            assert_eq!(ask(second, resolver).await, expected, "second {second}");
        }
        cache.configure(&Variables {
            dns_refresh_interval: Duration::ZERO,
            ..Variables::default()
        });
        assert_eq!(
            [
                ask(400, Some(4)).await,
                ask(400, Some(5)).await,
                ask(400, None).await
            ],
            [Some(4), Some(5), None]
        );
    }
}
