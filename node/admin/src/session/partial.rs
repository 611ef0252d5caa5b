//! `admin-load_partial`: a LOAD skips invalid rows, as in ProxySQL. Skipped rows stay staged, and RUNTIME keeps the
//! previous values.
//!
//! A single transaction resets the invalid rows of MEMORY to the values of RUNTIME, loads the modules, and restores
//! the staged values.

use std::collections::BTreeSet;

use quorumsql_documents::plan::{Key, RowsByKey, by_key, table_rows};
use quorumsql_documents::stored::{self, StoredRow};
use quorumsql_runtime::RowValidator;
use quorumsql_sql::SqlError;
use quorumsql_sql::engine::EngineError;
use quorumsql_store::command::{Committed, Layer, Op, Validator as _, Value};
use quorumsql_store::rejection::invalid_row_text;
use quorumsql_store::tables::{ModuleDescription, Schema, TableDescription};
use rusqlite::Connection;

use super::AdminSession;
use super::transaction::Transaction;
use crate::parse::CopyCommand;

/// The most skipped rows of one module, beyond which the LOAD is refused. Finding each row checks the whole module
/// several times.
const MAX_SKIPPED: usize = 32;

/// A row that differs between MEMORY and RUNTIME; `None` = the layer lacks the row.
#[derive(Clone)]
struct StagedRow {
    table: &'static TableDescription,
    key: Key,
    runtime: Option<StoredRow>,
    memory: Option<StoredRow>,
}

impl AdminSession {
    /// Repeats a refused LOAD without the invalid rows.
    pub(super) async fn load_valid_rows(
        &mut self,
        load: CopyCommand,
    ) -> Result<Committed, SqlError> {
        let result = self.try_valid_rows(load).await;
        self.transaction = Transaction::Closed;
        result
    }

    async fn try_valid_rows(&mut self, load: CopyCommand) -> Result<Committed, SqlError> {
        let draft = self.draft().await?;
        let modules = load.modules.clone();
        let dry_run = load.dry_run;
        let skipped = self
            .read_tables(move |_, connection| invalid_rows(connection, &modules))
            .await?;
        let withdraw = replacing(&skipped, |row| &row.runtime);
        let restore = replacing(&skipped, |row| &row.memory);
        draft
            .run(move |draft| {
                withdraw
                    .iter()
                    .try_for_each(|op| draft.execute(op).map(drop))
            })
            .await?;
        let checked = self.copy_modules(load, &self.seen.clone()).await?;
        draft
            .run(move |draft| {
                restore
                    .iter()
                    .try_for_each(|op| draft.execute(op).map(drop))
            })
            .await?;
        let committed = if dry_run {
            checked
        } else {
            self.commit(Default::default()).await?
        };
        for (_, reason) in skipped {
            if !dry_run {
                tracing::warn!(reason, "admin-load_partial: a row was not loaded");
            }
            self.warn(format!("skipped because of admin-load_partial: {reason}"));
        }
        Ok(committed)
    }
}

/// The statements that give each skipped row in MEMORY the values from `layer`.
fn replacing(
    skipped: &[(StagedRow, String)],
    layer: fn(&StagedRow) -> &Option<StoredRow>,
) -> Vec<Op> {
    let sql = |text, params| Op::Sql {
        text,
        params,
        masked: String::new(),
    };
    let marks = |values: &[Value]| vec!["?"; values.len()].join(", ");
    let mut deletes = Vec::new();
    let mut inserts = Vec::new();
    for (
        row @ StagedRow {
            table,
            memory,
            runtime,
            ..
        },
        _,
    ) in skipped
    {
        let key: Vec<_> = table
            .key_positions()
            .iter()
            .filter_map(|at| memory.as_ref().or(runtime.as_ref())?.get(*at).cloned())
            .collect();
        deletes.push(sql(
            format!(
                "DELETE FROM main.{} WHERE ({}) = ({})",
                table.name,
                table.primary_key.join(", "),
                marks(&key)
            ),
            key,
        ));
        inserts.extend(layer(row).clone().map(|values| {
            sql(
                format!(
                    "INSERT INTO main.{} VALUES ({})",
                    table.name,
                    marks(&values)
                ),
                values,
            )
        }));
    }
    deletes.into_iter().chain(inserts).collect()
}

/// The staged rows that cannot be loaded, and why.
fn invalid_rows(
    connection: &Connection,
    modules: &[&str],
) -> Result<Vec<(StagedRow, String)>, EngineError> {
    let schema = Schema::of(connection)?;
    let mut skipped = Vec::new();
    for module in modules.iter().filter_map(|name| schema.module(name)) {
        let mut search = Search {
            schema,
            module,
            tables: Vec::new(),
            skipped: Vec::new(),
        };
        let mut staged = Vec::new();
        for table in module.tables.iter().filter_map(|name| schema.table(name)) {
            let read = |layer| {
                stored::rows(connection, table, layer).map(|rows| by_key(module, table, rows))
            };
            let runtime = read(Layer::Runtime)?;
            let memory = read(Layer::Memory)?;
            // Rows that an operator relies on for protection are never skipped.
            RowValidator::check_protections(&table_rows(table, &memory))
                .map_err(|why| search.refused(&why))?;
            // A variable whose row was deleted keeps its value.
            let keys: BTreeSet<_> = memory
                .keys()
                .chain(runtime.keys().filter(|_| module.variable_prefix.is_none()))
                .collect();
            let row = |key: &Key| StagedRow {
                table,
                key: key.clone(),
                runtime: runtime.get(key).cloned(),
                memory: memory.get(key).cloned(),
            };
            staged.extend(
                keys.into_iter()
                    .filter(|key| runtime.get(*key) != memory.get(*key))
                    .map(row),
            );
            search.tables.push((table, runtime));
        }
        // An invalid row in RUNTIME would fail every trial, and so would skip valid changes too.
        if search.check().is_ok() {
            search.add(&staged)?;
        }
        skipped.append(&mut search.skipped);
    }
    Ok(skipped)
}

/// Finds the invalid rows of a module by bisection. Each check covers the whole module, because rows can conflict with
/// each other.
struct Search {
    schema: &'static Schema,
    module: &'static ModuleDescription,
    /// RUNTIME with the staged rows that were found valid so far.
    tables: Vec<(&'static TableDescription, RowsByKey)>,
    skipped: Vec<(StagedRow, String)>,
}

impl Search {
    fn add(&mut self, rows: &[StagedRow]) -> Result<(), EngineError> {
        rows.iter().for_each(|row| self.put(row, &row.memory));
        let Err(reason) = self.check() else {
            return Ok(());
        };
        rows.iter().for_each(|row| self.put(row, &row.runtime));
        match rows {
            [row] if self.skipped.len() < MAX_SKIPPED => self.skipped.push((row.clone(), reason)),
            [] => return Err(self.refused(&reason)),
            [_] => {
                return Err(self.refused(&format!(
                    "more than {MAX_SKIPPED} rows are invalid, among them {reason}"
                )));
            }
            _ => rows
                .chunks(rows.len().div_ceil(2))
                .try_for_each(|half| self.add(half))?,
        }
        Ok(())
    }

    fn put(&mut self, row: &StagedRow, values: &Option<StoredRow>) {
        for (_, rows) in self
            .tables
            .iter_mut()
            .filter(|(table, _)| table.name == row.table.name)
        {
            rows.remove(&row.key);
            rows.extend(values.clone().map(|values| (row.key.clone(), values)));
        }
    }

    fn check(&self) -> Result<(), String> {
        let tables: Vec<_> = self
            .tables
            .iter()
            .map(|(table, rows)| table_rows(table, rows))
            .collect();
        self.schema.check_variables(self.module, &tables)?;
        RowValidator.validate(self.module.name, &tables).map(drop)
    }

    fn refused(&self, reason: &str) -> EngineError {
        EngineError::Sql(invalid_row_text(self.module.name, reason))
    }
}
