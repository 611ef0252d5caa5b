//! Finds the writer of each *follower*: a hostgroup outside the replication pairs that serves a
//! writer's reads.
//!
//! A workload route or a `divert` names both hostgroups. A query rule does not say whether its
//! destination holds replicas or another shard, so in that case the servers' identities
//! ([`Identity`]) decide.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_config::workload::OverAction;
use quorumsql_config::{HostgroupId, ProtocolConfig};

use crate::probe::{Identity, Replication};

/// The identities of each hostgroup's online servers; `None` for a server that has not been
/// identified.
pub(super) type Hostgroups<'a> = BTreeMap<HostgroupId, Vec<Option<&'a Identity>>>;

/// The source (if named) and the destination of each workload route and `divert` whose destination
/// is outside the replication pairs.
pub(super) fn moves(side: &ProtocolConfig) -> Vec<(Option<HostgroupId>, HostgroupId)> {
    let Some(workload) = &side.workload else {
        return Vec::new();
    };
    let routes = workload
        .routes
        .iter()
        .map(|route| (Some(route.source), route.destination));
    let diverts = workload
        .limits
        .iter()
        .filter_map(|limit| match limit.over_action {
            OverAction::Divert(destination) => Some((limit.hostgroup, destination)),
            _ => None,
        });
    routes
        .chain(diverts)
        .filter(|(_, to)| !side.is_in_domain(*to))
        .collect()
}

/// Maps each follower to its writer hostgroup. The possible followers are the hostgroups of
/// [`moves`] and the `cached` ones, which have supplied results to the query cache.
pub(super) fn writers(
    side: &ProtocolConfig,
    servers: &Hostgroups<'_>,
    cached: impl Iterator<Item = HostgroupId>,
) -> BTreeMap<HostgroupId, HostgroupId> {
    let moves = moves(side);
    let moved = moves.iter().flat_map(|(from, to)| from.iter().chain([to]));
    let wanted: BTreeSet<_> = cached
        .chain(moved.copied())
        .filter(|id| !side.is_in_domain(*id))
        .collect();
    let by_moves = |follower: HostgroupId| {
        let sources = moves.iter().filter(|(_, to)| *to == follower);
        let mut writers = sources.filter_map(|(from, _)| Some(side.writer_of((*from)?)));
        let writer = writers.next()?;
        let is_clear = writers.all(|other| other == writer);
        (is_clear && !has_foreign_standby(servers, follower, writer)).then_some(writer)
    };
    let source = |id| Some((id, by_moves(id).or_else(|| by_identity(side, servers, id))?));
    let sources: BTreeMap<_, _> = wanted.into_iter().filter_map(source).collect();
    // A source may itself be a follower, so walk the chain to its end. A cycle has no writer.
    let root = |follower: &HostgroupId| {
        let chain = std::iter::successors(Some(follower), |id| sources.get(id));
        let writer = chain
            .take(sources.len() + 1)
            .find(|id| !sources.contains_key(id))?;
        Some((*follower, *writer))
    };
    sources.keys().filter_map(root).collect()
}

fn known<'a>(servers: &'a Hostgroups<'a>, id: HostgroupId) -> impl Iterator<Item = &'a Identity> {
    servers.get(&id).into_iter().flatten().flatten().copied()
}

/// Whether `follower` has a standby of another PostgreSQL cluster than `writer`. WAL positions of
/// different clusters look alike but must not be compared.
fn has_foreign_standby(
    servers: &Hostgroups<'_>,
    follower: HostgroupId,
    writer: HostgroupId,
) -> bool {
    let standbys = known(servers, follower).filter(|one| one.replication == Replication::Standby);
    let writers = || known(servers, writer).filter_map(|one| one.id.as_ref());
    standbys
        .filter_map(|one| one.id.as_ref())
        .any(|id| writers().any(|other| other != id))
}

/// The hostgroup whose writes reach all servers of `follower`, provided that only one server or
/// cluster matches.
fn by_identity(
    side: &ProtocolConfig,
    servers: &Hostgroups<'_>,
    follower: HostgroupId,
) -> Option<HostgroupId> {
    let own: Vec<&Identity> = servers
        .get(&follower)?
        .iter()
        .copied()
        .collect::<Option<_>>()?;
    let is_primary = |one: &Identity| one.replication == Replication::Primary;
    let has_replica = !own.iter().copied().all(is_primary);
    // A writable replica is the writer for the hostgroups that are routed from it.
    let is_source = moves(side).iter().any(|(from, _)| *from == Some(follower));
    if is_source && own.iter().any(|one| !is_primary(one) && !one.is_read_only) {
        return None;
    }
    let takes_writes = |one: &Identity| is_primary(one) || !one.is_read_only && !own.contains(&one);
    let may_be_writer = |id: &HostgroupId| {
        side.is_writer(*id)
            || has_replica && !side.is_in_domain(*id) && known(servers, *id).all(takes_writes)
    };
    let feeds = |writer: &Identity| {
        own.iter()
            .all(|one| one.is_peer_of(writer) || one.is_replica_of(writer))
    };
    let candidates = servers.keys().copied().filter(may_be_writer);
    let fitting: Vec<_> = candidates
        .filter_map(|id| Some((id, known(servers, id).find(|writer| feeds(writer))?)))
        .collect();
    let (id, writer) = fitting.iter().min_by_key(|(id, _)| !side.is_writer(*id))?;
    // A restored backup has the id of its original, and the original may be a writer that has not
    // answered the survey.
    let is_known = |id| known(servers, id).next().is_some();
    let is_sure = side.is_writer(*id) || side.pairs.iter().all(|pair| is_known(pair.writer));
    (is_sure && fitting.iter().all(|(_, other)| other.is_peer_of(writer))).then_some(*id)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorumsql_config::ReplicationPair;
    use quorumsql_config::workload::{Class, Fallback, Route, WorkloadConfig};

    use super::*;

    /// Finds the writer of hostgroup 30, given the pair 10/20. A server is written as a letter (the
    /// machine) and a digit (the system identifier). Capitals are primaries; `?` has not answered.
    fn writer(servers: &[(u32, &str)], routes: &[(u32, u32)]) -> Option<u32> {
        let route = |&(from, to): &(u32, u32)| Route {
            class: Class::Vector,
            source: HostgroupId(from),
            destination: HostgroupId(to),
            fallback: Fallback::Source,
        };
        let routes = routes.iter().map(route).collect();
        let side = ProtocolConfig {
            pairs: ReplicationPair {
                writer: HostgroupId(10),
                reader: HostgroupId(20),
            }
            .into(),
            workload: Some(Arc::new(WorkloadConfig {
                routes,
                ..WorkloadConfig::default()
            })),
            ..ProtocolConfig::default()
        };
        let identity = |(_, name): &(u32, &str)| {
            let mut one = Identity {
                server: name.as_bytes()[0].into(),
                id: Some(name.get(1..2)?.into()),
                ..Identity::default()
            };
            if name.starts_with(char::is_lowercase) {
                one.is_read_only = true;
                (one.replication, one.sources) = (Replication::Standby, vec![name[1..].into()]);
            }
            Some(one)
        };
        let identities: Vec<_> = servers.iter().map(identity).collect();
        let mut all = Hostgroups::new();
        for ((id, _), one) in servers.iter().zip(&identities) {
            all.entry(HostgroupId(*id)).or_default().push(one.as_ref());
        }
        let found = writers(&side, &all, [HostgroupId(30)].into_iter());
        found.get(&HostgroupId(30)).map(|id| id.0)
    }

    #[test]
    fn identities_name_the_writer_unless_several_fit() {
        assert_eq!(writer(&[(5, "A1"), (10, "A1"), (30, "b1")], &[]), Some(10));
        assert_eq!(writer(&[(10, "A1"), (30, "A1")], &[]), Some(10));
        assert_eq!(writer(&[(10, "A1"), (30, "b2"), (40, "C2")], &[]), Some(40));
        assert_eq!(writer(&[(10, "A1"), (30, "B1")], &[]), None);
        assert_eq!(writer(&[(10, "A1"), (30, "b1"), (40, "C1")], &[]), None);
        assert_eq!(writer(&[(10, "?"), (30, "b1"), (40, "C1")], &[]), None);
    }

    #[test]
    fn routes_name_the_writer_unless_the_servers_deny_it() {
        assert_eq!(writer(&[], &[(10, 30), (20, 30)]), Some(10));
        assert_eq!(writer(&[], &[(20, 40), (40, 30)]), Some(10));
        assert_eq!(writer(&[], &[(10, 30), (40, 30)]), None);
        assert_eq!(writer(&[], &[(30, 40), (40, 30)]), None);
        assert_eq!(writer(&[(10, "A1"), (30, "b2")], &[(10, 30)]), None);
    }
}
