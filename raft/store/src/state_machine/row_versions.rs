//! Keeps `row_versions`: the entry and the client that last changed each row of MEMORY, including
//! deleted rows. COMMIT uses it to detect conflicts.

use rusqlite::{Connection, OptionalExtension};

use super::apply::Context;
use crate::command::{ClientId, TRANSACTION_LEVEL};
use crate::integer::{signed, unsigned};
use crate::tables::TableDescription;

/// Versions are kept for this many entries, which is five days in an idle cluster.
pub const KEPT_ENTRIES: u64 = 100_000;
/// Old versions are deleted once in this many entries.
const PRUNE_EVERY: u64 = 16_384;

/// The last change of a row.
pub struct RowVersion {
    /// Index of the entry that made the change.
    pub index: u64,
    /// The author, e.g. `admin@10.0.0.7 on node 2`; `None` once the audit has dropped the entry.
    pub author: Option<String>,
    /// The time by the proposer's clock; 0 once the audit has dropped the entry.
    pub at_ms: u64,
}

/// Notes that this entry changes the row with the encoded `key`.
pub(super) fn record(
    context: &Context<'_>,
    table: &TableDescription,
    key: &[u8],
) -> rusqlite::Result<()> {
    let writer = &context.entry.client_id[..];
    if context.meta.schema_version >= TRANSACTION_LEVEL && !writer.is_empty() {
        let sql = "INSERT OR REPLACE INTO row_versions VALUES (?1, ?2, ?3, ?4)";
        context.connection.prepare_cached(sql)?.execute((
            table.name,
            key,
            signed(context.index),
            writer,
        ))?;
    }
    Ok(())
}

pub(super) fn prune(context: &Context<'_>) -> rusqlite::Result<()> {
    if context.index > KEPT_ENTRIES && context.index.is_multiple_of(PRUNE_EVERY) {
        context.connection.execute(
            "DELETE FROM row_versions WHERE log_index < ?1",
            [signed(context.index - KEPT_ENTRIES)],
        )?;
    }
    Ok(())
}

/// The last change of a row, unless `client` made it.
pub fn last_change_by_other_client(
    connection: &Connection,
    table: &str,
    key: &[u8],
    client: &ClientId,
) -> rusqlite::Result<Option<RowVersion>> {
    let sql = r#"SELECT log_index, actor || '@' || client_addr || ' on node ' || node, coalesce(at_ms, 0)
                 FROM row_versions LEFT JOIN config_audit USING (log_index) WHERE "table" = ?1 AND pk = ?2 AND writer <> ?3"#;
    let version = |row: &rusqlite::Row<'_>| {
        Ok(RowVersion {
            index: unsigned(row.get(0)?),
            author: row.get(1)?,
            at_ms: unsigned(row.get(2)?),
        })
    };
    connection
        .prepare_cached(sql)?
        .query_row((table, key, &client[..]), version)
        .optional()
}
