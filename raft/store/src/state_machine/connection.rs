//! How `state.db` is opened.

use std::path::Path;

use rusqlite::backup::{Backup, StepResult};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use super::StorageError;

/// Pages of 4 KiB that a copy in memory may have: 512 MiB, several times what 100,000 users, 50,000 rules and their history take.
const MAX_COPIED_PAGES: u32 = 1 << 17;

/// A connection that may write.
pub fn open(path: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open(path)?;
    connection.pragma_update(None, "page_size", 4096)?;
    connection.query_row("PRAGMA journal_mode = WAL", [], |_| Ok(()))?;
    // The log is the durable copy: after power loss `last_index` falls back together with the rows.
    connection.pragma_update(None, "synchronous", "NORMAL")?;
    connection.query_row("PRAGMA wal_autocheckpoint = 1000", [], |_| Ok(()))?;
    configured(connection)
}

/// A private copy of the file as it is now, in the in-memory database `name`. Whoever writes to the file goes on meanwhile.
pub fn copy_to_memory(path: &Path, name: &str) -> Result<Connection, StorageError> {
    let source = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    let mut copy = Connection::open(name)?;
    copy.query_row(
        &format!("PRAGMA max_page_count = {MAX_COPIED_PAGES}"),
        [],
        |_| Ok(()),
    )?;
    // All pages at once; rusqlite refuses the -1 of SQLite's manual.
    let step = Backup::new(&source, &mut copy)?.step(i32::MAX)?;
    if step != StepResult::Done {
        return Err(StorageError::Refused(format!(
            "copying state.db ended with {step:?}"
        )));
    }
    Ok(configured(copy)?)
}

fn configured(connection: Connection) -> rusqlite::Result<Connection> {
    connection.pragma_update(None, "foreign_keys", false)?;
    connection.pragma_update(None, "trusted_schema", false)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
    connection.set_prepared_statement_cache_capacity(256);
    Ok(connection)
}

/// Runs `work` in a savepoint of an open transaction: kept when it returns `Ok(true, _)`, undone otherwise.
pub fn savepoint<T, E: From<rusqlite::Error>>(
    connection: &Connection,
    work: impl FnOnce() -> Result<(bool, T), E>,
) -> Result<T, E> {
    connection.execute_batch("SAVEPOINT entry")?;
    let result = work();
    match &result {
        Ok((true, _)) => connection.execute_batch("RELEASE entry")?,
        // SQLite itself has ended the transaction (interrupt, OR ROLLBACK, full disk): nothing is left to be undone.
        Ok((false, _)) | Err(_) if connection.is_autocommit() => {}
        Ok((false, _)) | Err(_) => connection.execute_batch("ROLLBACK TO entry; RELEASE entry")?,
    }
    result.map(|(_, value)| value)
}
