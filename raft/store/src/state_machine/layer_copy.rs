//! Applies `LayerCopy`: LOAD and SAVE of whole modules.
//!
//! Only the keys in `dirty` are compared, so the cost grows with the change and not with the table.

use quorumsql_proto::log as pb;
use rusqlite::{Connection, OptionalExtension};

use super::apply::Context;
use super::change::layer_of;
use super::result::ApplyResult;
use super::{ApplyOutcome, StorageError, hash, row};
use crate::command::{Layer, RejectionKind, TRANSACTION_LEVEL, Value};
use crate::integer::{signed, unsigned};
use crate::tables::{MCP_PROFILES, ModuleDescription, TableDescription};

/// A LOAD warns about at most this many conflicting rows of a table by key.
const NAMED_ROWS: usize = 8;

/// A key in which source and target may differ.
struct ChangedKey {
    key: row::Row,
    pk: Vec<u8>,
    memory_index: u64,
    memory_author: String,
    memory_node: u64,
}

/// The modules, row counts and warnings of one or more copies, for the client's messages.
#[derive(Default)]
pub(super) struct CopyReport {
    modules: Vec<&'static str>,
    pub(super) changed: Vec<(&'static str, usize)>,
    pub(super) warnings: Vec<String>,
}

pub(crate) fn apply(
    context: &mut Context<'_>,
    op: &pb::LayerCopy,
) -> Result<ApplyResult, StorageError> {
    let mut report = CopyReport::default();
    match copy(context, op, &mut report)? {
        Some(refusal) => Ok(refusal),
        None => {
            if op.to() == pb::Layer::Runtime && report.modules == [MCP_PROFILES] {
                force_reload(context, MCP_PROFILES)?;
            }
            finish(context, layer_of(op.to()), report)
        }
    }
}

/// Makes all nodes reload a module even if its rows are unchanged. The reload checks an account's
/// privileges, which can change outside the tables.
fn force_reload(context: &mut Context<'_>, module: &str) -> rusqlite::Result<()> {
    context.meta.runtime_index = context.index;
    let sql = "UPDATE module_state SET runtime_index = ?2 WHERE module = ?1";
    let index = signed(context.index);
    context.connection.execute(sql, (module, index)).map(drop)
}

/// Copies the rows and adds them to `report`, or returns the refusal.
pub(super) fn copy(
    context: &mut Context<'_>,
    op: &pb::LayerCopy,
    report: &mut CopyReport,
) -> Result<Option<ApplyResult>, StorageError> {
    let from = layer_of(op.from());
    let to = layer_of(op.to());
    let Some(pair) = pair(from, to) else {
        return Err(context.damaged(format!("no copy from {from:?} to {to:?}")));
    };
    let mut modules = Vec::new();
    for module in &op.modules {
        let Some(description) = context.schema().module(&module.name) else {
            return Err(context.damaged(format!("unknown module {}", module.name)));
        };
        modules.push((description, module.seen));
    }
    if to == Layer::Runtime
        && let Some(refusal) = check_revision(context, op, &modules)?
    {
        return Ok(Some(refusal));
    }
    for (module, seen) in &modules {
        report.modules.push(module.name);
        for name in module.tables {
            let Some(table) = context.schema().table(name) else {
                return Err(context.damaged(format!("unknown table {name}")));
            };
            if let Some(refusal) =
                copy_table(context, op, module, table, (from, to, pair), *seen, report)?
            {
                return Ok(Some(refusal));
            }
        }
    }
    Ok(None)
}

fn pair(from: Layer, to: Layer) -> Option<&'static str> {
    match (from, to) {
        (Layer::Memory, Layer::Runtime) | (Layer::Runtime, Layer::Memory) => Some("mr"),
        (Layer::Memory, Layer::Disk) | (Layer::Disk, Layer::Memory) => Some("md"),
        _ => None,
    }
}

/// Builds the entry's result. Changes of RUNTIME become the next revision.
pub(super) fn finish(
    context: &mut Context<'_>,
    to: Layer,
    report: CopyReport,
) -> Result<ApplyResult, StorageError> {
    let rows = rows_text(&report.changed);
    let mut result = ApplyResult {
        warnings: report.warnings,
        ..ApplyResult::ok(context.index)
    };
    result.message = if to == Layer::Runtime && !report.changed.is_empty() {
        // Earlier feature levels list all modules of the LOAD, changed or not.
        let only_changed = context.meta.schema_version >= TRANSACTION_LEVEL;
        let names = if only_changed {
            context
                .changes
                .modules(Layer::Runtime)
                .into_iter()
                .collect()
        } else {
            report.modules
        };
        // This entry's hashes are not written yet, so the stored ones describe the state before it.
        let before = hash::runtime_summary(context.connection)?;
        let revision = context.new_revision(before, names.join(","));
        result.revision = Some(revision);
        format!("revision {revision}, {rows}")
    } else if to == Layer::Runtime {
        format!(
            "revision {} unchanged, {rows}",
            context.meta.runtime_revision
        )
    } else {
        rows
    };
    context.describe_revision(&result.message);
    result.memory_modules = context.changes.memory_modules();
    Ok(result)
}

pub(super) fn rows_text(changed: &[(&str, usize)]) -> String {
    if changed.is_empty() {
        return "0 rows changed".into();
    }
    let parts: Vec<String> = changed
        .iter()
        .map(|(table, rows)| {
            format!(
                "{rows} row{} changed in {table}",
                if *rows == 1 { "" } else { "s" }
            )
        })
        .collect();
    parts.join(", ")
}

/// Checks `IF REVISION` against the module's revision, or against the cluster's if several modules
/// are loaded.
fn check_revision(
    context: &Context<'_>,
    op: &pb::LayerCopy,
    modules: &[(&'static ModuleDescription, Option<u64>)],
) -> Result<Option<ApplyResult>, StorageError> {
    let Some(expected) = op.if_revision else {
        return Ok(None);
    };
    let (what, current) = match modules {
        [(module, _)] => {
            let sql = "SELECT runtime_revision FROM module_state WHERE module = ?1";
            let current: i64 = context
                .connection
                .prepare_cached(sql)?
                .query_row([module.name], |row| row.get(0))?;
            (format!("module {}", module.key()), unsigned(current))
        }
        _ => ("configuration".into(), context.meta.runtime_revision),
    };
    if current == expected {
        return Ok(None);
    }
    Ok(Some(context.refused(
        ApplyOutcome::RevisionConflict,
        revision_conflict(context.connection, &what, current, expected)?,
    )))
}

/// The error message for a failed `IF REVISION`, with the author of the current revision.
pub fn revision_conflict(
    connection: &Connection,
    what: &str,
    current: u64,
    expected: u64,
) -> rusqlite::Result<String> {
    let sql = "SELECT actor, client_addr, node FROM config_history WHERE revision = ?1";
    let by: Option<(String, String, i64)> = connection
        .prepare_cached(sql)?
        .query_row([signed(current)], |row| {
            Ok((row.get(0)?, row.get(1)?, row.get(2)?))
        })
        .optional()?;
    let by = by.map_or(String::new(), |(actor, address, node)| {
        let at = if address.is_empty() {
            String::new()
        } else {
            format!("@{address}")
        };
        format!(", changed by {actor}{at} on node {node}")
    });
    Ok(format!(
        "revision conflict: {what} is at {current}, expected {expected}{by}"
    ))
}

fn copy_table(
    context: &mut Context<'_>,
    op: &pb::LayerCopy,
    module: &'static ModuleDescription,
    table: &'static TableDescription,
    (from, to, pair): (Layer, Layer, &str),
    seen: Option<u64>,
    report: &mut CopyReport,
) -> Result<Option<ApplyResult>, StorageError> {
    let mut candidates = candidates(context, pair, module, table)?;
    if let Some(only) = op.only.clone().map(Value::Text) {
        candidates.retain(|candidate| candidate.key.first() == Some(&only));
    }
    if op.own_rows {
        candidates.retain(|candidate| candidate.memory_index == context.index);
    }
    let rows_stored = hash::read(context.connection, to, module.name, table.name)?.rows;
    let rows_before = rows_stored + context.changes.rows(to, module.name, table.name);
    let mut differing = Vec::new();
    for candidate in candidates {
        let source = row::fetch(context.connection, table, from, &candidate.key)?;
        let target = row::fetch(context.connection, table, to, &candidate.key)?;
        if row::same_or_absent(source.as_ref(), target.as_ref()) {
            clear_dirty(context, pair, table, &candidate)?;
        } else if source.is_some() || module.variable_prefix.is_none() {
            // A variable that the source lacks keeps its value, as in ProxySQL: variables are never
            // deleted by a copy.
            differing.push((candidate, source, target));
        }
    }
    if to == Layer::Runtime
        && let Some(refusal) = check_editors(context, op, module, table, seen, &differing, report)
    {
        return Ok(Some(refusal));
    }
    write(context, table, (to, pair), &differing)?;
    let rows_after = rows_stored + context.changes.rows(to, module.name, table.name);
    if to == Layer::Runtime && !op.allow_empty && rows_before > 0 && rows_after == 0 {
        let message = format!(
            "LOAD {} TO RUNTIME would remove all {rows_before} rows of {}; add FORCE to confirm",
            module.name, table.name
        );
        return Ok(Some(ApplyResult {
            kind: RejectionKind::EmptiesTable,
            ..context.refused(ApplyOutcome::Refused, message)
        }));
    }
    if !differing.is_empty() {
        report.changed.push((table.name, differing.len()));
    }
    Ok(None)
}

type Difference = (ChangedKey, Option<row::Row>, Option<row::Row>);

/// Writes the differing rows to the target layer. Rows that vanish or change a unique key are
/// deleted before any insert, so that rows may swap unique values. Other rows are updated in place.
fn write(
    context: &mut Context<'_>,
    table: &'static TableDescription,
    (to, pair): (Layer, &str),
    differing: &[Difference],
) -> Result<(), StorageError> {
    for (_, source, target) in differing {
        match (source, target) {
            (Some(source), Some(target)) if same_unique_keys(table, source, target) => {
                context.write_row(table, to, Some(target.clone()), Some(source.clone()))?;
            }
            (_, Some(_)) => context.write_row(table, to, target.clone(), None)?,
            (_, None) => {}
        }
    }
    for (candidate, source, target) in differing {
        match (source, target) {
            (Some(source), Some(target)) if same_unique_keys(table, source, target) => {}
            (Some(_), _) => context.write_row(table, to, None, source.clone())?,
            (None, _) => {}
        }
        clear_dirty(context, pair, table, candidate)?;
    }
    Ok(())
}

fn same_unique_keys(table: &TableDescription, left: &[Value], right: &[Value]) -> bool {
    let columns = table
        .unique
        .iter()
        .flat_map(|columns| columns.iter())
        .filter_map(|column| table.position(column));
    columns
        .into_iter()
        .all(|position| left[position] == right[position])
}

fn candidates(
    context: &Context<'_>,
    pair: &str,
    module: &ModuleDescription,
    table: &'static TableDescription,
) -> Result<Vec<ChangedKey>, StorageError> {
    let sql = r#"SELECT pk, memory_index, memory_author, memory_node FROM dirty WHERE pair = ?1 AND "table" = ?2 ORDER BY pk"#;
    let mut statement = context.connection.prepare_cached(sql)?;
    let rows = statement.query_map((pair, table.name), |row| {
        let index: i64 = row.get(1)?;
        let author: String = row.get(2)?;
        let node: i64 = row.get(3)?;
        Ok((
            row.get::<_, Vec<u8>>(0)?,
            unsigned(index),
            author,
            unsigned(node),
        ))
    })?;
    let mut found = Vec::new();
    for row in rows {
        let (pk, memory_index, memory_author, memory_node) = row?;
        let Some(key) = row::decode(&pk) else {
            return Err(context.damaged(format!("unreadable key in dirty for {}", table.name)));
        };
        let mine = key
            .first()
            .and_then(|first| context.schema().module_of(table, first))
            .is_some_and(|owner| owner.name == module.name);
        if mine {
            found.push(ChangedKey {
                key,
                pk,
                memory_index,
                memory_author,
                memory_node,
            });
        }
    }
    Ok(found)
}

fn clear_dirty(
    context: &Context<'_>,
    pair: &str,
    table: &TableDescription,
    candidate: &ChangedKey,
) -> Result<(), StorageError> {
    let sql = r#"DELETE FROM dirty WHERE pair = ?1 AND "table" = ?2 AND pk = ?3"#;
    context
        .connection
        .prepare_cached(sql)?
        .execute((pair, table.name, &candidate.pk))?;
    Ok(())
}

/// Applies `admin-edit_conflicts` to the rows that another connection staged after this one last
/// read the module.
fn check_editors(
    context: &Context<'_>,
    op: &pb::LayerCopy,
    module: &ModuleDescription,
    table: &TableDescription,
    seen: Option<u64>,
    differing: &[Difference],
    report: &mut CopyReport,
) -> Option<ApplyResult> {
    let seen = seen?;
    let mode = op.conflicts();
    // Rows with the index of this entry were staged by the same transaction.
    let unseen: Vec<&ChangedKey> = differing
        .iter()
        .map(|(candidate, ..)| candidate)
        .filter(|candidate| {
            candidate.memory_index > seen && candidate.memory_index != context.index
        })
        .collect();
    let first = unseen.first()?;
    let changed_by = |candidate: &ChangedKey| {
        let ChangedKey {
            memory_author,
            memory_node,
            memory_index,
            ..
        } = candidate;
        format!(
            "was changed by {memory_author} on node {memory_node} at index {memory_index}, after index {seen} which this connection has seen"
        )
    };
    match mode {
        pb::EditConflicts::Off => None,
        pb::EditConflicts::Error => {
            let message = format!(
                "{name} {}; read the table again, or SAVE {name} FROM RUNTIME, and retry",
                changed_by(first),
                name = module.name
            );
            Some(context.refused(ApplyOutcome::Conflict, message))
        }
        pb::EditConflicts::Warn => {
            for candidate in unseen.iter().take(NAMED_ROWS) {
                report.warnings.push(format!(
                    "row {} of {} {}",
                    row::key_text(&candidate.key),
                    table.name,
                    changed_by(candidate)
                ));
            }
            if unseen.len() > NAMED_ROWS {
                report.warnings.push(format!(
                    "{} more rows of {} were changed by others",
                    unseen.len() - NAMED_ROWS,
                    table.name
                ));
            }
            None
        }
    }
}
