//! Splits a large entry into `Part` entries, so that heartbeats and failover decisions can pass
//! between them, and reassembles it.
//!
//! Parts wait in `pending_parts` and have no effect until the last one arrives. A leader sends one
//! large entry at a time, so a first part, or any entry of a later term, means that the waiting
//! parts were abandoned.

use bytes::Bytes;
use prost::Message;
use quorumsql_proto::log as pb;
use rusqlite::{Connection, OptionalExtension};
use sha2::{Digest, Sha256};

use super::apply::{Context, Effect, apply_entry, decode};
use super::{ApplyOutcome, ApplyResult, StorageError};
use crate::command::TRANSACTION_LEVEL;
use crate::integer::signed;
use crate::meta::Meta;

/// The data bytes in one part. With its envelope, the part's entry stays below 64 KiB.
pub const PART_BYTES: usize = 63 << 10;

/// Splits `entry` into encoded `Part` entries.
pub fn split(entry: &pb::LogEntry) -> Vec<Bytes> {
    let whole = Bytes::from(entry.encode_to_vec());
    let sha256 = Bytes::copy_from_slice(&Sha256::digest(&whole));
    let count = u32::try_from(whole.len().div_ceil(PART_BYTES)).unwrap_or(u32::MAX);
    let envelope = pb::LogEntry {
        format: 1,
        required_level: TRANSACTION_LEVEL,
        expect: entry.expect.clone(),
        ..pb::LogEntry::default()
    };
    let parts = whole.chunks(PART_BYTES).zip(0..).map(|(data, position)| {
        let part = pb::Part {
            sha256: sha256.clone(),
            position,
            count,
            writer: entry.client_id.clone(),
            data: whole.slice_ref(data),
        };
        pb::LogEntry {
            op: Some(pb::log_entry::Op::Part(part)),
            ..envelope.clone()
        }
        .encode_to_vec()
        .into()
    });
    parts.collect()
}

/// Stores a part. The last part applies the whole entry and returns its result, or `Retry` if the
/// stored parts do not match the entry's hash.
pub(super) fn apply(
    connection: &Connection,
    meta: &mut Meta,
    term: u64,
    index: u64,
    part: &pb::Part,
) -> Result<Effect, StorageError> {
    if part.position == 0 {
        clear(connection)?;
    }
    let values = (
        part.position,
        part.count,
        &part.writer[..],
        signed(term),
        &part.data[..],
    );
    connection
        .prepare_cached("INSERT OR REPLACE INTO pending_parts VALUES (?1, ?2, ?3, ?4, ?5)")?
        .execute(values)?;
    if part.position.saturating_add(1) < part.count {
        return Ok(ApplyResult::ok(index).into());
    }
    let mut whole = Vec::new();
    for data in connection
        .prepare_cached("SELECT data FROM pending_parts ORDER BY position")?
        .query_map([], |row| row.get(0))?
    {
        whole.append(&mut data?);
    }
    clear(connection)?;
    if Sha256::digest(&whole)[..] != part.sha256[..] {
        return Ok(ApplyResult::refused(index, ApplyOutcome::Retry, "").into());
    }
    apply_entry(connection, meta, term, index, &decode(index, whole.into())?)
}

/// Drops the parts of a leader that was replaced before it had sent all of them.
pub(super) fn drop_abandoned(context: &Context<'_>) -> rusqlite::Result<()> {
    let mut statement = context
        .connection
        .prepare_cached("SELECT term FROM pending_parts ORDER BY position LIMIT 1")?;
    let term: Option<i64> = statement.query_row([], |row| row.get(0)).optional()?;
    if term.is_some_and(|term| term != signed(context.term)) {
        clear(context.connection)
    } else {
        Ok(())
    }
}

fn clear(connection: &Connection) -> rusqlite::Result<()> {
    connection
        .prepare_cached("DELETE FROM pending_parts")?
        .execute([])
        .map(drop)
}
