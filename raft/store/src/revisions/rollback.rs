//! Plans `ROLLBACK CONFIG`: the changes of MEMORY that precede its LOAD. The log sees an ordinary
//! transaction.

use quorumsql_proto::log as pb;
use rusqlite::Connection;

use super::delta::{self, Delta};
use super::{RevisionError, current};
use crate::command::{Layer, Value};
use crate::state_machine::row::{self, Row};
use crate::tables::{Schema, TableDescription};

/// Tables whose rows are added by an upgrade or by a joining member. A rollback changes their
/// values, but adds and removes no row.
const FIXED_ROWS: [&str; 2] = ["global_variables", "proxysql_servers"];

/// The steps that bring RUNTIME back to a revision.
#[derive(Default)]
pub struct RollbackPlan {
    /// The modules whose RUNTIME differs from the revision. Other modules keep their staged rows.
    pub modules: Vec<String>,
    /// The changes that give MEMORY the revision's rows.
    pub changes: Vec<pb::TableChange>,
    /// Warnings about staged rows that the rollback discards.
    pub warnings: Vec<String>,
}

/// Plans the rollback of `modules` to `revision`.
pub fn plan(
    connection: &Connection,
    modules: &[&str],
    revision: u64,
) -> Result<RollbackPlan, RevisionError> {
    let schema = Schema::of(connection)?;
    let mut plan = RollbackPlan::default();
    for module in schema
        .modules
        .iter()
        .filter(|module| modules.is_empty() || modules.contains(&module.name))
    {
        let mut tables = Vec::new();
        for table in module.tables.iter().filter_map(|name| schema.table(name)) {
            let mut loaded = loaded_since(connection, table, revision)?;
            loaded.retain(|_, pair| module.owns(pair.key.first()));
            tables.push((table, loaded));
        }
        if tables.iter().all(|(_, loaded)| loaded.is_empty()) {
            continue;
        }
        plan.modules.push(module.name.into());
        for (table, loaded) in tables {
            let mut staged = delta::to_memory(connection, table, Layer::Runtime)?;
            staged.retain(|_, pair| module.owns(pair.key.first()));
            if !staged.is_empty() {
                plan.warnings.push(format!(
                    "the rollback discards staged rows of {} that were not loaded: {}",
                    table.name,
                    staged.len()
                ));
            }
            plan.changes
                .push(undo(table, &delta::chain(loaded.into_iter().chain(staged))));
        }
    }
    Ok(plan)
}

/// The difference in RUNTIME from `revision` to the present.
fn loaded_since(
    connection: &Connection,
    table: &TableDescription,
    revision: u64,
) -> Result<Delta, RevisionError> {
    let mut loaded = delta::of_revisions(connection, table, revision, current(connection)?)?;
    if FIXED_ROWS.contains(&table.name) {
        // An upgrade is not undone.
        loaded.remove(&row::encode(&[Value::Text("admin-version".into())]));
        // Members join and leave without a revision, so history may not have the current row.
        for pair in loaded.values_mut() {
            pair.new = row::fetch(connection, table, Layer::Runtime, &pair.key)?;
        }
        loaded.retain(|_, pair| pair.old.is_some() && pair.new.is_some() && pair.old != pair.new);
    }
    Ok(loaded)
}

/// Builds the change of MEMORY that reverts `delta`. If the table has further unique keys, all rows
/// are deleted before any is inserted, because rows may swap such values.
fn undo(table: &TableDescription, delta: &Delta) -> pb::TableChange {
    let values = |row: &Option<Row>| row::to_proto(row.as_deref().unwrap_or_default());
    let mut rows: Vec<_> = delta
        .values()
        .map(|pair| pb::RowChange {
            old: values(&pair.new),
            new: values(&pair.old),
        })
        .collect();
    if !table.unique.is_empty() {
        let inserts: Vec<_> = rows
            .iter_mut()
            .map(|row| pb::RowChange {
                old: Vec::new(),
                new: std::mem::take(&mut row.new),
            })
            .collect();
        rows.extend(inserts);
        rows.retain(|row| row.old != row.new);
    }

    pb::TableChange {
        table: table.name.into(),
        columns: table.column_names(),
        rows,
        ..pb::TableChange::default()
    }
}
