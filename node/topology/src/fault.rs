//! The safety conditions that a single answer of a server can violate. The leader takes the role
//! from such a server, and each node stops using the server without waiting for that decision.

use super::{MemberState, Reason, ServerFacts};

/// Galera's `wsrep_local_state` of a donor or a desynced node.
pub const DONOR: u8 = 2;
/// `wsrep_local_state` of a node that has all data and is catching up.
pub(crate) const JOINED: u8 = 3;
/// `wsrep_local_state` of a node in normal operation.
pub const SYNCED: u8 = 4;

/// Why a server must serve neither reads nor writes in a domain with this identity and highest timeline.
pub fn fault(facts: &ServerFacts, identity: Option<&str>, highest_timeline: u32) -> Option<Reason> {
    if identity
        .zip(facts.cluster_identity())
        .is_some_and(|(ours, theirs)| ours != theirs)
    {
        return Some(Reason::WrongCluster);
    }
    Some(match facts {
        ServerFacts::Pgsql(server)
            if !server.in_recovery && server.timeline.is_some_and(|own| own < highest_timeline) =>
        {
            Reason::StaleTimeline
        }
        ServerFacts::Galera(node) if !node.primary => Reason::NotPrimaryComponent,
        ServerFacts::Galera(node) if node.rejects_queries => Reason::RejectsQueries,
        ServerFacts::Galera(node)
            if !matches!(
                (node.local_state, node.ready),
                (DONOR, _) | (JOINED | SYNCED, true)
            ) =>
        {
            Reason::Starting
        }
        ServerFacts::Galera(node) if node.maintenance => Reason::Maintenance,
        ServerFacts::Group(member) if member.state == MemberState::Recovering => Reason::Starting,
        ServerFacts::Group(member) if !member.is_viable() => Reason::NotViable,
        ServerFacts::Group(member) if member.offline_mode => Reason::RejectsQueries,
        ServerFacts::Group(member)
            if member.single_primary && !member.primary && !member.read_only =>
        {
            Reason::Inconsistent
        }
        _ => return None,
    })
}
