//! Reads `proxysql.db`, ProxySQL's DISK layer. Columns are matched by name, because each release
//! has a different layout.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use rusqlite::{Connection, OpenFlags};

use super::{from_tables, is_configuration};
use crate::Row;
use crate::import::{Import, ImportError};
use crate::limits::Budget;
use crate::stored::cell;

/// Reads the database in one read-only transaction, so ProxySQL may keep running.
pub fn read(path: &Path) -> Result<Import, ImportError> {
    if path.exists() && !path.is_file() {
        let why = io::Error::other("it is not a regular file");
        return Err(ImportError::File(path.to_owned(), why.into()));
    }
    let connection = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)
        .map_err(ImportError::Database)?;
    let transaction = connection
        .unchecked_transaction()
        .map_err(ImportError::Database)?;
    let verdict: String = transaction
        .query_row("PRAGMA integrity_check", [], |row| row.get(0))
        .map_err(ImportError::Database)?;
    if verdict != "ok" {
        return Err(ImportError::Damaged(verdict));
    }
    Ok(from_tables(tables(&transaction)?)?.into())
}

fn tables(connection: &Connection) -> Result<BTreeMap<String, Vec<Row>>, ImportError> {
    let names = connection
        .prepare("SELECT name FROM sqlite_master WHERE type = 'table'")
        .and_then(|mut statement| statement.query_map([], |row| row.get(0))?.collect());
    let names: Vec<String> = names.map_err(ImportError::Database)?;
    let mut budget = Budget::default();
    names
        .into_iter()
        .filter(|name| is_configuration(name))
        .map(|name| rows(connection, &name, &mut budget).map(|rows| (name, rows)))
        .collect()
}

fn rows(
    connection: &Connection,
    table: &str,
    budget: &mut Budget,
) -> Result<Vec<Row>, ImportError> {
    let mut statement = connection
        .prepare(&format!("SELECT * FROM \"{table}\""))
        .map_err(ImportError::Database)?;
    let columns: Vec<String> = statement.column_names().map(str::to_owned).collect();
    let named = |row: &rusqlite::Row<'_>| {
        let columns = columns.iter().enumerate();
        columns
            .map(|(at, name)| Ok((name.clone(), cell(row.get_ref(at)?))))
            .collect()
    };
    let rows = statement
        .query_map([], named)
        .map_err(ImportError::Database)?;
    rows.map(|row| {
        budget
            .add_row_of(columns.len())
            .map_err(ImportError::TooLarge)?;
        row.map_err(ImportError::Database)
    })
    .collect()
}
