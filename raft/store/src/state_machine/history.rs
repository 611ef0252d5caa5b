//! Writes `config_history` and `config_changes`: who changed which rows of RUNTIME, and when.
//!
//! Old and new rows are kept whole because a rollback needs them, so these tables contain secrets.
//! To display them, use [`crate::revisions`], which masks secrets.

use super::accounting::{Revision, RuntimeChange};
use super::apply::Context;
use super::{StorageError, hash, row};
use crate::command::channel_name;
use crate::integer::signed;

/// History is limited by count and size, not by age: a proposer with a wrong clock would make all
/// nodes drop the revisions that a rollback needs.
const KEPT_REVISIONS: u64 = 1000;
const KEPT_BYTES: i64 = 64 << 20;
/// The limits are checked once in this many revisions.
const PRUNE_EVERY: u64 = 16;

pub(crate) fn record(context: &mut Context<'_>, revision: &Revision) -> Result<(), StorageError> {
    let mut bytes = 0;
    for (position, change) in context.changes.runtime.iter().enumerate() {
        bytes += record_change(context, position, change)?;
    }
    let (rows_after, hash_after) = hash::runtime_summary(context.connection)?;
    let entry = context.entry;
    let sql = "INSERT INTO config_history VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17)";
    context
        .connection
        .prepare_cached(sql)?
        .execute(rusqlite::params![
            signed(context.meta.runtime_revision),
            signed(context.term),
            signed(context.index),
            signed(entry.proposed_at_ms),
            signed(entry.origin_node),
            entry.actor,
            entry.client_addr,
            channel_name(entry.channel()),
            entry.statement,
            revision.modules,
            revision.before.0,
            rows_after,
            revision.before.1.to_be_bytes(),
            hash_after.to_be_bytes(),
            entry.reason,
            revision.result,
            bytes,
        ])?;
    prune(context)
}

fn record_change(
    context: &Context<'_>,
    position: usize,
    change: &RuntimeChange,
) -> Result<i64, StorageError> {
    let op = match (&change.old, &change.new) {
        (None, _) => "+",
        (Some(_), None) => "-",
        (Some(_), Some(_)) => "~",
    };
    let old = change.old.as_deref().map(row::encode);
    let new = change.new.as_deref().map(row::encode);
    let size = old.as_ref().map_or(0, Vec::len) + new.as_ref().map_or(0, Vec::len);
    let sql = "INSERT INTO config_changes VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)";
    let sequence = i64::try_from(position + 1).unwrap_or(i64::MAX);
    let key = row::encode(&change.key);
    context.connection.prepare_cached(sql)?.execute((
        signed(context.meta.runtime_revision),
        sequence,
        change.table.name,
        op,
        key,
        old,
        new,
    ))?;
    Ok(i64::try_from(size).unwrap_or(i64::MAX))
}

/// Deletes the oldest revisions beyond the limits. The newest revision always stays.
fn prune(context: &Context<'_>) -> Result<(), StorageError> {
    let newest = context.meta.runtime_revision;
    if !newest.is_multiple_of(PRUNE_EVERY) {
        return Ok(());
    }
    let sql = "SELECT max(revision) FROM (SELECT revision, sum(bytes) OVER (ORDER BY revision DESC) AS size FROM config_history) \
               WHERE revision <= ?1 OR size > ?2";
    let last: Option<i64> = context.connection.prepare_cached(sql)?.query_row(
        (signed(newest.saturating_sub(KEPT_REVISIONS)), KEPT_BYTES),
        |row| row.get(0),
    )?;
    if let Some(last) = last.filter(|last| *last > 0) {
        let last = last.min(signed(newest) - 1);
        context
            .connection
            .prepare_cached("DELETE FROM config_changes WHERE revision <= ?1")?
            .execute([last])?;
        context
            .connection
            .prepare_cached("DELETE FROM config_history WHERE revision <= ?1")?
            .execute([last])?;
    }
    Ok(())
}
