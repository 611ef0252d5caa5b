//! Imports from ProxySQL, whose tables have the same names as quorumsql's. [`mod@file`],
//! [`database`] and [`live`] read the tables unchanged; this file decides which parts are imported.

pub mod database;
pub mod file;
pub mod live;
mod losses;
#[cfg(test)]
mod tests;
mod unknown;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use quorumsql_store::tables::{Schema, TableDescription};

use super::FindingClass::{Changed, Ignored, NeedsDecision, NotSupported};
use super::{Import, ImportError};
use crate::{Document, MEMBERS, Row, VARIABLES, is_loadable_variable, is_node_variable};

/// ProxySQL's defaults that differ from quorumsql's: the table of the affected servers, the
/// variable and the value.
const OTHER_DEFAULTS: [(&str, &str, &str); 3] = [
    ("mysql_servers", "mysql-server_version", "8.0.11"),
    ("mysql_servers", "mysql-connection_max_age_ms", "0"),
    ("pgsql_servers", "pgsql-connection_max_age_ms", "0"),
];

/// Whether a table of ProxySQL holds an operator's configuration. ProxySQL's upgrades leave copies
/// such as `mysql_servers_v144` behind.
fn is_configuration(table: &str) -> bool {
    let is_copy = table
        .rsplit_once("_v")
        .is_some_and(|(_, version)| version.starts_with(|sign: char| sign.is_ascii_digit()));
    let others = [
        "runtime_",
        "stats_",
        "sqlite_",
        "debug_",
        "coredump_",
        "checksums_values",
        "global_settings",
        "mysql_collations",
    ];
    let is_plain = table
        .bytes()
        .all(|sign| sign.is_ascii_alphanumeric() || sign == b'_');
    is_plain && !is_copy && !others.iter().any(|start| table.starts_with(start))
}

/// Builds a document from tables that were read with `SELECT *`.
fn from_tables(mut tables: BTreeMap<String, Vec<Row>>) -> Result<Document, ImportError> {
    if !tables.contains_key("mysql_servers") {
        return Err(ImportError::NotProxysql);
    }
    let rows = tables.remove(VARIABLES).unwrap_or_default();
    let variables = rows
        .iter()
        .map(|row| {
            (
                text(row, "variable_name").to_owned(),
                text(row, "variable_value").to_owned(),
            )
        })
        .collect();
    Ok(Document { tables, variables })
}

/// The value of a column; empty if there is none.
fn text<'a>(row: &'a Row, column: &str) -> &'a str {
    row.get(column)
        .and_then(Option::as_deref)
        .unwrap_or_default()
}

/// Keeps the tables, columns and variables that quorumsql has, and reports the others.
pub fn adapt(mut import: Import) -> Import {
    let Document { tables, variables } = mem::take(&mut import.document);
    for (name, mut rows) in tables.into_iter().filter(|(_, rows)| !rows.is_empty()) {
        if name == MEMBERS {
            let hosts: Vec<_> = rows.iter().map(|row| text(row, "hostname")).collect();
            import.report(
                Ignored,
                &name,
                format!(
                    "nodes become members by `quorumsql join`; the source lists {}",
                    hosts.join(", ")
                ),
            );
        } else if let Some(table) = Schema::newest().table(&name) {
            adapt_columns(&mut import, table, &mut rows);
            import.document.tables.insert(table.name.to_owned(), rows);
        } else {
            import.report(
                NotSupported,
                &name,
                format!("no such table here; its {} rows are left out", rows.len()),
            );
        }
    }
    for (name, value) in variables {
        adapt_variable(&mut import, &name, value);
    }
    import.finish()
}

fn adapt_columns(import: &mut Import, table: &TableDescription, rows: &mut [Row]) {
    let mut unknown = BTreeSet::new();
    for row in rows {
        // Before ProxySQL 2.1, `timeout_ms` was called `interval_ms`.
        if table.name == "restapi_routes" {
            rename(row, "interval_ms", "timeout_ms");
        }
        // These columns are the source's findings about a target, and not configuration.
        if table.name == "mcp_target_profiles" {
            row.retain(|name, _| name != "effective" && name != "skip_reason");
        }
        row.retain(|name, cell| match table.column(name) {
            Some(column) => cell.is_some() || !column.clause.contains("NOT NULL"),
            None => {
                unknown.insert(name.clone());
                false
            }
        });
    }
    for column in unknown {
        import.report(
            NotSupported,
            &format!("{}.{column}", table.name),
            "no such column here",
        );
    }
}

fn rename(row: &mut Row, from: &str, to: &str) {
    let given = row
        .keys()
        .find(|name| name.eq_ignore_ascii_case(from))
        .cloned();
    if let Some(cell) = given.and_then(|given| row.remove(&given)) {
        row.entry(to.to_owned()).or_insert(cell);
    }
}

fn adapt_variable(import: &mut Import, name: &str, value: String) {
    if name.starts_with("admin-cluster_") || name.starts_with("admin-checksum_") {
        import.report(
            Ignored,
            "admin-cluster_*, admin-checksum_*",
            "the nodes share one log and need no synchronisation",
        );
    } else if is_node_variable(name) {
        import.report(
            Ignored,
            name,
            format!("each node has its own, see its configuration file; the source has '{value}'"),
        );
    } else if !is_loadable_variable(name) {
        unknown::report(import, name, &value);
    } else if name == "admin-admin_credentials" && value == "admin:admin" {
        import.report(
            Ignored,
            name,
            "the source has the well-known default; the cluster keeps its accounts",
        );
    } else if name.ends_with("-query_processor_regex") && value == "3" {
        import.set(name, "1".into());
        import.report(
            Changed,
            name,
            "3, for PCRE2, becomes 1, which reads the same expressions",
        );
    } else {
        // ProxySQL prints `(null)` for a text that is not set.
        import.set(
            name,
            if value == "(null)" {
                String::new()
            } else {
                value
            },
        );
    }
}

/// Runs [`adapt`], and adds the precautions for a configuration that comes from another machine and
/// goes straight to RUNTIME.
pub fn migrate(import: Import) -> Import {
    let mut import = adapt(import);
    let mut tables = mem::take(&mut import.document.tables);
    for (name, rows) in &mut tables {
        match name.as_str() {
            "scheduler" | "restapi_routes" if rows.iter().any(|row| text(row, "active") != "0") => {
                rows.iter_mut()
                    .for_each(|row| drop(row.insert("active".into(), Some("0".into()))));
                import.report(
                    NeedsDecision,
                    name,
                    "imported with active=0, because its rows start programs",
                );
            }
            "mcp_query_rules" if rows.iter().any(|row| !text(row, "username").is_empty()) => {
                rows.iter_mut()
                    .for_each(|row| rename(row, "username", "db_username"));
                import.report(
                    Changed,
                    name,
                    "username is imported as db_username: there it names the database account, here the MCP user",
                );
            }
            "mysql_users" | "pgsql_users" => {
                *rows = join_users(mem::take(rows));
                unknown::report_attributes(&mut import, name, rows);
            }
            "mysql_servers" | "pgsql_servers" => migrate_servers(&mut import, name, rows),
            _ => {}
        }
    }
    import.document.tables = tables;
    for (name, value) in import.document.variables.clone() {
        if let Some(explanation) = caution(&name, &value) {
            import.report(NeedsDecision, &name, explanation);
        }
    }
    losses::report(&mut import);
    import.finish()
}

/// [`migrate`] for `proxysql.cnf`. Unlike the other sources, the file omits variables that have
/// ProxySQL's default.
pub fn migrate_file(import: Import) -> Import {
    let is_unset = |name: &str| !import.document.variables.contains_key(name);
    let unset: Vec<_> = OTHER_DEFAULTS
        .iter()
        .filter(|(_, name, _)| is_unset(name))
        .collect();
    let mut import = migrate(import);
    for (servers, name, value) in unset {
        if import.document.tables.contains_key(*servers) {
            let caution = caution(name, value).unwrap_or_default();
            let explanation =
                format!("gets ProxySQL's default, {value}, unless you skip it: {caution}");
            import.set(name, (*value).to_owned());
            import.report(Changed, name, explanation);
        }
    }
    import.finish()
}

/// A warning for the operator before the variable `name` gets `value`.
pub(super) fn caution(name: &str, value: &str) -> Option<&'static str> {
    Some(match name {
        "admin-admin_credentials" => "replaces the cluster's admin accounts, yours included",
        "mcp-enabled" if value == "true" => {
            "MCP listens on each node's `[listen] mcp`, which is a loopback address by default"
        }
        "mysql-server_version" if !value.is_empty() => {
            "clients are told this version instead of that of the servers"
        }
        "mysql-connection_max_age_ms" | "pgsql-connection_max_age_ms" if value == "0" => {
            "with 0, pooled connections never notice changed rights; the default here is safer"
        }
        _ if name.contains("-ssl_") && value.starts_with('/') => {
            "the path must exist on every node"
        }
        _ => return None,
    })
}

fn migrate_servers(import: &mut Import, table: &str, rows: &mut [Row]) {
    for row in rows {
        let server = format!("{}:{}", text(row, "hostname"), text(row, "port"));
        if text(row, "status").starts_with("SHUNNED") {
            row.insert("status".into(), Some("ONLINE".into()));
            import.report(
                Changed,
                table,
                format!("{server} was SHUNNED and is imported as ONLINE: each node judges it anew"),
            );
        }
        if text(row, "comment").contains("_retry_") {
            import.report(
                NeedsDecision,
                table,
                "comments hold the state of pxc_scheduler_handler; see `ctl import pxc-handler`",
            );
        }
    }
}

/// Merges a user's frontend and backend rows if they agree otherwise. ProxySQL's RUNTIME, and any
/// layer saved from it, has both rows for each user.
fn join_users(rows: Vec<Row>) -> Vec<Row> {
    let mut sides = BTreeMap::<Row, [bool; 2]>::new();
    for mut row in rows {
        let [frontend, backend] = ["frontend", "backend"]
            .map(|side| !matches!(row.remove(side).flatten().as_deref(), Some("0" | "false")));
        let joined = sides.entry(row).or_default();
        *joined = [joined[0] || frontend, joined[1] || backend];
    }
    let with_sides = |(mut row, sides): (Row, [bool; 2])| {
        let missing = ["frontend", "backend"]
            .into_iter()
            .zip(sides)
            .filter(|(_, present)| !present);
        row.extend(missing.map(|(side, _)| (side.to_owned(), Some("0".to_owned()))));
        row
    };
    let mut rows: Vec<Row> = sides.into_iter().map(with_sides).collect();
    rows.sort_by(|a, b| text(a, "username").cmp(text(b, "username")));
    rows
}
