//! [`Consensus`], the handle through which the node uses this crate. The handle exposes no type of openraft.

mod changes;
mod failover;
mod peers;
mod satellite;
mod upkeep;

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use quorumsql_store::command::{
    Applied, Op, Origin, Outcome, ReadLevel, ReadMark, Rejection, Request, RequestId, Transferred,
    Validator, random_id,
};
use quorumsql_store::members::MemberRole;
use quorumsql_store::tables::Schema;
use quorumsql_tasks::{BoxFuture, boxed};
use tokio::{net::TcpListener, runtime::Handle, sync::watch, task::JoinHandle};

use crate::{
    core::{self, Core, Readiness},
    divergence::Leave,
    error::StartError,
    identity::{Identity, Layout},
    membership::JoinToken,
    network::credentials::PeerTls,
    options::RaftOptions,
    peer_port,
    runtime::{OwnRuntime, own_runtime},
    status::{ClusterStatus, LogStatus},
};

/// The handle of this node's consensus. Clones share one instance. Dropping the last clone without
/// [`Consensus::shutdown`] stops consensus as abruptly as a kill.
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<Inner>,
}

struct Inner {
    /// The separate runtime of consensus; `None` after shutdown. It is dropped first.
    runtime: Mutex<Option<OwnRuntime>>,
    core: Arc<Core>,
    handle: Handle,
}

impl Consensus {
    /// Opens the data directory, listens for peers and takes part in the cluster.
    ///
    /// # Errors
    /// See [`StartError`]. After an error, no task is left running.
    pub async fn start(
        options: RaftOptions,
        validator: Arc<dyn Validator>,
    ) -> Result<Self, StartError> {
        Self::start_on(None, options, validator).await
    }

    /// Reads the identity and the peer certificates as a start would. The node may be running.
    pub fn check_files(options: &RaftOptions) -> Result<(), StartError> {
        let layout = Layout::new(&options.data_dir);
        PeerTls::load(&layout, &Identity::read(&layout)?.cluster_id).map(drop)
    }

    /// Like [`Self::start`], but with the caller's non-blocking `listener` as the peer port.
    pub fn start_on(
        listener: Option<std::net::TcpListener>,
        options: RaftOptions,
        validator: Arc<dyn Validator>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let layout = Layout::new(&options.data_dir);
            let identity = Identity::read(&layout)?;
            if layout.make_private().map_err(|error| {
                StartError::Storage(format!("{}: {error}", options.data_dir.display()))
            })? {
                tracing::warn!(directory = %options.data_dir.display(), "other users could read the data directory: it is its owner's alone now");
            }
            let (runtime, handle) = own_runtime()?;
            let start = async move {
                let listener = match listener {
                    Some(listener) => {
                        TcpListener::from_std(listener).map_err(|error| StartError::Listen {
                            address: options.peer_listen.clone(),
                            reason: error.to_string(),
                        })?
                    }
                    None => core::listen(&options.peer_listen).await?,
                };
                Core::start(
                    options,
                    identity,
                    validator,
                    Some((peer_port::serve, listener)),
                )
                .await
            };
            match handle.spawn(boxed(start)).await {
                Ok(Ok(core)) => Ok(Self {
                    inner: Arc::new(Inner {
                        core,
                        runtime: Mutex::new(Some(runtime)),
                        handle,
                    }),
                }),
                Ok(Err(e)) => Err(crate::full_disk::explain(layout.root(), e)),
                Err(_) => Err(StartError::Consensus("start panicked".into())),
            }
        })
    }

    /// The cluster, id and name of this node.
    pub fn identity(&self) -> Identity {
        self.inner.core.identity.clone()
    }

    /// Executes a write on the leader, exactly once for each request id. Returns when the write is applied and in force
    /// on this node.
    ///
    /// Dropping the future does not undo the write.
    pub fn submit(&self, request: Request) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let id = request.id;
            let started = Instant::now();
            let outcome = self.spawn(|core| async move { core.submit(request).await });
            outcome.await.unwrap_or_else(|_| {
                Outcome::Unknown(Rejection::no_answer(
                    started.elapsed().as_millis(),
                    &id.client,
                    id.seq,
                ))
            })
        })
    }

    /// Makes a following read of this node's tables as fresh as `level` demands.
    ///
    /// # Errors
    /// The level is `Linearizable`, and no leader has confirmed the read.
    pub fn barrier(
        &self,
        level: ReadLevel,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ReadMark, Rejection>> {
        Box::pin(async move {
            let mark = self.spawn(|core| async move { core.barrier(level, timeout).await });
            mark.await.unwrap_or_else(|_| Err(ended()))
        })
    }

    /// Opens a read-only connection to the replicated tables. TEMP tables may be written.
    pub fn reader(&self) -> Result<rusqlite::Connection, rusqlite::Error> {
        core::open_reader(&self.inner.core.layout)
    }

    /// The tables, modules and variables that the cluster has now.
    pub fn schema(&self) -> &'static Schema {
        Schema::at(self.inner.core.state.watch().borrow().schema_version)
    }

    /// Fires after each applied batch.
    pub fn watch(&self) -> watch::Receiver<Applied> {
        self.inner.core.state.watch()
    }

    /// Reports that the configuration of this `runtime_index` is in force. From the first call on, writes wait for such
    /// a report.
    pub fn runtime_live(&self, index: u64) {
        self.inner.core.live.send_if_modified(|live| {
            let newer = live.is_none_or(|live| live < index);
            if newer {
                *live = Some(index);
            }
            newer
        });
    }

    /// Names the modules whose committed rows this node cannot put in force. Must be called before
    /// [`Self::runtime_live`].
    pub fn set_unbuilt_modules(&self, modules: Vec<String>) {
        *self.inner.core.unbuilt_modules.lock() = modules;
    }

    /// This node's view of the cluster. Never waits for other nodes.
    pub fn status(&self) -> ClusterStatus {
        self.inner.core.status()
    }

    /// Whether this node counts for the quorum, so that another node may be stopped. Never waits.
    pub fn readiness(&self) -> Readiness {
        let core = &self.inner.core;
        core.readiness(&core.metrics())
    }

    /// Size and health of this node's log; never waits.
    pub fn log(&self) -> LogStatus {
        self.inner.core.log.status()
    }

    /// Waits until this process must exit, because the build cannot decode the log or a majority contradicts the
    /// tables.
    pub async fn must_leave(&self) -> Leave {
        let mut leaving = self.inner.core.divergence.leaving();
        match leaving
            .wait_for(Option::is_some)
            .await
            .map(|leave| leave.clone())
        {
            Ok(Some(leave)) => leave,
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// Creates a token with which one node, or any number of satellites, may join until `ttl` has passed.
    ///
    /// # Errors
    /// As for [`Self::submit`]. An unknown outcome is an error too: the token may be stored, but nobody has the secret.
    pub fn create_join_token(
        &self,
        role: MemberRole,
        ttl: Duration,
        origin: Origin,
    ) -> BoxFuture<'_, Result<String, Rejection>> {
        Box::pin(async move {
            let failed = |what: String| Rejection::read_only(format!("join token: {what}"));
            let core = &self.inner.core;
            let token = JoinToken::new(&core.identity.cluster_id, core.voters_keys())
                .map_err(|e| failed(e.to_string()))?;
            let client = random_id().map_err(failed)?;
            let expires = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                + ttl;
            let op = Op::JoinToken {
                sha256: token.secret_sha256(),
                role,
                expires_ms: core::ms(expires),
            };
            let request = Request {
                id: RequestId { client, seq: 1 },
                origin,
                op,
                timeout: TOKEN_TIMEOUT,
            };
            match self.submit(request).await {
                Outcome::Committed(_) => token
                    .encode()
                    .ok_or_else(|| failed("the cluster id is no UUID".into())),
                Outcome::Rejected(rejection) | Outcome::Unknown(rejection) => Err(rejection),
            }
        })
    }

    /// A secret that all members share and clients cannot know. `None` on a learner that joined through an earlier
    /// build.
    #[must_use]
    pub fn login_secret(&self) -> Option<String> {
        crate::network::login_secret::load(&self.inner.core.layout)
    }

    /// Transfers leadership to `to`, or else to the voter with the longest log, and waits until another node leads.
    ///
    /// # Errors
    /// `to` is not a voter or does not answer, there is no leader, or the time is over.
    pub fn transfer_leadership(
        &self,
        to: Option<u64>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Transferred, Rejection>> {
        Box::pin(async move {
            self.refuse_on_satellite()?;
            let done =
                self.spawn(|core| async move { core.transfer_leadership(to, timeout).await });
            done.await.unwrap_or_else(|_| Err(ended()))
        })
    }

    /// Prepares a planned stop: transfers leadership if this node leads, and stops standing for election.
    pub fn stand_down(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self
                .spawn(|core| async move { core.stand_down().await })
                .await
                .is_err()
            {
                tracing::error!("handing over leadership panicked");
            }
        })
    }

    /// Like [`Self::shutdown`], but waits until this process has stopped writing to the data directory, however long
    /// the disk takes. Another process may then open the directory. [`Self::reader`] keeps working, and shows that
    /// process's changes.
    pub async fn release(&self) {
        let Some(runtime) = self.inner.runtime.lock().take() else {
            return;
        };
        let core = self.inner.core.clone();
        core.stopped
            .send_replace(Some("this process has left it to a new one".into()));
        let ended = quorumsql_tasks::spawn_blocking(move || {
            runtime.finish(async {
                core.shutdown().await;
                let _closed_before = core.log.close().await;
            });
        });
        if ended.await.is_err() {
            tracing::error!("shutdown of consensus panicked");
        }
    }

    /// After [`Self::release`]: tells [`Self::watch`] how far the other process has come.
    pub fn applied_elsewhere(&self, runtime_index: u64, failover_index: u64) {
        self.inner
            .core
            .state
            .applied_elsewhere(runtime_index, failover_index);
    }

    /// Transfers leadership if this node leads, then stops. Idempotent; afterwards writes and linearizable reads fail.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(runtime) = self.inner.runtime.lock().take() else {
                return;
            };
            if self
                .spawn(|core| async move { core.shutdown().await })
                .await
                .is_err()
            {
                tracing::error!("shutdown of consensus panicked");
            }
            drop(runtime);
        })
    }

    /// Starts `work` on the runtime of consensus. The task fails if `work` panics or the runtime ends.
    fn spawn<F>(&self, work: impl FnOnce(Arc<Core>) -> F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.inner
            .handle
            .spawn(boxed(work(self.inner.core.clone())))
    }
}

fn ended() -> Rejection {
    Rejection::read_only("configuration is read-only: consensus has ended")
}

#[cfg(test)]
impl Consensus {
    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.inner.core
    }

    /// Runs `work` on the runtime of consensus, and waits for the result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        self.inner.handle.spawn(boxed(work)).await.unwrap()
    }
}

/// The timeout of `create_join_token`, whose caller gives no deadline.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(5);
