//! Whether this node may vote, lead and acknowledge entries now.
//!
//! | [`Abstention`] | evidence | way back |
//! |---|---|---|
//! | `SlowDisk` | a flush outlasts `storage_timeout` | the flush returns |
//! | `SecondProcess` | a voter gets answers from another process of this member | no voter says so any more |
//! | `Reverted` | the log is shorter than this member has acknowledged | a leader has refilled the log |
//!
//! A node abstains by sending and answering none of Raft's messages, except that a reverted node takes entries. To
//! openraft that is a partition: a leader loses its lease, and a follower wins no pre-vote. The membership stays as it
//! is, so the majority that is needed never shrinks.
//!
//! etcd's member panics when a heartbeat shows that its log has gone back ("tocommit is out of range"). openraft's
//! `allow_log_reversion` refills such a log, but lets the member vote meanwhile, which can elect a leader without a
//! committed entry (its FAQ, "Can I wipe out the data of ONE node"). This crate refills, and withholds the vote.

mod acknowledged;
mod elections;
mod messages;
mod revert;
mod slow_disk;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorumsql_store::state_machine::StateMachine;
use tokio::{sync::watch, time::Instant};

use self::acknowledged::Acknowledged;
use crate::{log_store::LogStore, options::Timings, snapshots::Snapshots, status::Abstention};

/// How long a voter's refusal of this process counts. The status reports ask again twice a second.
const REFUSAL_LASTS: Duration = Duration::from_secs(5);

/// The guard between openraft and the network, in production and in the simulation.
pub(crate) struct Participation {
    log: LogStore,
    state: Arc<StateMachine>,
    snapshots: Arc<Snapshots>,
    timings: Timings,
    pub(crate) acknowledged: Acknowledged,
    /// The time limit that the running flush has exceeded.
    pub(crate) slow_disk: watch::Sender<Option<Duration>>,
    /// When a voter last refused this process as the member's second one.
    refused_at: Mutex<Option<Instant>>,
}

impl Participation {
    pub(crate) fn new(
        log: LogStore,
        state: Arc<StateMachine>,
        snapshots: Arc<Snapshots>,
        timings: Timings,
    ) -> Arc<Self> {
        Arc::new(Self {
            log,
            state,
            snapshots,
            timings,
            acknowledged: Acknowledged::default(),
            slow_disk: watch::Sender::new(None),
            refused_at: Mutex::default(),
        })
    }

    /// The gravest reason to abstain, if any.
    pub(crate) fn abstention(&self) -> Option<Abstention> {
        match self.suspension() {
            Some(Abstention::SecondProcess) => Some(Abstention::SecondProcess),
            other => self
                .log
                .reverted_from()
                .map(|from| Abstention::Reverted(from.index))
                .or(other),
        }
    }

    /// The reason to take no entries either, if any.
    pub(crate) fn suspension(&self) -> Option<Abstention> {
        if self
            .refused_at
            .lock()
            .is_some_and(|at| at.elapsed() < REFUSAL_LASTS)
        {
            return Some(Abstention::SecondProcess);
        }
        self.slow_disk.borrow().map(Abstention::SlowDisk)
    }

    /// Fails unless this node may vote and lead.
    pub(crate) fn check(&self) -> Result<(), Abstention> {
        self.abstention().map_or(Ok(()), Err)
    }

    /// Records that a voter keeps to another process of this member.
    pub(crate) fn note_refusal(&self) {
        *self.refused_at.lock() = Some(Instant::now());
    }
}
