//! Problems of single servers: out of use, or behind their source.

use std::time::Duration;

use super::hostgroups::undo_exclusion;
use crate::problems::finding::Severity::{Info, Warning};
use crate::problems::finding::{Finding, Kind, Subject, product};
use crate::problems::observations::Observations;
use crate::servers::{Exclusion, ServerState};

/// A replica without a `max_replication_lag` lags if it is further behind.
const DEFAULT_MAX_LAG: Duration = Duration::from_secs(10);

/// At most one finding for each server: the one that explains the others.
pub(super) fn findings(seen: &Observations) -> impl Iterator<Item = Finding> {
    seen.servers.iter().filter_map(|server| {
        // Without a writer no replica can follow, and the domain's problem has the primary's state.
        let lacks_writer = server.domain.is_some_and(|id| seen.lacks_writer(id));
        let fault = || match server.answers {
            Some(false) => (!lacks_writer || !server.was_primary).then(|| down(seen, server)),
            _ if lacks_writer => None,
            _ => (stopped(server).or_else(|| lagging(server))).or_else(|| shunned(server)),
        };
        if server.is_partly_offline {
            fault().or_else(|| offline(server))
        } else {
            offline(server).or_else(fault)
        }
    })
}

fn subject(server: &ServerState) -> Subject {
    Subject::Server(server.protocol, server.address.clone())
}

fn name(server: &ServerState) -> String {
    format!("{} server {}", product(server.protocol), server.address)
}

fn offline(server: &ServerState) -> Option<Finding> {
    let cause = match server.exclusion.as_ref()? {
        Exclusion::Status(status) => format!("An operator has set it {}.", status.as_str()),
        Exclusion::Quarantine => "An operator has quarantined it.".into(),
        Exclusion::Downtime => "An operator has announced a downtime.".into(),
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

/// What a replica's state means for the clients that read.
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
        action: "Find the error in its replication status and its log, and resume replication. \
                 With max_replication_lag, a replica that falls behind gets no reads."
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
        action: "Look for large transactions on its source, and for long queries or a slow disk \
                 on the replica. Its max_replication_lag sets the limit, and keeps reads away \
                 above it."
            .into(),
        ..Finding::new(Kind::ReplicaLagging, Warning, subject(server))
    })
}

fn shunned(server: &ServerState) -> Option<Finding> {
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
