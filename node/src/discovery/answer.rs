//! Asks a discovery source for its servers.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorumsql_config::ServerAddress;
use quorumsql_io::connect;
use quorumsql_monitor::Monitor;
use quorumsql_runtime::Effective;
use quorumsql_topology::Role;
use quorumsql_topology::discovery::{Source, SourceKind};

/// How long a lookup may take. The other sources wait meanwhile.
const LOOKUP_TIME: Duration = Duration::from_secs(5);

/// The servers of one answer.
pub(super) type Listed = BTreeSet<ServerAddress>;

/// Returns the source with its servers, of which there is at least one, or with the reason why
/// there are none.
pub(super) async fn ask<'a>(
    source: &'a Source,
    effective: &Effective,
    monitor: &Monitor,
) -> (&'a Source, Result<Listed, String>) {
    let hosts = match source.kind {
        SourceKind::Dns => addresses(source).await,
        SourceKind::Aurora => instances(source, effective, monitor),
    };
    let server = |host: String| ServerAddress {
        host: host.into(),
        port: source.port,
    };
    let listed = hosts.map(|hosts| hosts.into_iter().map(server).collect());
    (source, listed)
}

async fn addresses(source: &Source) -> Result<Vec<String>, String> {
    let lookup = connect::addresses(&source.name, source.port);
    let found = tokio::time::timeout(LOOKUP_TIME, lookup)
        .await
        .map_err(|_| format!("the resolver is silent for {} s", LOOKUP_TIME.as_secs()))?
        .map_err(|error| error.to_string())?;
    let hosts = hosts(&found);
    if hosts.is_empty() {
        return Err("the name has no address".into());
    }
    Ok(hosts)
}

/// Keeps one address family, because a server with both would get two rows. Also drops `0.0.0.0`,
/// which resolvers return for a blocked name.
fn hosts(found: &[SocketAddr]) -> Vec<String> {
    let addresses = found.iter().map(SocketAddr::ip);
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = addresses
        .filter(|address| !address.is_unspecified() && !address.is_multicast())
        .partition(IpAddr::is_ipv4);
    let chosen = if v4.is_empty() { v6 } else { v4 };
    chosen.iter().map(ToString::to_string).collect()
}

/// Aurora's instances, from the monitor's newest list of the writer or else of a reader. A
/// quarantined server may belong to another cluster, so its list is ignored.
fn instances(
    source: &Source,
    effective: &Effective,
    monitor: &Monitor,
) -> Result<Vec<String>, String> {
    let domain = effective.committed.domain_of(source);
    let role = |server: &ServerAddress| Some(effective.states.of(domain?).roles.get(server)?.role);
    let mut rows = effective.committed.rows_of(source);
    let mut failure = if rows.is_empty() {
        "no instance of the cluster has a row yet".to_owned()
    } else {
        "no instance of the cluster answers the monitor".to_owned()
    };
    rows.retain(|row| role(&row.address).is_none_or(Role::serves));
    rows.sort_by_key(|row| role(&row.address) != Some(Role::Writer));
    for row in rows {
        let seen = monitor.observation(&(source.protocol, row.address.clone()));
        match seen.and_then(|seen| seen.local.instances) {
            Some(Ok(names)) if names.is_empty() => {
                failure = format!("{} lists no instance", row.address);
            }
            Some(Ok(names)) => {
                let host = |name: &String| format!("{name}{}", source.name);
                return Ok(names.iter().map(host).collect());
            }
            Some(Err(error)) => failure = format!("{}: {error}", row.address),
            None => {}
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_found_at_one_address() {
        for (found, expected) in [
            ("[fd00::1]:1 10.0.0.1:1 10.0.0.2:1", "10.0.0.1 10.0.0.2"),
            ("[fd00::1]:1 0.0.0.0:1", "fd00::1"),
            ("0.0.0.0:1 [::]:1", ""),
        ] {
            let found: Vec<_> = found.split(' ').map(|it| it.parse().unwrap()).collect();
            assert_eq!(hosts(&found).join(" "), expected);
        }
    }
}
