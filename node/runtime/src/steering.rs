//! Gives workload admission the inputs that the data plane lacks: periodic steps, the replicas'
//! lag, and the number of nodes that share the cluster's limits.

use std::time::Duration;

use quorumsql_config::{Protocol, Server};
use quorumsql_dataplane::DataPlane;
use quorumsql_raft::MemberStatus;
use quorumsql_topology::{Observations, Published, Vote};
use tokio::sync::watch;

use crate::Runtime;
use crate::source::Committed;

/// The time between two steps: first with breakers or adaptive limits, then without.
const STEPS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

impl Runtime {
    /// Updates workload admission for as long as the future is polled.
    pub async fn steer(&self, dataplane: &DataPlane, observed: watch::Receiver<Published>) {
        let mut changes = self.watch();
        loop {
            let committed = changes.borrow_and_update().committed.clone();
            let nodes = sharing_nodes(&self.consensus.status().members);
            dataplane.workload().set_live_nodes(nodes);
            self.live_nodes
                .send_if_modified(|known| std::mem::replace(known, nodes) != nodes);
            dataplane.steer_workload(|protocol, server| {
                lag(&committed, &observed.borrow(), protocol, server)
            });
            let mut rows = [&committed.mysql, &committed.pgsql]
                .into_iter()
                .flat_map(|it| &it.workload);
            if rows.any(|it| !it.breakers.is_empty() || it.limits.iter().any(|row| row.is_adaptive))
            {
                tokio::time::sleep(STEPS[0]).await;
            } else {
                let loaded = changes.wait_for(|now| now.committed.index != committed.index);
                let end = quorumsql_tasks::next_beat(STEPS[1]).deadline();
                drop(tokio::time::timeout_at(end, loaded).await);
            }
        }
    }
}

/// The number of nodes among which a limit is divided. A node that reaches no majority cannot tell
/// dead nodes from partitioned nodes, so it counts all members. Satellites come and go, and so have
/// no part in that majority.
fn sharing_nodes(members: &[MemberStatus]) -> u32 {
    let is_live = |member: &&MemberStatus| !matches!(member.role, "unreachable" | "absent");
    let lasting = || {
        members
            .iter()
            .filter(|it| !matches!(it.role, "satellite" | "absent"))
    };
    let nodes = if lasting().filter(is_live).count() * 2 > lasting().count() {
        members.iter().filter(is_live).count()
    } else {
        members.len()
    };
    u32::try_from(nodes).unwrap_or(u32::MAX).max(1)
}

fn lag(
    committed: &Committed,
    observations: &Observations,
    protocol: Protocol,
    server: &Server,
) -> Option<Duration> {
    let seen = observations.get(&(protocol, server.address.clone()));
    let newest = *seen
        .filter(|seen| seen.vote == Vote::Up)?
        .local
        .lag
        .first()?;
    // A NULL lag counts only for a pair's reader, the only server that is known to need
    // replication.
    let when_null = || {
        let servers = &committed.side(protocol).servers;
        servers
            .domains
            .iter()
            .find(|domain| domain.reader == server.hostgroup)?;
        let own = servers
            .attributes
            .get(&server.hostgroup)
            .and_then(|row| row.lag_when_null);
        let variables = committed.variables.of(protocol);
        Some(own.map_or_else(
            || variables.number("monitor_slave_lag_when_null", 60),
            u64::from,
        ))
    };
    newest.or_else(when_null).map(Duration::from_secs)
}
