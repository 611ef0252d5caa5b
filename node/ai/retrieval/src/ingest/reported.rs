//! Reads the rows again that searches have found changed or gone, without waiting for a pass.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::IngestError;
use super::passes::Staging;
use super::table::Table;
use super::task::Task;

/// The most keys that wait for one source. A key that is dropped is reported again by the next
/// search that finds it.
const MAX_WAITING_KEYS: usize = 10_000;

/// The body of a question of `Topic::Reindex`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    pub source_id: i64,
    pub keys: Vec<String>,
}

/// The reported keys of one source that its task has yet to read.
#[derive(Default)]
pub(super) struct ReportedKeys {
    keys: Mutex<BTreeSet<String>>,
    pub(super) added: Notify,
}

impl ReportedKeys {
    pub(super) fn add(&self, keys: Vec<String>) {
        let mut waiting = self.keys.lock();
        let room = MAX_WAITING_KEYS - waiting.len();
        waiting.extend(keys.into_iter().take(room));
        self.added.notify_one();
    }

    fn take(&self) -> Vec<String> {
        Vec::from_iter(std::mem::take(&mut *self.keys.lock()))
    }
}

impl Task {
    /// Stages the reported rows between two passes.
    pub(super) async fn read_reported(&mut self) -> Result<(), IngestError> {
        if self.reported.keys.lock().is_empty() {
            return Ok(());
        }
        let table = self.open_table(false).await?;
        self.take_reported(&table).await
    }

    pub(super) async fn take_reported(&mut self, table: &Table) -> Result<(), IngestError> {
        let keys = self.reported.take();
        let position = self.index.cursor.position.clone();
        self.take_keys(table, &keys, position.as_ref(), Staging::All)
            .await
    }
}
