//! Writes a source's chunks and vectors to a table, so that the database can search them itself.
//!
//! The sink keeps no record of what it has written. Each row of the table has the version of its
//! document, and the task makes the rows of a key equal to the store's. Ingest names the keys that
//! it changes; after a start or a failure, all keys of both sides are compared. So the table
//! converges whatever was lost, and an outage of the table delays nothing else.

mod statements;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_ai_sql::connection::Writer;
use quorumsql_ai_tool::ToolError;
use quorumsql_errors::ServerErrorKind;
use quorumsql_proto::ai::Target;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use self::statements::{Entry, Statements};
use crate::config::Source;
use crate::embed::back_off;
use crate::replica::{self, Replica};
use crate::store::{self, Snapshot};

/// The most keys in one transaction, and the most bytes of their documents.
const STEP_KEYS: usize = 200;
const STEP_BYTES: usize = 4 << 20;
/// Beyond this many waiting keys, all keys are compared instead.
const MAX_WAITING_KEYS: usize = 100_000;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}")]
    Login(String),
    #[error("the sink cannot be written: {}", .0.message)]
    Sql(#[from] ToolError),
    #[error("the sink waits for the index: {0}")]
    Index(#[from] replica::Error),
}

impl Error {
    fn is_missing_table(&self) -> bool {
        matches!(self, Self::Sql(error) if error.server_kind() == Some(ServerErrorKind::UnknownTable))
    }
}

/// The position of a comparison of all keys.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Comparison {
    /// Writing the store's documents, after this key.
    Store(Option<String>),
    /// Deleting the table's stray rows, after this `row_id`.
    Table(String),
}

#[derive(Default)]
struct Backlog {
    keys: BTreeSet<String>,
    is_comparison_wanted: bool,
    /// Whether the store has had every row of the source. Until then, as after a restore, a row
    /// that only the table has may be correct, and is not deleted.
    is_store_whole: bool,
    error: String,
}

/// One source's sink.
pub(crate) struct Sink {
    source_id: i64,
    name: String,
    reconcile: Option<Duration>,
    /// `embedding_json.dim`; `None` for a source of words only.
    dim: Option<u32>,
    login: Result<Target, String>,
    statements: Statements,
    backlog: Mutex<Backlog>,
    wake: Notify,
}

impl Sink {
    /// `None` if the source has no sink.
    pub(crate) fn new(source: &Source, login: Result<Target, String>) -> Option<Self> {
        Some(Self {
            statements: Statements::new(source.id, source.sink.as_ref()?),
            source_id: source.id,
            name: source.name.clone(),
            reconcile: source.watermark.reconcile,
            dim: source.embedding.as_ref().map(|it| it.dim as u32),
            login,
            backlog: Mutex::default(),
            wake: Notify::new(),
        })
    }

    /// Notes that committed batches have changed these keys.
    pub(crate) fn add(&self, keys: Vec<String>) {
        let mut backlog = self.backlog.lock();
        if backlog.keys.len() + keys.len() > MAX_WAITING_KEYS {
            backlog.is_comparison_wanted = true;
        } else {
            backlog.keys.extend(keys);
        }
        self.wake.notify_one();
    }

    /// Requests a comparison of all keys. The store must have every row of the source.
    pub(crate) fn compare_all(&self) {
        let mut backlog = self.backlog.lock();
        (backlog.is_comparison_wanted, backlog.is_store_whole) = (true, true);
        self.wake.notify_one();
    }

    /// Why the sink is behind; empty if nothing is wrong.
    pub(crate) fn error(&self) -> String {
        self.backlog.lock().error.clone()
    }

    pub(crate) async fn run(self: Arc<Self>, replica: Arc<Replica>) {
        let mut failures = 0_u32;
        let mut compared_at = Instant::now();
        loop {
            let due = self.reconcile.map(|interval| compared_at + interval);
            tokio::select! {
                () = self.wake.notified(), if failures == 0 => {}
                () = sleep(back_off(failures)), if failures > 0 => {}
                () = sleep_until(due.unwrap_or(compared_at)), if due.is_some() => {
                    self.backlog.lock().is_comparison_wanted = true;
                    compared_at = Instant::now();
                }
            }
            let Err(mut error) = self.work(&replica).await else {
                failures = 0;
                continue;
            };
            // All keys are compared: the failed step's keys have left the backlog, and a failover
            // may have lost earlier writes too.
            self.backlog.lock().is_comparison_wanted = true;
            failures = failures.saturating_add(1);
            if error.is_missing_table() {
                match self.create_table(&replica).await {
                    Ok(()) => continue,
                    Err(refusal) => error = refusal,
                }
            }
            self.show(error.to_string());
        }
    }

    fn show(&self, error: String) {
        let mut backlog = self.backlog.lock();
        match (error == backlog.error, error.is_empty()) {
            (true, _) => {}
            (false, true) => tracing::info!(source = self.name, "the sink is written again"),
            (false, false) => tracing::warn!(source = self.name, "{error}"),
        }
        backlog.error = error;
    }

    /// Works until nothing is left. Named keys take turns with the pages of a comparison.
    async fn work(&self, replica: &Replica) -> Result<(), Error> {
        let mut comparison = None;
        loop {
            let keys: Vec<String> = {
                let mut backlog = self.backlog.lock();
                if comparison.is_none() && std::mem::take(&mut backlog.is_comparison_wanted) {
                    comparison = Some(Comparison::Store(None));
                }
                std::iter::from_fn(|| backlog.keys.pop_first())
                    .take(STEP_KEYS)
                    .collect()
            };
            if keys.is_empty() && comparison.is_none() {
                self.show(String::new());
                return Ok(());
            }
            replica.catch_up(self.source_id).await?;
            self.write(replica, keys).await?;
            if let Some(place) = comparison {
                comparison = self.compare(replica, place).await?;
            }
        }
    }

    /// Compares one page, and returns where the next page begins.
    async fn compare(
        &self,
        replica: &Replica,
        place: Comparison,
    ) -> Result<Option<Comparison>, Error> {
        match place {
            Comparison::Store(after) => {
                let page = replica.read(self.source_id, move |it| {
                    it.keys(after.as_deref(), STEP_KEYS)
                });
                let keys: Vec<_> = page.await?.into_iter().map(|(key, _)| key).collect();
                let Some(last) = keys.last().cloned() else {
                    let is_whole = self.backlog.lock().is_store_whole;
                    return Ok(is_whole.then(|| Comparison::Table(String::new())));
                };
                self.write(replica, keys).await?;
                Ok(Some(Comparison::Store(Some(last))))
            }
            Comparison::Table(after) => {
                let mut writer = self.begin().await?;
                let rows = writer
                    .texts(&self.statements.keys_after(&after, STEP_KEYS))
                    .await?;
                let keys: Vec<_> = rows.iter().map(|row| row.text(1)).collect();
                let known = replica
                    .read(self.source_id, move |it| it.row_hashes(&keys))
                    .await?;
                let strays = rows.iter().filter(|row| !known.contains_key(&row.text(1)));
                let strays: Vec<_> = strays.map(|row| row.text(0)).collect();
                if !strays.is_empty() {
                    writer.execute(&self.statements.delete(&strays)).await?;
                }
                writer.commit().await?;
                Ok(rows.last().map(|row| Comparison::Table(row.text(0))))
            }
        }
    }

    /// Makes the rows of `keys` equal to the store's. A reader sees all chunks of a document change
    /// at once.
    async fn write(&self, replica: &Replica, mut keys: Vec<String>) -> Result<(), Error> {
        while !keys.is_empty() {
            let source_id = self.source_id;
            let asked = keys.clone();
            let has_vectors = self.dim.is_some();
            let entries = replica.read(source_id, move |store| {
                // The table's vector column is NOT NULL, so nothing can be written before the index
                // has a model.
                if has_vectors && store.layout().active.is_none() {
                    return Err(store::Error::NoVectors);
                }
                load(store, source_id, &asked)
            });
            let mut entries = entries.await?;
            keys.drain(..entries.len());
            let mut writer = self.begin().await?;
            let ids: Vec<_> = entries.iter().map(|entry| entry.row_id.clone()).collect();
            let rows = writer.texts(&self.statements.versions(&ids)).await?;
            let found = rows
                .iter()
                .map(|row| (row.text(0), (row.text(1), row.text(2))));
            let found: HashMap<_, _> = found.collect();
            entries.retain(|entry| found.get(&entry.row_id) != entry.summary().as_ref());
            let stale = entries.iter().map(|entry| entry.row_id.clone());
            let stale: Vec<_> = stale.filter(|id| found.contains_key(id)).collect();
            if !stale.is_empty() {
                writer.execute(&self.statements.delete(&stale)).await?;
            }
            for insert in self.statements.inserts(&entries) {
                writer.execute(&insert).await?;
            }
            writer.commit().await?;
        }
        Ok(())
    }

    async fn create_table(&self, replica: &Replica) -> Result<(), Error> {
        let model = replica.read(self.source_id, |it| Ok(it.layout().active.clone()));
        // While the model is being changed, the former one's vectors are written.
        let active = model.await?.map(|model| model.dim);
        let dim = self.dim.map(|wanted| active.unwrap_or(wanted));
        let mut writer = self.begin().await?;
        writer.execute(&self.statements.create(dim)).await?;
        Ok(writer.commit().await?)
    }

    async fn begin(&self) -> Result<Writer, Error> {
        let login = self
            .login
            .as_ref()
            .map_err(|why| Error::Login(why.clone()))?;
        Ok(Writer::begin(login).await?)
    }
}

/// The rows that the table should have for the first of `keys`: at least one key, and as many as
/// fit into [`STEP_BYTES`].
fn load(store: &Snapshot<'_>, source_id: i64, keys: &[String]) -> Result<Vec<Entry>, store::Error> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for key in keys {
        let document = store.document(key)?.unwrap_or_default();
        let hashes: Vec<_> = document
            .chunks
            .iter()
            .map(|it| it.text_hash.clone())
            .collect();
        let model = store.layout().active.as_ref();
        let vectors = model.map(|model| store.vectors(&model.id, &hashes));
        let vectors = vectors.transpose()?.unwrap_or_default();
        bytes += document.body.len() + vectors.values().map(|it| 4 * it.len()).sum::<usize>();
        entries.push(Entry::new(source_id, key, document, model, vectors));
        if bytes >= STEP_BYTES {
            break;
        }
    }
    Ok(entries)
}
