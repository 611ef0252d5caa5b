//! The rows that were deleted lately. No search sees them: the store keeps only their keys, and the
//! vectors of their texts, so that a row that is restored needs no new embedding.

use rusqlite::{Connection, params};
use serde_json::json;

use super::read::{limit, page_start};
use super::{Error, Snapshot, all};
use crate::batch::{Batch, Hash};

/// One row for each text of a deleted row. A row without chunks has an empty `text_hash`.
pub(super) const TABLE: &str = "
CREATE TABLE IF NOT EXISTS deleted_rows (
    key TEXT NOT NULL, text_hash BLOB NOT NULL, expires_ms INTEGER NOT NULL,
    PRIMARY KEY (key, text_hash)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS deleted_rows_by_text ON deleted_rows (text_hash);
CREATE INDEX IF NOT EXISTS deleted_rows_by_expiry ON deleted_rows (expires_ms)";

/// Notes the rows that `batch` deletes, while the store still has their documents.
pub(super) fn keep(connection: &Connection, batch: &Batch) -> Result<(), Error> {
    let keep_ms = batch.layout.keep_deleted_sec.saturating_mul(1000);
    if keep_ms == 0 {
        return Ok(());
    }
    let expires_ms = batch.created_ms.saturating_add(keep_ms).cast_signed();
    let sql = "INSERT OR REPLACE INTO deleted_rows (key, text_hash, expires_ms)
               SELECT key, coalesce(text_hash, x''), ?2
               FROM documents LEFT JOIN chunks ON documents.id = document
               WHERE key IN (SELECT value FROM json_each(?1))";
    connection.execute(sql, params![json!(batch.deleted).to_string(), expires_ms])?;
    Ok(())
}

/// Forgets the rows that `batch` writes again, and those that have expired by the batch's own time,
/// which is the same on every node. Returns the hashes of their texts.
pub(super) fn forget(connection: &Connection, batch: &Batch) -> Result<Vec<Hash>, Error> {
    let skipped = batch.skipped.iter().map(|row| &row.key);
    let written = batch.documents.iter().map(|document| &document.key);
    let keys: Vec<_> = skipped.chain(written).collect();
    let sql = "DELETE FROM deleted_rows
               WHERE key IN (SELECT value FROM json_each(?1)) OR expires_ms <= ?2
               RETURNING text_hash";
    let values = params![json!(keys).to_string(), batch.created_ms.cast_signed()];
    all(connection, sql, values, |row| Ok(row.get(0)?))
}

impl Snapshot<'_> {
    /// A page of the keys of deleted rows, in the order of bytes.
    pub(crate) fn deleted_keys(
        &self,
        after: Option<&str>,
        rows: usize,
    ) -> Result<Vec<String>, Error> {
        let start = page_start(after);
        let sql = format!(
            "SELECT DISTINCT key FROM deleted_rows WHERE key {start} ?1 ORDER BY 1 LIMIT ?2"
        );
        let page = (after.unwrap_or_default(), limit(rows));
        all(&self.connection, &sql, page, |row| Ok(row.get(0)?))
    }
}
