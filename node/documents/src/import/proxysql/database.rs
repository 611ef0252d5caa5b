//! `proxysql.db`, ProxySQL's DISK layer. Columns are matched by name, because each release has its own layout.

use std::collections::BTreeMap;
use std::path::Path;

use rusqlite::{Connection, OpenFlags};

use super::{from_tables, is_configuration};
use crate::Row;
use crate::import::{Import, ImportError};
use crate::stored::cell;

/// Reads in one read-only transaction, so ProxySQL may run meanwhile.
pub fn read(path: &Path) -> Result<Import, ImportError> {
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
    Ok(Import {
        document: from_tables(tables(&transaction).map_err(ImportError::Database)?)?,
        findings: Vec::new(),
    })
}

fn tables(connection: &Connection) -> rusqlite::Result<BTreeMap<String, Vec<Row>>> {
    let mut statement =
        connection.prepare("SELECT name FROM sqlite_master WHERE type = 'table'")?;
    let names: Vec<String> = statement
        .query_map([], |row| row.get(0))?
        .collect::<Result<_, _>>()?;
    names
        .into_iter()
        .filter(|name| is_configuration(name))
        .map(|name| rows(connection, &name).map(|rows| (name, rows)))
        .collect()
}

fn rows(connection: &Connection, table: &str) -> rusqlite::Result<Vec<Row>> {
    let mut statement = connection.prepare(&format!("SELECT * FROM \"{table}\""))?;
    let columns: Vec<String> = statement.column_names().map(str::to_owned).collect();
    statement
        .query_map([], |row| {
            columns
                .iter()
                .enumerate()
                .map(|(at, name)| Ok((name.clone(), cell(row.get_ref(at)?))))
                .collect()
        })?
        .collect()
}
