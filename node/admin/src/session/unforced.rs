//! Keeps the confirmation of an empty table from confirming anything else. The log knows only
//! FORCE, so `--allow-empty` and `admin-force_empty_load` send FORCE after this check.

use quorumsql_documents::stored;
use quorumsql_runtime::RowValidator;
use quorumsql_sql::SqlError;
use quorumsql_store::command::{Layer, ModuleChange, Rejection, TableRows, Validator as _};
use quorumsql_store::failover;
use quorumsql_store::tables::Schema;
use rusqlite::Connection;

use super::AdminSession;
use crate::error::rejection;

impl AdminSession {
    /// Refuses if a LOAD of `modules` would need FORCE for more than an empty table.
    pub(super) async fn check_unforced(&self, modules: Vec<&'static str>) -> Result<(), SqlError> {
        let refusal = self.read_tables(move |_, connection| Ok(refusal(connection, &modules)?));
        refusal.await?.map(rejection).map_or(Ok(()), Err)
    }
}

fn refusal(connection: &Connection, modules: &[&str]) -> rusqlite::Result<Option<Rejection>> {
    let schema = Schema::of(connection)?;
    let failover = failover::read(connection)?.unwrap_or_default();
    let compared = modules
        .iter()
        .filter(|name| ModuleChange::MODULES.contains(name));
    for module in compared.filter_map(|name| schema.module(name)) {
        let read = |layer| -> rusqlite::Result<Vec<TableRows>> {
            let mut tables = Vec::new();
            for table in module.tables.iter().filter_map(|name| schema.table(name)) {
                tables.push(TableRows {
                    table: table.name.into(),
                    columns: table.column_names(),
                    rows: stored::rows(connection, table, layer)?,
                });
            }
            Ok(tables)
        };
        let change = ModuleChange {
            module: module.name,
            before: &read(Layer::Runtime)?,
            after: &read(Layer::Memory)?,
            referred: &[],
            failover: &failover,
            is_forced: false,
        };
        if let Err(why) = RowValidator.check_change(&change) {
            return Ok(Some(Rejection::invalid_row(module.name, &why)));
        }
    }
    Ok(None)
}
