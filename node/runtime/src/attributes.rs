//! Parses `*_hostgroup_attributes`. Variables supply the values for hostgroups without a row.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{ConnectionSetup, HostgroupAttributes, HostgroupId, Hostgroups, Protocol};
use quorumsql_store::command::TableRows;
use quorumsql_topology::proof::VOUCHED_REPLICAS;
use quorumsql_wire::sql::{
    Effects, ScanOptions, SessionChange, SettingValue, StatementClass, StatementFacts,
    optional_setting, scan_mysql, scan_pgsql,
};
use serde::de::DeserializeOwned;

use super::choice;
use crate::row::{Row, each};
use crate::variable_map::Prefixed;

const SETTINGS: &str = "hostgroup_settings";
const DEFAULTS: &str = "servers_defaults";
const OBJECT: &str = "must be a JSON object";
/// The most entries of `vouched_replicas`.
const MAX_VOUCHED: usize = 1000;

type JsonObject = BTreeMap<String, serde_json::Value>;

pub(super) type AttributeRows = BTreeMap<HostgroupId, AttributeRow>;

/// A row of `*_hostgroup_attributes`. A field is `None` if the row's JSON lacks the key.
#[derive(Clone, Debug)]
pub(super) struct AttributeRow {
    pub(super) max_online_servers: usize,
    pub(super) lag_when_null: Option<u32>,
    /// `max_connections_scope` is `cluster`.
    pub(super) shares_connections: bool,
    pub(super) servers_defaults: ServerDefaults,
    /// `None` if the variable `*-init_connect` applies.
    init_connect: Option<ConnectionSetup>,
    ignored: Vec<String>,
    handle_warnings: Option<u32>,
    /// The attributes before the variables are applied.
    plain: HostgroupAttributes,
}

/// The column `servers_defaults`. These values apply to a server that is in the hostgroup because
/// of its role and has no row there.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ServerDefaults {
    pub(super) weight: Option<u32>,
    pub(super) max_connections: Option<u32>,
    /// Can only add TLS: `false` does not override a server's `use_ssl`.
    pub(super) use_ssl: bool,
}

/// Parses the table, and adds settings that have no effect to `warnings`.
pub(super) fn parse(
    table: &TableRows,
    protocol: Protocol,
    warnings: &mut Vec<String>,
) -> Result<AttributeRows, String> {
    let rows = each(table, |row| {
        if row.number::<i8>("autocommit")? != -1 {
            warnings.push(row.error(
                "autocommit",
                "is reserved and has no effect, as in ProxySQL",
            ));
        }
        let keys = [
            ("default_query_timeout", 1_000..=1_728_000_000),
            ("handle_warnings", 0..=1),
            ("monitor_slave_lag_when_null", 0..=604_800),
            ("slow_start_ms", 0..=3_600_000),
            ("latency_window_us", 0..=10_000_000),
        ];
        let mut settings = json(&row, SETTINGS, OBJECT)?;
        let [timeout, handle_warnings, lag_when_null, times @ ..] =
            numbers(&row, SETTINGS, &mut settings, keys)?;
        let keys = [
            ("min_pool_size", 0..=1_000_000),
            ("reserve_pool_size", 0..=1_000_000),
            ("reserve_pool_timeout_ms", 0..=3_600_000),
        ];
        let [min_pool_size, reserve_pool_size, reserve_timeout] =
            numbers(&row, SETTINGS, &mut settings, keys)?;
        let default = HostgroupAttributes::default();
        let choice =
            choice::parse(&mut settings, times).map_err(|why| row.error(SETTINGS, &why))?;
        let shares_connections = match settings.remove("max_connections_scope") {
            None => false,
            Some(scope) if scope == "node" || scope == "cluster" => scope == "cluster",
            Some(_) => {
                let why = r#"key max_connections_scope must be "node" or "cluster""#;
                return Err(row.error(SETTINGS, why));
            }
        };
        let emulates_distance = match settings.remove("vector_mode") {
            None => false,
            Some(mode) if mode == "off" => false,
            Some(mode) if mode == "emulate" && protocol == Protocol::Mysql => true,
            Some(_) => {
                let why = r#"key vector_mode must be "off", or for MySQL "emulate""#;
                return Err(row.error(SETTINGS, why));
            }
        };
        let vouched_replicas = vouched_replicas(&row, &mut settings)?;
        warnings.extend(unknown_keys(&row, SETTINGS, &settings));
        let keys = [
            ("weight", 0..=10_000_000),
            ("max_connections", 0..=u32::MAX),
            ("use_ssl", 0..=1),
        ];
        let mut defaults = json(&row, DEFAULTS, OBJECT)?;
        let [weight, max_connections, use_ssl] = numbers(&row, DEFAULTS, &mut defaults, keys)?;
        warnings.extend(unknown_keys(&row, DEFAULTS, &defaults));
        let attributes = AttributeRow {
            max_online_servers: row.number("max_num_online_servers")?,
            lag_when_null,
            shares_connections,
            servers_defaults: ServerDefaults {
                weight,
                max_connections,
                use_ssl: use_ssl == Some(1),
            },
            init_connect: init_connect(&row.text("init_connect")?, protocol)
                .map_err(|why| row.error("init_connect", why))?,
            ignored: ignored(&row, protocol, warnings)?,
            handle_warnings,
            plain: HostgroupAttributes {
                multiplex: row.flag("multiplex")?,
                free_connections_pct: Some(row.number("free_connections_pct")?),
                warming: row.flag("connection_warming")?,
                connections_per_second: row.number("throttle_connections_per_sec")?,
                query_timeout: timeout.map(|millis| Duration::from_millis(millis.into())),
                emulates_distance,
                choice,
                vouched_replicas,
                min_pool_size: min_pool_size.unwrap_or(0),
                reserve_pool_size: reserve_pool_size.unwrap_or(0),
                reserve_pool_timeout: reserve_timeout
                    .map_or(default.reserve_pool_timeout, |millis| {
                        Duration::from_millis(millis.into())
                    }),
                ..default
            },
        };
        Ok((HostgroupId(row.number("hostgroup_id")?), attributes))
    })?;
    Ok(rows.into_iter().collect())
}

/// Removes `vouched_replicas` from `settings` and parses the list.
fn vouched_replicas(row: &Row<'_>, settings: &mut JsonObject) -> Result<Vec<String>, String> {
    let has_port = |server: &String| {
        server
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    match settings
        .remove(VOUCHED_REPLICAS)
        .map(serde_json::from_value::<Vec<String>>)
    {
        None => Ok(Vec::new()),
        Some(Ok(list)) if list.len() <= MAX_VOUCHED && list.iter().all(has_port) => Ok(list),
        Some(_) => {
            let form = r#"such as ["db2:3306"]"#;
            let why =
                format!("key {VOUCHED_REPLICAS} must list up to {MAX_VOUCHED} servers, {form}");
            Err(row.error(SETTINGS, &why))
        }
    }
}

/// Combines the rows with the variables. A row's value wins.
pub(super) fn resolve(rows: &AttributeRows, from: &Prefixed<'_>, protocol: Protocol) -> Hostgroups {
    // LOAD has already refused an invalid `init_connect`.
    let common =
        init_connect(from.text("init_connect").unwrap_or_default(), protocol).unwrap_or_default();
    let default = HostgroupAttributes::default();
    let others = HostgroupAttributes {
        setup: common.clone().map(Arc::new),
        multiplex: from.flag("multiplexing", default.multiplex),
        warming: from.flag("connection_warming", default.warming),
        connections_per_second: from.number(
            "throttle_connections_per_sec_to_hostgroup",
            default.connections_per_second,
        ),
        handle_warnings: from.flag("handle_warnings", default.handle_warnings),
        choice: choice::with_variables(None, from),
        ..default
    };
    let of_row = |row: &AttributeRow| {
        let init_connect = row
            .init_connect
            .as_ref()
            .or(common.as_ref())
            .cloned()
            .unwrap_or_default();
        let setup = ConnectionSetup {
            ignored: row.ignored.clone(),
            ..init_connect
        };
        HostgroupAttributes {
            setup: (setup != ConnectionSetup::default()).then(|| Arc::new(setup)),
            multiplex: row.plain.multiplex && others.multiplex,
            handle_warnings: row
                .handle_warnings
                .map_or(others.handle_warnings, |on| on == 1),
            choice: choice::with_variables(row.plain.choice.as_ref(), from),
            ..row.plain.clone()
        }
    };
    Hostgroups {
        rows: rows
            .iter()
            .map(|(hostgroup, row)| (*hostgroup, Arc::new(of_row(row))))
            .collect(),
        others: Arc::new(others),
    }
}

/// Parses an `init_connect`; `None` if it is empty.
pub(super) fn init_connect(
    sql: &str,
    protocol: Protocol,
) -> Result<Option<ConnectionSetup>, &'static str> {
    let mut setup = ConnectionSetup {
        statements: sql.trim().to_owned(),
        ..ConnectionSetup::default()
    };
    let mut facts = StatementFacts::new();
    match protocol {
        Protocol::Mysql => scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts),
        Protocol::Pgsql => scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts),
    }
    if facts.effects.contains(Effects::TEMP_TABLE) {
        return Err("must not create temporary objects: clients would share them");
    }
    let capitals = sql.to_ascii_uppercase();
    let mut words = capitals.split(|sign: char| !sign.is_ascii_alphanumeric() && sign != '_');
    if words.any(|word| word == "SQL_MODE")
        && words.any(|word| {
            matches!(
                word,
                "NO_BACKSLASH_ESCAPES" | "ANSI_QUOTES" | "ANSI" | "ORACLE"
            )
        })
    {
        return Err(
            "must not change how quotes are read (NO_BACKSLASH_ESCAPES, ANSI_QUOTES): clients must set such modes themselves",
        );
    }
    if protocol == Protocol::Pgsql {
        for change in facts.changes {
            match change {
                SessionChange::Set(name, SettingValue::Text(value))
                    if name != "client_encoding" =>
                {
                    setup.parameters.push((name, value))
                }
                _ => {
                    return Err(
                        "may only set parameters to constants, and not client_encoding: others cannot be restored after a client has changed them",
                    );
                }
            }
        }
        if facts.class == StatementClass::Set {
            setup.statements.clear();
        }
    }
    Ok((setup != ConnectionSetup::default()).then_some(setup))
}

/// Parses `ignore_session_variables` into the variable names that sessions use.
fn ignored(
    row: &Row<'_>,
    protocol: Protocol,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, String> {
    const COLUMN: &str = "ignore_session_variables";
    let mut ignored = Vec::new();
    for name in json::<Vec<String>>(row, COLUMN, "must be a JSON array of names")?
        .iter()
        .map(|name| name.to_ascii_lowercase())
    {
        let known = match protocol {
            Protocol::Mysql => optional_setting(&name),
            Protocol::Pgsql => Some(name.as_str()).filter(|name| {
                !matches!(
                    *name,
                    "client_encoding" | "role" | "standard_conforming_strings"
                )
            }),
        };
        match known {
            Some(known) => ignored.push(known.to_owned()),
            None => warnings.push(
                row.error(COLUMN, &format!("has no effect on `{name}`: it is not carried between connections, or statements depend on it")),
            ),
        }
    }
    Ok(ignored)
}

/// Removes `keys` from a column's JSON object, and checks each value against its range.
fn numbers<const N: usize>(
    row: &Row<'_>,
    column: &str,
    object: &mut JsonObject,
    keys: [(&str, RangeInclusive<u32>); N],
) -> Result<[Option<u32>; N], String> {
    let mut numbers = [None; N];
    for ((key, range), number) in keys.into_iter().zip(&mut numbers) {
        let Some(value) = object.remove(key) else {
            continue;
        };
        *number = value
            .as_u64()
            .and_then(|value| value.try_into().ok())
            .filter(|value| range.contains(value));
        if number.is_none() {
            return Err(row.error(
                column,
                &format!(
                    "key {key} must be an integer from {} to {}",
                    range.start(),
                    range.end()
                ),
            ));
        }
    }
    Ok(numbers)
}

fn unknown_keys(row: &Row<'_>, column: &str, left: &JsonObject) -> Vec<String> {
    let warning = |key| row.error(column, &format!("key {key} is unknown and has no effect"));
    left.keys().map(warning).collect()
}

fn json<T: DeserializeOwned + Default>(
    row: &Row<'_>,
    column: &str,
    expected: &str,
) -> Result<T, String> {
    let text = row.text(column)?;
    if text.is_empty() {
        Ok(T::default())
    } else {
        serde_json::from_str(&text).map_err(|_| row.error(column, expected))
    }
}
