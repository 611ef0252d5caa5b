//! This node's stores, and its access to the cluster's feeds.
//!
//! Every node applies the committed batches of each active source to its own store. Nothing here
//! has a time limit: callers set their own, and work on a store ends when its caller stops waiting.

mod access;
mod files;
mod follower;
mod plan;
mod supervisor;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_basics::backoff::Backoff;
use quorumsql_proto::feed::feeds_client::FeedsClient;
use quorumsql_proto::feed::{self, AppendRequest, ListRequest};
use tokio::sync::{Semaphore, watch};
use tonic::Status;
use tonic::transport::Channel;

use self::files::Folder;
use self::supervisor::Supervisor;
use crate::batch::{self, Batch};
use crate::config::RagConfig;
use crate::peers;
use crate::store::{self, Snapshot, Snapshots, Store};

const FEED_PREFIX: &str = "rag/";
/// The largest batch, plus the overhead of its gRPC message.
const MAX_MESSAGE_BYTES: usize = 33 << 20;
/// The most concurrent reads of stores.
const MAX_READERS: usize = 4;
/// The most batches that are in memory at once to be applied.
const MAX_APPLYING: usize = 2;
/// The pauses after failures of the supervisor or of a follower.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    longest: Duration::from_secs(5),
};

/// The name of a source's feed.
pub(crate) fn feed_name(source_id: i64) -> String {
    format!("{FEED_PREFIX}{source_id}")
}

fn source_of(feed: &str) -> Option<i64> {
    feed.strip_prefix(FEED_PREFIX)?
        .trim_end_matches(access::SUFFIX)
        .parse()
        .ok()
}

/// Why a store or a feed cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This node's store cannot follow its feed at present.
    #[error("{0}")]
    Behind(String),
    /// The node's error; `ABORTED` if another batch has become the head.
    #[error("{}", .0.message())]
    Node(#[from] Status),
    /// A store has failed.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// A batch cannot be encoded or decoded.
    #[error(transparent)]
    Batch(#[from] batch::Error),
    /// The stores' folder cannot be used.
    #[error("ai/rag in the data directory: {0}")]
    Files(#[from] std::io::Error),
    /// A thread has panicked.
    #[error(transparent)]
    Panic(#[from] tokio::task::JoinError),
}

impl From<Error> for ToolError {
    fn from(error: Error) -> Self {
        match error {
            Error::Node(status) => status.into(),
            Error::Behind(_) | Error::Store(store::Error::Damaged(_)) => {
                let message = format!("this node's index is behind: {error}");
                Self::new(ErrorCode::Busy, message)
            }
            Error::Store(store::Error::Dimension { .. } | store::Error::NoVectors) => {
                Self::new(ErrorCode::InvalidArgument, error.to_string())
            }
            _ => Self::internal(error),
        }
    }
}

/// The committed batches, as a node knows them.
#[derive(Default)]
pub(crate) struct Listing {
    batches: Vec<feed::Batch>,
    applied_index: u64,
}

impl Listing {
    fn of(&self, source_id: i64) -> Vec<feed::Batch> {
        let name = feed_name(source_id);
        let batches = self.batches.iter().filter(|batch| batch.feed == name);
        batches.cloned().collect()
    }

    /// A source's last batch.
    pub(crate) fn head(&self, source_id: i64) -> Option<&feed::Batch> {
        let name = feed_name(source_id);
        self.batches.iter().rfind(|batch| batch.feed == name)
    }
}

/// The state of one source's store.
#[derive(Clone, Default)]
struct State {
    /// Set once the store has first reached the feed's head.
    store: Option<Arc<Store>>,
    /// The log index of the store's last batch.
    index: u64,
    /// Why the store does not follow its feed.
    failure: Option<String>,
    /// Why the store must be rebuilt.
    damage: Option<String>,
}

impl State {
    fn is_damaged(&self) -> bool {
        self.damage.is_some()
    }
}

/// The stores of this worker.
pub(crate) struct Replica {
    channel: Channel,
    feeds: FeedsClient<Channel>,
    config: watch::Receiver<Arc<RagConfig>>,
    folder: Folder,
    states: watch::Sender<HashMap<i64, State>>,
    reading: Arc<Semaphore>,
    applying: Semaphore,
}

impl Replica {
    /// Begins to follow the cluster. The stores are kept in the folder `ai/rag` of `data_dir`.
    pub(crate) fn start(
        channel: Channel,
        data_dir: &Path,
        config: watch::Receiver<Arc<RagConfig>>,
    ) -> Arc<Self> {
        let replica = Arc::new(Self {
            feeds: FeedsClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES),
            channel,
            config,
            folder: Folder::new(data_dir),
            states: watch::Sender::default(),
            reading: Arc::new(Semaphore::new(MAX_READERS)),
            applying: Semaphore::new(MAX_APPLYING),
        });
        quorumsql_tasks::spawn(Supervisor::run(replica.clone()));
        replica
    }

    /// Commits a batch, if the feed's head still has the log index `after`, which is 0 for an empty
    /// feed. The store applies the batch a moment later.
    pub(crate) async fn append(
        &self,
        source_id: i64,
        after: u64,
        cursor: Vec<u8>,
        batch: Batch,
    ) -> Result<feed::Batch, Error> {
        let content = blocking(move || Ok(batch.to_file()?)).await?;
        let batches = self.list(feed_name(source_id)).await?.of(source_id);
        let config = self.config.borrow().clone();
        let size = content.len() as u64;
        let wanted = config.limits.keep_batches;
        let keep = plan::keep(&batches, size, wanted, config.sources.len());
        // The feed keeps every batch that this node's store still needs. Otherwise no member might
        // have a store to continue from.
        let stands_at = self.state(source_id).index;
        let needed = batches.iter().filter(|it| it.index >= stands_at).count() + 1;
        let request = AppendRequest {
            feed: feed_name(source_id),
            after: Some(after),
            cursor,
            content,
            keep: keep.max(needed as u32),
        };
        Ok(self.feeds.clone().append(request).await?.into_inner())
    }

    /// The batches of all sources that this node knows to be committed.
    pub(crate) async fn listing(&self) -> Result<Listing, Error> {
        self.list(FEED_PREFIX.into()).await
    }

    /// A source's batch with this log index, if the feed still has it.
    pub(crate) async fn batch(
        &self,
        source_id: i64,
        index: u64,
    ) -> Result<Option<feed::Batch>, Error> {
        let batches = self.list(feed_name(source_id)).await?.of(source_id);
        Ok(batches.into_iter().find(|batch| batch.index == index))
    }

    /// Waits until the store has applied the last batch that this node knows, and returns that
    /// batch.
    pub(crate) async fn catch_up(&self, source_id: i64) -> Result<Option<feed::Batch>, Error> {
        let listing = self.list(feed_name(source_id)).await?;
        let head = listing.head(source_id).cloned();
        // Without a head, the store must be empty or belong to a feed that has begun since.
        let is_reached = |index| match &head {
            Some(head) => index >= head.index,
            None => index == 0 || index > listing.applied_index,
        };
        self.store(source_id, is_reached).await?;
        Ok(head)
    }

    /// Waits until the store has applied the batch with this index of the log, or a later one.
    pub(crate) async fn wait_for_index(&self, source_id: i64, index: u64) -> Result<(), Error> {
        let store = self.store(source_id, |applied| applied >= index);
        store.await.map(drop)
    }

    /// Why the store does not follow its feed at present.
    pub(crate) fn failure(&self, source_id: i64) -> Option<String> {
        let state = self.state(source_id);
        state.damage.or(state.failure)
    }

    /// Runs `work` on a source's store as it is, on a thread that may block.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        source_id: i64,
        work: impl FnOnce(&Snapshot<'_>) -> Result<T, store::Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.read_all(&[source_id], |stores| stores.on(0, work))
            .await
    }

    /// Runs `work` on the stores of several sources, whose ids ascend.
    pub(crate) async fn read_all<T: Send + 'static>(
        &self,
        source_ids: &[i64],
        work: impl FnOnce(&Snapshots<'_>) -> Result<T, store::Error> + Send + 'static,
    ) -> Result<T, Error> {
        let mut stores = Vec::new();
        for id in source_ids {
            stores.push(self.store(*id, |_| true).await?);
        }
        let turn = self.reading.clone().acquire_owned().await;
        let caller = Caller::default();
        let abandoned = caller.abandoned.clone();
        let (outcome, stores) = quorumsql_tasks::spawn_blocking(move || {
            let _turn = turn;
            let borrowed: Vec<&Store> = stores.iter().map(Arc::as_ref).collect();
            (store::read_all(&borrowed, &abandoned, work), stores)
        })
        .await?;
        // Damage is noted while the stores are still held here, so the follower cannot have
        // replaced them yet.
        for (id, store) in source_ids.iter().zip(&stores) {
            if let Some(reason) = store.damage() {
                self.change_state(*id, |state| state.damage = Some(reason));
            }
        }
        Ok(outcome?)
    }

    /// Waits for a store whose log index `is_reached` accepts. Fails if the store cannot follow its
    /// feed at present.
    async fn store(
        &self,
        source_id: i64,
        is_reached: impl Fn(u64) -> bool,
    ) -> Result<Arc<Store>, Error> {
        let mut states = self.states.subscribe();
        loop {
            let state = states.borrow_and_update().get(&source_id).cloned();
            if let Some(outcome) = state.and_then(|state| match state {
                State {
                    damage: Some(reason),
                    ..
                } => Some(Err(reason)),
                State {
                    store: Some(store),
                    index,
                    ..
                } if is_reached(index) => Some(Ok(store)),
                State { failure, .. } => failure.map(Err),
            }) {
                return outcome.map_err(Error::Behind);
            }
            if !self.config.borrow().active().any(|it| it.id == source_id) {
                return Err(Error::Behind("the source is not enabled".into()));
            }
            drop(states.changed().await);
        }
    }

    fn state(&self, source_id: i64) -> State {
        let states = self.states.borrow();
        states.get(&source_id).cloned().unwrap_or_default()
    }

    fn change_state(&self, source_id: i64, change: impl FnOnce(&mut State)) {
        let change = |all: &mut HashMap<_, _>| change(all.entry(source_id).or_default());
        self.states.send_modify(change);
    }

    async fn list(&self, prefix: String) -> Result<Listing, Error> {
        let request = ListRequest {
            prefix,
            fresh: false,
        };
        let answer = self.feeds.clone().list(request).await?.into_inner();
        Ok(Listing {
            batches: answer.batches,
            applied_index: answer.applied_index,
        })
    }

    /// The batches, once a leader has confirmed that this node lacks none. A node that is replaying
    /// its Raft log knows fewer batches than its store has, which is no reason to discard the
    /// store.
    async fn confirmed_batches(&self, source_id: i64) -> Result<Vec<feed::Batch>, Error> {
        peers::others(&self.channel, true).await?;
        Ok(self.list(feed_name(source_id)).await?.of(source_id))
    }
}

/// Sets a flag for a blocking thread when the future that waits for the thread is dropped.
#[derive(Default)]
struct Caller {
    abandoned: Arc<AtomicBool>,
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.abandoned.store(true, Ordering::Relaxed);
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    quorumsql_tasks::spawn_blocking(work).await?
}
