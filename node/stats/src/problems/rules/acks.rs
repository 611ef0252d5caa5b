//! The likeliest cause and the quickest remedy of commits that wait for a synchronous replica.

use quorumsql_topology::decide::AlertKind;

use super::failover::ADVICE;
use super::servers;
use crate::problems::finding::{Cause, Kind, prefix};
use crate::problems::observations::{DomainState, Observations};
use crate::servers::ServerState;

/// The replica that can confirm commits again soonest, with its fault. A former primary does not
/// count, because it may have to be rewound or rebuilt first.
fn lost_replica<'a>(
    seen: &'a Observations,
    domain: &DomainState,
) -> Option<(&'a ServerState, Kind)> {
    let replicas = seen.members(domain).filter(|it| !it.was_primary);
    let lost = replicas.filter_map(|server| match (server.answers, &server.replication_fault) {
        (Some(false), _) => Some((server, Kind::ServerDown)),
        (_, Some(_)) => Some((server, Kind::ReplicaStopped)),
        _ => None,
    });
    // A replica that still runs comes first, and then the one that was lost last.
    lost.min_by_key(|(it, _)| seen.silences.get(&(it.protocol, it.address.clone())))
}

/// The problem of the replica that the remedy names, if there is such a replica.
pub(super) fn causes(seen: &Observations, domain: &DomainState) -> Vec<Cause> {
    let lost = lost_replica(seen, domain);
    Vec::from_iter(lost.map(|(server, kind)| Cause::new(kind, servers::subject(server))))
}

/// The remedy that lets commits go on soonest. `general` is the advice that names no server.
pub(super) fn remedy(seen: &Observations, domain: &DomainState, general: &str) -> String {
    let repair = match lost_replica(seen, domain) {
        Some((server, Kind::ServerDown)) => format!("Bring the replica {} back.", server.address),
        Some((server, _)) => format!("Resume replication on {}.", server.address),
        None => rejoin(domain).unwrap_or_else(|| general.into()),
    };
    if !domain.is_managed {
        return repair;
    }
    format!(
        "{repair} If that takes too long, let commits go on without a replica, at the risk of losing \
         them with the primary: UPDATE failover_domains SET min_copies = 1 WHERE protocol = '{}' AND \
         writer_hostgroup = {}; LOAD FAILOVER TO RUNTIME.",
        prefix(domain.id.protocol),
        domain.id.writer.0
    )
}

fn rejoin(domain: &DomainState) -> Option<String> {
    let alert = (domain.alerts.iter()).find(|it| it.name == AlertKind::NeedsRejoin.as_str())?;
    let advice = alert.message.split_once(ADVICE)?.1.trim_end_matches('.');
    Some(format!("Make {} a replica: {advice}.", alert.server))
}
