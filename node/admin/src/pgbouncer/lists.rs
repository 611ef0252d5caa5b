//! Adds up the members' answers into PgBouncer's rows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorumsql_config::{Paused, Protocol, UserSharing};
use rusqlite::Connection;

use super::columns::BUFFERS;
use super::local::{DnsHost, Pool, Socket};
use super::settings::{ANY, Settings, mode_name};
use super::{Cell, NULL, Row, row};

/// The pools of the cluster.
#[derive(Default)]
pub(super) struct Pools {
    /// The pools by database and user.
    named: BTreeMap<(String, String), Pool>,
    /// Databases that have had connections.
    used: BTreeSet<String>,
    /// Clients that have not logged in.
    logins: u64,
}

/// The sum of the pools of one database or user.
#[derive(Clone, Copy, Default)]
struct Usage {
    /// The lowest hostgroup for which a connection was opened.
    hostgroup: Option<u32>,
    servers: u64,
    clients: u64,
}

impl Usage {
    fn add(&mut self, pool: &Pool) {
        self.hostgroup = self.hostgroup.into_iter().chain(pool.hostgroup).min();
        self.servers += pool.servers();
        self.clients += pool.active_clients + pool.waiting_clients;
    }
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

/// `SHOW POOLS`. The constant zeros count connection states that only PgBouncer has.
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
            settings.pool_mode(user, database, pool.hostgroup),
            NULL,
        ]
    };
    pools.named.iter().map(row).collect()
}

/// The databases that are configured, paused or used.
fn names<'a>(pools: &'a Pools, settings: &'a Settings) -> BTreeMap<&'a str, Usage> {
    let listed = settings.databases.keys().chain(&settings.paused.databases);
    let mut names: BTreeMap<&str, _> = listed
        .chain(&pools.used)
        .filter(|name| *name != ANY)
        .map(|name| (&**name, Usage::default()))
        .collect();
    for ((database, _), pool) in &pools.named {
        names.entry(database).or_default().add(pool);
    }
    names
}

pub(super) fn databases(pools: &Pools, settings: &Settings) -> Vec<Row> {
    let row = |(name, usage): (&str, Usage)| {
        let to = settings.destination(name, usage.hostgroup);
        let entry = settings.database(name);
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
            to.limit,
            usage.servers,
            u64::from(settings.paused.covers(name)),
            u64::from(entry.is_some_and(|entry| !entry.is_active)),
            settings.server_lifetime(),
            NULL,
            0,
            usage.clients,
        ]
    };
    names(pools, settings).into_iter().map(row).collect()
}

/// The users that have a row, and the looked-up users that have clients or connections.
fn user_names<'a>(pools: &'a Pools, settings: &'a Settings) -> BTreeMap<&'a str, Usage> {
    let listed = settings.side.users.keys().map(String::as_str);
    let listed = listed
        .chain(settings.side.accounts.pools.users())
        .filter(|name| *name != ANY);
    let mut users: BTreeMap<&str, _> = listed.map(|name| (name, Usage::default())).collect();
    for ((_, user), pool) in &pools.named {
        users.entry(user).or_default().add(pool);
    }
    users
}

pub(super) fn users(pools: &Pools, settings: &Settings) -> Vec<Row> {
    let row = |(name, usage): (&str, Usage)| {
        let listed = settings.side.users.get(name);
        let user = listed.or_else(|| settings.side.template_for(name));
        let is_pinned = user.is_some_and(|user| user.sharing == UserSharing::Never);
        let max_clients = user.map_or(0, |user| u64::from(user.max_connections));
        let sizes = &settings.side.accounts.pools;
        let mode = is_pinned.then_some(false);
        let own = sizes.row(name, ANY);
        let text = |size: Option<u32>| {
            size.map_or_else(String::new, |size| settings.of_nodes(size).to_string())
        };
        row![
            name,
            mode.or(own.multiplex).map(mode_name),
            &*text(own.size),
            &*text(own.reserve),
            settings.of_nodes(sizes.of(name, ANY).user_limit.unwrap_or(0)),
            usage.servers,
            (max_clients * settings.members).min(i32::MAX as u64),
            usage.clients,
        ]
    };
    user_names(pools, settings).into_iter().map(row).collect()
}

/// `SHOW STATE`. As in PgBouncer, the pause of a single database does not show here.
pub(super) fn state(paused: &Paused) -> Vec<Row> {
    let states = [
        ("active", !paused.all),
        ("paused", paused.all),
        ("suspended", false),
    ];
    let row = |(key, holds)| row![key, if holds { "yes" } else { "no" }];
    states.map(row).into()
}

/// `SHOW DNS_HOSTS`: for each name, the addresses from all members and the earliest next lookup.
pub(super) fn dns_hosts(parts: Vec<DnsHost>) -> Vec<Row> {
    let mut hosts = BTreeMap::<String, (u64, BTreeSet<String>)>::new();
    for part in parts {
        let (ttl, addresses) = hosts
            .entry(part.name)
            .or_insert((part.ttl, BTreeSet::new()));
        *ttl = part.ttl.min(*ttl);
        addresses.extend(part.addresses);
    }
    let row = |(name, (ttl, addresses)): (String, (u64, BTreeSet<String>))| {
        row![&*name, ttl, &*Vec::from_iter(addresses).join(",")]
    };
    hosts.into_iter().map(row).collect()
}

/// `SHOW LISTS`. The "free" counts are the room left below the limits.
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
        ("users", user_names(pools, settings).len() as u64),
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
        ("peers", 0),
        ("peer_pools", 0),
    ];
    counts
        .into_iter()
        .map(|(list, items)| row![list, items])
        .collect()
}

/// The rows for clients and server connections. `clock` is only used to format times.
pub(super) fn sockets(
    clock: &Connection,
    sockets: &[Socket],
    has_buffers: bool,
) -> rusqlite::Result<Vec<Row>> {
    let mut calendar = clock.prepare("SELECT datetime(?1, 'unixepoch') || ' UTC'")?;
    let mut time =
        |seconds: u64| calendar.query_row([seconds.cast_signed()], |row| row.get::<_, String>(0));
    let row = |socket: &Socket| {
        let mut row = row![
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
        ];
        if has_buffers {
            row.extend(BUFFERS.split(' ').map(|_| NULL.value()));
        }
        row.extend(row![
            socket.replication.as_deref().unwrap_or("none"),
            socket.statements,
            // Only a client has a number that is unique in the cluster.
            socket.id.parse::<u64>().ok(),
        ]);
        Ok(row)
    };
    sockets.iter().map(row).collect()
}
