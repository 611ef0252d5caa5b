//! The limits that clients can reach, so that alerts can warn in advance.

use quorumsql_dataplane::DataPlane;

use super::PROTOCOLS;
use crate::http::exposition::Exposition;
use crate::http::exposition::MetricKind::Gauge;

/// The most users of a protocol that get series. `stats_*_users` shows all users.
const MAX_USERS: usize = 100;

pub(super) fn render(out: &mut Exposition, dataplane: &DataPlane) {
    servers(out, dataplane);
    users(out, dataplane);
}

fn servers(out: &mut Exposition, dataplane: &DataPlane) {
    let placement = dataplane.placement();
    let help = "Most connections of this node to a server in a hostgroup";
    let mut family = out.family("quorumsql_pool_max_connections", Gauge, help);
    for (protocol, name) in PROTOCOLS {
        for server in placement.servers(protocol) {
            let labels = [
                ("protocol", name),
                ("hostgroup", &server.hostgroup.0.to_string()),
                ("endpoint", &server.address.to_string()),
            ];
            family.sample(&labels, server.max_connections);
        }
    }
}

/// Writes the series of the connected users that are nearest to their limit.
fn users(out: &mut Exposition, dataplane: &DataPlane) {
    let config = dataplane.config();
    let mut rows = Vec::new();
    for (protocol, name) in PROTOCOLS {
        let side = config.side(protocol);
        let connected = dataplane.clients_by_user(protocol).into_iter();
        let mut connected: Vec<_> = connected
            .filter(|(_, count)| *count > 0)
            .filter_map(|(user, count)| {
                Some((name, side.user(&user)?.max_connections, user, count))
            })
            .collect();
        connected.sort_by_cached_key(|(_, max, user, count)| {
            let per_million = u64::from(*count) * 1_000_000 / u64::from(*max).max(1);
            (std::cmp::Reverse(per_million), user.clone())
        });
        rows.extend(connected.into_iter().take(MAX_USERS));
    }
    let help = "Client connections of a user";
    let mut family = out.family("quorumsql_user_connections", Gauge, help);
    for (protocol, _, user, count) in &rows {
        family.sample(&[("protocol", protocol), ("user", user)], count);
    }
    let help = "Most client connections of a user";
    let mut family = out.family("quorumsql_user_max_connections", Gauge, help);
    for (protocol, max, user, _) in &rows {
        let labels = [("protocol", *protocol), ("user", user)];
        family.sample(&labels, max);
    }
}
