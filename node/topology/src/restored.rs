//! Decides whether the writer of a backup may still be the primary. The former cluster may have
//! failed over after the backup, and a former primary is often writable again.
//!
//! A replica that follows the writer proves little, because the two may have been cut off together.
//! So every other server must answer too, and none may be writable or ahead. A lone server needs no
//! replica's word if nothing on it shows that it has had one.
//!
//! Each node applies this rule to its own observations before it sends a write, and the leader
//! applies it before it opens the domain.

use quorumsql_types::ServerAddress;

use super::{Assignment, Domain, DomainState, Phase, Reason, ServerFacts, is_same_machine};

/// Evidence that another server may have replaced the writer of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Objection<'a> {
    /// The server takes writes.
    #[error("{0} is writable too")]
    Writable(&'a ServerAddress),
    /// The server has a history that the writer lacks.
    #[error("{0} has transactions that it lacks")]
    Ahead(&'a ServerAddress),
    /// The server's state is unknown.
    #[error("{0} does not answer")]
    Silent(&'a ServerAddress),
    /// The present primary may be a server that the backup does not list.
    #[error("no replica is seen to follow it")]
    Alone,
    /// The backup lists no other server, but the writer knows of one.
    #[error(
        "it shows signs of another server, such as a replication slot, synchronous replication, a \
         later timeline or another server's transactions"
    )]
    UnlistedServer,
}

/// A member's current answer.
#[derive(Clone, Copy)]
pub struct Answer<'a> {
    /// The member's state.
    pub facts: &'a ServerFacts,
    /// The machine that has answered; `None` if the server does not tell.
    pub machine: Option<&'a str>,
}

/// Why `writer` must get no writes yet; `None` in every domain that is not freshly restored.
pub fn objection<'a, 'f>(
    domain: &'a Domain,
    state: &DomainState,
    writer: &ServerAddress,
    answer: impl Fn(&ServerAddress) -> Option<Answer<'f>>,
) -> Option<Objection<'a>> {
    // A group's own quorum keeps a former primary from writing.
    let has_one_primary = domain.kind.group().is_none() && !domain.has_independent_writers();
    let is_restored = state.phase == Phase::Closed && state.writers().next().is_some();
    if !is_restored || !has_one_primary {
        return None;
    }
    let facts = |server: &ServerAddress| Some(answer(server)?.facts);
    let machine = |server: &ServerAddress| answer(server)?.machine;
    let own = facts(writer);
    let mut objections = Vec::new();
    // A successor has been made writable since the backup, and may have no replica yet.
    let mut needs_replica = state.writers().any(|former| former == writer);
    for member in domain.members.iter().filter(|it| it.address != *writer) {
        let server = &member.address;
        if is_same_machine(machine(server), machine(writer)) {
            continue;
        }
        let is_given_up = state.roles.get(server) == Some(&Assignment::latched(Reason::Operator));
        let Some(theirs) = facts(server).filter(|facts| facts.read_only().is_some()) else {
            let is_awaited = !member.disabled && !is_given_up;
            objections.extend(is_awaited.then_some(Objection::Silent(server)));
            continue;
        };
        let (identity, timeline) = state.lineage(domain);
        let is_outdated =
            matches!(theirs, ServerFacts::Pgsql(_)) && own.is_some_and(|own| is_ahead(own, theirs));
        if is_outdated || crate::fault(theirs, identity, timeline).is_some() {
            continue;
        }
        if theirs.read_only() == Some(false) {
            return Some(Objection::Writable(server));
        }
        if own.is_some_and(|own| theirs.streams_from(writer, own).next().is_some()) {
            needs_replica = false;
        } else if !is_given_up && own.is_some_and(|own| is_ahead(theirs, own)) {
            objections.insert(0, Objection::Ahead(server));
        }
    }
    if needs_replica && domain.members.len() > 1 {
        objections.push(Objection::Alone);
    } else if needs_replica && !own.is_some_and(ServerFacts::stands_alone) {
        objections.push(Objection::UnlistedServer);
    }
    (objections.first().copied()).filter(|_| !domain.shares_storage(own))
}

fn is_ahead(other: &ServerFacts, writer: &ServerFacts) -> bool {
    match (other, writer) {
        (ServerFacts::Pgsql(other), ServerFacts::Pgsql(writer)) => {
            let timelines = other.timeline.zip(writer.timeline);
            timelines.is_some_and(|(theirs, own)| theirs > own)
        }
        (ServerFacts::Mysql(other), ServerFacts::Mysql(writer)) => {
            (other.position.as_ref()).is_some_and(|position| !writer.has_executed(position))
        }
        _ => false,
    }
}
