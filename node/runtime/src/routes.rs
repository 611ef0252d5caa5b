//! Rows of `restapi_routes`.

use std::path::PathBuf;
use std::time::Duration;

use quorumsql_store::command::TableRows;

use crate::row::{Row, each};

/// An active row of `restapi_routes`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProgramRoute {
    /// The column `id`.
    pub id: i64,
    /// `GET` or `POST`.
    pub method: String,
    /// The part of the path after `/sync/`.
    pub uri: String,
    /// The column `script`.
    pub program: PathBuf,
    /// The program is stopped after this time.
    pub timeout: Duration,
}

/// Parses the module `RESTAPI`, which has one table, or none below feature level 4.
///
/// Older builds loaded these rows unchecked. A row with a value of the wrong type is therefore
/// skipped, so that the node still starts. [`check`] refuses such a row in a new LOAD.
pub(super) fn parse(tables: &[TableRows]) -> Result<Vec<ProgramRoute>, String> {
    let Some(table) = tables.first() else {
        return Ok(Vec::new());
    };
    let routes = each(table, |row| Ok(route(&row).ok().flatten()))?;
    Ok(routes.into_iter().flatten().collect())
}

/// Refuses a LOAD with a row that [`parse`] would skip.
pub(super) fn check(table: &TableRows) -> Result<(), String> {
    each(table, |row| route(&row)).map(drop)
}

fn route(row: &Row<'_>) -> Result<Option<ProgramRoute>, String> {
    let route = ProgramRoute {
        id: row.number("id")?,
        method: row.text("method")?.to_ascii_uppercase(),
        uri: row.text("uri")?,
        program: row.text("script")?.into(),
        timeout: Duration::from_millis(row.number("timeout_ms")?),
    };
    Ok(row.flag("active")?.then_some(route))
}
