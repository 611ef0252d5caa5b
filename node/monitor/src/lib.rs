//! Probes the database servers from this node. `quorumsql_topology` defines the terms, such as
//! vote, facts and machine.
//!
//! ```text
//! runtime::Targets ─► one task per server (rounds) ─► connection ─► mysql, galera, group, pgsql, aurora
//!                          │ each probe's result
//!                          ▼
//!                        board ─► record (vote, facts, shun) ─► reports ─► failover
//!                          │                                └─► watch<Published> ─► runtime
//!                          └─► history (`monitor.*_log`), stats
//! ```
//! Each server has one connection, on which the checks take turns. No check depends on the result
//! of another, and a failed check keeps the last value. The work for one probe does not grow with
//! the number of servers.
//!
//! The connections are the data plane's ([`quorumsql_servers::probe`]), because client libraries
//! send a password before anybody has checked who receives it. The servers' tasks run on the thread
//! that owns those sockets, so a probe passes nothing between threads.
#![forbid(unsafe_code)]

mod aurora;
mod board;
mod check;
mod connection;
mod examine;
mod former;
mod galera;
mod group;
mod history;
mod load;
pub mod locks;
mod logins;
mod machine;
mod mysql;
mod parts;
mod pgsql;
mod phase;
mod querier;
mod record;
mod rounds;
mod row;
mod semi_sync;
mod stats;
mod task;
mod testimony;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use quorumsql_runtime::Targets;
use quorumsql_servers::fence::BootTime;
use quorumsql_servers::probe::Prober;
use quorumsql_tasks::restart_on_panic;
use quorumsql_topology::promotion::Testimony;
use quorumsql_topology::{Observation, Published, ServerId};
use rusqlite::types::Value as SqlValue;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

use self::board::Board;
use self::connection::MonitorConnection;
use self::phase::Phase;
use self::rounds::Rounds;
use self::task::AbortOnDrop;

pub use self::board::ProbeNotice;
pub use self::examine::{Examination, ExaminationError, examine};
pub use self::stats::MonitorStats;

/// The gap between the first probes of two servers. One thread cannot do a thousand TLS logins at
/// once within their timeouts.
const START_GAP: Duration = Duration::from_millis(1);

/// The monitor of a node. Cheap to clone; the checks end with the last clone.
#[derive(Clone)]
pub struct Monitor {
    board: Arc<Board>,
    phase: Arc<Phase>,
    _tasks: Arc<[AbortOnDrop; 3]>,
}

impl Monitor {
    /// Starts checking `targets`, and follows their changes. The receiver fires when servers must
    /// be placed anew. Needs a tokio runtime.
    pub fn start(
        targets: watch::Receiver<Arc<Targets>>,
        prober: Prober,
    ) -> (Self, watch::Receiver<Published>) {
        let board = Arc::new(Board::new());
        let watched = Arc::clone(&board);
        let load = AbortOnDrop::spawn_on(&prober, |_| load::watch(watched));
        Self::start_with(
            targets,
            (board, load),
            Phase::of_wall_clock(),
            move |rounds| {
                AbortOnDrop::spawn_on(&prober, |connector| async move {
                    let connector = connector.for_health_checks();
                    let target = Arc::clone(&rounds.target);
                    let new_connection =
                        || MonitorConnection::new(connector.clone(), Arc::clone(&target));
                    join(
                        rounds::run(rounds, new_connection),
                        restart_on_panic(|| former::run(connector.clone(), &target)),
                    )
                    .await;
                })
            },
        )
    }

    fn start_with(
        targets: watch::Receiver<Arc<Targets>>,
        (board, load): (Arc<Board>, AbortOnDrop),
        phase: Phase,
        spawn: impl Fn(Rounds) -> AbortOnDrop + Send + 'static,
    ) -> (Self, watch::Receiver<Published>) {
        let phase = Arc::new(phase);
        let (placement, observed) = watch::channel(Published::default());
        let supervisor = AbortOnDrop::spawn(supervise(
            targets,
            Arc::clone(&board),
            Arc::clone(&phase),
            spawn,
        ));
        let publisher = AbortOnDrop::spawn(Arc::clone(&board).publish(placement));
        (
            Self {
                board,
                phase,
                _tasks: Arc::new([supervisor, publisher, load]),
            },
            observed,
        )
    }

    /// The current observation of one server.
    pub fn observation(&self, server: &ServerId) -> Option<Observation> {
        self.board.observation(server)
    }

    /// The last testimony of a server of a domain, with a time before the server was asked.
    /// [`Self::ask_for_testimony`] renews it.
    pub fn testimony(&self, server: &ServerId) -> Option<(Testimony, BootTime)> {
        self.board.testimony(server)
    }

    /// Like [`Self::probe_now`], but also while the monitor is off.
    pub fn ask_for_testimony(&self, server: &ServerId) {
        self.board.request(server, true);
    }

    /// Why the newest role check of a server has failed, if it has.
    pub fn failure(&self, server: &ServerId) -> Option<String> {
        self.board.failure(server)
    }

    /// Subscribes to the servers whose observations the leader needs at once.
    pub fn reports(&self) -> broadcast::Receiver<ProbeNotice> {
        self.board.reports()
    }

    /// Probes a server out of turn, for a burst or after a client's error. A request during a probe
    /// causes another probe afterwards.
    pub fn probe_now(&self, server: &ServerId) {
        self.board.request(server, false);
    }

    /// Probes the servers on which clients' statements meet errors, for as long as the future is
    /// polled. A client's error never counts as a vote.
    pub async fn probe_suspects(self, mut suspects: broadcast::Receiver<ServerId>) {
        loop {
            match suspects.recv().await {
                Ok(server) => self.probe_now(&server),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            }
        }
    }

    /// Sets whether a leader rules on the machines behind names. Without a leader, a name that
    /// moves is followed at once.
    pub fn set_supervised(&self, is_supervised: bool) {
        self.board.set_supervised(is_supervised);
    }

    /// Applies the leader's ruling on whether `machine` may get writes under the name `server`.
    pub fn admit(&self, server: &ServerId, machine: &str, admitted: bool) {
        self.board.admit(server, machine, admitted);
    }

    /// Starts this node's rounds `rank / nodes` of an interval late.
    pub fn set_rank(&self, rank: usize, nodes: usize) {
        self.phase.set_rank(rank, nodes);
    }

    /// Rows of a `monitor.*_log` table, each server's oldest first.
    pub fn log_table(&self, table: &str) -> Vec<Vec<SqlValue>> {
        self.board.log_table(table)
    }

    /// Whether the checks need more time than this node has for them.
    pub fn is_behind(&self) -> bool {
        self.board.is_overloaded()
    }

    /// Counters since the start of the process.
    pub fn stats(&self) -> MonitorStats {
        self.board.stats()
    }
}

/// Keeps one task running for each target, and restarts a task whose target changes.
async fn supervise(
    mut targets: watch::Receiver<Arc<Targets>>,
    board: Arc<Board>,
    phase: Arc<Phase>,
    spawn: impl Fn(Rounds) -> AbortOnDrop,
) {
    let mut tasks: HashMap<ServerId, AbortOnDrop> = HashMap::new();
    loop {
        let wanted = Arc::clone(&targets.borrow_and_update());
        tasks.retain(|server, _| wanted.contains_key(server));
        for (number, (target, requests)) in (0..).zip(board.follow(&wanted)) {
            let rounds = Rounds {
                target,
                requests,
                board: Arc::clone(&board),
                phase: Arc::clone(&phase),
                wait: START_GAP * number,
            };
            tasks.insert(rounds.target.server.clone(), spawn(rounds));
        }
        if targets.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
