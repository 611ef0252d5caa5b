//! A source's index as its task sees it: the store, and the changes that wait for the next batch.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use quorumsql_ai_tool::now_ms;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::document::Change;
use super::{Cursor, IngestError};
use crate::batch::{Batch, Document, Hash, Layout, Vector};
use crate::replica::{self, Replica};
use crate::store::{self, Snapshot};

/// A batch is committed at this size. With one more document and its vectors, the batch stays below
/// the 32 MiB that a feed accepts.
const LARGE_BATCH_BYTES: usize = 16 << 20;
/// The size of a batch while [`LARGE_BATCHES`] are taken.
const SMALL_BATCH_BYTES: usize = 1 << 20;
/// The memory of a staged change beyond its encoded size.
const CHANGE_BYTES: usize = 200;
/// How long a staged change waits for others before it is committed.
const GATHER_TIME: Duration = Duration::from_secs(5);
/// How often a cursor is committed in which only the time has changed.
const HEARTBEAT: Duration = Duration::from_secs(60);

/// Permits for large batches. They bound the memory when many sources are indexed at once; a source
/// without a permit commits small batches instead of waiting.
static LARGE_BATCHES: Semaphore = Semaphore::const_new(2);

pub(super) struct Index {
    replica: Arc<Replica>,
    source_id: i64,
    /// In a dry run nothing is committed.
    pub(super) is_dry: bool,
    /// The log index of the feed's head; `None` until it is loaded.
    head: Option<u64>,
    is_applied: bool,
    /// The hash of each row that the head changes, or `None` for a deleted row, while the store may
    /// still be applying the head. With these, the next rows are read meanwhile.
    applying: Option<HashMap<String, Option<Hash>>>,
    /// The cursor is never ahead of the staged changes, so a commit is correct at any moment.
    pub(super) cursor: Cursor,
    pub(super) layout: Layout,
    committed: (Cursor, Layout),
    committed_at: Instant,
    staged: Staged,
}

#[derive(Default)]
struct Staged {
    changes: BTreeMap<String, Change>,
    /// The staged vectors, by model id and text hash.
    vectors: BTreeMap<(String, Hash), Vec<f32>>,
    bytes: usize,
    since: Option<Instant>,
    large: Option<SemaphorePermit<'static>>,
}

impl Index {
    pub(super) fn new(replica: Arc<Replica>, source_id: i64) -> Self {
        Self {
            replica,
            source_id,
            is_dry: false,
            head: None,
            is_applied: false,
            applying: None,
            cursor: Cursor::default(),
            layout: Layout::default(),
            committed: Default::default(),
            committed_at: Instant::now(),
            staged: Staged::default(),
        }
    }

    /// Drops everything that is not committed.
    pub(super) fn forget(&mut self) {
        *self = Self::new(self.replica.clone(), self.source_id);
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.head.is_some()
    }

    /// Waits until the store has applied the feed's head. The first call loads the head's cursor
    /// and layout; later calls fail if another writer has moved the head.
    pub(super) async fn catch_up(&mut self) -> Result<(), IngestError> {
        let head = self.replica.catch_up(self.source_id).await?;
        let index = head.as_ref().map_or(0, |head| head.index);
        if self.head.is_none() {
            let layout = self
                .replica
                .read(self.source_id, |it| Ok(it.layout().clone()));
            self.layout = layout.await?;
            self.cursor = head
                .map(|it| Cursor::decode(&it.cursor))
                .unwrap_or_default();
            self.committed = (self.cursor.clone(), self.layout.clone());
        }
        self.applying = None;
        self.is_applied = *self.head.get_or_insert(index) == index;
        self.is_applied.then_some(()).ok_or(IngestError::Moved)
    }

    /// Runs `work` on the store, once the store has applied every committed batch.
    pub(super) async fn read<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Snapshot<'_>) -> Result<T, store::Error> + Send + 'static,
    ) -> Result<T, IngestError> {
        if !self.is_applied {
            self.catch_up().await?;
        }
        Ok(self.replica.read(self.source_id, work).await?)
    }

    /// The hashes of the rows that the index has under `keys`, staged changes included.
    pub(super) async fn row_hashes(
        &mut self,
        keys: Vec<String>,
    ) -> Result<HashMap<String, Hash>, IngestError> {
        let mut hashes = HashMap::new();
        let mut stored = Vec::new();
        for key in keys {
            let staged = self.staged.changes.get(&key).map(Change::row_hash);
            match staged.or_else(|| self.applying.as_ref()?.get(&key).cloned()) {
                Some(hash) => hashes.extend(hash.map(|hash| (key, hash))),
                None => stored.push(key),
            }
        }
        if self.applying.is_none() && !self.is_applied {
            self.catch_up().await?;
        }
        let read = move |store: &Snapshot<'_>| store.row_hashes(&stored);
        hashes.extend(self.replica.read(self.source_id, read).await?);
        Ok(hashes)
    }

    pub(super) fn stage(&mut self, key: String, change: Change) {
        let bytes = match &change {
            Change::Put(document, vector) => {
                document.encoded_len() + vector.as_deref().map_or(0, size_of_val)
            }
            Change::Skip(..) | Change::Delete => 0,
        };
        self.staged.bytes += CHANGE_BYTES + key.len() + bytes;
        self.staged.since.get_or_insert_with(Instant::now);
        self.staged.changes.insert(key, change);
    }

    /// Adds the vector of a text, which is empty if the model has refused it.
    pub(super) fn stage_vector(&mut self, model_id: &str, text_hash: Hash, values: Vec<f32>) {
        self.staged
            .vectors
            .insert((model_id.into(), text_hash), values);
    }

    /// Whether any change of `key` is staged.
    pub(super) fn is_staged(&self, key: &str) -> bool {
        self.staged.changes.contains_key(key)
    }

    /// Whether the deletion of `key` is staged.
    pub(super) fn is_deleted(&self, key: &str) -> bool {
        matches!(self.staged.changes.get(key), Some(Change::Delete))
    }

    pub(super) fn has_staged_vectors(&self) -> bool {
        !self.staged.vectors.is_empty()
    }

    pub(super) fn staged_keys(&self) -> impl ExactSizeIterator<Item = &String> {
        self.staged.changes.keys()
    }

    pub(super) fn staged_documents(&self) -> impl Iterator<Item = &Document> {
        self.staged
            .changes
            .values()
            .filter_map(|change| match change {
                Change::Put(document, _) => Some(document),
                Change::Skip(..) | Change::Delete => None,
            })
    }

    /// Whether the batch should be committed before another change is staged.
    pub(super) fn is_full(&mut self) -> bool {
        let staged = &mut self.staged;
        if staged.bytes >= SMALL_BATCH_BYTES && staged.large.is_none() {
            staged.large = LARGE_BATCHES.try_acquire().ok();
        }
        let limit = staged
            .large
            .as_ref()
            .map_or(SMALL_BATCH_BYTES, |_| LARGE_BATCH_BYTES);
        staged.bytes >= limit
    }

    /// Whether staged changes or the heartbeat have waited so long that a pass should commit
    /// between two pages.
    pub(super) fn is_overdue(&self) -> bool {
        let has_waited = self
            .staged
            .since
            .is_some_and(|it| it.elapsed() >= GATHER_TIME);
        has_waited || self.committed_at.elapsed() >= HEARTBEAT
    }

    /// Whether there is anything worth committing.
    pub(super) fn has_changes(&self) -> bool {
        let (cursor, layout) = &self.committed;
        let age = Duration::from_millis(self.cursor.synced_ms.abs_diff(cursor.synced_ms));
        !self.staged.changes.is_empty()
            || self.has_staged_vectors()
            || self.layout != *layout
            || self.cursor.has_urgent_change(cursor)
            || age >= HEARTBEAT
    }

    /// The time up to which the committed batches have all changes.
    pub(super) fn synced_ms(&self) -> u64 {
        if self.staged.changes.is_empty() && !self.is_dry {
            return self.cursor.synced_ms;
        }
        self.committed.0.synced_ms
    }

    /// Appends the staged changes and the cursor as a batch, unless another batch has become the
    /// feed's head.
    pub(super) async fn commit(&mut self) -> Result<(), IngestError> {
        // A large batch probably has more rows behind it. The store must have all batches before
        // this one, and this one must change no rows but its own.
        let keeps_rows = self.head == Some(0) || !self.layout.empties(&self.committed.1);
        let reads_ahead = self.staged.bytes >= SMALL_BATCH_BYTES && keeps_rows && !self.is_dry;
        if reads_ahead && !self.is_applied {
            self.catch_up().await?;
        }
        let changes = self.staged.changes.iter();
        let hashes = changes.map(|(key, change)| (key.clone(), change.row_hash()));
        let applying = reads_ahead.then(|| hashes.collect());
        let (batch, _large) = self.take_batch();
        if !self.is_dry {
            let after = self.head.ok_or(IngestError::Moved)?;
            let append = self
                .replica
                .append(self.source_id, after, self.cursor.encode(), batch);
            let head = append.await.map_err(|error| match error {
                replica::Error::Node(status) if status.code() == tonic::Code::Aborted => {
                    IngestError::Moved
                }
                other => other.into(),
            })?;
            (self.head, self.is_applied) = (Some(head.index), false);
            self.applying = applying;
            self.committed = (self.cursor.clone(), self.layout.clone());
        }
        self.committed_at = Instant::now();
        Ok(())
    }

    fn take_batch(&mut self) -> (Batch, Option<SemaphorePermit<'static>>) {
        let mut staged = std::mem::take(&mut self.staged);
        let mut batch = Batch {
            created_ms: now_ms(),
            layout: self.layout.clone(),
            ..Batch::default()
        };
        for (key, change) in staged.changes {
            match change {
                Change::Put(document, vector) => {
                    let owner = self.layout.active.as_ref().zip(document.chunks.first());
                    if let Some(((model, chunk), values)) = owner.zip(vector) {
                        let name = (model.id.clone(), chunk.text_hash.clone());
                        staged.vectors.insert(name, values);
                    }
                    batch.documents.push(document);
                }
                Change::Skip(skipped, _) => batch.skipped.push(skipped),
                Change::Delete => batch.deleted.push(key),
            }
        }
        let vector = |((model, text_hash), values)| Vector {
            model,
            text_hash,
            values,
        };
        batch.vectors = staged.vectors.into_iter().map(vector).collect();
        (batch, staged.large)
    }
}
