//! The members' parts, added up into PgBouncer's rows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorumsql_config::Protocol;
use rusqlite::Connection;

use super::local::{DatabaseStats, Pool, Socket};
use super::settings::{ANY, Settings};
use super::{Row, row};

/// The pools of the cluster.
#[derive(Default)]
pub(super) struct Pools {
    /// By database and user.
    named: BTreeMap<(String, String), Pool>,
    /// Databases that have had connections.
    used: BTreeSet<String>,
    /// Clients that have not logged in.
    logins: u64,
}

impl Pool {
    fn servers(&self) -> u64 {
        self.active_servers + self.idle_servers + self.new_servers
    }
}

pub(super) fn merge(parts: Vec<Pool>) -> Pools {
    let mut pools = Pools::default();
    for part in parts {
        if part.user.is_empty() {
            pools.logins += part.active_clients;
            pools
                .used
                .extend(Some(part.database).filter(|name| !name.is_empty()));
            continue;
        }
        let sum = pools.named.entry((part.database, part.user)).or_default();
        sum.hostgroup = sum.hostgroup.into_iter().chain(part.hostgroup).min();
        sum.active_clients += part.active_clients;
        sum.waiting_clients += part.waiting_clients;
        sum.active_servers += part.active_servers;
        sum.idle_servers += part.idle_servers;
        sum.new_servers += part.new_servers;
        sum.longest_wait = sum.longest_wait.max(part.longest_wait);
    }
    pools
}

/// The zeros are states that connections do not have here.
pub(super) fn pools(pools: &Pools, settings: &Settings) -> Vec<Row> {
    let row = |((database, user), pool): (&(String, String), &Pool)| {
        row![
            &**database,
            &**user,
            pool.active_clients,
            pool.waiting_clients,
            0,
            0,
            pool.active_servers,
            0,
            0,
            pool.idle_servers,
            0,
            0,
            pool.new_servers,
            pool.longest_wait.as_secs(),
            u64::from(pool.longest_wait.subsec_micros()),
            settings.destination(database, pool.hostgroup).mode,
        ]
    };
    pools.named.iter().map(row).collect()
}

/// The names that are configured, paused or used, each with the lowest hostgroup and the number
/// of its connections.
fn names<'a>(pools: &'a Pools, settings: &'a Settings) -> BTreeMap<&'a str, (Option<u32>, u64)> {
    let listed = settings.databases.keys().chain(&settings.paused.databases);
    let mut names: BTreeMap<_, _> = listed
        .chain(&pools.used)
        .filter(|name| *name != ANY)
        .map(|name| (&**name, (None, 0)))
        .collect();
    for ((database, _), pool) in &pools.named {
        let (hostgroup, connections) = names.entry(database).or_default();
        *hostgroup = hostgroup.iter().copied().chain(pool.hostgroup).min();
        *connections += pool.servers();
    }
    names
}

pub(super) fn databases(pools: &Pools, settings: &Settings) -> Vec<Row> {
    let row = |(name, (hostgroup, connections)): (&str, _)| {
        let (to, entry) = (
            settings.destination(name, hostgroup),
            settings.database(name),
        );
        let set = |text: &'_ str| (!text.is_empty()).then(|| text.to_owned());
        row![
            name,
            set(&to.hosts.join(",")).as_deref(),
            u64::from(to.port),
            entry
                .and_then(|entry| set(&entry.dbname))
                .as_deref()
                .unwrap_or(name),
            entry.and_then(|entry| set(&entry.backend_user)).as_deref(),
            to.size,
            to.minimum,
            to.reserve,
            to.mode,
            to.size + to.reserve,
            connections,
            u64::from(settings.paused.covers(name)),
            u64::from(entry.is_some_and(|entry| !entry.is_active)),
        ]
    };
    names(pools, settings).into_iter().map(row).collect()
}

/// `SHOW LISTS`. What is "free" is the room below the limits.
pub(super) fn counts(pools: &Pools, settings: &Settings) -> Vec<Row> {
    let all = || pools.named.values();
    let clients: u64 = all()
        .map(|pool| pool.active_clients + pool.waiting_clients)
        .sum();
    let connections: u64 = all().map(Pool::servers).sum();
    let servers = settings.placement.servers(Protocol::Pgsql).iter();
    let room: u64 = servers
        .clone()
        .map(|server| u64::from(server.max_connections))
        .sum();
    let host_names: BTreeSet<&str> = servers
        .map(|server| &*server.address.host)
        .filter(|host| host.parse::<IpAddr>().is_err() && !host.starts_with('/'))
        .collect();
    let counts = [
        ("databases", names(pools, settings).len() as u64),
        ("users", settings.side.users.len() as u64),
        ("pools", pools.named.len() as u64),
        (
            "free_clients",
            settings.max_clients().saturating_sub(clients),
        ),
        ("used_clients", clients + pools.logins),
        ("login_clients", pools.logins),
        (
            "free_servers",
            (room * settings.members).saturating_sub(connections),
        ),
        ("used_servers", connections),
        ("dns_names", host_names.len() as u64),
        ("dns_zones", 0),
        ("dns_queries", 0),
        ("dns_pending", 0),
    ];
    counts
        .into_iter()
        .map(|(list, items)| row![list, items])
        .collect()
}

pub(super) fn stats(parts: Vec<DatabaseStats>) -> Vec<Row> {
    #[derive(Default)]
    struct Sum {
        total: [u64; 7],
        recent: [u64; 7],
        /// Each member's periods begin at another time.
        per_second: [f64; 7],
    }
    let mut sums = BTreeMap::<String, Sum>::new();
    for part in parts {
        let sum = sums.entry(part.database).or_default();
        for at in 0..7 {
            sum.total[at] += part.total[at];
            sum.recent[at] += part.recent[at];
            sum.per_second[at] += part.recent[at] as f64 / part.period.as_secs_f64().max(1.0);
        }
    }
    let row = |(database, sum): (String, Sum)| {
        let [
            transactions,
            queries,
            _,
            _,
            transaction_time,
            query_time,
            wait_time,
        ] = sum.recent;
        let each = |time: u64, count| time.checked_div(count).unwrap_or(0);
        let rates = sum.per_second.map(|rate| rate as u64);
        let times = [
            each(transaction_time, transactions),
            each(query_time, queries),
            each(wait_time, transactions),
        ];
        let numbers = sum
            .total
            .iter()
            .chain(&rates[..4])
            .chain(&times)
            .chain([&sum.total[1]]);
        let mut row = row![&*database];
        row.extend(numbers.flat_map(|number| row![*number]));
        row
    };
    sums.into_iter().map(row).collect()
}

/// `SHOW CLIENTS` and `SHOW SERVERS`. SQLite is the calendar.
pub(super) fn sockets(clock: &Connection, sockets: &[Socket]) -> rusqlite::Result<Vec<Row>> {
    let mut calendar = clock.prepare("SELECT datetime(?1, 'unixepoch') || ' UTC'")?;
    let mut time =
        |seconds: u64| calendar.query_row([seconds.cast_signed()], |row| row.get::<_, String>(0));
    let row = |socket: &Socket| {
        Ok(row![
            if socket.is_server { "S" } else { "C" },
            &*socket.user,
            &*socket.database,
            &*socket.state,
            &*socket.remote.0,
            u64::from(socket.remote.1),
            &*socket.local.0,
            u64::from(socket.local.1),
            &*time(socket.connected)?,
            &*time(socket.requested)?,
            socket.wait.as_secs(),
            u64::from(socket.wait.subsec_micros()),
            u64::from(socket.is_retired),
            &*socket.id,
            &*socket.link,
            u64::from(socket.pid),
            &*socket.tls,
            &*socket.application_name,
        ])
    };
    sockets.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rates_add_up_and_times_are_averaged_over_all_members() {
        let part = |recent, seconds| DatabaseStats {
            database: "shop".into(),
            total: [1, 2, 3, 4, 5, 6, 7],
            recent,
            period: Duration::from_secs(seconds),
        };
        let rows = stats(vec![
            part([60, 120, 600, 0, 900, 0, 0], 60),
            part([240, 480, 0, 1200, 0, 1200, 1500], 120),
        ]);
        assert_eq!(
            rows,
            [row![
                "shop", 2, 4, 6, 8, 10, 12, 14, 3, 6, 10, 10, 3, 2, 5, 4
            ]]
        );
    }
}
