//! The answers to `SHOW CONFIG …`.

use quorumsql_sql::Rows;
use quorumsql_sql::engine::EngineError;
use quorumsql_store::command::Value as RaftValue;
use quorumsql_store::revisions::{self, Baseline, Revision, RowDiff};
use quorumsql_store::tables::Schema;
use rusqlite::Connection;
use rusqlite::types::Value;

use super::audit::utc_time;
use super::context::Context;
use super::parse::ShowConfig;
use super::progress;

/// The columns of a diff: one line for each column of each row that differs.
pub(super) const DIFF_COLUMNS: [&str; 7] = ["module", "table", "op", "key", "column", "old", "new"];

/// The columns of the answer to `command`.
pub(super) fn columns(command: &ShowConfig) -> &'static [&'static str] {
    match command {
        ShowConfig::Modules => &[
            "module",
            "revision",
            "rows_not_loaded",
            "rows_not_saved",
            "edited_by",
            "memory_index",
            "runtime_index",
            "disk_index",
        ],
        ShowConfig::History { .. } => &[
            "revision",
            "time",
            "user",
            "client_addr",
            "node_id",
            "channel",
            "modules",
            "statement",
            "comment",
            "result",
            "log_index",
            "hash",
        ],
        ShowConfig::Diff { .. } | ShowConfig::Revision(_) => &DIFF_COLUMNS,
        ShowConfig::Progress => &progress::COLUMNS,
    }
}

/// The answer to `command`, from one state of the tables.
pub(super) fn show(
    context: &Context,
    connection: &Connection,
    command: &ShowConfig,
) -> Result<Rows, EngineError> {
    let connection = &connection.unchecked_transaction()?;
    let rows = match command {
        ShowConfig::Modules => modules(connection)?,
        ShowConfig::Diff { modules, baseline } => {
            diff_lines(revisions::diff(connection, modules, *baseline)?)
        }
        ShowConfig::Revision(revision) => diff_lines(revisions::between(
            connection,
            &[],
            revision - 1,
            *revision,
        )?),
        ShowConfig::History { module, limit } => {
            let history = revisions::history(connection, *module, 0, *limit)?;
            history
                .into_iter()
                .map(|revision| history_line(connection, revision))
                .collect::<rusqlite::Result<_>>()?
        }
        ShowConfig::Progress => context.progress.rows(connection)?,
    };
    Ok(Rows::text(columns(command), rows))
}

fn modules(connection: &Connection) -> Result<Vec<Vec<Value>>, EngineError> {
    let sql = "SELECT ?2, runtime_revision, ?3, ?4, memory_author, memory_index, runtime_index, disk_index FROM module_state WHERE module = ?1";
    let mut statement = connection.prepare(sql)?;
    let width = statement.column_count();
    let mut rows = Vec::new();
    for module in &Schema::of(connection)?.modules {
        let differing = |baseline| {
            revisions::diff(connection, &[module.name], baseline).map(|rows| rows.len().to_string())
        };
        let values = (
            module.name,
            module.key(),
            differing(Baseline::Runtime)?,
            differing(Baseline::Disk)?,
        );
        rows.push(statement.query_row(values, |row| (0..width).map(|at| row.get(at)).collect())?);
    }
    Ok(rows)
}

fn history_line(connection: &Connection, revision: Revision) -> rusqlite::Result<Vec<Value>> {
    let Revision {
        revision,
        index,
        at_ms,
        node,
        actor,
        client_addr,
        channel,
        statement,
        modules,
        comment,
        result,
        hash,
    } = revision;
    let time = connection
        .prepare_cached(&format!("SELECT {}", utc_time("?1")))?
        .query_row([at_ms.cast_signed()], |row| row.get(0))?;
    let [revision, node, index] = [revision, node, index].map(|number| number.to_string());
    Ok([
        revision,
        time,
        actor,
        client_addr,
        node,
        channel,
        modules,
        statement,
        comment,
        result,
        index,
        hash,
    ]
    .map(Value::Text)
    .into())
}

/// The lines of a diff, in [`DIFF_COLUMNS`].
pub(super) fn diff_lines(diff: Vec<RowDiff>) -> Vec<Vec<Value>> {
    let mut lines = Vec::new();
    for RowDiff {
        module,
        table,
        op,
        key,
        columns,
    } in diff
    {
        let row = [module, table.into(), op.into(), key].map(Value::Text);
        let mut line = |column: [Value; 3]| lines.push(row.iter().cloned().chain(column).collect());
        if columns.is_empty() {
            line([const { Value::Null }; 3]);
        }
        for column in columns {
            line([
                Value::Text(column.name.into()),
                cell(column.old),
                cell(column.new),
            ]);
        }
    }
    lines
}

fn cell(value: Option<RaftValue>) -> Value {
    match value {
        None | Some(RaftValue::Null) => Value::Null,
        Some(RaftValue::Integer(number)) => Value::Integer(number),
        Some(RaftValue::Real(number)) => Value::Real(number),
        Some(RaftValue::Text(text)) => Value::Text(text),
        Some(RaftValue::Blob(bytes)) => Value::Blob(bytes),
    }
}
