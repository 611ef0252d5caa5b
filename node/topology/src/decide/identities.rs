//! Lets a quarantine follow a discovered server to a new address, as when a pod is restarted. The
//! Raft log keeps the identity of each quarantined server, because the old address may be dead.

use std::collections::BTreeMap;

use quorumsql_types::ServerAddress;

use super::draft::Draft;
use super::server::DraftServer;
use crate::{Assignment, Domain, DomainState, Reason, Role, ServerFacts};

/// The most characters of an identity.
const MAX_LENGTH: usize = 200;

const NEW: Assignment = Assignment::new(Role::Excluded, Reason::New);

/// Whether a role says that the server's data may differ from the writer's.
pub(super) fn is_held(assignment: Assignment) -> bool {
    assignment.latched || assignment.role == Role::Quarantined
}

/// The most lasting thing that tells a server from its siblings, by its last answer. PostgreSQL has
/// no id for a server, so a standby without a slot is known only until it restarts.
fn last_identity(server: &DraftServer<'_>) -> Option<String> {
    let machine = || {
        let seen = || server.ballot.all().find_map(|one| one.machine.as_deref());
        server.machine.or_else(seen).map(String::from)
    };
    let identity = match server.facts.or_else(|| server.ballot.last_facts())? {
        ServerFacts::Mysql(facts) => match &facts.uuid {
            Some(uuid) => format!("server_uuid {uuid}"),
            None => format!("server_id {}", facts.server_id),
        },
        ServerFacts::Pgsql(facts) => match (facts.in_recovery, &facts.slot, facts.timeline) {
            (true, Some(slot), _) => format!("standby with slot {slot}"),
            (false, _, Some(timeline)) => format!(
                "primary of {} on timeline {timeline}",
                facts.system_identifier.as_deref().unwrap_or("the cluster")
            ),
            _ => machine()?,
        },
        ServerFacts::Galera(_) | ServerFacts::Group(_) => machine()?,
    };
    Some(identity.chars().take(MAX_LENGTH).collect())
}

fn answers_as(server: &DraftServer<'_>, identity: &str) -> bool {
    server.facts.is_some() && last_identity(server).as_deref() == Some(identity)
}

/// Gives each server the quarantine that it had at another address, before any rule sees it.
/// Returns the addresses that the servers have left, each with the new one.
pub(super) fn follow<'a>(
    domain: &Domain,
    state: &'a DomainState,
    servers: &mut [DraftServer<'a>],
) -> BTreeMap<&'a ServerAddress, &'a ServerAddress> {
    let mut moved = BTreeMap::new();
    let mut inherited = Vec::new();
    let known = (state.identities.iter())
        .filter(|(_, identity)| domain.is_discovered && !identity.is_empty());
    for (old, identity) in known {
        let Some(&held) = state.roles.get(old).filter(|role| is_held(**role)) else {
            continue;
        };
        let has_left =
            !(servers.iter()).any(|one| one.address() == old && answers_as(one, identity));
        let heir = servers.iter().position(|one| {
            one.address() != old && may_inherit(one, held, has_left) && answers_as(one, identity)
        });
        let Some(heir) = heir else { continue };
        inherited.push((heir, held));
        if has_left {
            moved.insert(old, servers[heir].address());
        }
    }
    // Discovery may then remove the old row, or another server may get the address.
    for server in servers
        .iter_mut()
        .filter(|one| moved.contains_key(one.address()))
    {
        (server.before, server.after) = (NEW, NEW);
    }
    for (heir, held) in inherited {
        (servers[heir].before, servers[heir].after) = (held, held);
    }
    moved
}

/// Whether a server with the right identity gets the quarantine `held`.
fn may_inherit(server: &DraftServer<'_>, held: Assignment, has_left: bool) -> bool {
    // A known standby that is promoted can get the timeline number of a quarantined primary.
    let is_promoted = matches!(server.facts, Some(ServerFacts::Pgsql(facts)) if !facts.in_recovery);
    let manual = Assignment::latched(Reason::Operator);
    let may_have_moved_in = has_left
        && !is_promoted
        && !server.was_writer()
        && (held == manual || server.before != manual);
    server.member.is_discovered && (server.before.role == Role::Excluded || may_have_moved_in)
}

/// The identities that the Raft log should get.
pub(super) fn changes(draft: &Draft<'_>) -> BTreeMap<ServerAddress, String> {
    let change = |server: &DraftServer<'_>| {
        let stored = draft.state.identities.get(server.address());
        let stored = stored.map_or("", String::as_str);
        let wanted = wanted(draft, server, stored).filter(|wanted| wanted != stored)?;
        Some((server.address().clone(), wanted))
    };
    let can_store = !draft.state.identities.is_empty();
    draft
        .servers
        .iter()
        .filter(|_| can_store)
        .filter_map(change)
        .collect()
}

/// The identity for a server's row; `None` keeps the `stored` one.
fn wanted(draft: &Draft<'_>, server: &DraftServer<'_>, stored: &str) -> Option<String> {
    if !draft.domain.is_discovered || !is_held(server.after) {
        return Some(String::new());
    }
    let address = server.address();
    let begins = !draft.state.roles.get(address).copied().is_some_and(is_held)
        || draft.moved.values().any(|new| *new == address);
    // A MySQL server keeps its identity, so another one belongs to the address's next owner.
    let may_change = server.facts.is_some_and(|facts| {
        stored.is_empty() || matches!(facts, ServerFacts::Pgsql(_) | ServerFacts::Galera(_))
    });
    let identity = last_identity(server).filter(|_| begins || may_change)?;
    // A writer that has moved leaves a latch at its old address, which must not follow it.
    let is_writers = (draft.servers.iter())
        .any(|one| one.is_writer() && last_identity(one).as_ref() == Some(&identity));
    (!is_writers).then_some(identity)
}

/// Ends the quarantine at the other addresses of a released server, from where it would return.
pub(super) fn release_other_addresses(draft: &mut Draft<'_>, at: usize) {
    let identities = &draft.state.identities;
    let own = identities
        .get(draft.servers[at].address())
        .filter(|own| !own.is_empty());
    for other in draft.select(|one| own.is_some() && identities.get(one.address()) == own) {
        draft.servers[other].after = NEW;
    }
}
