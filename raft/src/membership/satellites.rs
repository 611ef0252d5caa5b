//! Satellites: the writes that they refuse, and their removal when they stay away.
//!
//! Before it opens a new writer, a new leader waits out the route leases of members only. So a
//! satellite is removed only when it has been silent for so long that it can have no lease.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorumsql_proto::{log as log_pb, peer as pb};
use quorumsql_store::command::{Channel, NodeChange, Op, Rejection, Request};

use super::change::{exclude, propose};
use crate::{core::Core, identity::Identity, network::tls::KeyHash};

const TICK: Duration = Duration::from_secs(1);
/// A shorter silence never removes a satellite, however short the leases are.
const LEAST_ABSENCE: Duration = Duration::from_secs(5);

/// Refuses a change if this node is a satellite.
pub(crate) fn refuse(node: &Identity) -> Result<(), Rejection> {
    if node.is_satellite {
        return Err(Rejection::read_only(format!(
            "configuration is read-only: {} is a satellite, which only follows; send changes to a voter",
            node.name
        )));
    }
    Ok(())
}

/// Checks a write on the node at which it arrives.
pub(crate) fn check(core: &Core, request: &Request) -> Result<(), Rejection> {
    let own = core.identity.node_id;
    match &request.op {
        Op::LayerCopy(copy) if copy.dry_run => Ok(()),
        // The node records its listeners.
        Op::NodeOverride { node_id, .. }
            if *node_id == own && request.origin.channel == Channel::Internal =>
        {
            Ok(())
        }
        Op::RemoveNode { node_id, .. }
        | Op::ChangeNode {
            node_id,
            change: NodeChange::Keys(_),
        } if *node_id == own => Ok(()),
        _ => refuse(&core.identity),
    }
}

/// For how long this node, as a leader with a quorum, has missed each satellite. Other time does not
/// count, or an outage of the voters would remove all satellites.
#[derive(Default)]
pub(crate) struct Absences(Mutex<BTreeMap<u64, Duration>>);

impl Absences {
    /// Counts the time that has `passed` for the `watched` satellites, and forgets all others. Each
    /// comes with the age of its last report.
    fn count(&self, watched: &[(u64, Duration)], passed: Duration) {
        let mut known = self.0.lock();
        // More than a tick has passed if this process was frozen.
        let step = passed.min(TICK);
        let next = watched.iter().map(|(id, silence)| {
            let missed = known
                .get(id)
                .map_or(Duration::ZERO, |before| *before + step);
            (*id, missed.min(*silence))
        });
        let next = next.collect();
        *known = next;
    }

    fn of(&self, id: u64) -> Duration {
        self.0.lock().get(&id).copied().unwrap_or_default()
    }
}

/// The age of a member's last report.
fn silence(core: &Core, id: u64) -> Duration {
    core.reports.seen(id).map_or(Duration::MAX, |seen| seen.age)
}

fn is_missed_for(core: &Core, id: u64, time: Duration) -> bool {
    core.absences.of(id).min(silence(core, id)) >= time
}

/// The absences after which a satellite is removed.
struct Limits {
    /// When another node wants its name or address.
    displaced: Duration,
    expired: Duration,
}

fn limits(core: &Core) -> Result<Limits, String> {
    let sql = "SELECT (SELECT CAST(variable_value AS INT) FROM base_runtime_global_variables \
               WHERE variable_name = 'admin-satellite_timeout_sec'), max(CAST(lease AS INT)) FROM (\
               SELECT variable_value AS lease FROM base_runtime_global_variables WHERE variable_name = 'failover-route_lease_ms' \
               UNION ALL SELECT value FROM node_overrides WHERE name = 'failover-route_lease_ms' \
               UNION ALL SELECT route_lease_ms FROM base_runtime_failover_domains)";
    let read = core.query(|state| state.query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?))));
    let (timeout_s, lease_ms): (u32, u32) = read.map_err(|e| e.to_string())?;
    let displaced = LEAST_ABSENCE.max(2 * Duration::from_millis(lease_ms.into()));
    Ok(Limits {
        displaced,
        expired: displaced.max(Duration::from_secs(timeout_s.into())),
    })
}

/// Runs on every node. On the leader, removes the satellites that have stayed away for too long.
pub(crate) async fn expire(core: Arc<Core>) {
    loop {
        let began = Instant::now();
        quorumsql_tasks::next_beat(TICK).await;
        let watched = watched(&core);
        core.absences.count(&watched, began.elapsed());
        if let Err(reason) = remove_expired(&core, &watched).await {
            tracing::warn!(reason, "removal of absent satellites put off");
        }
    }
}

/// The satellites with their silences; none unless this node leads a quorum.
fn watched(core: &Core) -> Vec<(u64, Duration)> {
    let leads = core.leadership.borrow().leader == Some(core.identity.node_id);
    if !leads || core.read_only_reason(&core.metrics()).is_some() {
        return Vec::new();
    }
    let rows = core.roster.rows();
    let satellites = rows
        .iter()
        .filter(|(_, row)| row.satellite && row.is_member());
    satellites
        .map(|(id, _)| (*id, silence(core, *id)))
        .collect()
}

async fn remove_expired(core: &Core, watched: &[(u64, Duration)]) -> Result<(), String> {
    if watched.iter().all(|(_, silence)| *silence < LEAST_ABSENCE) {
        return Ok(());
    }
    let limit = limits(core)?.expired;
    for (id, _) in watched {
        if is_missed_for(core, *id, limit) {
            remove(core, *id).await?;
        }
    }
    Ok(())
}

/// Removes the absent satellites that have the name or address of a joining node, because sidecars
/// inherit both. After an error the node asks again.
pub(super) async fn make_room(
    core: &Core,
    joiner: &pb::JoinRequest,
    key: KeyHash,
) -> Result<(), String> {
    let rows = core.roster.rows();
    for (id, row) in rows.iter() {
        let name = &row.member.name;
        let address = &row.member.raft_addr;
        let collides = *name == joiner.name || *address == joiner.raft_addr;
        // A repeated request finds its own row.
        let is_other = row.key != Some(key) && *id != joiner.replaces;
        if !(row.satellite && row.is_member() && collides && is_other) {
            continue;
        }
        let limit = limits(core)?.displaced;
        if !is_missed_for(core, *id, limit) {
            return Err(format!(
                "the satellite {name} at {address} has this name or address, and keeps it until it has been absent for {} s",
                limit.as_secs()
            ));
        }
        remove(core, *id).await?;
    }
    Ok(())
}

async fn remove(core: &Core, node_id: u64) -> Result<(), String> {
    let removal = log_pb::log_entry::Op::NodeRemove(log_pb::NodeRemove { node_id });
    let index = propose(core, removal).await?;
    tracing::info!(node = node_id, index, "absent satellite removed");
    exclude(core, node_id).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_in_which_the_leader_listens_counts_as_absence() {
        let absences = Absences::default();
        let hour = 3600 * TICK;
        for (what, silence, passed, ticks) in [
            ("a new leader", Some(hour), TICK, 0),
            ("silence", Some(hour), TICK, 1),
            ("a frozen leader", Some(hour), hour, 2),
            ("a report", Some(Duration::ZERO), TICK, 0),
            ("silence again", Some(TICK), TICK, 1),
            ("no quorum", None, TICK, 0),
            ("the quorum is back", Some(hour), TICK, 0),
        ] {
            absences.count(silence.map(|silence| (7, silence)).as_slice(), passed);
            assert_eq!(absences.of(7), TICK * ticks, "{what}");
        }
    }
}
