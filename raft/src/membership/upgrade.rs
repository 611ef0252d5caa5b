//! `ctl upgrade finalize`: raises the cluster to the feature level of the members' build. The step
//! cannot be undone.

use std::time::Instant;

use quorumsql_proto::log as pb;
use quorumsql_store::command::{Outcome, Rejection, Request, RequestId, random_id};
use quorumsql_store::state_machine::ApplyOutcome;

use crate::{
    core::{Core, left},
    proposer::{CommandAnswer, ProposerAnswer},
    status::MemberStatus,
};

/// The reason why the cluster cannot be raised to `level` yet: a member runs an older build, or
/// does not answer. An absent satellite does not count: with an older build it exits when it is back.
pub(crate) fn obstacle(members: &[MemberStatus], level: u32) -> Option<String> {
    members.iter().find_map(|MemberStatus { node_id, name, role, build, feature_level, .. }| match *role {
        "unreachable" | "stopped" => Some(format!("node {node_id} ({name}) is {role}: start it, or remove it, first")),
        "absent" => None,
        _ if *feature_level < level => Some(format!(
            "node {node_id} ({name}) runs build {build}, which knows feature level {feature_level}, not {level}: upgrade it first"
        )),
        _ => None,
    })
}

/// On the leader: raises the feature level first, and then migrates the tables, which only a build
/// of that level can read.
pub(crate) async fn finalize(core: &Core, request: Request, level: u32) -> ProposerAnswer {
    let deadline = Instant::now() + request.timeout;
    let rejected = |rejection| ProposerAnswer::Outcome(Outcome::Rejected(rejection));
    let client = match random_id() {
        Ok(client) => client,
        Err(error) => return rejected(Rejection::admin(error)),
    };
    let op = pb::log_entry::Op::FeatureLevel(pb::FeatureLevel { level });
    match core
        .proposer
        .command(
            RequestId { client, seq: 1 },
            request.origin.clone(),
            op,
            left(deadline),
        )
        .await
    {
        CommandAnswer::Applied(result) if result.outcome == ApplyOutcome::Ok => {
            core.proposer.execute(request).await
        }
        CommandAnswer::Applied(result) => rejected(Rejection::admin(result.message)),
        CommandAnswer::Rejected(rejection) => rejected(rejection),
        CommandAnswer::Unknown(rejection) => ProposerAnswer::Outcome(Outcome::Unknown(rejection)),
        CommandAnswer::NotLeader => ProposerAnswer::NotLeader,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_does_not_know_the_level_or_does_not_answer_is_named() {
        let member = |node_id, role, feature_level| MemberStatus {
            node_id,
            slot: 1,
            name: format!("n{node_id}"),
            role,
            voter: true,
            raft_addr: String::new(),
            term: 1,
            applied_index: 1,
            lag_entries: 0,
            contact_ms: None,
            build: "0.1.0".into(),
            feature_level,
            ..MemberStatus::default()
        };
        for (members, expected) in [
            ([member(1, "leader", 2), member(4, "learner", 3)], None),
            ([member(1, "leader", 2), member(4, "absent", 0)], None),
            (
                [member(1, "leader", 2), member(4, "learner", 1)],
                Some("node 4 (n4) runs build 0.1.0, which knows feature level 1, not 2: "),
            ),
            (
                [member(1, "leader", 2), member(4, "unreachable", 2)],
                Some("node 4 (n4) is unreachable: "),
            ),
        ] {
            let found = obstacle(&members, 2);
            assert!(
                found
                    .as_deref()
                    .unwrap_or_default()
                    .starts_with(expected.unwrap_or_default()),
                "{found:?}"
            );
            assert_eq!(found.is_some(), expected.is_some());
        }
    }
}
