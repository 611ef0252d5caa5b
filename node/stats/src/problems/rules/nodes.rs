//! Problems of the nodes and of their quorum.

use std::collections::BTreeSet;

use quorumsql_host::lifecycle::Stage;
use quorumsql_raft::MemberStatus;

use super::decay::expired;
use super::members::{abstention, wrong_address};
use crate::problems::finding::Severity::{Critical, Info, Warning};
use crate::problems::finding::{Cause, Finding, Kind, Subject};
use crate::problems::observations::{NodeState, Observations};
use crate::resources::certificates::CertificateUse;

/// The names of a [`Kind::NodeCutOff`], which say what the node is cut off from.
pub(super) const FROM_QUORUM: &str = "quorum";
pub(super) const FROM_SERVERS: &str = "servers";

pub(super) fn findings(seen: &Observations) -> Vec<Finding> {
    let node = &seen.node;
    let lost = node.members.iter().filter(|it| it.role == "unreachable");
    let mut all: Vec<_> = lost.map(|member| lost_node(seen, member)).collect();
    all.extend(lack_of_quorum(seen));
    all.extend(troubles(node));
    all.extend(not_serving(seen));
    all.extend(local_override(node));
    all.extend(refused_config(node));
    all.extend(unfinished_upgrade(node));
    all.extend(drill(node));
    all.extend(checks_behind(seen));
    all
}

fn checks_behind(seen: &Observations) -> Option<Finding> {
    seen.is_monitor_behind.then(|| Finding {
        summary: format!(
            "Node {} cannot keep up with its health checks, so it misses servers that fall silent.",
            seen.node.name
        ),
        cause: format!(
            "The checks of {} servers take all the time of their thread.",
            seen.servers.len()
        ),
        action: "Raise the monitor's intervals, such as *-monitor_read_only_interval, or give the \
                 node a core that is faster or less busy."
            .into(),
        ..Finding::new(Kind::ChecksBehind, Warning, own(&seen.node))
    })
}

fn drill(node: &NodeState) -> Option<Finding> {
    node.is_drill.then(|| Finding {
        summary: "This cluster is a drill: it changes no server, runs no job and indexes nothing."
            .into(),
        cause: "It was restored with --drill.".into(),
        action: "Delete it when the drill is over. For a real recovery, restore the backup again \
                 without --drill."
            .into(),
        ..Finding::new(Kind::Drill, Info, Subject::Cluster)
    })
}

/// The problem that keeps this node from following the cluster, if any.
pub(super) fn isolation(seen: &Observations) -> Option<Cause> {
    match seen.node.consensus_stopped {
        Some(_) if seen.node.abstention.is_some() => {
            abstention(&seen.node).as_ref().map(Finding::as_cause)
        }
        Some(_) => Some(trouble(&seen.node, "consensus_stopped")),
        None => lack_of_quorum(seen).as_ref().map(Finding::as_cause),
    }
}

pub(super) fn trouble(node: &NodeState, name: &str) -> Cause {
    Cause::new(Kind::NodeTrouble, own(node)).named(name)
}

/// The finding for a missing quorum. The cluster is blamed only if nothing points at this node.
fn lack_of_quorum(seen: &Observations) -> Option<Finding> {
    let node = &seen.node;
    let name = &seen.node.name;
    let reachable = node.voters_reachable;
    let voters = node.voters;
    let needed = node.voters / 2 + 1;
    // A new member knows no voters until a leader has called it.
    let can_judge = voters > 0 && node.consensus_stopped.is_none();
    if !can_judge || reachable >= needed && node.has_leader {
        return None;
    }
    let view = if reachable < needed {
        format!("{name} reaches {reachable} of {voters} voters and needs {needed}")
    } else {
        format!("{name} reaches {reachable} of {voters} voters, but no leader")
    };
    let mut causes = Vec::from_iter(expired(seen, CertificateUse::Peer));
    let follows_other = (node.members.iter()).any(|it| it.role == "leader" && it.name != *name);
    let cause = match &seen.peers.quorum_on {
        Some(other) => format!("{view}, while {other} has a leader and a majority."),
        None if follows_other => {
            // A leader that has lost its majority is heard for a while longer.
            causes.push(Cause::new(Kind::NoQuorum, Subject::Cluster));
            format!("{view}, although it hears the leader.")
        }
        None => {
            return Some(Finding {
                summary: format!(
                    "The cluster has no quorum, as far as {name} can tell: no failover happens, \
                     and the configuration cannot change."
                ),
                cause: format!("{view}."),
                action: if reachable < needed {
                    "Bring a majority of the nodes back, or repair the network between them. If a \
                     majority will not return, run quorumsql force-new-cluster on one survivor: see \
                     docs/operate/backup.md#lost-majority."
                } else {
                    "Relieve the nodes' processors, disks and links, which are too slow for an \
                     election."
                }
                .into(),
                causes,
                ..Finding::new(Kind::NoQuorum, Critical, Subject::Cluster)
            });
        }
    };
    causes.push(wrong_address(name));
    Some(Finding {
        name: FROM_QUORUM.into(),
        summary: format!(
            "Node {name} is cut off from the others, and may miss failovers and changes."
        ),
        cause,
        action: format!(
            "Open the network between {name} and the other nodes' peer ports, in both directions."
        ),
        causes,
        ..Finding::new(Kind::NodeCutOff, Critical, own(node))
    })
}

fn lost_node(seen: &Observations, member: &MemberStatus) -> Finding {
    let name = &member.name;
    let why = match member.last_error.as_str() {
        "" => "the process is down or frozen, or the network is cut",
        error => error,
    };
    Finding {
        summary: format!("Node {name} does not answer: its clients must use the other nodes."),
        cause: format!(
            "{} hears nothing from {}: {why}.",
            seen.node.name, member.raft_addr
        ),
        action: format!(
            "Bring the service on {name} and its network back. If the machine is gone for good, \
             see docs/operate/nodes.md#replace-a-node."
        ),
        causes: Vec::from_iter(isolation(seen)),
        ..Finding::new(Kind::NodeLost, Warning, Subject::Node(name.clone()))
    }
}

fn troubles(node: &NodeState) -> impl Iterator<Item = Finding> {
    let diverged = "The hashes of its tables differ from the majority's.".to_owned();
    let all = [
        (
            "consensus_stopped",
            "takes no part in consensus, and misses failovers and changes",
            node.consensus_stopped
                .clone()
                .filter(|_| node.abstention.is_none()),
            "Repair its disk or make room on it, then restart the node. If its files are gone, see \
             docs/operate/nodes.md#replace-a-node.",
        ),
        (
            "config_diverged",
            "has other configuration tables than the cluster",
            node.config_diverged.then_some(diverged),
            "Compare the nodes in stats_cluster_config, and see docs/reference/errors.md#diverged-tables.",
        ),
        (
            "config_not_in_force",
            "serves with an outdated configuration",
            node.config_error.clone(),
            "Correct the row or file that the cause names, and LOAD the module again.",
        ),
        (
            "interfaces_unbound",
            "does not listen where its clients expect it",
            node.interfaces_error.clone(),
            "Free the address or correct the variable, then run PROXYSQL PAUSE and PROXYSQL RESUME.",
        ),
    ];
    all.into_iter().filter_map(|(name, harm, cause, action)| {
        Some(Finding {
            name: name.into(),
            summary: format!("Node {} {harm}.", node.name),
            cause: cause?,
            action: action.into(),
            ..Finding::new(Kind::NodeTrouble, Critical, own(node))
        })
    })
}

fn not_serving(seen: &Observations) -> Option<Finding> {
    let node = &seen.node;
    let is_starting = node.idle_stage == Some(Stage::Starting);
    let (cause, action) = match node.idle_stage? {
        Stage::Starting => (
            "It is starting: it waits for its configuration, or for the first health checks.",
            "Its log and /readyz say what it waits for.",
        ),
        Stage::Paused => (
            "An operator has paused it.",
            "Run PROXYSQL RESUME on its admin port.",
        ),
        _ => (
            "It drains its clients before it stops.",
            "Wait, or end the sessions that it waits for: see the process list.",
        ),
    };
    Some(Finding {
        summary: format!("Node {} takes no new clients.", node.name),
        cause: cause.into(),
        action: action.into(),
        causes: Vec::from_iter(isolation(seen).filter(|_| is_starting)),
        ..Finding::new(Kind::NodeNotServing, Warning, own(node))
    })
}

fn local_override(node: &NodeState) -> Option<Finding> {
    Some(Finding {
        summary: format!(
            "Node {} differs from the cluster by a local override.",
            node.name
        ),
        cause: format!("{} has set the override.", node.overrides.first()?),
        action: "Make the change for the whole cluster, then drop the override on that node."
            .into(),
        ..Finding::new(Kind::LocalOverride, Warning, own(node))
    })
}

fn refused_config(node: &NodeState) -> Option<Finding> {
    Some(Finding {
        summary: "A configuration file is refused: none of its changes is in force.".into(),
        cause: format!("{}.", node.config_refusal.as_ref()?.trim_end_matches('.')),
        action:
            "Correct the file of quorumsql run, and send SIGHUP; or the file that your deployment \
                 applies, such as config in the Helm chart."
                .into(),
        ..Finding::new(Kind::ConfigRefused, Warning, Subject::Cluster)
    })
}

fn unfinished_upgrade(node: &NodeState) -> Option<Finding> {
    let builds = node.members.iter().map(|member| member.build.as_str());
    let builds: BTreeSet<_> = builds.filter(|build| !build.is_empty()).collect();
    if builds.len() > 1 {
        return Some(Finding {
            summary: "The nodes run different builds.".into(),
            cause: format!("The builds are {}.", Vec::from_iter(builds).join(" and ")),
            action: "Upgrade the remaining nodes, one at a time.".into(),
            ..Finding::new(Kind::MixedBuilds, Info, Subject::Cluster)
        });
    }
    // A node that is behind may not have applied the entry that finalized the upgrade.
    let is_starting = node.idle_stage == Some(Stage::Starting);
    let knows_level = node.has_leader && !is_starting && node.consensus_stopped.is_none();
    (node.awaits_finalize && knows_level).then(|| Finding {
        summary: "The upgrade is not finalized: the new features are off.".into(),
        cause: "The nodes' build knows a higher feature level than the cluster has.".into(),
        action: "Run quorumsql ctl upgrade finalize once you need no way back.".into(),
        ..Finding::new(Kind::UpgradePending, Info, Subject::Cluster)
    })
}

pub(super) fn own(node: &NodeState) -> Subject {
    Subject::Node(node.name.clone())
}
