//! Problems of the nodes and of their quorum.

use std::collections::BTreeSet;

use quorumsql_host::lifecycle::Stage;
use quorumsql_raft::MemberStatus;

use crate::problems::finding::Severity::{Critical, Info, Warning};
use crate::problems::finding::{Finding, Kind, Subject};
use crate::problems::observations::NodeState;

pub(super) fn findings(node: &NodeState) -> Vec<Finding> {
    let lost = node.members.iter().filter(|it| it.role == "unreachable");
    let mut all: Vec<_> = lost.map(|member| lost_node(node, member)).collect();
    all.extend(no_quorum(node));
    all.extend(troubles(node));
    all.extend(not_serving(node));
    all.extend(local_override(node));
    all.extend(unfinished_upgrade(node));
    all
}

fn no_quorum(node: &NodeState) -> Option<Finding> {
    let (reachable, voters, needed) = (node.voters_reachable, node.voters, node.voters / 2 + 1);
    let cause = if reachable < needed {
        format!(
            "{} reaches {reachable} of {voters} voters and needs {needed}.",
            node.name
        )
    } else if !node.has_leader {
        format!(
            "{} reaches {reachable} of {voters} voters, but no leader.",
            node.name
        )
    } else {
        return None;
    };
    Some(Finding {
        summary: "The cluster has no quorum: no failover happens, and the configuration cannot \
                  change."
            .into(),
        cause,
        action: "Bring a majority of the nodes back, or repair the network between them. If a \
                 writer fails meanwhile, name its successor with SET LOCAL OVERRIDE WRITER OF \
                 HOSTGROUP on each node."
            .into(),
        ..Finding::new(Kind::NoQuorum, Critical, Subject::Cluster)
    })
}

fn lost_node(node: &NodeState, member: &MemberStatus) -> Finding {
    let name = &member.name;
    Finding {
        summary: format!("Node {name} does not answer: its clients must use the other nodes."),
        cause: format!(
            "{} hears nothing from {}: the process is down or frozen, or the network is cut.",
            node.name, member.raft_addr
        ),
        action: format!(
            "Check the service quorumsql on {name}, its log and the network. If the machine is \
             gone for good, use `quorumsql ctl member replace`."
        ),
        ..Finding::new(Kind::NodeLost, Warning, Subject::Node(name.clone()))
    }
}

fn troubles(node: &NodeState) -> impl Iterator<Item = Finding> {
    let diverged = "The hashes of its tables differ from the majority's.".to_owned();
    let all = [
        (
            "consensus_stopped",
            "takes no part in consensus, and misses failovers and changes",
            node.consensus_stopped.clone(),
            "Repair its disk, then restart the node.",
        ),
        (
            "config_diverged",
            "has other configuration tables than the cluster",
            node.config_diverged.then_some(diverged),
            "Compare the nodes in stats_cluster_config, and see \"Diverged tables\" in the manual.",
        ),
        (
            "config_not_in_force",
            "serves with an outdated configuration",
            node.config_error.clone(),
            "Correct the row or file that the cause names, and LOAD the module again.",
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

fn not_serving(node: &NodeState) -> Option<Finding> {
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
    node.awaits_finalize.then(|| Finding {
        summary: "The upgrade is not finalized: the new features are off.".into(),
        cause: "The nodes' build knows a higher feature level than the cluster has.".into(),
        action: "Run `quorumsql ctl upgrade finalize` once you need no way back.".into(),
        ..Finding::new(Kind::UpgradePending, Info, Subject::Cluster)
    })
}

fn own(node: &NodeState) -> Subject {
    Subject::Node(node.name.clone())
}
