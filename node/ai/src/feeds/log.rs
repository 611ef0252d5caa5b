//! Writes the worker's entries to the replicated log, and reads committed batches and curated rows.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_errors::NodeError;
use quorumsql_proto::feed::{Batch, RowChanges};
use quorumsql_raft::Consensus;
use quorumsql_store::command::{
    Channel, Committed, Op, Origin, Outcome, ReadLevel, Rejection, Request, RequestId, random_id,
};
use quorumsql_store::feeds;
use rusqlite::Connection;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Status;

/// The time limit for one entry, long enough to outlast an election.
const WRITE_TIME: Duration = Duration::from_secs(10);
/// How long a read waits for the leader before falling back to this node's state.
const READ_TIME: Duration = Duration::from_secs(1);
/// A node proposes 20 entries a second for its worker, and 100 at once after a pause.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const BURST: Duration = Duration::from_secs(5);

pub(super) struct Log {
    consensus: Consensus,
    /// The connection to the committed tables, opened at the first read.
    reader: Arc<Mutex<Option<Connection>>>,
    /// Allows one write at a time, so that agents cannot fill the queue in which admins' changes
    /// wait.
    writer: Mutex<Writer>,
}

struct Writer {
    /// The id of the last write. All writes share one client id, because the log remembers a
    /// bounded number of clients.
    last: Option<RequestId>,
    /// When the writes so far would have ended at the steady rate.
    busy_until: Instant,
}

impl Log {
    pub(super) fn new(consensus: Consensus) -> Self {
        Self {
            consensus,
            reader: Arc::default(),
            writer: Mutex::new(Writer {
                last: None,
                busy_until: Instant::now(),
            }),
        }
    }

    pub(super) async fn submit(&self, actor: String, op: Op) -> Result<Committed, Status> {
        crate::refuse_on_satellite(&self.consensus)?;
        let mut writer = self.writer.lock().await;
        let now = Instant::now();
        tokio::time::sleep((writer.busy_until - now).saturating_sub(BURST)).await;
        writer.busy_until = writer.busy_until.max(now) + WRITE_INTERVAL;
        let id = match writer.last {
            Some(RequestId { client, seq }) => RequestId {
                client,
                seq: seq + 1,
            },
            None => RequestId {
                client: random_id().map_err(Status::unavailable)?,
                seq: 1,
            },
        };
        writer.last = Some(id);
        let origin = Origin {
            actor,
            channel: Channel::Internal,
            node: self.consensus.identity().node_id,
            client_addr: String::new(),
        };
        let request = Request {
            id,
            origin,
            op,
            timeout: WRITE_TIME,
        };
        match self.consensus.submit(request).await {
            Outcome::Committed(committed) => Ok(committed),
            Outcome::Rejected(rejection) => Err(refusal(&rejection)),
            Outcome::Unknown(rejection) => Err(Status::unknown(rejection.message)),
        }
    }

    /// Waits until this node has applied every entry that any node has acknowledged.
    pub(super) async fn confirm(&self) -> Result<(), Status> {
        let mark = self.consensus.barrier(ReadLevel::Linearizable, READ_TIME);
        mark.await
            .map(drop)
            .map_err(|rejection| refusal(&rejection))
    }

    pub(super) async fn batches(&self, prefix: String) -> Result<Vec<Batch>, Status> {
        self.read(move |state| feeds::batches(state, &prefix)).await
    }

    pub(super) async fn curated_changes(&self, since: u64) -> Result<RowChanges, Status> {
        self.read(move |state| feeds::curated_changes(state, since))
            .await
    }

    async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let mut reader = self.reader.clone().lock_owned().await;
        let consensus = self.consensus.clone();
        let read = quorumsql_tasks::spawn_blocking(move || {
            let connection = reader.take().map_or_else(|| consensus.reader(), Ok)?;
            query(reader.insert(connection))
        });
        read.await
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| Status::internal(format!("state.db: {error}")))
    }
}

fn refusal(rejection: &Rejection) -> Status {
    let message = &rejection.message;
    match rejection.error() {
        Some(NodeError::RevisionConflict) => Status::aborted(message),
        // The state machine refuses these entries only when a cap is reached.
        Some(NodeError::AdminSql) => {
            Status::resource_exhausted(message.trim_start_matches(Rejection::ADMIN_PREFIX))
        }
        // Drop the advice after the semicolon, which is meant for admins.
        _ => {
            let cause = message
                .split_once("; ")
                .map_or(&**message, |(cause, _)| cause);
            Status::unavailable(cause.trim_start_matches("configuration is read-only: "))
        }
    }
}
