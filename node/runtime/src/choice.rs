//! The keys of `hostgroup_settings` that say how a server is chosen.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{Balance, ServerChoice, ZoneMember};
use serde_json::Value;

use crate::variable_map::Prefixed;

/// The most entries of `zones`. Each choice of a server scans all entries.
const MAX_ZONE_MEMBERS: usize = 1000;

/// Removes `balance` and `zones` from `settings` and parses them; `None` if weights alone decide.
pub(super) fn parse(
    settings: &mut BTreeMap<String, Value>,
    [slow_start_ms, latency_window_us]: [Option<u32>; 2],
) -> Result<Option<Arc<ServerChoice>>, String> {
    let window = Duration::from_micros(latency_window_us.unwrap_or(500).into());
    let choice = ServerChoice {
        balance: match settings.remove("balance").as_ref().map(Value::as_str) {
            None | Some(Some("weight")) => Balance::Weight,
            Some(Some("least_connections")) => Balance::LeastConnections,
            Some(Some("latency")) => Balance::Latency(window),
            Some(_) => {
                return Err(
                    r#"key balance must be "weight", "least_connections" or "latency""#.into(),
                );
            }
        },
        slow_start: Duration::from_millis(slow_start_ms.unwrap_or(0).into()),
        zones: settings.remove("zones").map_or(Ok(Vec::new()), zones)?,
        latency_aware_from: 0,
    };
    Ok((choice != ServerChoice::default()).then(|| Arc::new(choice)))
}

/// Applies `min_num_servers_lantency_awareness`. The default of 1000 means "never", so that value
/// must not put every hostgroup on the slower selection path.
pub(super) fn with_variables(
    choice: Option<&Arc<ServerChoice>>,
    from: &Prefixed<'_>,
) -> Option<Arc<ServerChoice>> {
    match from.number("min_num_servers_lantency_awareness", 0) {
        latency_aware_from @ 1..1000 => Some(Arc::new(ServerChoice {
            latency_aware_from,
            ..choice.map(Arc::as_ref).cloned().unwrap_or_default()
        })),
        _ => choice.cloned(),
    }
}

fn zones(json: Value) -> Result<Vec<ZoneMember>, String> {
    let zones: BTreeMap<String, Vec<String>> = serde_json::from_value(json)
        .map_err(|_| r#"key zones must be such as {"a": ["db1", "db2:3307"], "b": ["db3"]}"#)?;
    let mut members = Vec::<ZoneMember>::new();
    for (zone, server) in zones
        .iter()
        .flat_map(|(zone, servers)| servers.iter().map(move |server| (zone, server)))
    {
        let (host, port) = split_port(server);
        if zone.is_empty() || members.len() == MAX_ZONE_MEMBERS {
            return Err(format!(
                "key zones must have names for its zones, and at most {MAX_ZONE_MEMBERS} servers"
            ));
        }
        if members
            .iter()
            .any(|one| one.host == host && one.port == port)
        {
            return Err(format!("key zones names {server} twice"));
        }
        let zone = zone.clone();
        let host = host.to_owned();
        members.push(ZoneMember { zone, host, port });
    }
    Ok(members)
}

/// Splits `host:port`. An IPv6 address needs brackets to have a port.
fn split_port(server: &str) -> (&str, Option<u16>) {
    let with_port = server.rsplit_once(':').and_then(|(host, port)| {
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        let host = bare.or((!host.contains(':')).then_some(host))?;
        Some((host, Some(port.parse().ok()?)))
    });
    with_port.unwrap_or((server, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_told_from_the_end_of_an_address() {
        for (server, expected) in [
            ("db1", ("db1", None)),
            ("db1:3307", ("db1", Some(3307))),
            ("fd00::1", ("fd00::1", None)),
            ("[fd00::1]:5432", ("fd00::1", Some(5432))),
        ] {
            assert_eq!(split_port(server), expected);
        }
    }
}
