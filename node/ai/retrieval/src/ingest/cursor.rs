//! Where a source stands. It is committed with each batch, and a new leader goes on from it.

use serde::{Deserialize, Serialize};

use crate::binlog::Position;

/// What a feed takes.
const MAX_BYTES: usize = 4 << 10;

/// It is stored as JSON, and outlives the build that wrote it. One that cannot be read counts as
/// empty, which costs a pass over the whole table and no embedding.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Cursor {
    /// The index has the changes up to this time, in milliseconds since 1970; 0 if it never had.
    /// While nothing changes it is committed once a minute.
    pub synced_ms: u64,
    /// All that was broken at this batch.
    pub error: String,
    /// The watermark up to which rows were read.
    pub mark: Option<String>,
    /// The same in the binary log.
    pub position: Option<Position>,
    /// A hash of the settings that decide which documents there are.
    pub(super) shape: String,
    /// A hash of those among them that decide which rows count.
    pub(super) filter: String,
    /// The `shape` without what the model adds to it. Older builds have stored only `shape`.
    pub(super) definition: Option<String>,
    pub(super) pass: Option<Pass>,
    /// When all keys were last compared.
    pub(super) reconciled_ms: u64,
    /// Whether the next comparison may delete any number of documents, because the cause is known.
    pub(super) expects_deletions: bool,
    /// Why the last comparison has deleted nothing.
    pub(super) refusal: String,
}

/// A pass that has begun.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Pass {
    /// Whether it reads all rows by key, or the changed ones by watermark.
    pub(super) is_scan: bool,
    pub(super) began_ms: u64,
    /// The last row that was read.
    pub(super) after: Option<Place>,
    /// The watermark when it began, which becomes the cursor's at its end.
    pub(super) next_mark: Option<String>,
    /// The rows so far that belong in the index.
    pub(super) rows: u64,
}

/// A row's place in the order of a pass.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Place {
    /// Empty in a scan.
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
        self.synced_ms > 0 || !self.shape.is_empty()
    }

    /// What does not fit is left out, so that a successor reads more rows again.
    pub(super) fn encode(&self) -> Vec<u8> {
        let omissions: [fn(&mut Self); 4] = [
            |_| {},
            |cursor| cursor.error.clear(),
            |cursor| {
                if let Some(pass) = &mut cursor.pass {
                    (pass.after, pass.rows) = (None, 0);
                }
            },
            |cursor| {
                (cursor.pass, cursor.mark, cursor.position) = (None, None, None);
                (cursor.shape, cursor.definition) = (String::new(), None);
            },
        ];
        let mut cursor = self.clone();
        let mut forms = omissions.into_iter().filter_map(|omit| {
            omit(&mut cursor);
            serde_json::to_vec(&cursor).ok()
        });
        forms.find(|it| it.len() <= MAX_BYTES).unwrap_or_default()
    }

    /// Whether it differs from `committed` in more than can wait for the next heartbeat.
    pub(super) fn is_news(&self, committed: &Self) -> bool {
        self.shape != committed.shape
            || self.error != committed.error
            || self.mark != committed.mark
            || self.pass != committed.pass
            || self.expects_deletions != committed.expects_deletions
    }
}
