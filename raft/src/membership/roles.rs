//! `ctl promote`, `demote` and `replace`. The member's row in `cluster_nodes` is the decision, and
//! [`mod@super::supervise`] adjusts the membership, so a change survives the loss of the leader.

use std::collections::BTreeSet;

use quorumsql_store::command::{NodeChange, Op, Outcome, Rejection, Request};

use crate::{core::Core, proposer::ProposerAnswer, status::MemberStatus};

/// Commits the change if this node leads and the cluster keeps its quorum.
pub(crate) async fn change(core: &Core, request: Request) -> ProposerAnswer {
    // Two demotions at once must not each count on the other's vote.
    let _turn = core.membership_turn.lock().await;
    if core.metrics().current_leader != Some(core.identity.node_id) {
        return ProposerAnswer::NotLeader;
    }
    let members = core.status().members;
    let rows = core.roster.rows();
    let voters = rows
        .iter()
        .filter(|(_, row)| row.voter && row.is_member())
        .map(|(id, _)| *id)
        .collect();
    let answering = members
        .iter()
        .filter(|member| answers(core, member))
        .map(|member| member.node_id)
        .collect();
    // Apply refuses unknown ids and satellites, so only other members are checked here.
    if let Op::ChangeNode { node_id, change } = &request.op
        && rows
            .get(node_id)
            .is_some_and(|row| row.is_member() && !row.satellite)
        && let Some(reason) = refusal(*node_id, change, &voters, &answering)
    {
        return ProposerAnswer::Outcome(Outcome::Rejected(Rejection::admin(reason)));
    }
    core.proposer.execute(request).await
}

fn answers(core: &Core, member: &MemberStatus) -> bool {
    let id = member.node_id;
    if member.voter {
        return id == core.identity.node_id || core.reports.reachable(id);
    }
    match core.reports.seen(id) {
        Some(_) => member.role == "learner",
        // A new learner accepts entries before knowing where to send reports.
        None => core
            .metrics()
            .replication
            .is_some_and(|matched| matches!(matched.get(&id), Some(Some(_)))),
    }
}

fn refusal(
    id: u64,
    change: &NodeChange,
    voters: &BTreeSet<u64>,
    answering: &BTreeSet<u64>,
) -> Option<String> {
    let others = voters.iter().filter(|voter| **voter != id);
    let remaining = others.clone().count();
    let reachable = others.filter(|voter| answering.contains(voter)).count();
    Some(match change {
        NodeChange::Promote | NodeChange::Replace(_) if !answering.contains(&id) => {
            format!("node {id} does not answer: start it first")
        }
        NodeChange::Replace(_) if voters.contains(&id) => {
            format!("node {id} is a voter already: only a learner can take a voter's place")
        }
        NodeChange::Replace(old) if !voters.contains(old) => {
            format!("node {old} is not a voter of this cluster")
        }
        NodeChange::Replace(old) if remaining == 1 => {
            format!("node {old} is the only voter: promote node {id}, then remove node {old}")
        }
        NodeChange::Demote if remaining == 0 => {
            format!("node {id} is the last voter of the cluster and cannot be demoted")
        }
        NodeChange::Demote if reachable <= remaining / 2 => format!(
            "without the vote of node {id} only {reachable} of {remaining} voters would answer and the cluster would have no quorum: \
             start the others first, or remove one of them"
        ),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use quorumsql_proto::peer::change_node::Change;

    use super::{NodeChange::*, *};

    #[test]
    fn no_change_of_role_costs_the_quorum() {
        for (id, change, voters, answering, expected) in [
            (4, Promote, &[1, 2, 3][..], &[1, 2, 4][..], ""),
            (4, Promote, &[1], &[1], "node 4 does not answer"),
            (3, Demote, &[1, 2, 3], &[1, 2], ""),
            (
                2,
                Demote,
                &[1, 2, 3],
                &[1, 2],
                "only 1 of 2 voters would answer",
            ),
            (1, Demote, &[1], &[1, 4], "the last voter"),
            (4, Replace(3), &[1, 2, 3], &[1, 2, 4], ""),
            (
                4,
                Replace(3),
                &[1, 2, 3],
                &[1, 2, 3],
                "node 4 does not answer",
            ),
            (2, Replace(3), &[1, 2, 3], &[1, 2], "a voter already"),
            (
                4,
                Replace(4),
                &[1, 2, 3],
                &[1, 2, 4],
                "node 4 is not a voter",
            ),
            (4, Replace(1), &[1], &[1, 4], "the only voter"),
        ] {
            let [voters, answering] = [voters, answering].map(|ids| ids.iter().copied().collect());
            let found = refusal(id, &change, &voters, &answering).unwrap_or_default();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{id} {change:?}: {found}"
            );
            assert_eq!(NodeChange::from(Change::from(&change)), change);
        }
    }
}
