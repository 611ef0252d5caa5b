//! Hands the leader's role to a voter that reaches more servers or nodes, when
//! `quorumsql_topology::leadership` says so.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_raft::Leadership;
use quorumsql_topology::leadership::{Successor, better_leader};

use super::exchange::Exchange;
use super::holder::Holder;

/// The time limit of a transfer, which is enough for an election on slow disks.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed transfer. Each attempt can cost an election.
const BACK_OFF: Duration = Duration::from_secs(10);

/// Runs for the node's life, because a failed transfer may end in a new term of this same leader.
pub(super) async fn run(exchange: Arc<Exchange>) {
    let node = &exchange.node;
    let mut successor = Successor::default();
    let mut leadership = node.consensus.leadership();
    let has_other_voters = |now: &Leadership| now.voters.len() > 1;
    while leadership.wait_for(has_other_voters).await.is_ok() {
        let variables = node.variables();
        quorumsql_tasks::next_beat(variables.observation_interval).await;
        let better = exchange
            .holder
            .load_full()
            .and_then(|holder| better(&holder));
        let Some(to) = successor.due(better, variables.executor_timeout, Instant::now()) else {
            continue;
        };
        tracing::warn!(
            to,
            "handing leadership over, because this node does not reach a server or a node that other nodes reach"
        );
        let transfer = node
            .consensus
            .transfer_leadership(Some(to), TRANSFER_TIMEOUT);
        if let Err(rejection) = transfer.await {
            tracing::warn!(
                reason = rejection.message,
                "leadership could not be handed over"
            );
            tokio::time::sleep(BACK_OFF).await;
        }
        successor = Successor::default();
    }
}

/// The voter that is better placed to run the executors. Other domains need only the nodes' reports.
fn better(holder: &Holder) -> Option<u64> {
    let consensus = &holder.node.consensus;
    if consensus.identity().is_drill() {
        return None;
    }
    let effective = holder.effective();
    let voters = consensus.leadership().borrow().voters.clone();
    let reports = holder.reports.borrow();
    let now = Instant::now();
    let domains: Vec<_> = (effective.committed.domains.iter())
        .map(|domain| (domain, effective.states.of(domain)))
        .filter(|(domain, state)| domain.is_managed() || state.cutover.is_some())
        .map(|(domain, state)| (state, reports.survey(domain, &voters, now)))
        .collect();
    if domains.is_empty() {
        return None;
    }
    better_leader(holder.node.id, &reports.links(&voters), &domains)
}
