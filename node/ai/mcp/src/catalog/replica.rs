//! Keeps this node's copy of the catalog up to date, and writes harvests and entries to the
//! cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_basics::backoff::Backoff;
use quorumsql_proto::feed::curated_client::CuratedClient;
use quorumsql_proto::feed::feeds_client::FeedsClient;
use quorumsql_proto::feed::{
    AppendRequest, Batch, Batches, ListRequest, Position, WriteRequest, Written,
};
use tokio::sync::Mutex;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::harvest::Harvest;
use super::store::{self, Store};

/// The name of a target's feed is this prefix and the target's id.
const FEED_PREFIX: &str = "harvest/";
/// The largest batch, which the node checks too.
const MAX_BATCH_BYTES: usize = 32 << 20;
/// The pauses after failures to catch up.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    longest: Duration::from_secs(30),
};

/// A harvest that the cluster has committed.
#[derive(Clone, Debug)]
pub(crate) struct Committed {
    pub(crate) target: String,
    pub(crate) run_id: u64,
    batch: Batch,
}

impl Committed {
    fn of(batch: Batch) -> Option<Self> {
        Some(Self {
            target: batch.feed.strip_prefix(FEED_PREFIX)?.into(),
            run_id: u64::from_be_bytes(batch.cursor[..].try_into().ok()?),
            batch,
        })
    }
}

pub(crate) struct Replica {
    feeds: FeedsClient<Channel>,
    curated: CuratedClient<Channel>,
    path: PathBuf,
    /// Opened at first use, and again after damage was found.
    store: Arc<Mutex<Option<Store>>>,
    /// Held while curated rows are copied.
    copying: Mutex<()>,
    /// Held while a harvest is loaded, which takes memory.
    loading: Mutex<()>,
}

impl Replica {
    pub(crate) fn new(channel: Channel, path: PathBuf) -> Self {
        let largest = MAX_BATCH_BYTES + (1 << 20);
        Self {
            feeds: FeedsClient::new(channel.clone()).max_decoding_message_size(largest),
            curated: CuratedClient::new(channel),
            path,
            store: Arc::default(),
            copying: Mutex::default(),
            loading: Mutex::default(),
        }
    }

    /// Runs `work` on the copy, on a thread that may block.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store) -> Result<T, store::Error> + Send + 'static,
    ) -> Result<T, ToolError> {
        let mut slot = self.store.clone().lock_owned().await;
        let path = self.path.clone();
        let done = quorumsql_tasks::spawn_blocking(move || store::run(&mut slot, &path, work));
        done.await.map_err(ToolError::internal)?
    }

    /// Applies what the cluster commits as it arrives, so that calls seldom wait and every node has
    /// every batch's file.
    pub(crate) async fn follow(&self) {
        let mut pause = BACKOFF.first;
        loop {
            match self.catch_up_and_wait().await {
                Ok(()) => pause = BACKOFF.first,
                Err(error) => {
                    if pause == BACKOFF.first {
                        tracing::warn!(reason = error.message, "this node's catalog is behind");
                    }
                    tokio::time::sleep(pause).await;
                    pause = BACKOFF.after(pause);
                }
            }
        }
    }

    async fn catch_up_and_wait(&self) -> Result<(), ToolError> {
        let (harvests, index) = self.list(false).await?;
        self.copy_rows().await?;
        let kept: Vec<_> = harvests.iter().map(|harvest| harvest.run_id).collect();
        let loaded = self
            .with(move |store| store.keep_runs(&kept, index))
            .await?;
        // A harvest that cannot be fetched must not keep the others from loading.
        let mut outcome = Ok(());
        for harvest in harvests.iter().filter(|it| !loaded.contains(&it.run_id)) {
            outcome = outcome.and(self.load(harvest).await.map(drop));
        }
        outcome?;
        self.feeds.clone().wait(Position { index }).await?;
        Ok(())
    }

    /// Copies the curated rows up to every write that any node has acknowledged, or without a
    /// leader up to what this node knows. Returns the harvests of that moment, each target's newest
    /// first.
    pub(crate) async fn refresh(&self) -> Result<Vec<Committed>, ToolError> {
        let (harvests, _) = self.list(true).await?;
        self.copy_rows().await?;
        Ok(harvests)
    }

    async fn list(&self, fresh: bool) -> Result<(Vec<Committed>, u64), ToolError> {
        let prefix = FEED_PREFIX.into();
        let answer = self.feeds.clone().list(ListRequest { prefix, fresh }).await;
        let Batches {
            batches,
            applied_index,
        } = answer?.into_inner();
        let harvests = batches.into_iter().rev().filter_map(Committed::of);
        Ok((harvests.collect(), applied_index))
    }

    async fn copy_rows(&self) -> Result<(), ToolError> {
        let _copying = self.copying.lock().await;
        loop {
            let index = self.with(|store| store.curated_index()).await?;
            let changes = self.curated.clone().changes(Position { index }).await?;
            let apply = move |store: &mut Store| store.apply(index, changes.get_ref());
            if self.with(apply).await? {
                return Ok(());
            }
        }
    }

    /// Loads a harvest into the copy. Returns false if no member has its file any more.
    pub(crate) async fn load(&self, harvest: &Committed) -> Result<bool, ToolError> {
        let run_id = harvest.run_id;
        let index = harvest.batch.index;
        let is_loaded = move |store: &mut Store| Ok(store.run(run_id)?.is_some());
        if self.with(is_loaded).await? {
            return Ok(true);
        }
        let _loading = self.loading.lock().await;
        if self.with(is_loaded).await? {
            return Ok(true);
        }
        let content = match self.feeds.clone().read(harvest.batch.clone()).await {
            Ok(answer) => answer.into_inner().content,
            Err(status) if status.code() == Code::NotFound => return Ok(false),
            Err(status) => {
                return Err(ToolError::new(ErrorCode::StaleCatalog, status.message())
                    .hint("try again, or make a new harvest with discovery.run_static"));
            }
        };
        self.with(move |store| store.add_run(serde_json::from_slice(&content)?, index))
            .await?;
        Ok(true)
    }

    /// Commits a harvest. The target keeps its newest `keep` harvests.
    pub(crate) async fn publish(&self, harvest: Harvest, keep: u32) -> Result<(), ToolError> {
        let feed = format!("{FEED_PREFIX}{}", harvest.run.target_id);
        let cursor = harvest.run.run_id.to_be_bytes().into();
        let content = quorumsql_tasks::spawn_blocking(move || serde_json::to_vec(&harvest))
            .await
            .map_err(ToolError::internal)?
            .map_err(ToolError::internal)?;
        if content.len() > MAX_BATCH_BYTES {
            let message = format!(
                "the harvest has {} bytes; the limit is {MAX_BATCH_BYTES}",
                content.len()
            );
            return Err(ToolError::new(ErrorCode::LimitExceeded, message)
                .hint("harvest fewer schemas, with schema_filter"));
        }
        let request = AppendRequest {
            feed,
            after: None,
            cursor,
            content,
            keep,
        };
        let appended = self.feeds.clone().append(request).await;
        appended.map(drop).map_err(failed_write)
    }

    /// Removes a harvest, and the earlier harvests of its target.
    pub(crate) async fn discard(&self, harvest: Committed) -> Result<(), ToolError> {
        let cut = self.feeds.clone().cut(harvest.batch).await;
        cut.map(drop).map_err(failed_write)
    }

    /// Stores or removes a curated row.
    pub(crate) async fn write(&self, request: WriteRequest) -> Result<Written, ToolError> {
        let written = self.curated.clone().write(request).await;
        written
            .map(tonic::Response::into_inner)
            .map_err(failed_write)
    }
}

fn failed_write(status: Status) -> ToolError {
    match status.code() {
        Code::Unknown => ToolError::new(ErrorCode::Busy, status.message())
            .hint("it may have been stored: look before you write it again"),
        _ => status.into(),
    }
}

/// A request that removes the curated row with this target, kind and key. With a `body` added, the
/// request stores the row instead.
pub(crate) fn row_request(target: &str, kind: &str, key: &str, author: &str) -> WriteRequest {
    WriteRequest {
        scope: target.into(),
        kind: kind.into(),
        key: key.into(),
        author: author.into(),
        ..WriteRequest::default()
    }
}
