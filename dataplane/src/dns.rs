//! Addresses of servers' host names (`*-monitor_local_dns_cache_*`). Clients' connections and the monitor's share them, so that the
//! machine that is probed is the one that gets the statements.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_io::{ChunkPool, Link, connect};

use crate::config::{ServerAddress, Variables};

/// A name at whose addresses nobody answers is looked up this often: the server may have moved.
const RETRY: Duration = Duration::from_secs(1);

/// The names of one protocol's servers.
#[derive(Default)]
pub(crate) struct NameCache(Mutex<Names>);

#[derive(Default)]
struct Names {
    /// Between two lookups of a name.
    refresh: Duration,
    /// For how long addresses are used while lookups fail; zero = there is no cache.
    ttl: Duration,
    entries: HashMap<ServerAddress, CachedName>,
}

struct CachedName {
    addresses: Vec<SocketAddr>,
    resolved: Instant,
    /// When the last lookup began.
    asked: Instant,
    /// No attempt to connect has succeeded since the last one began.
    in_doubt: bool,
}

impl NameCache {
    /// Takes over the variables, and forgets what has expired.
    pub(crate) fn configure(&self, variables: &Variables) {
        let mut names = self.0.lock();
        let ttl = if variables.dns_refresh_interval.is_zero() {
            Duration::ZERO
        } else {
            variables.dns_ttl
        };
        (names.refresh, names.ttl) = (variables.dns_refresh_interval, ttl);
        names
            .entries
            .retain(|_, entry| entry.resolved.elapsed() < ttl);
    }

    /// Opens a socket to `server`.
    pub(crate) async fn connect(
        &self,
        server: &ServerAddress,
        chunks: &ChunkPool,
    ) -> io::Result<Link> {
        if server.port == 0 || server.host.parse::<IpAddr>().is_ok() {
            return connect::connect(&server.host, server.port, chunks).await;
        }
        let addresses = self
            .addresses(
                server,
                Instant::now(),
                connect::addresses(&server.host, server.port),
            )
            .await?;
        // Set beforehand, as an attempt that times out is dropped.
        self.doubt(server, true);
        let link = connect::connect_to(&addresses, chunks).await?;
        self.doubt(server, false);
        Ok(link)
    }

    /// One caller waits for a lookup that is due; the others go on with the old addresses meanwhile.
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
            } = &mut *self.0.lock();
            match entries
                .get_mut(server)
                .filter(|entry| now - entry.resolved < *ttl)
            {
                Some(entry)
                    if now - entry.asked < *refresh
                        && (!entry.in_doubt || now - entry.asked < RETRY) =>
                {
                    return Ok(entry.addresses.clone());
                }
                Some(entry) => {
                    entry.asked = now;
                    Some(entry.addresses.clone())
                }
                None => None,
            }
        };
        let keep = |found: &Vec<SocketAddr>| {
            self.0.lock().entries.insert(
                server.clone(),
                CachedName {
                    addresses: found.clone(),
                    resolved: now,
                    asked: now,
                    in_doubt: false,
                },
            );
        };
        lookup.await.inspect(keep).or_else(|error| old.ok_or(error))
    }

    fn doubt(&self, server: &ServerAddress, in_doubt: bool) {
        if let Some(entry) = self.0.lock().entries.get_mut(server) {
            entry.in_doubt = in_doubt;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_name_is_looked_up_when_it_is_due_and_outlives_its_resolver_for_the_ttl() {
        let (cache, server, start) = (
            NameCache::default(),
            ServerAddress {
                host: "db".into(),
                port: 1,
            },
            Instant::now(),
        );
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
            cache.doubt(&server, in_doubt);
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
