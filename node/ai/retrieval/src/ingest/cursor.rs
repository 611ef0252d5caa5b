//! The cursor: how far a source has been read. Each batch commits a cursor, and a new leader
//! continues from the last one.

use serde::{Deserialize, Serialize};

use crate::binlog::Position;
use crate::machine::Machine;

/// The largest cursor that a feed accepts.
const MAX_BYTES: usize = 4 << 10;

/// How far a source has been read. The cursor is stored as JSON, and outlives the build that wrote
/// it. An unreadable cursor counts as empty, which costs a scan of the table but no embedding.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Cursor {
    /// The index has all changes up to this time, in milliseconds since 1970; 0 before the first
    /// pass ends. While nothing changes, the time is committed once a minute.
    pub synced_ms: u64,
    /// The source's errors at the time of this batch.
    pub error: String,
    /// The watermark up to which rows were read.
    pub mark: Option<String>,
    /// The position up to which the binary log was read.
    pub position: Option<Position>,
    /// The machine that the rows were read from. `mark` and `pass` count only there.
    pub(super) machine: Option<Machine>,
    /// A hash of the settings that decide which documents there are; empty while a scan must begin.
    pub(super) shape: String,
    pub(super) pass: Option<Pass>,
    /// When all keys were last compared.
    pub(super) reconciled_ms: u64,
    /// When all rows were last read.
    pub(super) scanned_ms: u64,
}

/// A pass that has begun.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Pass {
    /// Whether the pass reads all rows by key. Otherwise it reads the changed rows by watermark.
    pub(super) is_scan: bool,
    pub(super) began_ms: u64,
    /// The last row that was read.
    pub(super) after: Option<Place>,
    /// The watermark when the pass began, which becomes the cursor's `mark` when the pass ends.
    pub(super) next_mark: Option<String>,
    /// The number of rows so far that belong in the index.
    pub(super) rows: u64,
}

/// A row's position in the order of a pass.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Place {
    /// The row's watermark; empty in a scan.
    pub(super) mark: String,
    pub(super) key: String,
}

impl Cursor {
    /// Reads the cursor of a batch.
    #[must_use]
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).unwrap_or_default()
    }

    /// Whether the table was ever read, so that the index may have documents.
    pub(super) fn has_begun(&self) -> bool {
        self.synced_ms > 0 || !self.shape.is_empty() || self.pass.is_some()
    }

    /// Encodes the cursor. Parts that do not fit are left out, so that a new leader reads more rows
    /// again.
    pub(super) fn encode(&self) -> Vec<u8> {
        let omissions: [fn(&mut Self); 5] = [
            |_| {},
            |cursor| cursor.error.clear(),
            |cursor| cursor.machine.iter_mut().for_each(Machine::forget_history),
            |cursor| {
                if let Some(pass) = &mut cursor.pass {
                    (pass.after, pass.rows) = (None, 0);
                }
            },
            |cursor| {
                (cursor.pass, cursor.mark, cursor.position) = (None, None, None);
                cursor.shape.clear();
            },
        ];
        let mut cursor = self.clone();
        let mut forms = omissions.into_iter().filter_map(|omit| {
            omit(&mut cursor);
            serde_json::to_vec(&cursor).ok()
        });
        forms.find(|it| it.len() <= MAX_BYTES).unwrap_or_default()
    }

    /// Whether the cursor has changes that cannot wait for the next heartbeat.
    pub(super) fn has_urgent_change(&self, committed: &Self) -> bool {
        self.shape != committed.shape
            || self.error != committed.error
            || self.mark != committed.mark
            || self.pass != committed.pass
            || self.machine.as_ref().map(Machine::id) != committed.machine.as_ref().map(Machine::id)
    }
}
