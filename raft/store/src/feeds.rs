//! Feeds and curated rows: the state that the AI features replicate through the log.
//!
//! A feed is a sequence of immutable batch files. The log has only their numbers and hashes; the
//! node ships the files. Curated rows are small texts under a key. Neither has layers or history,
//! and a transaction cannot change them. Routing does not depend on them, so the running hashes
//! leave them out: a fault in them must not stop a node that serves clients.

use quorumsql_proto::feed::{Batch, CuratedRow, RowChanges, RowIds};
use rusqlite::Connection;

use crate::integer::{signed, unsigned};
use crate::meta::Meta;

/// The feature level that introduced feeds and curated rows.
pub(crate) const LEVEL: u32 = 5;

/// The most feeds in a cluster.
pub const MAX_FEEDS: u64 = 256;
/// The most batches in all feeds together.
pub(crate) const MAX_BATCHES: u64 = 8192;
/// The largest size of one batch.
pub const MAX_BATCH_BYTES: u64 = 32 << 20;
/// The largest size of all batches together.
pub const MAX_FEED_BYTES: u64 = 4 << 30;
/// The largest size of a batch's cursor.
pub(crate) const MAX_CURSOR_BYTES: usize = 4 << 10;
/// The longest name of a feed, and the longest part of a curated row's key.
pub const MAX_NAME_BYTES: usize = 2048;
/// The largest body of a curated row.
pub const MAX_ROW_BYTES: usize = 64 << 10;
/// The largest size of all curated rows together.
pub const MAX_CURATED_BYTES: u64 = 16 << 20;
/// Curated rows are read in pages of about this size.
const PAGE_BYTES: u64 = 1 << 20;

pub(crate) const TABLES: &str = r#"
CREATE TABLE feed_batches (
    "index" INTEGER PRIMARY KEY, feed TEXT NOT NULL, number INTEGER NOT NULL, term INTEGER NOT NULL, sha256 BLOB NOT NULL,
    size INTEGER NOT NULL, cursor BLOB NOT NULL, UNIQUE (feed, number));
CREATE TABLE curated_rows (
    id INTEGER PRIMARY KEY, scope TEXT NOT NULL, kind TEXT NOT NULL, key TEXT NOT NULL, version INTEGER NOT NULL,
    "index" INTEGER NOT NULL UNIQUE, size INTEGER NOT NULL, author TEXT NOT NULL, updated_ms INTEGER NOT NULL, body TEXT NOT NULL,
    UNIQUE (scope, kind, key));
CREATE TABLE curated_state (id INTEGER PRIMARY KEY CHECK (id = 1), size INTEGER NOT NULL, removed_index INTEGER NOT NULL);
INSERT INTO curated_state VALUES (1, 0, 0);
"#;

/// Reads the committed batches of the feeds whose names begin with `prefix`, by feed, oldest first.
///
/// # Errors
/// SQLite fails.
pub fn batches(connection: &Connection, prefix: &str) -> rusqlite::Result<Vec<Batch>> {
    if Meta::read(connection)?.schema_version < LEVEL {
        return Ok(Vec::new());
    }
    let sql = r#"SELECT feed, number, "index", sha256, size, cursor FROM feed_batches
                 WHERE substr(feed, 1, length(?1)) = ?1 ORDER BY feed, number"#;
    connection
        .prepare_cached(sql)?
        .query_map([prefix], |row| {
            Ok(Batch {
                feed: row.get(0)?,
                number: unsigned(row.get(1)?),
                index: unsigned(row.get(2)?),
                sha256: row.get(3)?,
                size: unsigned(row.get(4)?),
                cursor: row.get(5)?,
            })
        })?
        .collect()
}

/// Reads the next page of changes for a copy of the curated rows that is complete up to the index
/// `since`.
///
/// # Errors
/// SQLite fails.
pub fn curated_changes(connection: &Connection, since: u64) -> rusqlite::Result<RowChanges> {
    let snapshot = connection.unchecked_transaction()?;
    let meta = Meta::read(&snapshot)?;
    let mut changes = RowChanges {
        cluster_id: meta.cluster_id,
        index: since,
        ..RowChanges::default()
    };
    if meta.schema_version < LEVEL {
        return Ok(changes);
    }
    let sql = r#"SELECT id, scope, kind, key, body, author, version, updated_ms, "index", size
                 FROM curated_rows WHERE "index" > ?1 ORDER BY "index""#;
    let mut statement = snapshot.prepare_cached(sql)?;
    let mut rows = statement.query([signed(since)])?;
    let mut size = 0;
    while let Some(row) = rows.next()? {
        if size >= PAGE_BYTES {
            changes.more = true;
            break;
        }
        changes.rows.push(CuratedRow {
            id: unsigned(row.get(0)?),
            scope: row.get(1)?,
            kind: row.get(2)?,
            key: row.get(3)?,
            body: row.get(4)?,
            author: row.get(5)?,
            version: unsigned(row.get(6)?),
            updated_ms: unsigned(row.get(7)?),
        });
        changes.index = unsigned(row.get(8)?);
        size += unsigned(row.get(9)?);
    }
    let sql = "SELECT removed_index FROM curated_state";
    let removed = unsigned(snapshot.query_row(sql, [], |row| row.get(0))?);
    if removed > since {
        let ids = snapshot
            .prepare_cached("SELECT id FROM curated_rows")?
            .query_map([], |row| row.get(0).map(unsigned))?
            .collect::<rusqlite::Result<_>>()?;
        changes.remaining = Some(RowIds { ids });
        if !changes.more {
            changes.index = changes.index.max(removed);
        }
    }
    Ok(changes)
}
