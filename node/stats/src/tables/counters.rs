//! Totals of this node: global counters, memory, log messages.

use quorumsql_host::telemetry;
use rusqlite::types::Value;

use super::{RowsResult, TableReading, TableTemplate};
use crate::figures::Figure;
use crate::spelling::spell;
use crate::unix_seconds;

const FIGURES: &str =
    "Variable_Name VARCHAR NOT NULL PRIMARY KEY , Variable_Value VARCHAR NOT NULL";

pub(super) static TABLES: &[TableTemplate] = &[
    TableTemplate::new("global_variables", variables, "variable_name VARCHAR NOT NULL PRIMARY KEY , variable_value VARCHAR NOT NULL"),
    TableTemplate::new("stats_{mysql|pgsql}_global", global, FIGURES),
    TableTemplate::new("stats_memory_metrics", memory, FIGURES),
    TableTemplate::new(
        "stats_proxysql_message_metrics",
        messages,
        "message_id VARCHAR NOT NULL , filename VARCHAR NOT NULL , line INT NOT NULL , func VARCHAR NOT NULL , count_star \
        INTEGER NOT NULL , first_seen INTEGER NOT NULL , last_seen INTEGER NOT NULL , PRIMARY KEY (filename, line, func)",
    )
    .with_twin(),
];

/// The variables that client libraries and exporters read with a stats account.
fn variables(read: &mut TableReading<'_>) -> RowsResult {
    let version = read
        .of
        .consensus
        .schema()
        .variable("admin-version")
        .map(|variable| variable.default);
    Ok(vec![
        row!["admin-version", version],
        row!["mysql-max_allowed_packet", "4194304"],
    ])
}

fn global(read: &mut TableReading<'_>) -> RowsResult {
    let sql = "SELECT runtime_revision FROM main.module_state WHERE module = ?1";
    let module = spell("{MYSQL|PGSQL} SERVERS", read.protocol);
    let revision: i64 = read.state.query_row(sql, [module], |row| row.get(0))?;
    let counted = read
        .wait(read.of.global(read.protocol))
        .into_iter()
        .map(figure_row);
    Ok([
        figure_row(read.of.uptime()),
        row!["Servers_table_version", revision],
    ]
    .into_iter()
    .chain(counted)
    .collect())
}

fn memory(read: &mut TableReading<'_>) -> RowsResult {
    Ok(read
        .wait(read.of.memory())
        .into_iter()
        .map(figure_row)
        .collect())
}

fn figure_row(figure: Figure) -> Vec<Value> {
    if figure.name.ends_with("_paused") {
        row![figure.name, (figure.value > 0).to_string()]
    } else {
        row![figure.name, figure.value]
    }
}

/// Messages have no numbers here: `message_id` is the level, and `func` the module.
fn messages(read: &mut TableReading<'_>) -> RowsResult {
    let mut sites = telemetry::SITES.lock();
    let mut rows = Vec::new();
    for (&(file, line, module), site) in sites.iter_mut() {
        let Some((count, first, last)) = site
            .since_reset
            .take_if(|_| read.resets)
            .or(site.since_reset)
        else {
            continue;
        };
        rows.push(row![
            site.level.as_str(),
            file,
            line,
            module,
            count,
            unix_seconds(first),
            unix_seconds(last)
        ]);
    }
    Ok(rows)
}
