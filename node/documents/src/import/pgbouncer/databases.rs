//! `[databases]`: one hostgroup for each way of reaching servers, and one rule for each database.

use std::collections::{BTreeSet, HashMap};

use super::add_row;
use super::ini::{Ini, Settings};
use crate::import::FindingClass::{Changed, NeedsDecision};
use crate::import::Import;

/// The entry for all databases that have none. It sorts first, and so becomes hostgroup 0, the users' default.
const FALLBACK: &str = "*";

/// What the databases of one hostgroup agree in.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Destination {
    hosts: BTreeSet<String>,
    port: String,
    connect_query: String,
    multiplex: bool,
}

/// What `[pgbouncer]` says for databases that do not say it themselves.
struct PoolDefaults {
    mode: String,
    size: u64,
    database_limit: u64,
    client_limit: u64,
}

pub(super) fn convert(import: &mut Import, ini: &mut Ini, users: usize) {
    let defaults = PoolDefaults {
        mode: ini
            .pgbouncer
            .remove("pool_mode")
            .unwrap_or_else(|| "session".into()),
        size: number(&mut ini.pgbouncer, "default_pool_size").unwrap_or(20),
        database_limit: number(&mut ini.pgbouncer, "max_db_connections").unwrap_or(0),
        client_limit: ini
            .pgbouncer
            .get("max_client_conn")
            .and_then(|limit| limit.parse().ok())
            .unwrap_or(100),
    };
    let mut hostgroups: Vec<(Destination, u64)> = Vec::new();
    let (mut ids, mut rules) = (HashMap::new(), Vec::new());
    for (name, settings) in &mut ini.databases {
        let destination = match destination(import, name, settings, &defaults) {
            Ok(destination) => destination,
            Err(why) => {
                import.report(
                    NeedsDecision,
                    &format!("[databases] {name}"),
                    format!("left out: {why}"),
                );
                settings.clear();
                rules.push((name.as_str(), None));
                continue;
            }
        };
        let id = *ids.entry(destination.clone()).or_insert_with(|| {
            hostgroups.push((destination, 0));
            hostgroups.len() - 1
        });
        hostgroups[id].1 += connections(settings, &defaults, users);
        rules.push((name.as_str(), Some(id)));
    }
    add_rules(import, rules);
    let tls = ini
        .pgbouncer
        .remove("server_tls_sslmode")
        .unwrap_or_else(|| "prefer".into());
    import.set(
        "pgsql-ssl_p2s_mode",
        tls.replace("allow", "prefer").replace('-', "_"),
    );
    for (id, (destination, connections)) in hostgroups.iter().enumerate() {
        add_hostgroup(
            import,
            &id.to_string(),
            destination,
            defaults.client_limit.min(*connections),
        );
        if (&destination.hosts, &destination.port)
            != (&hostgroups[0].0.hosts, &hostgroups[0].0.port)
        {
            let text = "a login needs its database in the user's default_hostgroup, which is 0; change it for the users of these servers";
            import.report(NeedsDecision, &format!("hostgroup {id}"), text);
        }
    }
}

/// Where an entry leads, or why it cannot be imported.
fn destination(
    import: &mut Import,
    name: &str,
    settings: &mut Settings,
    defaults: &PoolDefaults,
) -> Result<Destination, String> {
    if let Some(real) = settings.remove("dbname").filter(|real| real != name) {
        return Err(format!(
            "it is another name for {real}, and clients must use a database's own name"
        ));
    }
    let hosts = settings.remove("host").unwrap_or_default();
    let hosts: BTreeSet<_> = hosts
        .split(',')
        .map(|host| host.trim().to_owned())
        .collect();
    if hosts
        .iter()
        .any(|host| host.is_empty() || host.starts_with(['/', '@']))
    {
        return Err("it is reached by a Unix socket; give a host that all nodes reach".into());
    }
    settings.remove("password");
    if let Some(user) = settings.remove("user") {
        import.report(
            NeedsDecision,
            &format!("[databases] {name}"),
            format!("clients reach the server as themselves, not as {user}"),
        );
    }
    settings.retain(|key, value| {
        (key.as_str(), value.as_str()) != ("load_balance_hosts", "round-robin")
    });
    let mode = settings
        .remove("pool_mode")
        .unwrap_or_else(|| defaults.mode.clone());
    if mode == "statement" {
        import.report(
            Changed,
            "pool_mode",
            "statement becomes transaction: transactions of several statements are allowed",
        );
    }
    Ok(Destination {
        hosts,
        port: settings.remove("port").unwrap_or_else(|| "5432".into()),
        connect_query: settings.remove("connect_query").unwrap_or_default(),
        multiplex: matches!(mode.as_str(), "transaction" | "statement"),
    })
}

/// The most that PgBouncer opens for an entry: it has a pool for each user. A limit of 0 is none.
fn connections(settings: &mut Settings, defaults: &PoolDefaults, users: usize) -> u64 {
    let pools = number(settings, "pool_size")
        .unwrap_or(defaults.size)
        .saturating_mul(users.max(1) as u64);
    let limit = number(settings, "max_db_connections").unwrap_or(defaults.database_limit);
    [pools, limit]
        .into_iter()
        .filter(|limit| *limit > 0)
        .fold(defaults.client_limit, u64::min)
}

/// Takes a setting that is a number.
fn number(settings: &mut Settings, name: &str) -> Option<u64> {
    let number = settings.get(name)?.parse().ok()?;
    settings.remove(name);
    Some(number)
}

/// A database without a hostgroup is refused, as PgBouncer refuses one that it does not list.
fn add_rules(import: &mut Import, mut rules: Vec<(&str, Option<usize>)>) {
    if rules.is_empty() {
        return;
    }
    let fallback = rules
        .iter()
        .position(|(name, _)| *name == FALLBACK)
        .map_or((FALLBACK, None), |at| rules.remove(at));
    for ((database, hostgroup), number) in rules.into_iter().chain([fallback]).zip(1..) {
        let (id, hostgroup) = (
            (number * 10).to_string(),
            hostgroup.map(|id| id.to_string()),
        );
        let mut columns = vec![("rule_id", id.as_str()), ("active", "1"), ("apply", "1")];
        columns.extend((database != FALLBACK).then_some(("database", database)));
        columns.push(
            hostgroup
                .as_deref()
                .map_or(("error_msg", "no such database"), |id| {
                    ("destination_hostgroup", id)
                }),
        );
        add_row(import, "pgsql_query_rules", &columns);
    }
}

fn add_hostgroup(import: &mut Import, id: &str, destination: &Destination, connections: u64) {
    let Destination {
        hosts,
        port,
        connect_query,
        multiplex,
    } = destination;
    let limit = connections.to_string();
    for host in hosts {
        let columns = [
            ("hostgroup_id", id),
            ("hostname", host),
            ("port", port),
            ("max_connections", &limit),
            ("use_ssl", "1"),
        ];
        add_row(import, "pgsql_servers", &columns);
    }
    let multiplex = u8::from(*multiplex).to_string();
    add_row(
        import,
        "pgsql_hostgroup_attributes",
        &[
            ("hostgroup_id", id),
            ("init_connect", connect_query),
            ("multiplex", &multiplex),
        ],
    );
    import.report(
        Changed,
        &format!("hostgroup {id}"),
        format!("its pools share one limit: {limit} connections from each node to each server"),
    );
}
