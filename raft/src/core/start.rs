//! Starts consensus: storage, openraft, the peer port and the background tasks.

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64},
    },
};

use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;
use quorumsql_store::command::Validator;
use quorumsql_tasks::keep_running;
use tokio::{
    net::TcpListener,
    sync::{Semaphore, mpsc, watch},
    task::JoinHandle,
};

use crate::{
    divergence::{self, Divergence},
    error::StartError,
    identity::{Identity, Layout},
    machine::{Machine, Raft},
    membership,
    network::{
        client::Peers,
        credentials::PeerTls,
        locations::{Locations, is_name},
        roster::Roster,
    },
    options::{RaftOptions, Timings},
    own_file,
    participation::Participation,
    proposer::Proposer,
};

use super::{
    Contact, Core, RaftLog, Reports, inquiry, leadership, locate, ms, reports,
    storage::{open_reader, open_storage, refuse_lost_vote, snapshot_if_ahead},
};

/// Spawns the task that serves the peer port.
pub(crate) type ServePeers = fn(Arc<Core>, TcpListener) -> JoinHandle<()>;

impl Core {
    /// Opens storage in the order of rules R1–R4 and starts everything. Without `port` the peer port stays closed, as
    /// is required while a new cluster is created.
    pub(crate) async fn start(
        options: RaftOptions,
        identity: Identity,
        validator: Arc<dyn Validator>,
        port: Option<(ServePeers, TcpListener)>,
    ) -> Result<Arc<Self>, StartError> {
        let layout = Layout::new(&options.data_dir);
        let tls = PeerTls::load(&layout, &identity.cluster_id)?;
        let (log, state, snapshots) = open_storage(&layout, &options, &identity).await?;
        let (divergence, doubts) = Divergence::new();
        let machine = Machine::new(state.clone(), snapshots.clone(), Some(log.progress()))
            .judged_by(divergence.clone());
        let (_, membership) = machine.applied().map_err(StartError::storage)?;
        refuse_lost_vote(&log, &state, membership.voter_ids(), &identity)?;
        snapshot_if_ahead(&machine, &log).await?;

        let roster = open_reader(&layout)
            .and_then(|reader| Roster::open(&reader, &layout, identity.node_id, &membership))
            .map_err(|e| StartError::Storage(format!("state.db: {e}")))?;
        let roster = Arc::new(roster);
        let listens = port
            .as_ref()
            .and_then(|(_, listener)| listener.local_addr().ok());
        let locations = Locations::new(
            listens.filter(|_| is_name(&options.advertise)),
            &own_file::read_to_string(layout.locations()).unwrap_or_default(),
        );
        let participation = Participation::new(
            log.clone(),
            state.clone(),
            snapshots.clone(),
            options.timings,
        );
        let process = getrandom::u64().map_err(StartError::storage)?;
        let peers = Peers::new(
            &identity,
            tls.clone(),
            roster.clone(),
            locations,
            process,
            participation.clone(),
        );
        let answers =
            membership::refuse_expelled(&layout, &identity, &membership, &roster.rows(), &peers)
                .await?;
        // A node that went back in time must know that before its first vote and its first client.
        participation
            .verify_log_by(&answers)
            .await
            .map_err(StartError::storage)?;
        let config = Arc::new(config(
            &identity.cluster_id,
            identity.node_id,
            &options.timings,
        )?);
        let raft = Raft::build(
            identity.node_id,
            config,
            peers.clone(),
            log.clone(),
            machine,
        )
        .await
        .map_err(|e| StartError::Consensus(e.to_string()))?;
        let proposer = Proposer::start(
            state.clone(),
            Arc::new(RaftLog { raft: raft.clone() }),
            validator,
        );
        let core = Arc::new(Self {
            identity,
            options,
            layout,
            raft,
            state,
            log,
            snapshots,
            incoming_snapshots: watch::Sender::default(),
            participation,
            peers,
            tls,
            proposer,
            contact: Contact::new(),
            reports: Reports::default(),
            readiness: Mutex::default(),
            absences: membership::satellites::Absences::default(),
            live: watch::Sender::new(None),
            unbuilt_modules: Mutex::default(),
            stopped: watch::Sender::new(None),
            divergence,
            membership_turn: tokio::sync::Mutex::default(),
            rotation_turn: tokio::sync::Mutex::default(),
            listed_names: membership::client_names::ListedNames::default(),
            join_turn: tokio::sync::Mutex::default(),
            rows: Mutex::new(None),
            tasks: Mutex::default(),
            roster,
            has_started: AtomicBool::new(false),
            expelled: AtomicBool::new(false),
            stopped_for_good: AtomicBool::new(false),
            refusals: Arc::default(),
            joins: Semaphore::new(membership::WAITING_JOINS),
            killer: OnceLock::new(),
            failover: OnceLock::new(),
            leadership: watch::Sender::default(),
            ceded_term: AtomicU64::new(0),
            vacate_handler: OnceLock::new(),
            notices: Default::default(),
            stats_handler: OnceLock::new(),
            batch_handler: OnceLock::new(),
        });
        core.run(port, doubts);
        Ok(core)
    }

    /// Serves the peer port, lets openraft run, and spawns the background tasks.
    fn run(
        self: &Arc<Self>,
        port: Option<(ServePeers, TcpListener)>,
        doubts: mpsc::Receiver<divergence::Doubt>,
    ) {
        let mut tasks = Vec::new();
        if let Some((serve, listener)) = port {
            tasks.push(serve(self.clone(), listener));
        }
        self.raft.run();
        let doubts = Arc::new(tokio::sync::Mutex::new(doubts));
        let background = [
            keep_running(self.clone(), leadership::run),
            keep_running(self.clone(), leadership::publish),
            keep_running(self.clone(), leadership::watch_storage),
            keep_running(self.clone(), leadership::bound_log),
            keep_running(self.clone(), leadership::flush_ahead),
            keep_running((self.clone(), doubts), |(core, doubts)| async move {
                inquiry::run(core, &mut *doubts.lock().await).await;
            }),
            keep_running(self.clone(), reports::run),
            keep_running(self.clone(), locate::run),
            keep_running(self.clone(), membership::supervise),
            keep_running(self.clone(), membership::inquire),
            keep_running(self.clone(), membership::upgrade::raise_outdated),
            keep_running(self.clone(), membership::satellites::expire),
            keep_running(self.clone(), membership::authorities::fetch_when_promoted),
        ];
        tasks.extend(background.map(quorumsql_tasks::spawn));
        *self.tasks.lock() = tasks;
    }
}

pub(crate) async fn listen(address: &str) -> Result<TcpListener, StartError> {
    let failed = |e: io::Error| StartError::Listen {
        address: address.to_owned(),
        reason: e.to_string(),
    };
    TcpListener::bind(address).await.map_err(failed)
}

/// Builds and validates openraft's settings.
pub(crate) fn config(
    cluster_id: &str,
    node_id: u64,
    timings: &Timings,
) -> Result<Config, StartError> {
    let config = Config {
        cluster_name: cluster_id.to_owned(),
        heartbeat_interval: ms(timings.heartbeat),
        election_timeout_min: ms(timings.election_min),
        election_timeout_max: ms(timings.election_max),
        enable_pre_vote: Some(true),
        // A restarted leader would campaign at once, without a pre-vote, and could depose its successor.
        enable_leader_restore: Some(false),
        // The leader refills a member that went back in time. `participation` keeps the member from voting meanwhile.
        allow_log_reversion: Some(true),
        quorum_loss_probe_interval: Some(ms(timings.quiet_period())),
        // Only the simulated network uses this timeout. `snapshot_sender` waits as long as a transfer makes progress.
        install_snapshot_timeout: 30_000,
        max_payload_entries: 256,
        // Members write snapshots at different indexes, so that the disks of a quorum stay free meanwhile.
        snapshot_policy: SnapshotPolicy::LogsSinceLast(10_000 - 2_000 * (node_id % 3)),
        // Has no effect here: openraft uses this value only in a blocking `add_learner`, which this crate never calls.
        // A follower gets a snapshot whenever the entries that it needs are purged.
        replication_lag_threshold: 20_000,
        max_in_snapshot_log_to_keep: 10_000,
        backoff: Some("100ms 200ms 400ms ...1s".into()),
        ..Config::default()
    };
    config
        .validate()
        .map_err(|e| StartError::Options(format!("raft timings: {e}")))
}
