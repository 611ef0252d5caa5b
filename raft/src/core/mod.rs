//! The running parts of consensus: storage, openraft, the proposer, the peers and the background tasks.
//!
//! ```text
//!   Consensus ─► Core ─┬─ submit: leader? proposer.execute : ForwardSql to the leader
//!                      ├─ raft (openraft) ─► LogStore ─► writer thread
//!                      │                 └─► Machine ─► StateMachine (state.db)
//!                      ├─ peer_port ◄── peers ──► network::client
//!                      └─ tasks: leadership, storage watch, members (learners, promotion), reports
//! ```
//! All parts run on a separate tokio runtime, so that a data plane that uses every core cannot delay a leader's
//! heartbeats.

mod barrier;
mod batches;
mod config_state;
mod failover;
pub(crate) mod inquiry;
mod kill;
pub(crate) mod leadership;
mod locate;
mod notices;
mod raft_log;
mod readiness;
mod reports;
mod start;
mod stats;
mod status;
mod storage;
pub(crate) mod submit;
mod transfer;
mod vacate;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64},
    },
    time::{Duration, Instant},
};

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use quorumsql_store::state_machine::StateMachine;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinHandle,
};

pub use self::{
    batches::BatchHandler,
    failover::FailoverHandler,
    kill::KillHandler,
    leadership::Leadership,
    notices::NoticeHandler,
    readiness::{LEADER_WAIT, Readiness, Shortfall},
    stats::StatsHandler,
    vacate::VacateHandler,
};
pub(crate) use self::{
    raft_log::RaftLog,
    reports::{Contact, Reports},
    start::listen,
    storage::{create_log, open_reader, owner},
};
#[cfg(test)]
pub(crate) use self::{start::config, storage::snapshot_if_ahead};
use crate::{
    divergence::Divergence,
    identity::{Identity, Layout},
    log_store::LogStore,
    machine::Raft,
    membership,
    network::{
        client::Peers,
        credentials::PeerTls,
        refusals::Refusals,
        roster::{self, Roster},
        tls::KeyHash,
    },
    options::RaftOptions,
    participation::Participation,
    proposer::Proposer,
    snapshots::Snapshots,
    type_config::Metrics,
};

/// The state that all tasks of consensus share.
pub(crate) struct Core {
    pub(crate) identity: Identity,
    pub(crate) options: RaftOptions,
    pub(crate) layout: Layout,
    pub(crate) raft: Raft,
    pub(crate) state: Arc<StateMachine>,
    pub(crate) log: LogStore,
    pub(crate) snapshots: Arc<Snapshots>,
    /// Counts the snapshots that are arriving or being installed: each transfer holds a receiver.
    pub(crate) incoming_snapshots: watch::Sender<()>,
    pub(crate) participation: Arc<Participation>,
    pub(crate) peers: Peers,
    pub(crate) tls: PeerTls,
    pub(crate) proposer: Proposer,
    pub(crate) contact: Contact,
    pub(crate) reports: Reports,
    readiness: Mutex<readiness::ReadinessState>,
    pub(crate) absences: membership::satellites::Absences,
    /// The `runtime_index` that is in force on this node; `None` = this process has no runtime to wait for.
    pub(crate) live: watch::Sender<Option<u64>>,
    /// The modules that are not in force at `live`, because this node cannot build the committed rows.
    pub(crate) unbuilt_modules: parking_lot::Mutex<Vec<String>>,
    /// The reason why this node has stopped taking part in consensus.
    pub(crate) stopped: watch::Sender<Option<String>>,
    /// The queue and state of suspected differences between this node's tables and a peer's.
    pub(crate) divergence: Divergence,
    /// Serialises changes of membership.
    pub(crate) membership_turn: tokio::sync::Mutex<()>,
    /// Serialises rotations of this node's key.
    pub(crate) rotation_turn: tokio::sync::Mutex<()>,
    pub(crate) listed_names: membership::client_names::ListedNames,
    /// Serialises joins.
    pub(crate) join_turn: tokio::sync::Mutex<()>,
    /// The cached read-only connection of [`Self::query`].
    rows: Mutex<Option<rusqlite::Connection>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// The cached rows of `cluster_nodes`.
    pub(crate) roster: Arc<Roster>,
    /// Set once the node's start is complete; see [`crate::Consensus::mark_started`].
    pub(crate) has_started: AtomicBool,
    /// Set once this node knows that it is no longer a member, so that peers refuse its calls.
    pub(crate) expelled: AtomicBool,
    /// Set once consensus has stopped for a cause that, unlike a full disk, does not end by itself.
    pub(crate) stopped_for_good: AtomicBool,
    /// Logs the callers that the peer port refuses.
    pub(crate) refusals: Arc<Refusals>,
    /// Limits the joins that wait for `join_turn`.
    pub(crate) joins: Semaphore,
    /// Ends sessions for other members.
    pub(crate) killer: OnceLock<KillHandler>,
    /// Answers the failover calls of other members.
    pub(crate) failover: OnceLock<FailoverHandler>,
    pub(crate) leadership: watch::Sender<Leadership>,
    /// The last term in which this node began to hand leadership over.
    pub(crate) ceded_term: AtomicU64,
    /// Closes idle connections to a database.
    pub(crate) vacate_handler: OnceLock<VacateHandler>,
    pub(crate) notices: notices::Notices,
    pub(crate) stats_handler: OnceLock<StatsHandler>,
    /// Stores and hands out the batch files of feeds.
    pub(crate) batch_handler: OnceLock<BatchHandler>,
}

impl Core {
    /// The node ids in the membership that is applied here.
    fn applied_members(&self) -> Vec<u64> {
        let membership = crate::convert::decode_membership(&self.state.applied().membership);
        membership
            .map(|membership| membership.nodes().map(|(id, _)| *id).collect())
            .unwrap_or_default()
    }

    /// The rows of `cluster_nodes`, read again if an entry was applied since the last call.
    pub(crate) fn refresh_roster(&self) -> rusqlite::Result<roster::Rows> {
        let applied = self.state.watch().borrow().index;
        self.roster.refresh(applied, || {
            let members = self.applied_members();
            self.query(|connection| roster::read(connection, &members))
        })
    }

    pub(crate) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Why this node takes no entries, for good or for a while.
    pub(crate) fn stopped_or_suspended(&self) -> Option<String> {
        let stopped = self.stopped.borrow().clone();
        stopped.or_else(|| Some(self.participation.suspension()?.to_string()))
    }

    /// Stops consensus on this node until a restart. The process and the data plane go on.
    pub(crate) fn stop(&self, reason: &str) {
        let first = self.stopped.send_if_modified(|stopped| {
            let first = stopped.is_none();
            if first {
                *stopped = Some(reason.to_owned());
            }
            first
        });
        if first {
            tracing::error!(
                reason,
                "consensus stopped on this node; its data plane goes on with the configuration it has"
            );
            self.proposer.lead(None);
            let raft = self.raft.clone();
            quorumsql_tasks::spawn(async move { raft.shutdown().await });
        }
    }

    /// Transfers leadership if this node leads, and stops standing for election.
    pub(crate) async fn stand_down(&self) {
        self.raft.runtime_config().elect(false);
        membership::transfer::before_stop(self).await;
    }

    /// Transfers leadership if this node leads, then stops the tasks, openraft and the log.
    pub(crate) async fn shutdown(&self) {
        self.stand_down().await;
        self.proposer.lead(None);
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        let end = async {
            if self.raft.shutdown().await.is_err() {
                tracing::warn!("openraft ended with a panic");
            }
            if let Err(e) = self.log.close().await {
                tracing::debug!(error = %e, "log writer had stopped before");
            }
        };
        // A hanging disk must not keep the process from exiting.
        if tokio::time::timeout(self.options.timings.storage_timeout, end)
            .await
            .is_err()
        {
            tracing::error!("storage did not end in time; what was acknowledged is durable");
        }
    }

    /// The hash of the key by which peers recognise this node.
    pub(crate) fn key(&self) -> KeyHash {
        self.tls.key()
    }

    /// The voters' keys, with this node's key first. A new node may join through any of these members.
    pub(crate) fn voters_keys(&self) -> Vec<KeyHash> {
        let rows = self.roster.rows();
        let others = rows
            .iter()
            .filter(|(id, row)| **id != self.identity.node_id && row.voter && row.is_member());
        [self.key()]
            .into_iter()
            .chain(others.filter_map(|(_, row)| row.key))
            .collect()
    }

    /// Runs a query on `state.db`.
    pub(crate) fn query<T, E: From<rusqlite::Error>>(
        &self,
        query: impl FnOnce(&rusqlite::Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut rows = self.rows.lock();
        let connection = match rows.take() {
            Some(connection) => connection,
            None => open_reader(&self.layout)?,
        };
        let result = query(&connection);
        *rows = Some(connection);
        result
    }
}

pub(crate) fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

pub(crate) fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
