//! Roles in a Galera cluster or a replication group, from the conditions of its members.

use super::condition::{Condition, conditions};
use super::draft::Draft;
use super::memory::Topic;
use super::server::DraftServer;
use crate::{Group, PromotionRule, Reason, Role, ServerFacts};

/// Chooses the writers and gives every other member the role that its condition allows.
pub(super) fn assign(draft: &mut Draft<'_>, settings: Group) {
    if draft.awaits_first_verdicts() {
        return;
    }
    let Some(conditions) = conditions(draft, settings) else {
        return;
    };
    let mut writers = if elects_its_primary(draft) {
        elected(draft, &conditions)
    } else {
        chosen(draft, &conditions)
    };
    writers.truncate(settings.max_writers);
    for (at, condition) in conditions.iter().enumerate() {
        let before = draft.servers[at].before;
        if !writers.contains(&at) {
            assign_other(draft, at, *condition);
        } else if before.role != Role::Writer
            || before.reason == Reason::LastResort && *condition == Condition::Fit
        {
            draft.set(at, Role::Writer, Reason::FollowDatabase);
        }
    }
    if writers.is_empty() {
        use_last_resort(draft, &conditions, settings);
    }
    let displaced = draft
        .servers
        .iter()
        .any(|server| server.was_writer() && server.after.reason == Reason::SurplusWriter);
    if displaced
        && draft
            .servers
            .iter()
            .any(|server| server.is_writer() && !server.was_writer())
    {
        draft.reason = Some(Reason::FailBack);
    }
}

/// Whether the domain is a replication group in single-primary mode.
pub(super) fn elects_its_primary(draft: &Draft<'_>) -> bool {
    let elects = |facts: &ServerFacts| matches!(facts, ServerFacts::Group(member) if member.single_primary && member.is_viable());
    draft.servers.iter().any(|server| {
        server
            .facts
            .or_else(|| server.ballot.last_facts().filter(|_| server.was_writer()))
            .is_some_and(elects)
    })
}

/// The primary that the group has elected. The old primary keeps the role during an election, which
/// is safe because each node has already stopped using that server.
fn elected(draft: &mut Draft<'_>, conditions: &[Condition]) -> Vec<usize> {
    let mut incumbents = draft.select(DraftServer::was_writer);
    let claiming = draft
        .select(DraftServer::is_writable)
        .into_iter()
        .filter(|at| conditions[*at] == Condition::Fit);
    // A switch of the primary does not change the view, so the newest answer counts.
    if let Some(at) = claiming.max_by_key(|at| {
        (
            draft.servers[*at].ballot.probed_at(),
            incumbents.contains(at),
        )
    }) && !incumbents.iter().any(|at| draft.servers[*at].in_downtime)
        && (incumbents.contains(&at) || draft.eligible(at))
    {
        return vec![at];
    }
    incumbents.retain(|at| match conditions[*at] {
        Condition::Unusable(reason) => reason == Reason::WriterDown,
        Condition::Fit if draft.servers[*at].is_read_only() => {
            !draft.note(*at, Topic::ReadOnly).persists()
        }
        _ => true,
    });
    incumbents
}

/// All members that may write, best first. A writer whose state is unknown comes before all others.
fn chosen(draft: &mut Draft<'_>, conditions: &[Condition]) -> Vec<usize> {
    let mut writers = draft.select(|server| !is_barred(server));
    writers.retain(|at| match conditions[*at] {
        Condition::Unknown => draft.servers[*at].was_writer(),
        Condition::Busy(_) | Condition::Fit if draft.servers[*at].was_writer() => {
            draft.servers[*at].is_writable()
        }
        Condition::Fit => draft.eligible(*at),
        _ => false,
    });
    writers.sort_by_key(|at| conditions[*at] != Condition::Unknown);
    writers
}

/// Whether the configuration bars the server from the writer role.
fn is_barred(server: &DraftServer<'_>) -> bool {
    server.member.disabled || server.member.rule == PromotionRule::MustNot
}

/// Assigns the role of a member that does not write.
pub(super) fn assign_other(draft: &mut Draft<'_>, at: usize, condition: Condition) {
    let server = draft.servers[at];
    let (role, reason) = match condition {
        Condition::Unusable(Reason::WrongCluster) => (Role::Quarantined, Reason::WrongCluster),
        Condition::Unusable(reason) | Condition::Impaired(reason) => (Role::Offline, reason),
        Condition::Unknown if !server.was_writer() => return,
        _ if server.is_read_only() => (
            Role::Reader,
            if server.was_writer() {
                Reason::WriterReadOnly
            } else {
                Reason::FollowDatabase
            },
        ),
        Condition::Unknown if elects_its_primary(draft) => (Role::Offline, Reason::StaleView),
        _ if elects_its_primary(draft) => (Role::Reader, Reason::FollowDatabase),
        _ if is_barred(&server) => (Role::Backup, Reason::Configured),
        _ => (Role::Backup, Reason::SurplusWriter),
    };
    if let Condition::Busy(reason) = condition {
        draft.servers[at].why = Some(reason.explanation());
    }
    // A member that stays in use in the same role is not worth a log entry.
    if role != server.before.role || !role.serves() || server.before.reason == Reason::LastResort {
        draft.set(at, role, reason);
    }
}

/// Keeps the domain in service: soft faults remove neither the last writer nor the last serving
/// member.
fn use_last_resort(draft: &mut Draft<'_>, conditions: &[Condition], settings: Group) {
    let mut spare: Vec<usize> = (0..conditions.len())
        .filter(|at| matches!(conditions[*at], Condition::Busy(_) | Condition::Impaired(_)))
        .collect();
    // A donor that rejects queries is of least use.
    spare.sort_by_key(|at| {
        (
            conditions[*at] == Condition::Impaired(Reason::Donor),
            !draft.servers[*at].was_writer(),
            !draft.servers[*at].before.role.serves(),
        )
    });
    if let Some(at) = spare
        .iter()
        .find(|at| settings.max_writers > 0 && draft.eligible(**at))
    {
        draft.set(*at, Role::Writer, Reason::LastResort);
        draft.reason =
            (draft.servers[*at].before != draft.servers[*at].after).then_some(Reason::LastResort);
    } else if let Some(at) = spare.first().filter(|_| {
        !draft
            .servers
            .iter()
            .any(|server| server.after.role.serves())
    }) {
        draft.set(*at, Role::Reader, Reason::LastResort);
    }
}
