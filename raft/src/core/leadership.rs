//! Background tasks that follow openraft and the storage: who leads, and whether this node can still take part.

use std::{io, sync::Arc, time::Duration};

use openraft::{Instant, ServerState, async_runtime::WatchReceiver};
use quorumsql_tasks::next_beat;

use super::Core;
use crate::own_file;
use crate::{
    blocking, identity::Layout, log_store, machine::Raft, presence::Presence, proposer::Proposer,
};

/// The log size that triggers a snapshot, however few entries the log has.
const SNAPSHOT_BYTES: usize = 64 << 20;
/// Entries between two syncs of the WAL of `state.db`: about a sixth of the WAL between two checkpoints.
const FLUSH_ENTRIES: u64 = 10;
/// How often the files of the stores are looked for.
const PRESENCE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the log's size is checked.
const TICK: Duration = Duration::from_secs(1);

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
    let mut slow_disk = core.participation.slow_disk.subscribe();
    loop {
        let seen = metrics.borrow_watched().clone();
        // A suspended leader does not hear of its successor.
        let is_suspended = slow_disk.borrow_and_update().is_some();
        let now = Leadership {
            term: seen.vote.leader_id.term,
            leader: seen.current_leader.filter(|_| !is_suspended),
            voters: seen.membership_config.voter_ids().collect(),
            members: seen.membership_config.nodes().map(|(id, _)| *id).collect(),
        };
        // A sole member has nobody to send heartbeats to, and needs none for its lease.
        let has_peers = now.members != [core.identity.node_id];
        core.raft.runtime_config().heartbeat(has_peers);
        core.leadership
            .send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
        let has_ended = tokio::select! {
            changed = metrics.changed() => changed.is_err(),
            _ = slow_disk.changed() => false,
        };
        if has_ended {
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
        if leads != led || former_term != term {
            proposer.lead(leads.then_some(term));
        }
        if metrics.changed().await.is_err() {
            return "openraft ended".into();
        }
    }
}

/// Stops consensus when a store fails or is gone, and suspends consensus while a disk is slow.
pub(crate) async fn watch_storage(core: Arc<Core>) {
    let mut progress = core.log.progress();
    let mut state = core.state.failure();
    let limit = core.options.timings.storage_timeout;
    let busy_for = || core.log.busy_for().max(core.state.committing_for());
    let reason = tokio::select! {
        changed = progress.wait_for(|progress| progress.failed.is_some()) => {
            let reason = changed.ok().and_then(|progress| progress.failed.clone());
            format!("raft log: {}", reason.unwrap_or_else(|| "the log writer ended".into()))
        }
        changed = state.wait_for(Option::is_some) => {
            changed.ok().and_then(|failed| failed.clone()).unwrap_or_else(|| "state.db: closed".into())
        }
        error = lost_file(&core.layout) => error.to_string(),
        never = core.participation.watch_disk(limit, busy_for) => match never {},
    };
    core.stop(&reason);
}

/// Waits until a file of the log or the tables is gone. The log checks at each flush too, but an idle node has none.
async fn lost_file(layout: &Layout) -> io::Error {
    let tables = [layout.state(), layout.state().with_extension("db-wal")];
    let presence = Presence::of(log_store::files(&layout.raft()).into_iter().chain(tables));
    loop {
        next_beat(PRESENCE_INTERVAL).await;
        let presence = presence.clone();
        if let Ok(Err(error)) = blocking::run(move || presence.check()).await {
            return error;
        }
    }
}

/// Syncs the WAL of `state.db` in small steps. Otherwise a checkpoint, which runs inside a commit, would wait 20 ms for
/// the whole WAL.
pub(crate) async fn flush_ahead(core: Arc<Core>) {
    let mut applied = core.state.watch();
    let mut flushed = 0;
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
    let mut asked_at_bytes = 0;
    loop {
        next_beat(TICK).await;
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
