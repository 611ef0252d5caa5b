//! Applies `FeedAppend`, `FeedCut` and `Curate`. Size limits are checked here, so that all nodes
//! reach the same result. The content of a batch is opaque.

use quorumsql_proto::log as pb;
use rusqlite::OptionalExtension;

use super::apply::Context;
use super::{ApplyOutcome, ApplyResult, StorageError};
use crate::feeds::{
    LEVEL, MAX_BATCH_BYTES, MAX_BATCHES, MAX_CURATED_BYTES, MAX_CURSOR_BYTES, MAX_FEED_BYTES,
    MAX_FEEDS, MAX_NAME_BYTES, MAX_ROW_BYTES,
};
use crate::integer::{signed, unsigned};
use crate::tables::needs_upgrade;

/// Bytes charged for each curated row besides its texts. The charge also limits the number of rows.
const ROW_OVERHEAD: usize = 256;

/// Whether the feed tables are missing. An upgrade raises the feature level one entry before it
/// creates them.
pub(super) fn lacks_tables(context: &Context<'_>) -> bool {
    context.meta.schema_version < LEVEL
}

pub(super) fn refuse_until_upgrade(context: &Context<'_>) -> ApplyResult {
    context.refused(ApplyOutcome::Refused, needs_upgrade("the catalogue"))
}

/// Appends a batch to its feed. `affected` is the batch's number.
pub(super) fn append(
    context: &Context<'_>,
    op: &pb::FeedAppend,
) -> Result<ApplyResult, StorageError> {
    let connection = context.connection;
    let sql =
        r#"SELECT number, "index" FROM feed_batches WHERE feed = ?1 ORDER BY number DESC LIMIT 1"#;
    let (last, head): (i64, i64) = connection
        .query_row(sql, [&op.feed], |row| Ok((row.get(0)?, row.get(1)?)))
        .optional()?
        .unwrap_or_default();
    if op.after.is_some_and(|after| after != unsigned(head)) {
        let message = format!("the feed's head is now that of index {head}");
        return Ok(context.refused(ApplyOutcome::Conflict, message));
    }
    let number = last + 1;
    connection.execute(
        "INSERT INTO feed_batches VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)",
        (
            signed(context.index),
            &op.feed,
            number,
            signed(context.term),
            &op.sha256[..],
            signed(op.size.min(MAX_BATCH_BYTES)),
            &op.cursor[..],
        ),
    )?;
    connection.execute(
        "DELETE FROM feed_batches WHERE feed = ?1 AND number <= ?2",
        (&op.feed, number - i64::from(op.keep.max(1))),
    )?;
    let sql = "SELECT count(DISTINCT feed), count(*), sum(size) FROM feed_batches";
    let (feeds, batches, size): (i64, i64, i64) =
        connection.query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
    let exceeded = first_exceeded(&[
        (
            "bytes in a name",
            op.feed.len() as u64,
            MAX_NAME_BYTES as u64,
        ),
        (
            "bytes in a cursor",
            op.cursor.len() as u64,
            MAX_CURSOR_BYTES as u64,
        ),
        ("bytes in a batch", op.size, MAX_BATCH_BYTES),
        ("feeds", unsigned(feeds), MAX_FEEDS),
        ("batches in all feeds", unsigned(batches), MAX_BATCHES),
        ("bytes in all feeds", unsigned(size), MAX_FEED_BYTES),
    ]);
    // On a refusal, the caller's savepoint undoes the INSERT and the DELETE.
    Ok(match exceeded {
        Some(message) => context.refused(ApplyOutcome::Refused, message),
        None => ApplyResult {
            affected: unsigned(number),
            ..ApplyResult::ok(context.index)
        },
    })
}

/// Removes a feed's oldest batches.
pub(super) fn cut(context: &Context<'_>, op: &pb::FeedCut) -> Result<ApplyResult, StorageError> {
    context.connection.execute(
        r#"DELETE FROM feed_batches WHERE feed = ?1 AND "index" <= ?2"#,
        (&op.feed, signed(op.through_index)),
    )?;
    Ok(ApplyResult::ok(context.index))
}

/// Stores or removes a curated row. `last_insert_id` is the row's id, and `affected` its new
/// version.
pub(super) fn curate(context: &Context<'_>, op: &pb::Curate) -> Result<ApplyResult, StorageError> {
    let connection = context.connection;
    let sql =
        "SELECT id, version, size FROM curated_rows WHERE scope = ?1 AND kind = ?2 AND key = ?3";
    let (id, version, old_size): (i64, i64, i64) = connection
        .query_row(sql, (&op.scope, &op.kind, &op.key), |row| {
            Ok((row.get(0)?, row.get(1)?, row.get(2)?))
        })
        .optional()?
        .unwrap_or((signed(context.index), 0, 0));
    if let Some(expected) = op.expected_version.filter(|it| *it != unsigned(version)) {
        let message = format!("version {expected} was expected, but the row has version {version}");
        return Ok(context.refused(ApplyOutcome::Conflict, message));
    }
    let Some(body) = &op.body else {
        connection.execute("DELETE FROM curated_rows WHERE id = ?1", [id])?;
        connection.execute(
            "UPDATE curated_state SET size = size - ?1, removed_index = ?2",
            (old_size, signed(context.index)),
        )?;
        return Ok(ApplyResult::ok(context.index));
    };
    let author = &context.entry.actor;
    let names = [&op.scope, &op.kind, &op.key, author].map(String::len);
    let size = signed((ROW_OVERHEAD + names.iter().sum::<usize>() + body.len()) as u64);
    let sql = "UPDATE curated_state SET size = size + ?1 RETURNING size";
    let total: i64 = connection.query_row(sql, [size - old_size], |row| row.get(0))?;
    // A row that does not grow can be written even when the reserve is in use.
    let reserve = if size > old_size { op.reserve } else { 0 };
    let longest_name = names.into_iter().max().unwrap_or_default();
    if let Some(message) = first_exceeded(&[
        ("bytes in a key", longest_name as u64, MAX_NAME_BYTES as u64),
        ("bytes in a row", body.len() as u64, MAX_ROW_BYTES as u64),
        (
            "bytes in all curated rows",
            unsigned(total),
            MAX_CURATED_BYTES.saturating_sub(reserve),
        ),
    ]) {
        return Ok(context.refused(ApplyOutcome::Refused, message));
    }
    connection.execute(
        "INSERT OR REPLACE INTO curated_rows VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)",
        (
            id,
            &op.scope,
            &op.kind,
            &op.key,
            version + 1,
            signed(context.index),
            size,
            author,
            signed(context.entry.proposed_at_ms),
            body,
        ),
    )?;
    Ok(ApplyResult {
        affected: unsigned(version + 1),
        last_insert_id: id,
        ..ApplyResult::ok(context.index)
    })
}

/// Returns an error message for the first `(name, amount, limit)` whose amount exceeds its limit.
fn first_exceeded(amounts: &[(&str, u64, u64)]) -> Option<String> {
    let (what, amount, cap) = amounts.iter().find(|(_, amount, cap)| amount > cap)?;
    Some(format!(
        "there would be {amount} {what}; the limit is {cap}"
    ))
}
