//! `[databases]`: one hostgroup for each way of reaching servers, and one row of `pgsql_databases`
//! for each name.

use std::collections::{BTreeSet, HashMap};

use serde_json::json;

use super::add_row;
use super::ini::{Ini, Settings};
use super::users::ServerAccounts;
use crate::import::FindingClass::{Changed, NeedsDecision};
use crate::import::Import;

/// The entry for all databases that have none.
const FALLBACK: &str = "*";

/// What the databases of one hostgroup agree in.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Destination {
    hosts: BTreeSet<String>,
    port: String,
    connect_query: String,
    multiplex: bool,
    minimum: u64,
}

/// The most connections that PgBouncer opens, without and with its reserve.
#[derive(Default)]
struct Limits {
    usual: u64,
    with_reserve: u64,
}

/// What `[pgbouncer]` says for databases that do not say it themselves.
struct PoolDefaults {
    mode: String,
    size: u64,
    minimum: u64,
    reserve: u64,
    reserve_timeout_ms: Option<u64>,
    database_limit: u64,
    client_limit: u64,
}

impl PoolDefaults {
    fn take(settings: &mut Settings) -> Self {
        let timeout = settings
            .remove("reserve_pool_timeout")
            .and_then(|seconds| seconds.parse::<f64>().ok());
        Self {
            mode: settings
                .remove("pool_mode")
                .unwrap_or_else(|| "session".into()),
            size: number(settings, "default_pool_size").unwrap_or(20),
            minimum: number(settings, "min_pool_size").unwrap_or(0),
            reserve: number(settings, "reserve_pool_size").unwrap_or(0),
            reserve_timeout_ms: timeout.map(|seconds| (seconds.min(3600.0) * 1000.0).ceil() as u64),
            database_limit: number(settings, "max_db_connections").unwrap_or(0),
            client_limit: settings
                .get("max_client_conn")
                .and_then(|limit| limit.parse().ok())
                .unwrap_or(100),
        }
    }
}

pub(super) fn convert(import: &mut Import, ini: &mut Ini, users: usize) -> ServerAccounts {
    let defaults = PoolDefaults::take(&mut ini.pgbouncer);
    let mut hostgroups: Vec<(Destination, Limits)> = Vec::new();
    let (mut ids, mut accounts) = (HashMap::new(), ServerAccounts::default());
    for (name, settings) in &mut ini.databases {
        let destination = match destination(import, settings, &defaults) {
            Ok(destination) => destination,
            Err(why) => {
                import.report(
                    NeedsDecision,
                    &format!("[databases] {name}"),
                    format!("left out: {why}"),
                );
                settings.clear();
                refuse_logins(import, name);
                continue;
            }
        };
        let id = *ids.entry(destination.clone()).or_insert_with(|| {
            hostgroups.push((destination, Limits::default()));
            hostgroups.len() - 1
        });
        let (own, sum) = (limits(settings, &defaults, users), &mut hostgroups[id].1);
        sum.usual = defaults.client_limit.min(sum.usual + own.usual);
        sum.with_reserve = defaults
            .client_limit
            .min(sum.with_reserve + own.with_reserve);
        add_database(import, (name, settings), id, &mut accounts);
    }
    if !ini.databases.is_empty() && !ini.databases.contains_key(FALLBACK) {
        refuse_logins(import, FALLBACK);
    }
    if !hostgroups.is_empty() {
        // It takes the place of earlier rules, which would lead to hostgroups that are gone.
        let comment = "pgsql_databases names the hostgroup of each database";
        add_row(
            import,
            "pgsql_query_rules",
            &[
                ("rule_id", "1000000"),
                ("active", "1"),
                ("apply", "1"),
                ("comment", comment),
            ],
        );
    }
    let tls = ini
        .pgbouncer
        .remove("server_tls_sslmode")
        .unwrap_or_else(|| "prefer".into());
    import.set(
        "pgsql-ssl_p2s_mode",
        tls.replace("allow", "prefer").replace('-', "_"),
    );
    for (id, (destination, limits)) in hostgroups.iter().enumerate() {
        add_hostgroup(import, &id.to_string(), destination, limits, &defaults);
    }
    accounts
}

/// Where an entry leads, or why it cannot be imported.
fn destination(
    import: &mut Import,
    settings: &mut Settings,
    defaults: &PoolDefaults,
) -> Result<Destination, &'static str> {
    let hosts = settings.remove("host").unwrap_or_default();
    let hosts: BTreeSet<_> = hosts
        .split(',')
        .map(|host| host.trim().to_owned())
        .collect();
    if hosts
        .iter()
        .any(|host| host.is_empty() || host.starts_with(['/', '@']))
    {
        return Err("it is reached by a Unix socket; give a host that all nodes reach");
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
        minimum: number(settings, "min_pool_size").unwrap_or(defaults.minimum),
    })
}

/// PgBouncer has a pool for each user, or one for a forced user. A limit of 0 is none.
fn limits(settings: &mut Settings, defaults: &PoolDefaults, users: usize) -> Limits {
    let pools = if settings.contains_key("user") {
        1
    } else {
        users.max(1) as u64
    };
    let size = number(settings, "pool_size").unwrap_or(defaults.size);
    // It has the first name since PgBouncer 1.24.
    let reserve = number(settings, "reserve_pool_size").or(number(settings, "reserve_pool"));
    let reserve = reserve.unwrap_or(defaults.reserve);
    let limit = number(settings, "max_db_connections").unwrap_or(defaults.database_limit);
    let most = |each: u64| {
        let limits = [each.saturating_mul(pools), limit].into_iter();
        limits
            .filter(|limit| *limit > 0)
            .fold(defaults.client_limit, u64::min)
    };
    Limits {
        usual: most(size),
        with_reserve: most(if size == 0 { 0 } else { size + reserve }),
    }
}

/// Takes a setting that is a number.
fn number(settings: &mut Settings, name: &str) -> Option<u64> {
    let number = settings.get(name)?.parse().ok()?;
    settings.remove(name);
    Some(number)
}

fn refuse_logins(import: &mut Import, name: &str) {
    add_row(
        import,
        "pgsql_databases",
        &[("name", name), ("active", "0")],
    );
}

fn add_database(
    import: &mut Import,
    (name, settings): (&str, &mut Settings),
    hostgroup: usize,
    accounts: &mut ServerAccounts,
) {
    let [dbname, user, password, auth_user, auth_query, auth_dbname] = [
        "dbname",
        "user",
        "password",
        "auth_user",
        "auth_query",
        "auth_dbname",
    ]
    .map(|key| settings.remove(key).filter(|value| !value.is_empty()));
    if let Some(user) = &user {
        accounts.add_forced(import, user, password);
    }
    auth_user
        .iter()
        .for_each(|user| accounts.add_auth_user(user));
    let optional = [
        ("hostgroup", Some(hostgroup.to_string())),
        ("dbname", dbname.filter(|real| real != name)),
        ("backend_user", user),
        ("auth_user", auth_user),
        ("auth_query", auth_query),
        ("auth_dbname", auth_dbname),
    ];
    let mut columns = vec![("name", name)];
    columns.extend(
        optional
            .iter()
            .filter_map(|(column, value)| Some((*column, value.as_deref()?))),
    );
    add_row(import, "pgsql_databases", &columns);
}

fn add_hostgroup(
    import: &mut Import,
    id: &str,
    destination: &Destination,
    limits: &Limits,
    defaults: &PoolDefaults,
) {
    let Destination {
        hosts,
        port,
        connect_query,
        multiplex,
        minimum,
    } = destination;
    let limit = limits.usual.to_string();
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
    // A timeout of 0 turns PgBouncer's reserve off.
    let reserve = Some(limits.with_reserve - limits.usual)
        .filter(|size| *size > 0 && defaults.reserve_timeout_ms != Some(0));
    let settings = [
        (
            "min_pool_size",
            Some(limits.usual.min(*minimum)).filter(|size| *size > 0),
        ),
        ("reserve_pool_size", reserve),
        (
            "reserve_pool_timeout_ms",
            reserve.and(defaults.reserve_timeout_ms),
        ),
    ];
    let settings: serde_json::Map<_, _> = settings
        .into_iter()
        .filter_map(|(key, value)| Some((key.into(), json!(value?))))
        .collect();
    let settings = (!settings.is_empty()).then(|| json!(settings).to_string());
    let mut columns = vec![
        ("hostgroup_id", id),
        ("init_connect", connect_query),
        ("multiplex", if *multiplex { "1" } else { "0" }),
    ];
    columns.extend(settings.as_deref().map(|json| ("hostgroup_settings", json)));
    add_row(import, "pgsql_hostgroup_attributes", &columns);
    import.report(
        Changed,
        &format!("hostgroup {id}"),
        format!("its pools share one limit: {limit} connections from each node to each server"),
    );
}
