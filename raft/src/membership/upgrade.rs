//! Raises the cluster's feature level, which cannot be undone.
//!
//! A build runs at its own level or at the one before, and `ctl upgrade finalize` leads from one to
//! the other. A cluster of a still older level is *outdated*. It serves clients and fails over, but
//! takes no change that an older member could misread, and its leader raises it to the previous
//! level once every member runs this build.
//!
//! 1. A member counts only when its start is complete. Until then a failed start, or the old process
//!    of a restart, may still need the older build.
//! 2. The first entry raises the level, and so shuts out older builds. The second migrates the
//!    tables, in one transaction that the leader has tried and validated before.
//! 3. Changes are taken again after the first entry. If the migration is refused, the tables stay as
//!    they are, the operator can correct the rows that the log names, and the leader tries again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumsql_proto::log as pb;
use quorumsql_store::command::{
    Applied, Channel, Op, Origin, Outcome, Rejection, Request, RequestId, random_id,
};
use quorumsql_store::state_machine::ApplyOutcome;
use quorumsql_store::tables::{newest_level, oldest_level};

use crate::{
    core::Core,
    proposer::{CommandAnswer, ProposerAnswer},
    status::MemberStatus,
};

/// How often the leader of an outdated cluster looks at its members.
const TICK: Duration = Duration::from_millis(250);
/// The time limit of one attempt to raise the level. A migration rewrites every table.
const RAISE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Level 0 is that of a new member, which has no tables yet.
fn is_outdated(level: u32) -> bool {
    (1..oldest_level()).contains(&level)
}

fn cluster_level(core: &Core) -> u32 {
    core.state.watch().borrow().feature_level
}

/// The level that this member reports to know. 0 keeps an outdated cluster from raising itself.
pub(crate) fn reported_level(core: &Core) -> u32 {
    let is_starting = !core.has_started.load(Ordering::Relaxed);
    if is_starting && is_outdated(cluster_level(core)) {
        return 0;
    }
    newest_level()
}

/// The reason why the cluster cannot be raised to `level` yet: a member runs an older build, or
/// does not answer. An absent satellite does not count: with an older build it exits when it is back.
pub(crate) fn obstacle(members: &[MemberStatus], level: u32) -> Option<String> {
    members.iter().find_map(|member| {
        let node = format!("node {} ({})", member.node_id, member.name);
        match (member.role, member.feature_level) {
            ("absent", _) => None,
            (role @ ("unreachable" | "stopped"), _) => {
                Some(format!("{node} is {role}: start it, or remove it, first"))
            }
            (_, 0) => Some(format!("{node} is still starting")),
            (_, known) if known < level => Some(format!(
                "{node} runs build {}, which knows feature level {known}, not {level}: upgrade it first",
                member.build
            )),
            _ => None,
        }
    })
}

/// Refuses a change while the cluster is outdated.
pub(crate) fn refuse_if_outdated(core: &Core) -> Result<(), Rejection> {
    let level = cluster_level(core);
    if !is_outdated(level) {
        return Ok(());
    }
    let obstacle = core.status().upgrade_obstacle;
    Err(Rejection::read_only(format!(
        "configuration is read-only until the cluster has raised itself from feature level {level} to {}: {}",
        oldest_level(),
        obstacle.as_deref().unwrap_or("try again")
    )))
}

/// Checks a write where it arrives and again on the leader, because either may run an older build.
pub(crate) fn check(core: &Core, request: &Request) -> Result<(), Rejection> {
    match request.op {
        Op::FinalizeUpgrade { level } => match obstacle(&core.status().members, level) {
            Some(reason) => Err(Rejection::admin(reason)),
            None => Ok(()),
        },
        // A lost member must not hold up the raise for ever.
        Op::RemoveNode { .. } => Ok(()),
        // A node records its listeners.
        Op::NodeOverride { .. } if request.origin.channel == Channel::Internal => Ok(()),
        _ => refuse_if_outdated(core),
    }
}

/// Runs on every node. On the leader, raises an outdated cluster to the previous level.
pub(crate) async fn raise_outdated(core: Arc<Core>) {
    let mut applied = core.state.watch();
    let has_old_tables = |applied: &Applied| is_outdated(applied.schema_version);
    let mut logged = None;
    while applied.wait_for(has_old_tables).await.is_ok() {
        tokio::time::sleep(TICK).await;
        let status = core.status();
        if status.leader_id != Some(status.node_id) {
            continue;
        }
        // Once the level is raised, the migration needs only a quorum.
        let obstacle = status
            .upgrade_obstacle
            .filter(|_| is_outdated(status.feature_level));
        if let Some(reason) = &obstacle {
            if logged != obstacle {
                tracing::info!(reason, "the raise of the feature level waits");
            }
            logged = obstacle;
            continue;
        }
        let level = oldest_level();
        match raise(&core, level).await {
            ProposerAnswer::Outcome(Outcome::Committed(_)) => tracing::info!(
                "the cluster has raised itself to feature level {level}: builds of lower levels can no longer run"
            ),
            ProposerAnswer::Outcome(Outcome::Rejected(why) | Outcome::Unknown(why)) => {
                let reason = why.message;
                tracing::error!(reason, "the raise to feature level {level} has failed");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            ProposerAnswer::NotLeader => {}
        }
    }
}

async fn raise(core: &Core, level: u32) -> ProposerAnswer {
    let client = match random_id() {
        Ok(client) => client,
        Err(error) => return rejected(Rejection::admin(error)),
    };
    let request = Request {
        id: RequestId { client, seq: 1 },
        origin: Origin {
            actor: "upgrade".into(),
            channel: Channel::Internal,
            node: core.identity.node_id,
            client_addr: String::new(),
        },
        op: Op::FinalizeUpgrade { level },
        timeout: RAISE_TIMEOUT,
    };
    finalize(core, request, level).await
}

/// On the leader: raises the feature level first, and then migrates the tables, which only a build
/// of that level can read.
pub(crate) async fn finalize(core: &Core, request: Request, level: u32) -> ProposerAnswer {
    if cluster_level(core) >= level {
        return core.proposer.execute(request).await;
    }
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
            request.timeout,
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

fn rejected(rejection: Rejection) -> ProposerAnswer {
    ProposerAnswer::Outcome(Outcome::Rejected(rejection))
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
                [member(1, "leader", 2), member(4, "learner", 0)],
                Some("node 4 (n4) is still starting"),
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
