//! The fitness of each member of a Galera cluster or a replication group.

use super::draft::Draft;
use super::memory::Topic;
use super::server::{DraftServer, read_only};
use super::views;
use crate::verdict::Verdict;
use crate::{DONOR, Group, JOINED, Reason, Role, ServerFacts};

/// The state of a member, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Condition {
    /// The member must not be used.
    Unusable(Reason),
    /// Too little is known, so the member keeps its role.
    Unknown,
    /// The member is used only as a last resort.
    Impaired(Reason),
    /// The member stays in use, but becomes the writer only as a last resort.
    Busy(Reason),
    Fit,
}

/// The condition of each member; `None` while the members disagree on who is in the group.
pub(super) fn conditions(draft: &mut Draft<'_>, settings: Group) -> Option<Vec<Condition>> {
    let outdated = views::outdated(draft)?;
    Some(
        (0..draft.servers.len())
            .map(|at| unusable(draft, at, &outdated).unwrap_or_else(|| usable(draft, at, settings)))
            .collect(),
    )
}

/// Checks the safety conditions, which are never relaxed and ignore `retry_down`.
fn unusable(draft: &mut Draft<'_>, at: usize, outdated: &[usize]) -> Option<Condition> {
    let server = draft.servers[at];
    let reason = if server.is_exempt() {
        None
    } else if server.is_down(&draft.domain.policy) {
        Some(
            if server.was_writer() || server.before.reason == Reason::WriterDown {
                Reason::WriterDown
            } else {
                Reason::Down
            },
        )
    } else if server.is_starting() {
        Some(Reason::Starting)
    } else if draft.fault(at).is_some() {
        draft.confirmed_fault(at)
    } else if outdated.contains(&at) {
        draft.servers[at].why = Some(Reason::StaleView.explanation());
        views::disagreement_persists(draft, at).then_some(Reason::StaleView)
    } else if server.verdict != Verdict::Healthy
        || server.facts.is_none()
        || server.is_read_only() && !draft.confirmed(at, read_only)
    {
        None
    } else if matches!(server.before.reason, Reason::Down | Reason::WriterDown)
        && !views::others_probed_since_return(draft, at)
    {
        draft.servers[at].why =
            Some("it answers again, and the other members are being asked for their view");
        None
    } else if matches!(server.facts, Some(ServerFacts::Galera(node)) if node.local_state == JOINED)
    {
        // Every donor passes through Joined when it has finished, so a later answer must show the
        // state again.
        let streak = draft.note(at, Topic::Joined);
        (streak.persists() && draft.probed_since(at, streak.since + streak.duration / 2))
            .then_some(Reason::Starting)
    } else {
        return None;
    };
    Some(reason.map_or(Condition::Unknown, Condition::Unusable))
}

/// Checks the soft conditions, to which `retry_down` and `retry_up` apply.
fn usable(draft: &mut Draft<'_>, at: usize, settings: Group) -> Condition {
    let server = draft.servers[at];
    let policy = &draft.domain.policy;
    let was_out = !server.before.role.serves() || server.before.reason == Reason::LastResort;
    let fault = |facts: &ServerFacts| soft_fault(&server, facts, settings);
    if let Some(reason) = server.facts.and_then(fault) {
        let lasts = draft.note(at, Topic::SoftFault).rounds >= policy.retry_down;
        let out = was_out || lasts && draft.confirmed(at, |facts| fault(facts).is_some());
        return if out {
            Condition::Impaired(reason)
        } else {
            Condition::Busy(reason)
        };
    }
    if server.before.role == Role::Offline
        && draft.note(at, Topic::Recovered).rounds < policy.retry_up
    {
        draft.servers[at].why = Some("it has recovered, but not for retry_up rounds yet");
        return Condition::Impaired(server.before.reason);
    }
    match server.facts {
        Some(ServerFacts::Galera(node)) if node.local_state == DONOR => {
            Condition::Busy(if node.desync {
                Reason::Desynced
            } else {
                Reason::Donor
            })
        }
        _ => Condition::Fit,
    }
}

/// Checks desync and the receive queue. A member that was taken out returns only at half of the
/// limit, which prevents flapping.
fn soft_fault(server: &DraftServer<'_>, facts: &ServerFacts, settings: Group) -> Option<Reason> {
    let ServerFacts::Galera(node) = facts else {
        return None;
    };
    let queue = |reason| {
        if server.before.reason == reason {
            node.recv_queue.saturating_mul(2)
        } else {
            node.recv_queue
        }
    };
    if node.local_state == DONOR && node.desync && queue(Reason::Desynced) >= server.member.max_lag
    {
        Some(Reason::Desynced)
    } else if node.local_state == DONOR && node.donor_rejects_queries {
        Some(Reason::Donor)
    } else {
        let limit = settings.max_transactions_behind;
        (limit > 0 && queue(Reason::QueueTooLong) > limit).then_some(Reason::QueueTooLong)
    }
}
