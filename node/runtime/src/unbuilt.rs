//! Tables and columns of features that are not built. The rows are stored and replicated, and LOAD
//! warns that they have no effect.

use quorumsql_store::command::{TableRows, Value};

/// The only unbuilt table whose rows could never mean anything in quorumsql.
pub const MEANINGLESS: &str = "coredump_filters";

/// A part of each unbuilt table's name, and why the table has no effect.
const TABLES: &[(&str, &str)] = &[
    (
        MEANINGLESS,
        "its rows name lines of ProxySQL's source; PROXYSQL COREDUMP writes core files",
    ),
    ("_ldap_mapping", "there are no LDAP logins"),
];

/// Why the table `name` has no effect; `None` if it has an effect.
#[must_use]
pub fn table(name: &str) -> Option<&'static str> {
    let found = TABLES.iter().find(|(part, _)| name.contains(part));
    found.map(|(_, missing)| *missing)
}

/// Why a column can have no effect in this table.
#[must_use]
pub fn meaningless_column(table: &str, column: &str) -> Option<&'static str> {
    match column {
        "compression" if table.ends_with("pgsql_servers") => {
            Some("PostgreSQL's protocol has no compression")
        }
        "gtid_port" => {
            Some("no binlog reader is needed: the monitor's account reads the positions")
        }
        _ => None,
    }
}

/// The warning for a LOAD of an unbuilt table that has rows.
pub(crate) fn warning(table: &TableRows) -> Option<String> {
    let name = &table.table;
    let missing = self::table(name).filter(|_| !table.rows.is_empty())?;
    Some(format!(
        "{name} is stored and has no effect in this version: {missing}"
    ))
}

/// Warns of each meaningless column that some row sets.
pub(crate) fn ignored_values(table: &TableRows) -> Vec<String> {
    let is_used = |column: &str| {
        table
            .columns
            .iter()
            .position(|name| name == column)
            .is_some_and(|at| table.rows.iter().any(|row| row[at] != Value::Integer(0)))
    };
    let reason = |column| Some((column, meaningless_column(&table.table, column)?));
    (["compression", "gtid_port"].into_iter())
        .filter(|column| is_used(column))
        .filter_map(reason)
        .map(|(what, instead)| {
            format!(
                "{}: {what} is stored and has no effect in this version: {instead}",
                table.table
            )
        })
        .collect()
}
