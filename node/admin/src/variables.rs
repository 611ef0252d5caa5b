//! The values of variables: replicated rows, this node's overrides and own values, and the MySQL session variables that
//! drivers ask for.

use std::collections::BTreeMap;

use quorumsql_sql::engine::EngineError;
use quorumsql_store::tables::{ADMIN_VERSION, Schema};
use rusqlite::Connection;

use super::context::Context;

/// The layer from which values are read. Overrides apply to both layers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Layered {
    /// `global_variables`, including values that are set but not loaded yet.
    Memory,
    /// Committed RUNTIME.
    Runtime,
}

/// All variables with the values that apply on this node.
pub(crate) fn effective(
    context: &Context,
    connection: &Connection,
    layer: Layered,
) -> Result<BTreeMap<String, String>, EngineError> {
    let mut values = rows(connection, "base_runtime_global_variables")?;
    if layer == Layered::Memory {
        // LOAD keeps the value of a variable whose row was deleted.
        values.extend(rows(connection, "global_variables")?);
    }
    let node_id = i64::try_from(context.consensus.identity().node_id).unwrap_or(i64::MAX);
    values.extend(pairs(
        connection,
        "SELECT name, value FROM main.node_overrides WHERE node_id = ?1",
        node_id,
    )?);
    values.extend(context.facts.variables());
    Ok(values)
}

/// Maps each variable whose MEMORY value differs from RUNTIME to the value in force.
pub(crate) fn staged(connection: &Connection) -> Result<BTreeMap<String, String>, EngineError> {
    let memory = rows(connection, "global_variables")?;
    let mut runtime = rows(connection, "base_runtime_global_variables")?;
    runtime.retain(|name, value| memory.get(name).is_some_and(|staged| staged != value));
    Ok(runtime)
}

fn rows(connection: &Connection, table: &str) -> Result<BTreeMap<String, String>, EngineError> {
    pairs(
        connection,
        &format!("SELECT variable_name, variable_value FROM main.{table} WHERE ?1 = ?1"),
        0,
    )
}

fn pairs(
    connection: &Connection,
    sql: &str,
    node_id: i64,
) -> Result<BTreeMap<String, String>, EngineError> {
    let mut statement = connection.prepare(sql)?;
    let rows = statement.query_map([node_id], |row| {
        Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?))
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// The value in force, else the default of variables.tsv.
pub(crate) fn value_or_default<'a>(values: &'a BTreeMap<String, String>, name: &str) -> &'a str {
    values
        .get(name)
        .map(String::as_str)
        .or_else(|| {
            Schema::newest()
                .variable(name)
                .map(|variable| variable.default)
        })
        .unwrap_or("")
}

/// The variable that `PROXYSQL READONLY` sets.
pub(crate) const READ_ONLY: &str = "admin-read_only";

pub(crate) fn is_read_only(values: &BTreeMap<String, String>) -> bool {
    is_on(values, READ_ONLY)
}

/// Whether a boolean variable is on. A missing variable counts as off.
pub(crate) fn is_on(values: &BTreeMap<String, String>, name: &str) -> bool {
    values
        .get(name)
        .is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"))
}

/// Reads a variable that holds milliseconds.
pub(crate) fn milliseconds(values: &BTreeMap<String, String>, name: &str) -> std::time::Duration {
    std::time::Duration::from_millis(
        value_or_default(values, name)
            .trim()
            .parse()
            .unwrap_or(5_000),
    )
}

/// The warning for setting a variable that the bootstrap file decides, so that the stored value has no effect.
pub(crate) fn decided_by_the_bootstrap_file(name: &str) -> Option<String> {
    let key = match name {
        "mysql-threads" | "pgsql-threads" => "node.threads",
        "admin-mysql_ifaces" | "admin-mysql_requires_tls" => "listen.admin_mysql",
        "admin-pgsql_ifaces" => "listen.admin_pgsql",
        _ => return None,
    };
    Some(format!(
        "{name} shows {key} of each node's configuration file: the value is stored and has no effect"
    ))
}

/// The session variables of MySQL and MariaDB that drivers ask for, with fixed answers.
const CLIENT_VARIABLES: [(&str, &str); 49] = [
    ("auto_increment_increment", "1"),
    ("autocommit", "1"),
    ("character_set_client", "utf8"),
    ("character_set_connection", "utf8"),
    ("character_set_database", "utf8"),
    ("character_set_results", "utf8"),
    ("character_set_server", "utf8"),
    ("collation_connection", "utf8_general_ci"),
    ("collation_database", "utf8_general_ci"),
    ("collation_server", "utf8_general_ci"),
    ("default_storage_engine", "SQLite"),
    ("foreign_key_checks", "1"),
    ("have_query_cache", "NO"),
    ("hostname", ""),
    ("init_connect", ""),
    ("innodb_read_only", "0"),
    ("innodb_version", ""),
    ("interactive_timeout", "28800"),
    ("license", ""),
    ("lower_case_file_system", "OFF"),
    ("lower_case_table_names", ""),
    ("max_connections", "1024"),
    ("net_buffer_length", "16384"),
    ("net_read_timeout", "30"),
    ("net_write_timeout", "60"),
    ("performance_schema", "0"),
    ("port", "6032"),
    ("protocol_version", "10"),
    ("query_cache_size", "0"),
    ("query_cache_type", "OFF"),
    ("server_id", "0"),
    ("session_track_gtids", "OFF"),
    ("skip_networking", "0"),
    ("socket", ""),
    ("sql_auto_is_null", "0"),
    // Connector/J and Connector/Python escape strings by this value, not by the status flag.
    (
        "sql_mode",
        "NO_BACKSLASH_ESCAPES,STRICT_TRANS_TABLES,NO_ENGINE_SUBSTITUTION",
    ),
    ("sql_select_limit", "18446744073709551615"),
    ("ssl_ca", ""),
    ("super_read_only", "0"),
    ("system_time_zone", "UTC"),
    ("time_zone", "SYSTEM"),
    ("timestamp", "0"),
    ("transaction_isolation", "READ-COMMITTED"),
    ("transaction_read_only", "0"),
    ("tx_isolation", "READ-COMMITTED"),
    ("tx_read_only", "0"),
    ("unique_checks", "1"),
    ("version_compile_os", "Linux"),
    ("wait_timeout", "28800"),
];

/// Names with a value in [`client_variable`].
pub(crate) fn client_variable_names() -> impl Iterator<Item = &'static str> {
    CLIENT_VARIABLES.iter().map(|(name, _)| *name).chain([
        "max_allowed_packet",
        "read_only",
        "version",
        "version_comment",
    ])
}

/// The answer to `@@name` for names that no module has.
pub(crate) fn client_variable(
    context: &Context,
    values: &BTreeMap<String, String>,
    name: &str,
) -> Option<String> {
    match name {
        "max_allowed_packet" => {
            Some(value_or_default(values, "mysql-max_allowed_packet").to_owned())
        }
        "read_only" => Some(u8::from(is_read_only(values)).to_string()),
        "version" => Some(ADMIN_VERSION.to_owned()),
        "version_comment" => Some(format!(
            "(ProxySQL Admin Module) quorumsql {}",
            context.facts.build()
        )),
        _ => CLIENT_VARIABLES
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, value)| (*value).to_owned()),
    }
}

/// Strips `@@` and a scope such as `global.` from a name, and converts to lower case.
pub(crate) fn plain_name(name: &str) -> String {
    let name = name.trim_start_matches('@').to_ascii_lowercase();
    ["global.", "session.", "local."]
        .iter()
        .find_map(|scope| name.strip_prefix(scope).map(str::to_owned))
        .unwrap_or(name)
}
