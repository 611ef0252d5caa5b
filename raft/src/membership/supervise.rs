//! Brings Raft's membership in line with `cluster_nodes`, on the leader.
//!
//! - An allocated node becomes a learner.
//! - A learner that has caught up becomes a voter, or replaces another node.
//! - A demoted voter loses its vote, and a removed node leaves the membership.
//! - A change that a dead leader left half done is finished.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use openraft::ServerState;
use quorumsql_proto::log as log_pb;

use super::{
    address,
    change::{
        CHANGE_TIMEOUT, add_learner, demote, exclude, finish_joint, is_joint, propose,
        reachable_of, set_voters,
    },
    transfer,
};
use crate::network::roster::{MemberRow, Rows};
use crate::{core::Core, type_config::Metrics};

const TICK: Duration = Duration::from_millis(250);
/// The interval between checks while the membership is settled and no entry is applied.
const REST: Duration = Duration::from_secs(2);
/// The most entries by which a learner that has caught up may lag.
const MAX_LAG: u64 = 64;
/// How long a learner must stay caught up before a promotion. Also the greatest age of the learner's last report.
const STEADY: Duration = Duration::from_secs(1);

/// Runs on every node, but changes the membership only on the leader.
pub(crate) async fn supervise(core: Arc<Core>) {
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut ready_since = BTreeMap::new();
    let mut applied = core.state.watch();
    let mut may_rest = false;
    loop {
        if std::mem::take(&mut may_rest) {
            tokio::select! {
                _ = applied.changed() => {}
                () = quorumsql_tasks::next_beat(REST) => {}
            }
        }
        tick.tick().await;
        applied.mark_unchanged();
        let rows = match core.refresh_roster() {
            Ok(rows) => rows,
            Err(e) => {
                tracing::warn!(error = %e, "cluster_nodes cannot be read");
                continue;
            }
        };
        let own = core.identity.node_id;
        if let Some(row) = rows.get(&own).filter(|row| row.gone) {
            core.expelled(&crate::network::roster::removed_text(
                &core.identity.cluster_id,
                own,
                row,
            ));
            return;
        }
        let metrics = core.metrics();
        may_rest = is_settled(&metrics, &rows);
        if metrics.state != ServerState::Leader {
            ready_since.clear();
            continue;
        }
        if let Err(reason) = care(&core, &metrics, &rows, &mut ready_since).await {
            tracing::warn!(reason, "change of members put off");
        }
    }
}

/// Whether every member is a voter, both in `cluster_nodes` and in Raft. Only a new entry can then create work.
fn is_settled(metrics: &Metrics, rows: &Rows) -> bool {
    let members = rows
        .iter()
        .filter(|(_, row)| row.is_member())
        .map(|(id, row)| row.voter.then_some(*id));
    let membership = metrics.membership_config.membership();
    !is_joint(metrics)
        && membership.non_write_voter_ids().next().is_none()
        && members.eq(membership.voter_ids().map(Some))
}

/// Carries out the first change of membership that is due.
async fn care(
    core: &Core,
    metrics: &Metrics,
    rows: &Rows,
    ready_since: &mut BTreeMap<u64, Instant>,
) -> Result<(), String> {
    if is_joint(metrics) {
        return finish_joint(core).await;
    }
    address::adopt(core, rows).await?;
    note_ready(core, metrics, rows, ready_since);
    if let Some(id) = leftover(metrics, rows) {
        return if id == core.identity.node_id {
            hand_over(core).await
        } else {
            exclude(core, id).await
        };
    }
    let steady = |id: &u64| {
        ready_since
            .get(id)
            .is_some_and(|since| since.elapsed() >= STEADY)
    };
    if let Some((node_id, key)) = core.roster.unrecorded(rows, core.key()) {
        let key = log_pb::NodeUpsert {
            node_id,
            cert_sha256: Some(key.0.to_vec().into()),
            ..Default::default()
        };
        propose(core, log_pb::log_entry::Op::NodeUpsert(key)).await?;
        tracing::info!(
            node = node_id,
            "the key of a member from an earlier build is recorded: it is known by it from now on"
        );
        return Ok(());
    }
    if let Some(id) = replaced(metrics, rows, steady) {
        return retire(core, id).await;
    }
    if let Some((id, row)) = missing(metrics, rows) {
        return add_learner(core, id, row.member.clone()).await;
    }
    let candidate = rows
        .iter()
        .find(|(id, row)| row.voter && row.is_member() && steady(id));
    if let Some((id, row)) = candidate {
        ready_since.remove(id);
        let replaces = row
            .replaces
            .filter(|old| rows.get(old).is_some_and(MemberRow::is_member));
        return promote(core, metrics, *id, replaces).await;
    }
    let demoted = metrics
        .membership_config
        .voter_ids()
        .filter(|id| rows.get(id).is_some_and(|row| !row.voter));
    // The leader is demoted last, so that leadership does not pass to another demoted node.
    if let Some(id) = demoted.min_by_key(|id| *id == core.identity.node_id) {
        return take_vote(core, metrics, id).await;
    }
    Ok(())
}

/// Finds a node that is removed in `cluster_nodes` but still in the membership.
fn leftover(metrics: &Metrics, rows: &Rows) -> Option<u64> {
    let mut members = metrics.membership_config.nodes().map(|(id, _)| *id);
    members.find(|id| rows.get(id).is_some_and(|row| !row.is_member()))
}

/// Finds a node whose successor has taken over, as a voter or as a learner that has caught up.
fn replaced(metrics: &Metrics, rows: &Rows, steady: impl Fn(&u64) -> bool) -> Option<u64> {
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    rows.iter()
        .filter(|(_, row)| row.is_member())
        .find_map(|(id, row)| {
            let old = row
                .replaces
                .filter(|old| rows.get(old).is_some_and(MemberRow::is_member))?;
            let over = if row.voter {
                voters.contains(id)
            } else {
                steady(id)
            };
            (over && !voters.contains(&old)).then_some(old)
        })
}

/// Finds a node that is allocated but not in the membership, because the join was interrupted.
fn missing<'a>(metrics: &Metrics, rows: &'a Rows) -> Option<(u64, &'a MemberRow)> {
    let absent = |(id, row): &(&u64, &MemberRow)| {
        row.is_member() && metrics.membership_config.get_node(id).is_none()
    };
    rows.iter().find(absent).map(|(id, row)| (*id, row))
}

/// Updates `ready_since`: since when each learner that awaits promotion or replaces a node has stayed caught up.
fn note_ready(
    core: &Core,
    metrics: &Metrics,
    rows: &Rows,
    ready_since: &mut BTreeMap<u64, Instant>,
) {
    let end = metrics.last_log_index.unwrap_or(0);
    let matched = metrics.replication.clone().unwrap_or_default();
    let waits = |id: &u64| {
        rows.get(id)
            .is_some_and(|row| row.voter || row.replaces.is_some())
    };
    let learners: BTreeSet<u64> = metrics
        .membership_config
        .membership()
        .non_write_voter_ids()
        .filter(waits)
        .collect();
    ready_since.retain(|id, _| learners.contains(id));
    for id in learners {
        let close = matched
            .get(&id)
            .copied()
            .flatten()
            .is_some_and(|matched| matched.index + MAX_LAG >= end);
        let heard = core
            .reports
            .seen(id)
            .is_some_and(|seen| seen.age < STEADY && seen.report.stopped.is_empty());
        if close && heard {
            ready_since.entry(id).or_insert_with(Instant::now);
        } else {
            ready_since.remove(&id);
        }
    }
}

/// Makes `id` a voter. The replaced node loses its vote in the same joint change ({1,2,3} → {1,3,4}).
async fn promote(
    core: &Core,
    metrics: &Metrics,
    id: u64,
    replaces: Option<u64>,
) -> Result<(), String> {
    if replaces == Some(core.identity.node_id) {
        return hand_over(core).await;
    }
    let mut voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    voters.insert(id);
    if let Some(old) = replaces {
        voters.remove(&old);
    }
    let (reachable, quorate) = reachable_of(core, &voters);
    if !quorate {
        return Err(format!(
            "node {id} is not made a voter: only {reachable} of {} voters would answer",
            voters.len()
        ));
    }
    set_voters(core, voters).await?;
    tracing::info!(node = id, replaces, "learner has caught up and votes now");
    match replaces {
        Some(old) => retire(core, old).await,
        None => Ok(()),
    }
}

/// Demotes a voter, provided that a majority of the remaining voters answers.
async fn take_vote(core: &Core, metrics: &Metrics, id: u64) -> Result<(), String> {
    let others = metrics
        .membership_config
        .voter_ids()
        .filter(|voter| *voter != id)
        .collect();
    let (reachable, quorate) = reachable_of(core, &others);
    if !quorate {
        return Err(format!(
            "node {id} keeps its vote: only {reachable} of {} voters would answer",
            others.len()
        ));
    }
    if id == core.identity.node_id {
        return hand_over(core).await;
    }
    demote(core, id).await?;
    tracing::info!(node = id, "voter is a learner now");
    Ok(())
}

/// Transfers leadership, because the next leader must remove or demote this node.
async fn hand_over(core: &Core) -> Result<(), String> {
    transfer::lead(core, None, CHANGE_TIMEOUT)
        .await
        .map(drop)
        .map_err(|rejection| rejection.message)
}

/// Commits the removal of a node that has been replaced.
async fn retire(core: &Core, node_id: u64) -> Result<(), String> {
    let index = propose(
        core,
        log_pb::log_entry::Op::NodeRemove(log_pb::NodeRemove { node_id }),
    )
    .await?;
    tracing::info!(node = node_id, index, "replaced node removed");
    Ok(())
}
