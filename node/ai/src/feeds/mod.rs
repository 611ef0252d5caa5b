//! The data that the workers of all nodes share: feeds of batch files, and curated rows.
//!
//! A batch is on the disks of a majority before its entry is proposed, so a committed batch
//! survives the loss of any minority. A node that lacks a file fetches the file when its worker
//! asks. This module does not know the content of batches and rows.

mod files;
mod log;
mod peers;
mod service;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_proto::feed::{AppendRequest, Batch};
use quorumsql_proto::log as pb;
use quorumsql_raft::Consensus;
use quorumsql_store::command::Op;
use quorumsql_store::feeds::MAX_BATCH_BYTES;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Status;

use self::files::Files;
use self::log::Log;

/// The least time between two batches that a node appends to one feed.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The least time after a batch of [`LARGE_BATCH_BYTES`]. Waiting longer would add no changes to
/// the next batch, and would only slow down the indexing of a large table.
const LARGE_BATCH_INTERVAL: Duration = Duration::from_millis(200);
const LARGE_BATCH_BYTES: u64 = MAX_BATCH_BYTES / 4;
/// The time limit for sending a batch to peers.
const SHIPPING_TIME: Duration = Duration::from_secs(60);
/// How long a file without a log entry is kept, because the entry may still arrive.
const GRACE: Duration = Duration::from_secs(300);

/// This node's access to all feeds.
pub struct Feeds {
    consensus: Consensus,
    files: Arc<Files>,
    log: Log,
    /// The earliest time for the next batch of each feed that has just received a batch.
    next_batch: Mutex<HashMap<String, Instant>>,
    /// Held while a whole batch is in memory for shipping or reading.
    transfer: Mutex<()>,
}

impl Feeds {
    /// Starts answering peers, which need this node's files even if no worker runs here.
    pub fn start(consensus: Consensus, link: &Arc<super::Link>, data_dir: &Path) -> Arc<Self> {
        let files = Arc::new(Files::new(data_dir.join("feeds")));
        consensus.batches_by(peers::handler(files.clone(), Arc::downgrade(link)));
        Arc::new(Self {
            log: Log::new(consensus.clone()),
            consensus,
            files,
            next_batch: Mutex::default(),
            transfer: Mutex::default(),
        })
    }

    /// Removes the files of batches that were cut or never committed. Idle while there are no files.
    pub async fn sweep(self: Arc<Self>) {
        loop {
            self.files.wait_for_any().await;
            tokio::time::sleep(GRACE).await;
            if let Err(status) = self.sweep_once().await {
                tracing::debug!(reason = status.message(), "unused batch files stay for now");
            }
        }
    }

    async fn sweep_once(&self) -> Result<(), Status> {
        // A lagging node must not mistake a committed batch for an abandoned batch.
        self.log.confirm().await?;
        let batches = self.log.batches(String::new()).await?;
        self.files
            .run(move |files| files.sweep(&batches, GRACE))
            .await
    }

    async fn append(&self, request: AppendRequest) -> Result<Batch, Status> {
        super::refuse_on_satellite(&self.consensus)?;
        let size = request.content.len() as u64;
        if size > MAX_BATCH_BYTES {
            return Err(Status::resource_exhausted(format!(
                "there would be {size} bytes in a batch; the limit is {MAX_BATCH_BYTES}"
            )));
        }
        tokio::time::sleep_until(self.take_turn(&request.feed, size).await).await;
        let sha256 = self.ship(request.content).await?;
        let entry = pb::FeedAppend {
            feed: request.feed.clone(),
            after: request.after,
            sha256: sha256.clone().into(),
            size,
            cursor: request.cursor.clone().into(),
            keep: request.keep,
        };
        let committed = self
            .log
            .submit(String::new(), Op::FeedAppend(entry))
            .await?;
        Ok(Batch {
            feed: request.feed,
            number: committed.affected,
            index: committed.index,
            sha256,
            size,
            cursor: request.cursor,
        })
    }

    async fn take_turn(&self, feed: &str, size: u64) -> Instant {
        let interval = match size {
            LARGE_BATCH_BYTES.. => LARGE_BATCH_INTERVAL,
            _ => BATCH_INTERVAL,
        };
        let now = Instant::now();
        let mut next = self.next_batch.lock().await;
        next.retain(|_, at| *at > now);
        let turn = next.get(feed).copied().unwrap_or(now);
        next.insert(feed.to_owned(), turn + interval);
        turn
    }

    /// Stores `content` on this node and on a majority of the voters, and returns the hash.
    async fn ship(&self, content: Vec<u8>) -> Result<Vec<u8>, Status> {
        let _transfer = self.transfer.lock().await;
        let (sha256, content) = self
            .files
            .run(move |files| Ok((files.store(&content)?, content)))
            .await?;
        let shipping = peers::ship(&self.consensus, &sha256, &content);
        tokio::time::timeout(SHIPPING_TIME, shipping)
            .await
            .map_err(|_| Status::unavailable("no majority has stored the batch in time"))??;
        Ok(sha256)
    }

    async fn read(&self, batch: Batch) -> Result<Vec<u8>, Status> {
        let _transfer = self.transfer.lock().await;
        let sha256 = batch.sha256.clone();
        if let Some(content) = self.files.run(move |files| files.load(&sha256)).await? {
            return Ok(content);
        }
        if let Some(content) = peers::fetch(&self.consensus, &self.log, &batch).await? {
            return self
                .files
                .run(move |files| files.store(&content).map(|_| content))
                .await;
        }
        tracing::warn!(
            feed = batch.feed,
            number = batch.number,
            "no member has the file of a batch, as after a restore: its feed goes on without it"
        );
        self.cut(batch).await?;
        Err(Status::not_found("no member has the batch"))
    }

    async fn cut(&self, batch: Batch) -> Result<(), Status> {
        let entry = pb::FeedCut {
            feed: batch.feed,
            through_index: batch.index,
        };
        self.log
            .submit(String::new(), Op::FeedCut(entry))
            .await
            .map(drop)
    }
}
