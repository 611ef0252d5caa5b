//! `ctl remove`: permanently removes a member, whether running or not.
//!
//! The `NodeRemove` entry comes first and is the decision; any leader then changes the membership. Until that change,
//! peers still accept the node's calls, because the change may need the node's vote.
//!
//! A removed voter still knows the authorities' keys, so the answer warns the operator.

use std::{collections::BTreeSet, time::Instant};

use quorumsql_store::command::{Committed, Outcome, Rejection, Request};

use super::{
    change::{exclude, reachable_of},
    transfer,
};
use crate::network::roster::{MemberRow, Rows};
use crate::{
    core::{Core, left},
    proposer::ProposerAnswer,
};

/// Removes `id` if this node leads.
pub(crate) async fn remove(core: &Core, request: Request, id: u64, force: bool) -> ProposerAnswer {
    let deadline = Instant::now() + request.timeout;
    let metrics = core.metrics();
    if metrics.current_leader != Some(core.identity.node_id) {
        return ProposerAnswer::NotLeader;
    }
    // Only a current member is checked here. The proposer answers a repeated request, and refuses unknown ids.
    let rows = core.refresh_roster().unwrap_or_default();
    let row = rows.get(&id);
    if row.is_some_and(MemberRow::is_member) {
        let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
        if let Some(reason) = refusal(core, &voters, id, force) {
            return refused(reason);
        }
        if id == core.identity.node_id {
            return match transfer::lead(core, None, left(deadline)).await {
                Ok(_) => ProposerAnswer::NotLeader,
                Err(rejection) => ProposerAnswer::Outcome(Outcome::Rejected(rejection)),
            };
        }
    }
    match core.proposer.execute(request).await {
        ProposerAnswer::Outcome(Outcome::Committed(committed)) => {
            let outcome = tokio::time::timeout(left(deadline), exclude(core, id)).await;
            let late = !matches!(outcome, Ok(Ok(())));
            let mut committed = with_warning(committed, late, id);
            if row.is_some_and(|row| row.voter) {
                committed.warnings.push(exposure(id));
                committed.warnings.extend(unrecorded(&rows, id));
            }
            ProposerAnswer::Outcome(Outcome::Committed(committed))
        }
        other => other,
    }
}

/// The warning about the keys that a removed voter still knows.
#[must_use]
pub fn exposure(node_id: u64) -> String {
    format!(
        "node {node_id} still knows the private keys of the cluster's authorities. No member listens to it, each is known by its own key; \
         but it can pass for a server to your clients until they trust another authority: `quorumsql client-certificate --help` says how"
    )
}

/// The warning about members without a recorded key: members of an earlier build that no leader has reached since the
/// upgrade.
fn unrecorded(rows: &Rows, removed: u64) -> Option<String> {
    let members = rows
        .iter()
        .filter(|(id, row)| **id != removed && row.is_member() && row.key.is_none());
    let members = members
        .map(|(id, _)| id.to_string())
        .collect::<Vec<_>>()
        .join(", ");
    let text = || {
        format!(
            "but these members are not known by their keys yet, and it can pass for them: {members}; start them, or remove them"
        )
    };
    (!members.is_empty()).then(text)
}

fn with_warning(mut committed: Committed, late: bool, id: u64) -> Committed {
    if late {
        committed.warnings.push(format!(
            "node {id} is removed; the change of the membership is still under way"
        ));
    } else {
        tracing::info!(node = id, index = committed.index, "node removed");
    }
    committed
}

fn refused(reason: String) -> ProposerAnswer {
    ProposerAnswer::Outcome(Outcome::Rejected(Rejection::admin(reason)))
}

/// Why `id` cannot be removed from among `voters` now.
fn refusal(core: &Core, voters: &BTreeSet<u64>, id: u64, force: bool) -> Option<String> {
    if !voters.contains(&id) {
        return None;
    }
    let remaining: BTreeSet<u64> = voters
        .iter()
        .copied()
        .filter(|voter| *voter != id)
        .collect();
    if remaining.is_empty() {
        return Some(format!(
            "node {id} is the last voter of the cluster and cannot be removed"
        ));
    }
    let (reachable, quorate) = reachable_of(core, &remaining);
    let text = || {
        format!(
            "without node {id} only {reachable} of {} voters would answer and the cluster would have no quorum: \
             start the others first, or remove one of them (force removes it nevertheless)",
            remaining.len()
        )
    };
    (!quorate && !force).then(text)
}
