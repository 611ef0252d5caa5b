//! Tracks the machines behind the servers' names. A name can move, two names can lead to one
//! machine, and nodes learn of a move at different times. The writer role therefore belongs to a
//! machine.

use std::time::Duration;

use super::draft::Draft;
use super::memory::Topic;
use super::plan::{Admission, AlertKind};
use super::server::{DraftServer, writable};
use crate::verdict::Verdict;
use crate::{Domain, DomainState, Reason, Role, is_same_machine};

/// How long nodes that disagree are asked to resolve the name again: twice a usual TTL.
const LOOKUP_TIME: Duration = Duration::from_secs(120);

/// Whether another machine behind this server's name needs a decision before it gets writes.
pub(super) fn is_pinned(domain: &Domain, state: &DomainState, server: &DraftServer<'_>) -> bool {
    let has_one_primary = domain.kind.group().is_none() && !domain.has_independent_writers();
    let is_automatic = domain.policy.active && !state.frozen && !server.is_exempt();
    server.was_writer() && has_one_primary && is_automatic
}

/// Admits one machine under each name, and bars writes from the nodes that reach another machine.
pub(super) fn compare(draft: &mut Draft<'_>) {
    (draft.memory.admissions, draft.memory.admitted) = Default::default();
    for at in 0..draft.servers.len() {
        let server = draft.servers[at];
        // A name for readers may well lead to a different replica each time.
        let may_write = server.was_writer()
            || (server.ballot.all()).any(|one| one.fresh_facts().is_some_and(writable));
        let matters = may_write && !draft.domain.has_independent_writers();
        let is_split = matters && is_split(draft, at);
        let only = if is_pinned(draft.domain, draft.state, &server) {
            draft.memory.machine.clone()
        } else {
            server.machine.filter(|_| matters).map(str::to_owned)
        };
        draft.memory.admitted.insert(server.address().clone(), only);
        for (node, observation) in server.ballot.observations {
            let Some(machine) = observation.fresh_machine() else {
                continue;
            };
            let is_other = !draft.memory.admits(server.address(), machine);
            draft.servers[at].is_disputed |= is_other && !observation.withheld;
            if is_other != observation.withheld && (is_split || !is_other) {
                draft.memory.admissions.push(Admission {
                    node: *node,
                    server: server.address().clone(),
                    machine: machine.to_owned(),
                    admitted: !is_other,
                });
            }
        }
    }
}

/// Whether nodes reach different machines even after all have probed again. Raises the alert if so.
fn is_split(draft: &mut Draft<'_>, at: usize) -> bool {
    let server = draft.servers[at];
    let answers = || (server.ballot.all()).filter(|one| one.fresh_machine().is_some());
    if answers().all(|one| one.fresh_machine() == server.machine) {
        return false;
    }
    let streak = draft.note(at, Topic::OtherMachine);
    if streak.duration < LOOKUP_TIME {
        draft.probe.insert(server.address().clone());
    }
    if !answers().all(|one| server.ballot.began(one) > Some(streak.since)) {
        return false;
    }
    let seen: Vec<String> = (server.ballot.observations.iter())
        .filter_map(|(node, one)| Some(format!("node id {node} reaches {}", one.fresh_machine()?)))
        .collect();
    let text = format!(
        "{} is not the same machine for all nodes, and only one of them gets writes: {}. To do: \
         make the name resolve alike on all nodes",
        server.address(),
        seen.join(", ")
    );
    draft.alert(AlertKind::SeveralMachines, Some(at), text);
    true
}

/// Takes the role from a writer whose name has moved, and makes the other names of that machine
/// candidates.
pub(super) fn follow_names(draft: &mut Draft<'_>) {
    for at in draft.select(DraftServer::is_writer) {
        let server = draft.servers[at];
        if !draft.memory.is_other_machine(server.machine) || !server.ballot.has_majority_machine() {
            continue;
        }
        if server.is_read_only() {
            draft.quarantine(at, Reason::Diverged, false);
        } else {
            draft.set(at, Role::Excluded, Reason::New);
        }
        draft.reason = Some(Reason::FollowDatabase);
        draft.hold = Some(format!(
            "{} now leads to another machine, {}",
            server.address(),
            server.machine.unwrap_or_default()
        ));
    }
    for at in draft.select(|server| !server.was_writer() && !server.is_exempt()) {
        assign_alias(draft, at);
    }
}

/// Returns whether the server is another name of the writer's machine, and lets such an alias read.
/// An alias is no second writer, and any latch on the alias was meant for another machine.
pub(super) fn assign_alias(draft: &mut Draft<'_>, at: usize) -> bool {
    let server = draft.servers[at];
    let is_alias = match draft.writer().map(|writer| draft.servers[writer]) {
        Some(writer) if !writer.was_writer() => is_same_machine(server.machine, writer.machine),
        _ => draft.is_last_machine(at) && !draft.memory.writers.contains(server.address()),
    };
    let is_sound = server.verdict == Verdict::Healthy && draft.fault(at).is_none();
    if is_alias && is_sound && server.after.role != Role::Reader {
        draft.set(at, Role::Reader, Reason::FollowDatabase);
    }
    is_alias
}

/// Keeps one candidate for each machine: the last writer's name, or else the best name.
pub(super) fn drop_aliases(draft: &Draft<'_>, candidates: &mut Vec<usize>) {
    let all = candidates.clone();
    candidates.retain(|at| {
        let machine = draft.servers[*at].machine;
        let names = all
            .iter()
            .filter(|other| draft.servers[**other].machine == machine);
        machine.is_none() || names.min_by_key(|other| draft.is_new_writer(**other)) == Some(at)
    });
}
