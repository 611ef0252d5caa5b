//! Members that answer, but are not what the cluster takes them for.

use quorumsql_raft::{Abstention, MemberStatus};

use super::nodes::{FROM_QUORUM, own};
use crate::problems::finding::Severity::{Critical, Warning};
use crate::problems::finding::{Cause, Finding, Kind, Subject};
use crate::problems::observations::NodeState;

/// A member that has applied an entry within this time advances, however far behind it is.
const ADVANCE_MS: u64 = 3000;
/// The name of a [`Kind::BootstrapIgnored`] is the key of the bootstrap file.
const ADVERTISE: &str = "cluster.advertise";

pub(super) fn findings(node: &NodeState) -> Vec<Finding> {
    let leader = node.members.iter().find(|member| member.role == "leader");
    let mut all = Vec::from_iter(abstention(node));
    for member in node
        .members
        .iter()
        .filter(|member| member.role != "unreachable")
    {
        all.extend(member.second_process.map(|address| {
            cloned(
                &member.name,
                format!("A second process calls from {address}, and is refused."),
            )
        }));
        all.extend(leader.and_then(|leader| behind(member, leader)));
        all.extend(ignored_name(member));
        all.extend(ignored_address(member));
    }
    all
}

/// The finding for this node while it neither votes nor leads.
pub(super) fn abstention(node: &NodeState) -> Option<Finding> {
    let why = node.abstention?;
    let (name, harm, action) = match why {
        Abstention::SecondProcess => {
            return Some(cloned(
                &node.name,
                "The voters keep to the other process, and refuse this one.".into(),
            ));
        }
        Abstention::SlowDisk(_) => (
            "disk_paused",
            "waits for its disk, and misses failovers and changes",
            "Check the storage under the node. The node goes on by itself when the disk answers.",
        ),
        Abstention::Reverted(_) => (
            "reverted",
            "has an outdated configuration, is not ready and does not vote",
            "Keep the other voters running: their leader refills the node. If it does not, \
             run quorumsql ctl transfer-leadership.",
        ),
    };
    Some(Finding {
        name: name.into(),
        summary: format!("Node {} {harm}.", node.name),
        cause: format!("On {}, {why}.", node.name),
        action: action.into(),
        ..Finding::new(Kind::NodeTrouble, Critical, own(node))
    })
}

fn cloned(name: &str, cause: String) -> Finding {
    Finding {
        summary: format!(
            "Two processes claim to be node {name}: the second gets no failovers and no changes."
        ),
        cause,
        action:
            "Stop the copy, and delete its data directory. To keep its machine, join it under a \
                 name and an address of its own."
                .into(),
        ..Finding::new(Kind::NodeCloned, Critical, Subject::Node(name.into()))
    }
}

fn behind(member: &MemberStatus, leader: &MemberStatus) -> Option<Finding> {
    let name = &member.name;
    let subject = Subject::Node(name.clone());
    let is_stuck = member.applied_index < leader.applied_index && member.unchanged_ms >= ADVANCE_MS;
    let cause = |kind, name| Cause::new(kind, subject.clone()).named(name);
    is_stuck.then(|| Finding {
        summary: format!(
            "Node {name} is behind and does not advance: it misses failovers and changes."
        ),
        cause: format!(
            "It stays at index {}, while the leader {} is at {}.",
            member.applied_index, leader.name, leader.applied_index
        ),
        action: format!(
            "Check the disk and the log of {name}, and that the leader reaches {}. If all is well, \
             run quorumsql ctl transfer-leadership.",
            member.raft_addr
        ),
        causes: vec![
            cause(Kind::NodeTrouble, "consensus_stopped"),
            cause(Kind::NodeTrouble, "disk_paused"),
            cause(Kind::NodeTrouble, "reverted"),
            cause(Kind::NodeCutOff, FROM_QUORUM),
            wrong_address(name),
        ],
        ..Finding::new(Kind::NodeBehind, Warning, subject.clone())
    })
}

/// A changed address as the cause of another problem of the node `name`.
pub(super) fn wrong_address(name: &str) -> Cause {
    Cause::new(Kind::BootstrapIgnored, Subject::Node(name.into())).named(ADVERTISE)
}

fn ignored_name(member: &MemberStatus) -> Option<Finding> {
    Some(ignored(
        member,
        "node.name",
        member.ignored_name.as_ref()?,
        &member.name,
    ))
}

fn ignored_address(member: &MemberStatus) -> Option<Finding> {
    Some(ignored(
        member,
        ADVERTISE,
        member.ignored_addr.as_ref()?,
        &member.raft_addr,
    ))
}

fn ignored(member: &MemberStatus, key: &str, configured: &str, recorded: &str) -> Finding {
    let MemberStatus { name, node_id, .. } = member;
    Finding {
        name: key.into(),
        summary: format!(
            "The value of {key} in the configuration file of node {name} is not in force."
        ),
        cause: format!("The file gives {configured}, but the cluster has recorded {recorded}."),
        action: format!(
            "Set {key} to {recorded}, and restart the node. To keep {configured}, stop the node. If \
             the others have a quorum, move its data directory aside and run quorumsql join \
             --replace {node_id} with a new token; otherwise see \
             docs/operate/backup.md#force-a-new-cluster."
        ),
        ..Finding::new(Kind::BootstrapIgnored, Warning, Subject::Node(name.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(change: impl FnOnce(&mut MemberStatus)) -> Vec<Kind> {
        let member = |role| MemberStatus {
            role,
            applied_index: 9000,
            unchanged_ms: 60_000,
            ..MemberStatus::default()
        };
        let mut node = NodeState {
            members: vec![member("leader"), member("follower")],
            ..NodeState::default()
        };
        change(&mut node.members[1]);
        findings(&node).iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn only_a_member_that_is_behind_and_stands_still_is_a_problem() {
        assert_eq!(kinds(|_| {}), []);
        assert_eq!(
            kinds(|member| member.applied_index = 8999),
            [Kind::NodeBehind]
        );
        assert_eq!(
            kinds(|member| (member.applied_index, member.unchanged_ms) = (1, 1000)),
            []
        );
        assert_eq!(
            kinds(|member| (member.applied_index, member.role) = (1, "unreachable")),
            []
        );
    }

    #[test]
    fn a_second_process_and_an_ignored_value_are_problems() {
        assert_eq!(
            kinds(|member| member.second_process = Some([10, 0, 0, 7].into())),
            [Kind::NodeCloned]
        );
        assert_eq!(
            kinds(|member| member.ignored_name = Some("new".into())),
            [Kind::BootstrapIgnored]
        );
        assert_eq!(
            kinds(|member| member.ignored_addr = Some("new:6035".into())),
            [Kind::BootstrapIgnored]
        );
    }
}
