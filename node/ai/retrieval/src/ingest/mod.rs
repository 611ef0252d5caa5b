//! Keeps each source's feed up to date with its table. Ingest runs on the leader only.
//!
//! ```text
//! table ─► passes ─► documents ─► index (staged changes) ─► vectors ─► batch with cursor ─► feed
//! ```
//!
//! A batch and the cursor after its rows are one entry of the Raft log, and a row whose hash is in
//! the store is dropped. So after a crash some rows are read again, and none is lost or doubled.
//! Vectors are stored under the hash of their text and may follow in later batches: words never
//! wait for a model that is down, and a new model's vectors are filled in the same way.

use quorumsql_tasks::boxed;

mod access;
mod chunks;
mod continuity;
mod cursor;
mod deletions;
mod document;
mod index;
mod layout;
mod passes;
mod progress;
mod reported;
mod selection;
mod table;
mod task;
#[cfg(test)]
mod tests;
mod vectors;
mod watermark;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_proto::ai::Target;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use self::access::Access;
pub(crate) use self::access::is_denial;
pub(crate) use self::cursor::Cursor;
pub(crate) use self::progress::{Progress, State, Status};
pub(crate) use self::reported::Report;
use self::reported::ReportedKeys;
pub(crate) use self::selection::{Selection, description};
use self::task::{Request, Task};
use crate::binlog::BinlogError;
use crate::config::{Endpoint, RagConfig, ReaderError, Source};
use crate::context::RagContext;
use crate::embed::EmbedError;
use crate::machine::ReadError;
use crate::sink::Sink;
use crate::{batch, replica};

/// The most manual runs that may wait for one source.
const MAX_WAITING_RUNS: usize = 4;

/// The options of a manual run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Run {
    /// Read every row, whatever the watermark says.
    pub full: bool,
    /// Only count: write nothing, and call no model.
    pub dry_run: bool,
    /// Stop after this many rows. The next run continues from there.
    pub limit: Option<u64>,
    /// Leave the vectors to a later run.
    pub no_embed: bool,
}

/// Why a source is not up to date.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IngestError {
    /// Another node indexes.
    #[error("this node is not the leader")]
    NotLeader,
    /// The source is unknown or disabled, or retrieval is switched off.
    #[error("the source is not enabled")]
    NotEnabled,
    /// The run has ended early. Its committed batches stay.
    #[error("the run was interrupted by a change of the leader or of the configuration")]
    Interrupted,
    /// Too many runs wait.
    #[error("{MAX_WAITING_RUNS} runs of this source are waiting already")]
    Busy,
    /// The data plane is shedding or limiting the workload class `rag_ingest`.
    #[error("{0}")]
    Shed(String),
    /// The server's error, or why the table does not fit the source.
    #[error("{0}")]
    Source(String),
    /// The server has denied the account access.
    #[error("the documents are hidden, because the account cannot read them: {0}")]
    Denied(String),
    /// The server that the table was read from is gone, and no other is read yet.
    #[error(transparent)]
    Machine(ReadError),
    /// The binary log cannot be followed.
    #[error(transparent)]
    Binlog(BinlogError),
    /// The embedding model has failed.
    #[error(transparent)]
    Embed(#[from] EmbedError),
    /// The store or the feed has failed.
    #[error("the index cannot be written: {0}")]
    Index(#[from] replica::Error),
    /// A former leader's last batch has arrived, or the feed has begun anew.
    #[error("the feed has changed meanwhile")]
    Moved,
}

impl From<ToolError> for IngestError {
    fn from(error: ToolError) -> Self {
        if error.code == ErrorCode::Busy {
            return Self::Shed(error.message);
        }
        Self::Source(format!("the table cannot be read: {}", error.message))
    }
}

impl From<ReadError> for IngestError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Sql(error) => error.into(),
            other => Self::Machine(other),
        }
    }
}

impl From<BinlogError> for IngestError {
    fn from(error: BinlogError) -> Self {
        match error {
            BinlogError::Sql(error) => error.into(),
            BinlogError::Read(error) => error.into(),
            other => Self::Binlog(other),
        }
    }
}

/// Everything that a source's tasks take from the configuration. The tasks restart when the
/// definition changes.
#[derive(PartialEq)]
struct Definition {
    source: Arc<Source>,
    reader: Result<Target, ReaderError>,
    endpoint: Option<Arc<Endpoint>>,
    model: Option<batch::Model>,
    sink_login: Result<Target, String>,
}

impl Definition {
    fn new(source: &Arc<Source>, config: &RagConfig) -> Self {
        let embedding = source.embedding.as_ref();
        let endpoint = embedding.and_then(|it| config.endpoint(it.endpoint.as_ref()?));
        Self {
            source: source.clone(),
            reader: config.reader(source),
            endpoint: endpoint.cloned(),
            model: embedding.and_then(|it| batch::Model::of(it, config)),
            sink_login: config.sink_login(source),
        }
    }
}

struct Running {
    definition: Arc<Definition>,
    requests: mpsc::Sender<Request>,
    status: watch::Receiver<Status>,
    sink: Option<Arc<Sink>>,
    access: Arc<Access>,
    reported: Arc<ReportedKeys>,
    /// Dropping the set ends the tasks.
    _tasks: JoinSet<()>,
}

impl Running {
    fn start(rag: &Arc<RagContext>, definition: Arc<Definition>) -> Self {
        let (requests, waiting) = mpsc::channel(MAX_WAITING_RUNS);
        let (statuses, status) = watch::channel(Status::default());
        let sink = Sink::new(&definition.source, definition.sink_login.clone()).map(Arc::new);
        let mut tasks = JoinSet::new();
        if let Some(sink) = &sink {
            tasks.spawn(boxed(sink.clone().run(rag.replica.clone())));
        }
        let access = Arc::new(Access::new(rag.clone(), definition.clone()));
        tasks.spawn(boxed(access.clone().run()));
        let task = Task::new(
            rag.clone(),
            definition.clone(),
            sink.clone(),
            access.clone(),
            statuses,
        );
        let reported = task.reported.clone();
        tasks.spawn(boxed(task.run(waiting)));
        Self {
            definition,
            requests,
            status,
            sink,
            access,
            reported,
            _tasks: tasks,
        }
    }
}

/// The sources that this worker indexes.
pub(crate) struct Ingest {
    rag: Arc<RagContext>,
    running: Mutex<HashMap<i64, Running>>,
}

impl Ingest {
    pub(crate) fn new(rag: Arc<RagContext>) -> Self {
        Self {
            rag,
            running: Mutex::default(),
        }
    }

    /// Starts and ends the sources' tasks as the configuration and the leader change.
    pub(crate) async fn supervise(self: Arc<Self>) {
        let mut config = self.rag.config.clone();
        loop {
            let current = config.borrow_and_update().clone();
            self.rag.embedder.prepare(&current);
            self.update();
            if config.changed().await.is_err() {
                return;
            }
        }
    }

    /// Brings a source up to date now. Dropping the future stops the run at its next page.
    ///
    /// # Errors
    /// Why the source is not up to date. Batches that were committed before the error stay.
    pub(crate) async fn run(
        &self,
        source_id: i64,
        run: Run,
        progress: watch::Sender<Progress>,
    ) -> Result<Progress, IngestError> {
        // `supervise` may not have seen the LOAD that created the source yet.
        self.update();
        if !self.rag.current().is_leader {
            return Err(IngestError::NotLeader);
        }
        let (answer, outcome) = oneshot::channel();
        let request = Request {
            run,
            progress,
            answer,
        };
        let sent = match self.running.lock().get(&source_id) {
            Some(running) => running.requests.try_send(request).is_ok(),
            None => return Err(IngestError::NotEnabled),
        };
        if !sent {
            return Err(IngestError::Busy);
        }
        outcome.await.map_err(|_| IngestError::Interrupted)?
    }

    /// Has the reported rows read again, if this worker indexes their source.
    pub(crate) fn reindex(&self, report: Report) {
        if let Some(running) = self.running.lock().get(&report.source_id) {
            running.reported.add(report.keys);
        }
    }

    /// The status of a source; `None` unless this worker indexes it.
    #[must_use]
    pub(crate) fn status(&self, source_id: i64) -> Option<Status> {
        let all = self.running.lock();
        let running = all.get(&source_id)?;
        let mut status = running.status.borrow().clone();
        status.sink_error = running
            .sink
            .as_ref()
            .map(|it| it.error())
            .unwrap_or_default();
        running.access.report(&mut status);
        Some(status)
    }

    fn update(&self) {
        let mut running = self.running.lock();
        let config = self.rag.current();
        let mut former = std::mem::take(&mut *running);
        for source in config.active().filter(|_| config.is_leader) {
            let definition = Arc::new(Definition::new(source, &config));
            let is_current = |it: &Running| it.definition == definition && !it.requests.is_closed();
            let kept = former.remove(&source.id).filter(is_current);
            let tasks = kept.unwrap_or_else(|| Running::start(&self.rag, definition));
            running.insert(source.id, tasks);
        }
    }
}
