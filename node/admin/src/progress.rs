//! `SHOW CONFIG PROGRESS`: how far the changes of this node's clients have come.

use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use quorumsql_store::command::{Origin, RequestId};
use rusqlite::types::Value;
use rusqlite::{Connection, OptionalExtension};

pub(super) const COLUMNS: [&str; 7] = [
    "user",
    "client_addr",
    "statement",
    "elapsed_ms",
    "phase",
    "parts_done",
    "parts",
];

/// The changes that are under way: at most one for each connection.
#[derive(Default)]
pub(crate) struct RunningChanges(Mutex<Vec<Weak<RunningChange>>>);

pub(super) struct RunningChange {
    id: RequestId,
    origin: Origin,
    statement: String,
    since: Instant,
}

impl RunningChanges {
    /// Lists a change until the returned value is dropped.
    pub(super) fn start(
        &self,
        id: RequestId,
        origin: Origin,
        statement: String,
    ) -> Arc<RunningChange> {
        let change = Arc::new(RunningChange {
            id,
            origin,
            statement,
            since: Instant::now(),
        });
        let mut changes = self.0.lock();
        changes.retain(|change| change.strong_count() > 0);
        changes.push(Arc::downgrade(&change));
        change
    }

    /// The rows of `SHOW CONFIG PROGRESS`, oldest first.
    pub(super) fn rows(&self, connection: &Connection) -> rusqlite::Result<Vec<Vec<Value>>> {
        let changes: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        changes
            .iter()
            .map(|change| change.row(connection))
            .collect()
    }
}

impl RunningChange {
    fn row(&self, connection: &Connection) -> rusqlite::Result<Vec<Value>> {
        let sql = "SELECT 1 FROM main.request_ids WHERE client_id = ?1 AND last_seq >= ?2";
        let applied = connection
            .prepare(sql)?
            .exists((self.id.client, self.id.seq.cast_signed()))?;
        let parts = self.parts(connection)?;
        let phase = match parts {
            _ if applied => "going live",
            Some((done, all)) if done + 1 == all => "applying",
            Some(_) => "replicating",
            None => "executing",
        };
        let elapsed = self.since.elapsed().as_millis().to_string();
        let texts = [
            &self.origin.actor,
            &self.origin.client_addr,
            &self.statement,
            &elapsed,
            phase,
        ]
        .map(|text| Value::Text(text.into()));
        let (done, all) = parts.unzip();
        Ok(texts.into_iter().chain([done.into(), all.into()]).collect())
    }

    /// The number of the change's parts that this node has received, and the total number.
    fn parts(&self, connection: &Connection) -> rusqlite::Result<Option<(i64, i64)>> {
        let sql = "SELECT position + 1, count FROM main.pending_parts WHERE writer = ?1 ORDER BY position DESC LIMIT 1";
        connection
            .query_row(sql, [self.id.client], |row| row.try_into())
            .optional()
    }
}
