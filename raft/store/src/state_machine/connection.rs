//! Opens connections to `state.db` and to private copies of it.

use std::path::Path;

use rusqlite::backup::{Backup, StepResult};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use super::StorageError;

/// An in-memory copy may have this many pages of 4 KiB: 512 MiB, several times the size of 100,000
/// users, 50,000 rules and their history.
const MAX_COPIED_PAGES: u32 = 1 << 17;

/// Opens a connection that may write.
pub fn open(path: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open(path)?;
    connection.pragma_update(None, "page_size", 4096)?;
    connection.query_row("PRAGMA journal_mode = WAL", [], |_| Ok(()))?;
    // The log is the durable copy: after power loss `last_index` falls back together with the rows.
    connection.pragma_update(None, "synchronous", "NORMAL")?;
    connection.query_row("PRAGMA wal_autocheckpoint = 1000", [], |_| Ok(()))?;
    configured(connection)
}

/// Copies the file's current content to the private in-memory database `name`. The copy does not
/// block the file's writer.
pub fn copy_to_memory(path: &Path, name: &str) -> Result<Connection, StorageError> {
    let source = open_read_only(path)?;
    let mut copy = Connection::open(name)?;
    copy.query_row(
        &format!("PRAGMA max_page_count = {MAX_COPIED_PAGES}"),
        [],
        |_| Ok(()),
    )?;
    copy_pages(&source, &mut copy, "state.db")?;
    Ok(configured(copy)?)
}

pub(super) fn open_read_only(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    Connection::open_with_flags(path, flags)
}

/// Replaces the content of `target` by that of `source` in one step. `what` names the source in
/// the error.
pub(super) fn copy_pages(
    source: &Connection,
    target: &mut Connection,
    what: &str,
) -> Result<(), StorageError> {
    // SQLite's manual uses -1 for all pages, which rusqlite refuses.
    match Backup::new(source, target)?.step(i32::MAX)? {
        StepResult::Done => Ok(()),
        step => Err(StorageError::Refused(format!(
            "copying {what} ended with {step:?}"
        ))),
    }
}

fn configured(connection: Connection) -> rusqlite::Result<Connection> {
    connection.pragma_update(None, "foreign_keys", false)?;
    connection.pragma_update(None, "trusted_schema", false)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
    connection.set_prepared_statement_cache_capacity(256);
    Ok(connection)
}

/// Runs `work` in a savepoint of an open transaction. Keeps the changes if `work` returns
/// `Ok((true, _))`, and rolls them back otherwise.
pub fn savepoint<T, E: From<rusqlite::Error>>(
    connection: &Connection,
    work: impl FnOnce() -> Result<(bool, T), E>,
) -> Result<T, E> {
    connection.execute_batch("SAVEPOINT entry")?;
    let result = work();
    match &result {
        Ok((true, _)) => connection.execute_batch("RELEASE entry")?,
        // SQLite has already rolled back the transaction (interrupt, OR ROLLBACK, full disk).
        Ok((false, _)) | Err(_) if connection.is_autocommit() => {}
        Ok((false, _)) | Err(_) => connection.execute_batch("ROLLBACK TO entry; RELEASE entry")?,
    }
    result.map(|(_, value)| value)
}
