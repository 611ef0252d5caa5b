//! Problems of single servers: out of use, or behind their source.

use std::time::Duration;

use quorumsql_topology::decide::AlertKind;

use super::decay::{lack_of_descriptors, unresolved};
use super::failover::{ADVICE, alert_of, sentence};
use super::hostgroups::{lacking, undo_exclusion};
use super::nodes::{FROM_SERVERS, own};
use crate::problems::finding::Severity::{Info, Warning};
use crate::problems::finding::{Cause, Finding, Kind, Subject, product};
use crate::problems::observations::Observations;
use crate::servers::{Exclusion, ServerState};

/// The lag above which a replica without a `max_replication_lag` is reported.
const DEFAULT_MAX_LAG: Duration = Duration::from_secs(10);
/// The most servers whose errors a finding lists.
const MAX_NAMED: usize = 5;

/// The alerts that say why a server is no working replica of the writer.
pub(super) const NO_REPLICA: [AlertKind; 6] = [
    AlertKind::NeedsRejoin,
    AlertKind::TwoWritable,
    AlertKind::StaleTimeline,
    AlertKind::Diverged,
    AlertKind::WrongCluster,
    AlertKind::Inconsistent,
];

pub(super) fn findings(seen: &Observations) -> impl Iterator<Item = Finding> {
    let each = seen.servers.iter().filter_map(|it| finding(seen, it));
    each.chain(cut_off(seen))
}

/// The single finding for a server: the condition that explains the server's other conditions.
fn finding(seen: &Observations, server: &ServerState) -> Option<Finding> {
    // Without a writer no replica can follow.
    let lacks_writer = server.domain.is_some_and(|id| seen.lacks_writer(id));
    let fault = || match server.answers {
        Some(false) => Some(down(seen, server)),
        _ if lacks_writer => None,
        _ => (stopped(server).or_else(|| lagging(server))).or_else(|| shunned(server)),
    };
    let mut finding = if server.is_partly_offline {
        fault().or_else(|| offline(server))
    } else {
        offline(server).or_else(fault)
    }?;
    let has_role_trouble = match finding.kind {
        Kind::ServerShunned => true,
        Kind::ReplicaStopped => server.was_primary,
        _ => false,
    };
    if finding.kind == Kind::ReplicaStopped
        && let Some((problem, remedy)) = diagnosis(seen, server)
    {
        finding.cause = sentence(problem);
        finding.action = sentence(remedy);
    }
    finding.causes.extend(own_fault(seen, server));
    if let Some(domain) = server.domain.filter(|_| has_role_trouble) {
        (finding.causes).extend(NO_REPLICA.map(|kind| alert_of(domain, kind)));
    }
    let servers = std::slice::from_ref(&server.address);
    if matches!(finding.kind, Kind::ServerDown | Kind::ServerOffline) {
        (finding.causes).extend(lacking(seen, server.protocol, servers));
    }
    Some(finding)
}

/// The executor's words for the fault of a stopped replica and for its remedy. Only the leader has
/// them.
fn diagnosis<'a>(seen: &'a Observations, server: &ServerState) -> Option<(&'a str, &'a str)> {
    let domain = seen
        .domain(server.domain?)
        .filter(|domain| domain.is_managed)?;
    let address = server.address.to_string();
    let mut alerts = domain.alerts.iter().filter(|alert| alert.server == address);
    let alert = alerts.find(|alert| alert.name == AlertKind::ReplicaStopped.as_str())?;
    alert.message.split_once(ADVICE)
}

/// The problem on this node that makes a possibly healthy server look silent.
pub(super) fn own_fault(seen: &Observations, server: &ServerState) -> Option<Cause> {
    let cut_off = || Cause::new(Kind::NodeCutOff, own(&seen.node)).named(FROM_SERVERS);
    unresolved(seen, server).or_else(|| witness(seen, server).map(|_| cut_off()))
}

/// Another node that reaches a server which is silent to this node.
fn witness<'a>(seen: &'a Observations, server: &ServerState) -> Option<&'a String> {
    let key = (server.answers == Some(false)).then(|| (server.protocol, server.address.clone()))?;
    seen.peers.reached.get(&key)
}

fn cut_off(seen: &Observations) -> Option<Finding> {
    let node = &seen.node.name;
    let describe = |server: &ServerState| {
        let other = witness(seen, server).filter(|_| unresolved(seen, server).is_none())?;
        Some(format!(
            "{} answers {other}, but not {node} ({})",
            server.address, server.error
        ))
    };
    let servers = Vec::from_iter(seen.servers.iter().filter_map(describe).take(MAX_NAMED));
    (!servers.is_empty()).then(|| Finding {
        name: FROM_SERVERS.into(),
        summary: format!("Node {node} is cut off from servers that other nodes reach."),
        cause: format!("{}.", servers.join("; ")),
        action: format!("Repair the network or the firewall between {node} and these servers."),
        causes: Vec::from_iter(lack_of_descriptors(seen)),
        ..Finding::new(Kind::NodeCutOff, Warning, own(&seen.node))
    })
}

pub(super) fn subject(server: &ServerState) -> Subject {
    Subject::Server(server.protocol, server.address.clone())
}

fn name(server: &ServerState) -> String {
    format!("{} server {}", product(server.protocol), server.address)
}

fn offline(server: &ServerState) -> Option<Finding> {
    let cause = match server.exclusion.as_ref()? {
        Exclusion::Status(status) => format!("An operator has set it {}.", status.as_str()),
        Exclusion::Quarantine => "An operator has quarantined it.".into(),
        Exclusion::Downtime => "An operator has put it into maintenance mode (downtime).".into(),
        Exclusion::Lag(_) | Exclusion::Shunned(_) => return None,
    };
    Some(Finding {
        summary: format!("{} is in maintenance.", name(server)),
        cause,
        action: undo_exclusion(server)?,
        ..Finding::new(Kind::ServerOffline, Info, subject(server))
    })
}

fn down(seen: &Observations, server: &ServerState) -> Finding {
    let way_back = match server.domain.and_then(|id| seen.domain(id)) {
        Some(domain) => domain.kind.way_back(server.was_primary),
        None => "repair it, or delete its row; a former primary must be rewound or rebuilt first",
    };
    Finding {
        summary: format!("{} does not answer.", name(server)),
        cause: format!(
            "The last check from {} says: {}.",
            seen.node.name, server.error
        ),
        action: format!("Read its log and check the network. Then {way_back}."),
        ..Finding::new(Kind::ServerDown, Warning, subject(server))
    }
}

/// The effect of a replica's state on the clients that read.
fn harm(server: &ServerState) -> &'static str {
    match server.exclusion {
        Some(Exclusion::Lag(_) | Exclusion::Shunned(_)) => "it gets no reads",
        _ => "reads from it may be stale",
    }
}

fn stopped(server: &ServerState) -> Option<Finding> {
    let why = server.replication_fault.as_ref()?;
    Some(Finding {
        summary: format!("{} does not replicate: {}.", name(server), harm(server)),
        cause: format!("Its replication has stopped: {why}."),
        action:
            "Fix the error that its replication status or its log gives, and resume replication."
                .into(),
        ..Finding::new(Kind::ReplicaStopped, Warning, subject(server))
    })
}

fn lagging(server: &ServerState) -> Option<Finding> {
    let limit = server.max_lag.unwrap_or(DEFAULT_MAX_LAG);
    let cause = match (server.lag.filter(|lag| *lag > limit), &server.exclusion) {
        (Some(lag), _) => format!(
            "It is {} s behind its source; the limit is {} s.",
            lag.as_secs(),
            limit.as_secs()
        ),
        (None, Some(Exclusion::Lag(why))) => format!("It is shunned: {why}."),
        (None, _) => return None,
    };
    Some(Finding {
        summary: format!("{} lags behind: {}.", name(server), harm(server)),
        cause,
        action: "Remove what holds the replica up: large transactions on its source, or its own \
                 long queries or slow disk."
            .into(),
        ..Finding::new(Kind::ReplicaLagging, Warning, subject(server))
    })
}

fn shunned(server: &ServerState) -> Option<Finding> {
    // Only the leader can tell a cutover's following side from a mistake, and raises the alert.
    if server.is_foreign {
        return None;
    }
    let Some(Exclusion::Shunned(why)) = &server.exclusion else {
        return None;
    };
    let action = match server.domain {
        Some(id) => format!("FAILOVER EVALUATE {} says what keeps it out.", id.in_sql()),
        None => "It returns by itself when its health checks are good again.".into(),
    };
    Some(Finding {
        summary: format!("{} answers, but gets no statements.", name(server)),
        cause: format!("It is out of use ({why})."),
        action,
        ..Finding::new(Kind::ServerShunned, Warning, subject(server))
    })
}
