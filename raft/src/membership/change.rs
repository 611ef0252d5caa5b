//! Changes of Raft's membership, carried out one at a time.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use openraft::{ChangeMembers, ServerState, raft::Precondition};
use quorumsql_proto::log as log_pb;
use quorumsql_store::command::{Channel, Origin, RequestId, random_id};
use quorumsql_store::state_machine::ApplyOutcome;

use crate::{
    core::{Core, left},
    proposer::CommandAnswer,
    type_config::{Member, Metrics},
};

/// How long to wait for a quorum to confirm a change. [`mod@super::supervise`] finishes an abandoned change.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between attempts while an earlier change is not committed yet.
const PAUSE: Duration = Duration::from_millis(20);

type Change = ChangeMembers<u64, Member>;

/// Whether nodes that lose their vote stay in the membership as learners.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FormerVoters {
    Stay,
    Leave,
}

/// Adds a learner, without waiting for the learner to catch up. openraft's own wait is only best-effort, so
/// [`mod@super::supervise`] checks the lag instead.
pub(crate) async fn add_learner(core: &Core, id: u64, member: Member) -> Result<(), String> {
    change(core, FormerVoters::Leave, |metrics| {
        let known = metrics.membership_config.get_node(&id).is_some();
        (!known).then(|| ChangeMembers::AddNodes([(id, member.clone())].into()))
    })
    .await
}

/// Changes the address that the membership has for a node.
pub(super) async fn set_member(core: &Core, id: u64, member: Member) -> Result<(), String> {
    change(core, FormerVoters::Stay, |metrics| {
        let known = metrics.membership_config.get_node(&id)?;
        (known.raft_addr != member.raft_addr)
            .then(|| ChangeMembers::SetNodes([(id, member.clone())].into()))
    })
    .await
}

/// Makes exactly these nodes voters. Former voters leave the membership.
pub(crate) async fn set_voters(core: &Core, voters: BTreeSet<u64>) -> Result<(), String> {
    change(core, FormerVoters::Leave, |metrics| {
        let now: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
        (is_joint(metrics) || now != voters)
            .then(|| ChangeMembers::ReplaceAllVoters(voters.clone()))
    })
    .await
}

/// Removes a voter or learner from the membership.
pub(crate) async fn exclude(core: &Core, id: u64) -> Result<(), String> {
    change(core, FormerVoters::Leave, |metrics| {
        if metrics
            .membership_config
            .voter_ids()
            .any(|voter| voter == id)
        {
            return Some(ChangeMembers::RemoveVoters([id].into()));
        }
        metrics
            .membership_config
            .get_node(&id)
            .map(|_| ChangeMembers::RemoveNodes([id].into()))
    })
    .await
}

/// Turns a voter into a learner.
pub(crate) async fn demote(core: &Core, id: u64) -> Result<(), String> {
    change(core, FormerVoters::Stay, |metrics| {
        metrics
            .membership_config
            .voter_ids()
            .any(|voter| voter == id)
            .then(|| ChangeMembers::RemoveVoters([id].into()))
    })
    .await
}

/// Finishes a change of voters whose leader died halfway. Former voters stay for now; `cluster_nodes` decides which are
/// removed later.
pub(crate) async fn finish_joint(core: &Core) -> Result<(), String> {
    change(core, FormerVoters::Stay, |metrics| {
        is_joint(metrics).then(|| ChangeMembers::AddVoterIds(BTreeSet::new()))
    })
    .await
}

pub(crate) fn is_joint(metrics: &Metrics) -> bool {
    metrics.membership_config.get_joint_config().len() > 1
}

/// Applies the change that `next` derives from the current membership, until `next` returns `None`.
///
/// openraft goes through the joint configuration in one call, but an interruption leaves the membership joint.
async fn change(
    core: &Core,
    former: FormerVoters,
    next: impl Fn(&Metrics) -> Option<Change>,
) -> Result<(), String> {
    let _turn = core.membership_turn.lock().await;
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let mut last = "not confirmed in time".to_owned();
    loop {
        let metrics = core.metrics();
        let Some(wanted) = next(&metrics) else {
            return Ok(());
        };
        if metrics.state != ServerState::Leader {
            return Err("this node does not lead".into());
        }
        if left(deadline).is_zero() {
            return Err(last);
        }
        let as_seen = Precondition::LastMembershipLogId {
            last_membership_log_id: *metrics.membership_config.log_id(),
        };
        let changed =
            core.raft
                .change_membership_if(wanted, former == FormerVoters::Stay, [as_seen]);
        match tokio::time::timeout(left(deadline), changed).await {
            Ok(Ok(_)) => {}
            // An earlier change is not committed yet, or the membership has changed meanwhile.
            Ok(Err(e)) => {
                last = e.to_string();
                tokio::time::sleep(PAUSE).await;
            }
            Err(_) => return Err(last),
        }
    }
}

/// The number of voters in `set` that answer, and whether that number is a majority of `set`.
pub(crate) fn reachable_of(core: &Core, set: &BTreeSet<u64>) -> (usize, bool) {
    let answering = set
        .iter()
        .filter(|id| **id == core.identity.node_id || core.reports.reachable(**id))
        .count();
    (answering, answering > set.len() / 2)
}

/// Commits a change of `cluster_nodes`, and returns the entry's index.
pub(super) async fn propose(core: &Core, op: log_pb::log_entry::Op) -> Result<u64, String> {
    let client = random_id()?;
    let origin = Origin {
        actor: "join".into(),
        channel: Channel::Internal,
        node: core.identity.node_id,
        client_addr: String::new(),
    };
    match core
        .proposer
        .command(RequestId { client, seq: 1 }, origin, op, CHANGE_TIMEOUT)
        .await
    {
        CommandAnswer::Applied(result) if result.outcome == ApplyOutcome::Ok => Ok(result.index),
        CommandAnswer::Applied(result) => Err(result.message),
        CommandAnswer::Rejected(rejection) | CommandAnswer::Unknown(rejection) => {
            Err(rejection.message)
        }
        CommandAnswer::NotLeader => Err("leadership was lost".into()),
    }
}
