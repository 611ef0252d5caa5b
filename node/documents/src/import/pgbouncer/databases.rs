//! `[databases]`: one hostgroup for each way of reaching servers, and one row of `pgsql_databases`
//! for each name.

use std::collections::{BTreeSet, HashMap};

use serde_json::json;

use super::ini::{Ini, Settings, take_number};
use super::lookups::{self, Entries, Entry, Lookup};
use super::pools::{PoolDefaults, PoolUsers};
use super::users::ServerAccounts;
use super::{ANY, DEFAULT_SOCKET_DIR, PLACEHOLDER_COMMENT, add_row};
use crate::import::FindingClass::{Changed, NeedsDecision};
use crate::import::Import;

/// The settings that all databases of one hostgroup share.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Destination {
    hosts: BTreeSet<String>,
    port: String,
    connect_query: String,
    multiplex: bool,
    minimum: u64,
}

pub(super) fn convert(import: &mut Import, ini: &mut Ini, users: &Settings) -> ServerAccounts {
    let defaults = PoolDefaults::take(import, ini);
    let common = Lookup::take(&mut ini.pgbouncer);
    // Each hostgroup, with the most connections that its pools can have together.
    let mut hostgroups: Vec<(Destination, u64)> = Vec::new();
    let mut ids = HashMap::new();
    let mut accounts = ServerAccounts::default();
    let mut entries = Entries::new();
    for (name, settings) in &mut ini.databases {
        let subject = format!("[databases] {name}");
        let destination = match destination(import, settings, &defaults) {
            Ok(destination) => destination,
            Err(why) => {
                import.report(NeedsDecision, &subject, format!("left out: {why}"));
                settings.clear();
                entries.insert(name.clone(), None);
                continue;
            }
        };
        if destination.hosts.len() > 1 {
            import.report(
                Changed,
                &subject,
                "statements go to its hosts at random, not in turn",
            );
        }
        let entry = Entry {
            has_connect_query: !destination.connect_query.is_empty(),
            hostgroup: *ids.entry(destination.clone()).or_insert_with(|| {
                hostgroups.push((destination, 0));
                hostgroups.len() - 1
            }),
            dbname: take_text(settings, "dbname").filter(|real| real != name),
            lookup: Lookup::take(settings),
        };
        let forced = settings
            .get("user")
            .filter(|user| !user.is_empty())
            .cloned();
        let pool_users = match &forced {
            Some(user) => PoolUsers::Forced(user),
            None if entry.lookup.user.is_some() || common.user.is_some() => PoolUsers::Any,
            None => PoolUsers::Listed(users),
        };
        let most = &mut hostgroups[entry.hostgroup].1;
        *most = most.saturating_add(defaults.add_database(import, (name, settings), pool_users));
        entries.insert(name.clone(), Some(entry));
    }
    if !entries.is_empty() && !entries.contains_key(ANY) {
        entries.insert(ANY.into(), None);
    }
    if entries.get(ANY).is_some_and(Option::is_none) {
        defaults.add_database(import, (ANY, &mut Settings::new()), PoolUsers::Any);
    }
    let of_entries = entries.values().flatten().map(|entry| &entry.lookup);
    for user in of_entries
        .chain([&common])
        .filter_map(|lookup| lookup.user.as_ref())
    {
        accounts.add_auth_user(user);
    }
    lookups::resolve(import, common, &mut entries);
    for (name, entry) in &entries {
        match entry.as_ref().zip(ini.databases.get_mut(name)) {
            Some((entry, settings)) => add_database(import, (name, settings), entry, &mut accounts),
            None => add_row(
                import,
                "pgsql_databases",
                &[("name", name), ("active", "0")],
            ),
        }
    }
    if !hostgroups.is_empty() {
        // This rule replaces earlier rules, which would lead to hostgroups that are gone.
        add_row(
            import,
            "pgsql_query_rules",
            &[
                ("rule_id", "1000000"),
                ("active", "1"),
                ("apply", "1"),
                ("comment", PLACEHOLDER_COMMENT),
            ],
        );
        let text = "each node counts for itself, like a PgBouncer of its own: the servers get these sizes from every node";
        import.report(Changed, "pgsql_pools", text);
    }
    let tls = ini
        .pgbouncer
        .remove("server_tls_sslmode")
        .unwrap_or_else(|| "prefer".into());
    import.set(
        "pgsql-ssl_p2s_mode",
        tls.replace("allow", "prefer").replace('-', "_"),
    );
    for (id, (destination, most)) in hostgroups.iter().enumerate() {
        add_hostgroup(import, &id.to_string(), destination, *most, &defaults);
    }
    accounts
}

/// The destination of an entry of `[databases]`, or why the entry cannot be imported.
fn destination(
    import: &mut Import,
    settings: &mut Settings,
    defaults: &PoolDefaults,
) -> Result<Destination, &'static str> {
    let hosts = settings.remove("host").unwrap_or_default();
    // Without a host, PgBouncer looks for the server's socket beside its own.
    let socket_dir = import.listeners.get("unix_socket_dir");
    let socket_dir = socket_dir.map_or(DEFAULT_SOCKET_DIR, String::as_str);
    let hosts: BTreeSet<_> = (hosts.split(',').map(str::trim))
        .map(|host| if host.is_empty() { socket_dir } else { host }.to_owned())
        .collect();
    let is_reachable = |host: &String| match host.chars().next() {
        None | Some('@') => false,
        Some('/') => import.is_in_place,
        Some(_) => true,
    };
    if !hosts.iter().all(is_reachable) {
        return Err("it is reached by a Unix socket; give a host that all nodes reach");
    }
    settings.retain(|key, value| {
        (key.as_str(), value.as_str()) != ("load_balance_hosts", "round-robin")
    });
    Ok(Destination {
        hosts,
        port: settings.remove("port").unwrap_or_else(|| "5432".into()),
        connect_query: settings.remove("connect_query").unwrap_or_default(),
        multiplex: defaults.take_mode(import, settings),
        minimum: take_number(settings, "min_pool_size").unwrap_or(defaults.minimum),
    })
}

fn take_text(settings: &mut Settings, name: &str) -> Option<String> {
    settings.remove(name).filter(|value| !value.is_empty())
}

fn add_database(
    import: &mut Import,
    (name, settings): (&str, &mut Settings),
    entry: &Entry,
    accounts: &mut ServerAccounts,
) {
    let [user, password] = ["user", "password"].map(|key| take_text(settings, key));
    if let Some(user) = &user {
        accounts.add_forced(import, user, password);
        let text = "clients of different users share its pool_size, but no connection";
        import.report(Changed, &format!("[databases] {name}"), text);
    }
    let lookup = entry.lookup.clone();
    let optional = [
        ("hostgroup", Some(entry.hostgroup.to_string())),
        ("dbname", entry.dbname.clone()),
        ("backend_user", user),
        ("auth_user", lookup.user),
        ("auth_query", lookup.query),
        ("auth_dbname", lookup.dbname),
        ("auth_hostgroup", lookup.hostgroup.map(|id| id.to_string())),
    ];
    let mut columns = vec![("name", name)];
    columns.extend(
        optional
            .iter()
            .filter_map(|(column, value)| Some((*column, value.as_deref()?))),
    );
    add_row(import, "pgsql_databases", &columns);
}

/// Adds a hostgroup's servers and attributes. `most` is the sum of the hostgroup's pools. The
/// servers' `max_connections` is set just high enough not to limit the pools, and no higher than
/// the number of clients.
fn add_hostgroup(
    import: &mut Import,
    id: &str,
    destination: &Destination,
    most: u64,
    defaults: &PoolDefaults,
) {
    let Destination {
        hosts,
        port,
        connect_query,
        multiplex,
        minimum,
    } = destination;
    let limit = most.min(defaults.client_limit).to_string();
    for host in hosts {
        let socket = format!("{}/.s.PGSQL.{port}", host.trim_end_matches('/'));
        let (host, port) = if host.starts_with('/') {
            (socket.as_str(), "0")
        } else {
            (host.as_str(), port.as_str())
        };
        let columns = [
            ("hostgroup_id", id),
            ("hostname", host),
            ("port", port),
            ("max_connections", &limit),
            ("use_ssl", "1"),
        ];
        add_row(import, "pgsql_servers", &columns);
    }
    let settings = [
        (
            "min_pool_size",
            Some(*minimum.min(&most)).filter(|size| *size > 0),
        ),
        (
            "reserve_pool_timeout_ms",
            defaults.reserve_timeout_ms.filter(|millis| *millis > 0),
        ),
    ];
    if *minimum > 0 {
        let text = "a pool is filled on each of its hosts, and only after its first client";
        import.report(Changed, "min_pool_size", text);
    }
    let settings: serde_json::Map<_, _> = settings
        .into_iter()
        .filter_map(|(key, value)| Some((key.into(), json!(value?))))
        .collect();
    let settings = (!settings.is_empty()).then(|| json!(settings).to_string());
    let mut columns = vec![
        ("hostgroup_id", id),
        ("init_connect", connect_query),
        ("multiplex", if *multiplex { "1" } else { "0" }),
        // PgBouncer closes idle connections only after `server_idle_timeout`.
        ("free_connections_pct", "100"),
    ];
    columns.extend(settings.as_deref().map(|json| ("hostgroup_settings", json)));
    add_row(import, "pgsql_hostgroup_attributes", &columns);
}
