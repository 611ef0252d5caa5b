//! Background tasks that follow openraft and the storage: who leads, and whether this node can still take part.

use std::{sync::Arc, time::Duration};

use openraft::{Instant, ServerState, async_runtime::WatchReceiver};

use super::Core;
use crate::own_file;
use crate::{blocking, machine::Raft, proposer::Proposer};

/// The log size that triggers a snapshot, however few entries the log has.
const SNAPSHOT_BYTES: usize = 64 << 20;
/// Entries between two syncs of the WAL of `state.db`: about a sixth of the WAL between two checkpoints.
const FLUSH_ENTRIES: u64 = 10;
/// How often the disks and the log's size are checked.
const TICK: Duration = Duration::from_millis(500);

/// The leader and the members, as far as this node knows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Leadership {
    /// The current term.
    pub term: u64,
    /// The leader of the term, which may have lost the quorum since.
    pub leader: Option<u64>,
    /// The voters' ids in ascending order.
    pub voters: Vec<u64>,
    /// The ids of voters and learners in ascending order.
    pub members: Vec<u64>,
}

/// Keeps [`Leadership`] up to date. After openraft has ended, the leader is `None`.
pub(crate) async fn publish(core: Arc<Core>) {
    let mut metrics = core.raft.server_metrics();
    loop {
        let seen = metrics.borrow_watched().clone();
        let now = Leadership {
            term: seen.vote.leader_id.term,
            leader: seen.current_leader,
            voters: seen.membership_config.voter_ids().collect(),
            members: seen.membership_config.nodes().map(|(id, _)| *id).collect(),
        };
        core.leadership
            .send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
        if metrics.changed().await.is_err() {
            return core.leadership.send_modify(|known| known.leader = None);
        }
    }
}

/// Keeps the proposer up to date until openraft ends, and then stops consensus on this node.
pub(crate) async fn run(core: Arc<Core>) {
    // A regular shutdown ends openraft too, but aborts this task first.
    let own = core.identity.node_id;
    let reason = follow(&core.raft, own, &core.proposer, |age| {
        core.contact.led(own, age)
    })
    .await;
    core.stop(&reason);
}

/// Tells the proposer when this node leads, and logs changes of leader. While this node leads, `quorum` gets the age of
/// the last acknowledgement by a quorum. Returns the reason why openraft ended.
pub(crate) async fn follow(
    raft: &Raft,
    node_id: u64,
    proposer: &Proposer,
    quorum: impl Fn(Duration),
) -> String {
    let mut metrics = raft.metrics();
    let mut seen = (0, None, false);
    loop {
        // The metrics change at every heartbeat, so a copy each time would be costly.
        let current @ (term, leader, leads) = {
            let now = metrics.borrow_watched();
            if let Err(fatal) = &now.running_state {
                return fatal.to_string();
            }
            let leads = now.state == ServerState::Leader && now.current_leader == Some(node_id);
            if let Some(acked) = now.last_quorum_acked.as_ref().filter(|_| leads) {
                quorum(acked.elapsed());
            }
            (now.current_term, now.current_leader, leads)
        };
        let (former_term, former_leader, led) = std::mem::replace(&mut seen, current);
        if let Some(leader) = leader.filter(|_| (former_term, former_leader) != (term, leader)) {
            tracing::info!(node = node_id, leader, term, "leader changed");
        }
        if leads != led || (leads && former_term != term) {
            proposer.lead(leads.then_some(term));
        }
        if metrics.changed().await.is_err() {
            return "openraft ended".into();
        }
    }
}

/// Stops consensus when a disk fails, or when a flush of the log or a commit of `state.db` takes too long.
pub(crate) async fn watch_storage(core: Arc<Core>) {
    let (mut progress, mut state) = (core.log.progress(), core.state.failure());
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let limit = core.options.timings.storage_timeout;
    let (mut flushing, mut committing) = (Duration::ZERO, Duration::ZERO);
    let reason = loop {
        tokio::select! {
            changed = progress.wait_for(|progress| progress.failed.is_some()) => {
                let reason = changed.ok().and_then(|progress| progress.failed.clone());
                break format!("raft log: {}", reason.unwrap_or_else(|| "the log writer ended".into()));
            }
            changed = state.wait_for(Option::is_some) => {
                break changed.ok().and_then(|failed| failed.clone()).unwrap_or_else(|| "state.db: closed".into());
            }
            _ = tick.tick() => {}
        }
        // Each check adds at most one tick, because time in which the whole process was frozen says nothing about the
        // disk.
        flushing = core.log.busy_for().min(flushing + TICK);
        committing = core.state.committing_for().min(committing + TICK);
        if flushing > limit {
            break format!(
                "raft log: a durable point takes longer than {} ms",
                limit.as_millis()
            );
        }
        if committing > limit {
            break format!(
                "state.db: a commit takes longer than {} ms",
                limit.as_millis()
            );
        }
    };
    core.stop(&reason);
}

/// Syncs the WAL of `state.db` in small steps. Otherwise a checkpoint, which runs inside a commit, would wait 20 ms for
/// the whole WAL.
pub(crate) async fn flush_ahead(core: Arc<Core>) {
    let (mut applied, mut flushed) = (core.state.watch(), 0);
    while let Ok(index) = applied
        .wait_for(|applied| applied.index >= flushed + FLUSH_ENTRIES)
        .await
        .map(|applied| applied.index)
    {
        let wal = format!("{}-wal", core.state.path().display());
        // The kernel also reports an error on SQLite's own descriptor, so the result can be ignored here.
        drop(blocking::run(move || own_file::open(wal)?.sync_data()).await);
        flushed = index;
    }
}

/// Bounds the log's size: triggers a snapshot at 64 MiB, and purges snapshotted entries down to the newest 32 MiB.
pub(crate) async fn bound_log(core: Arc<Core>) {
    let mut tick = tokio::time::interval(TICK);
    let mut asked_at_bytes = 0;
    loop {
        tick.tick().await;
        if let Some(upto) = core
            .snapshots
            .current()
            .and_then(|current| core.log.surplus(current.meta.last_log_id?.index))
            && core.raft.trigger().purge_log(upto).await.is_err()
        {
            return;
        }
        let bytes = core.log.bytes();
        if bytes < asked_at_bytes {
            asked_at_bytes = 0;
        }
        if bytes > SNAPSHOT_BYTES + asked_at_bytes {
            asked_at_bytes = bytes;
            if core.raft.trigger().snapshot().await.is_err() {
                return;
            }
        }
    }
}
