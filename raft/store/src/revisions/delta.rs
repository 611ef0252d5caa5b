//! Computes the rows in which two states of a table differ. Secrets are not masked here.

use std::collections::BTreeMap;

use rusqlite::Connection;
use rusqlite::types::FromSqlError;

use super::{RevisionError, check_known, current};
use crate::command::{Layer, Value};
use crate::integer::signed;
use crate::state_machine::row::{self, Row};
use crate::tables::{ColumnDescription, TableDescription};

/// A row in the old and in the new state; `None` = the row is absent in that state.
pub(super) struct RowPair {
    pub(super) key: Row,
    pub(super) old: Option<Row>,
    pub(super) new: Option<Row>,
}

/// The differing rows by encoded key.
pub(super) type Delta = BTreeMap<Vec<u8>, RowPair>;

/// The difference from `layer` (RUNTIME or DISK) to MEMORY.
pub(super) fn to_memory(
    connection: &Connection,
    table: &TableDescription,
    layer: Layer,
) -> rusqlite::Result<Delta> {
    let mut statement = connection
        .prepare_cached(r#"SELECT pk FROM main.dirty WHERE pair = ?1 AND "table" = ?2"#)?;
    let pairs = statement.query_map(
        (if layer == Layer::Disk { "md" } else { "mr" }, table.name),
        |found| {
            let pk: Vec<u8> = found.get(0)?;
            let key = decode(&pk)?;
            let old = row::fetch(connection, table, layer, &key)?;
            let new = row::fetch(connection, table, Layer::Memory, &key)?;
            Ok((pk, RowPair { key, old, new }))
        },
    )?;
    Ok(chain(pairs.collect::<rusqlite::Result<Vec<_>>>()?))
}

/// The difference in RUNTIME from revision `from` to revision `to`. `to` may be the earlier one.
pub(super) fn of_revisions(
    connection: &Connection,
    table: &TableDescription,
    from: u64,
    to: u64,
) -> Result<Delta, RevisionError> {
    check_known(connection, to)?;
    check_known(connection, from)?;
    let defaults = table
        .columns
        .iter()
        .map(ColumnDescription::default_value)
        .collect::<Row>();
    // A row from before an upgrade lacks the columns that the upgrade added.
    let whole = |bytes: Vec<u8>| {
        decode(&bytes).map(|row| [&row[..], defaults.get(row.len()..).unwrap_or_default()].concat())
    };
    let sql = r#"SELECT pk, old, new FROM main.config_changes WHERE revision > ?1 AND revision <= ?2 AND "table" = ?3 ORDER BY revision, seq"#;
    let mut statement = connection.prepare_cached(sql)?;
    let pairs = statement.query_map(
        (signed(from.min(to)), signed(from.max(to)), table.name),
        |found| {
            let (pk, old, new): (Vec<u8>, Option<Vec<u8>>, Option<Vec<u8>>) = found.try_into()?;
            let pair = RowPair {
                key: decode(&pk)?,
                old: old.map(whole).transpose()?,
                new: new.map(whole).transpose()?,
            };
            Ok((pk, pair))
        },
    )?;
    let mut delta = chain(pairs.collect::<rusqlite::Result<Vec<_>>>()?);
    if to < from {
        delta
            .values_mut()
            .for_each(|pair| std::mem::swap(&mut pair.old, &mut pair.new));
    }
    Ok(delta)
}

/// Merges consecutive changes into their net effect.
pub(super) fn chain(changes: impl IntoIterator<Item = (Vec<u8>, RowPair)>) -> Delta {
    let mut delta = Delta::new();
    for (pk, RowPair { key, old, new }) in changes {
        delta
            .entry(pk)
            .or_insert(RowPair {
                key,
                old,
                new: None,
            })
            .new = new;
    }
    delta.retain(|_, pair| pair.old != pair.new);
    delta
}

/// The rows that `table` had in RUNTIME at `revision`, **with their secrets**.
///
/// # Errors
/// The revision is not in the history, or SQLite fails.
pub fn rows_at(
    connection: &Connection,
    table: &TableDescription,
    revision: u64,
) -> Result<Vec<Vec<Value>>, RevisionError> {
    let mut since = of_revisions(connection, table, revision, current(connection)?)?;
    let present = row::fetch_all(connection, table, Layer::Runtime)?.into_iter();
    let earlier = |row: Row| {
        since
            .remove(&row::encode(&row::key_of(table, &row)))
            .map_or(Some(row), |pair| pair.old)
    };
    let mut rows: Vec<Row> = present.filter_map(earlier).collect();
    rows.extend(since.into_values().filter_map(|pair| pair.old));
    Ok(rows)
}

fn decode(bytes: &[u8]) -> rusqlite::Result<Row> {
    row::decode(bytes).ok_or_else(|| FromSqlError::InvalidType.into())
}
