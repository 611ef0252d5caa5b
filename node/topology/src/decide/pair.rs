//! Chooses the writer of a pair with asynchronous replication: MySQL, MariaDB or PostgreSQL.

use quorumsql_types::Protocol;

use super::draft::Draft;
use super::memory::Topic;
use super::plan::AlertKind;
use super::server::{DraftServer, read_only, writable};
use super::{loss, machines, overrides, replicas};
use crate::verdict::Verdict;
use crate::{Assignment, Position, Reason, Role, ServerFacts, common_source};

/// Follows the databases: the writable server becomes the writer.
pub(super) fn assign(draft: &mut Draft<'_>) {
    if draft.is_promoting() || draft.awaits_first_verdicts() {
        return;
    }
    if draft.domain.has_independent_writers() {
        return follow_each(draft);
    }
    replicas::quarantine_faulty(draft);
    if draft.is_managed() {
        overrides::weigh(draft);
    } else {
        follow_writer(draft);
    }
    if holds_restored_writer(draft) {
        return;
    }
    // In a managed domain, only the opening of a writer changes a known timeline.
    let follows_timeline = !draft.is_managed() || draft.highest_timeline == 0;
    if let Some(at) = draft
        .writer()
        .filter(|_| follows_timeline)
        .filter(|at| draft.servers[*at].is_writable() && draft.fault(*at).is_none())
    {
        draft.highest_timeline = draft
            .highest_timeline
            .max(draft.servers[at].timeline().unwrap_or(0));
    }
    replicas::assign(draft);
}

/// Whether the writer of a backup, or its successor, is writable but may be a former primary. All
/// servers then keep their roles, because a quarantine could hit the real primary.
fn holds_restored_writer(draft: &mut Draft<'_>) -> bool {
    let Some(at) = draft.writer().filter(|at| draft.servers[*at].is_writable()) else {
        return false;
    };
    let Some(objection) = draft.objection_to_restored(at) else {
        return false;
    };
    let server = draft.servers[at];
    let claim = if server.was_writer() {
        "was the primary when the backup was made"
    } else if server.after.reason == Reason::FollowDatabase {
        draft.revert();
        draft.reason = None;
        draft.highest_timeline = draft.state.lineage(draft.domain).1;
        "may have become the primary since the backup was made"
    } else {
        // An operator's override has named the server.
        return false;
    };
    let name = server.address();
    let text = format!(
        "{name} {claim}, but {objection}. Writes wait. To do: make a \
         former primary read-only, or run FAILOVER PROMOTE 'HOST:PORT' IN {} FORCE for the \
         present one",
        draft.domain.id.in_sql()
    );
    if draft.servers.iter().all(DraftServer::is_judged) {
        draft.hold_and_alert(AlertKind::AmbiguousWriter, None, text);
    } else {
        draft.hold = Some(text);
    }
    true
}

/// Keeps, closes or replaces the one writer.
fn follow_writer(draft: &mut Draft<'_>) {
    machines::follow_names(draft);
    overrides::weigh(draft);
    // Extra writers are left over from `writers=many`.
    let mut writers = draft.select(DraftServer::is_writer);
    writers.sort_by_key(|at| !draft.servers[*at].is_writable());
    for at in writers.into_iter().skip(1) {
        retire(draft, at);
    }
    // A writer whose name has moved is closed first, so that every node leaves the old machine.
    let mut candidates = draft.select(|server| !server.was_writer());
    candidates.retain(|at| draft.eligible(*at));
    machines::drop_aliases(draft, &mut candidates);
    match draft.writer() {
        Some(writer) => review(draft, writer, &candidates),
        None => replace(draft, &candidates),
    }
}

/// With `writers=many`, every writable server is a writer.
fn follow_each(draft: &mut Draft<'_>) {
    for at in draft.select(|server| !server.is_exempt()) {
        let role = draft.servers[at].before.role;
        if role != Role::Writer && draft.eligible(at) {
            draft.set(at, Role::Writer, Reason::FollowDatabase);
        } else if role != Role::Reader
            && !draft.servers[at].before.latched
            && draft.confirmed(at, read_only)
        {
            draft.set(at, Role::Reader, Reason::FollowDatabase);
        }
    }
}

/// Decides whether the present writer keeps its role.
fn review(draft: &mut Draft<'_>, at: usize, candidates: &[usize]) {
    let writer = draft.servers[at];
    let policy = &draft.domain.policy;
    let promoted = |server: &DraftServer<'_>| {
        server
            .timeline()
            .is_some_and(|timeline| timeline > draft.highest_timeline)
    };
    let promoted: Vec<usize> = candidates
        .iter()
        .copied()
        .filter(|at| promoted(&draft.servers[*at]))
        .collect();
    if writer.in_downtime {
        draft.hold = Some(format!(
            "the primary {} is in maintenance mode (downtime)",
            writer.address()
        ));
    } else if draft.confirmed(at, read_only) {
        // Each node has already stopped writing to this server. Waiting lets a switchover be a
        // single decision.
        let streak = draft.note(at, Topic::ReadOnly);
        if streak.persists() && streak.rounds > policy.retry_down {
            draft.set(at, Role::Reader, Reason::WriterReadOnly);
        }
        replace(draft, candidates);
    } else if writer.is_down(policy) || writer.member.disabled {
        replace(draft, candidates);
    } else if writer.is_starting()
        && (draft.domain.id.protocol == Protocol::Mysql || draft.shares_storage(at))
    {
        // The writer refuses clients, and no timeline could show that another server was promoted.
        replace(draft, candidates);
    } else if writer.is_starting() {
        // Crash recovery can take minutes, and a standby that was promoted meanwhile is the primary.
        replace(draft, &promoted);
    } else if let [newcomer] = promoted[..]
        && writer.verdict == Verdict::Healthy
        && replicas::has_replica(draft, newcomer)
    {
        // A standby already replicates from the newly promoted server.
        let since = draft.note(newcomer, Topic::Writable).since;
        if draft.confirmed(at, writable) && draft.probed_since(at, since) {
            open(draft, newcomer, Reason::FollowDatabase);
        }
    }
}

/// Opens a successor, if exactly one exists and it continues the last writer's history.
fn replace(draft: &mut Draft<'_>, candidates: &[usize]) {
    let Some(at) = successor(draft, candidates) else {
        return;
    };
    let name = draft.servers[at].address();
    let hostgroup = draft.domain.id.in_sql();
    if overrides::holds(draft, at) {
        return;
    }
    if let Some((kind, text)) = loss::break_in_history(draft, at) {
        draft.servers[at].why = Some(text);
        // The successor's position may just come from an older probe than the last writer's.
        if !draft.note(at, Topic::Successor).persists() {
            draft.probe.insert(name.clone());
        }
        let positions = loss::positions(draft, at);
        let text = format!(
            "{name} is writable, but {text} ({positions}); to accept that: FAILOVER PROMOTE '{name}' IN {hostgroup} FORCE"
        );
        return draft.hold_and_alert(kind, Some(at), text);
    }
    let configured_writer =
        |server: &DraftServer<'_>| server.member.hostgroup == draft.domain.id.writer;
    let unknown = draft.select(|server| configured_writer(server) && !server.is_judged());
    if draft.first && !unknown.is_empty() && !configured_writer(&draft.servers[at]) {
        draft.hold = Some(format!(
            "the state of the configured primary {} is unknown",
            draft.names(&unknown)
        ));
        return;
    }
    open(draft, at, Reason::FollowDatabase);
}

/// Chooses among writable servers; `None` if there is none, or nothing tells them apart.
fn successor(draft: &mut Draft<'_>, candidates: &[usize]) -> Option<usize> {
    if candidates.len() < 2 {
        return candidates.first().copied();
    }
    let servers = &draft.servers;
    let replicates_from =
        |replica: usize, source: usize| servers[replica].replicates_from(&servers[source]);
    if let Some(source) = common_source(candidates, 0..servers.len(), replicates_from) {
        return Some(source);
    }
    // Guess only before the very first decision. If all rows were replaced, the new rows may be new
    // names for the writer and a quarantined old primary.
    if draft.state.roles.is_empty() {
        return candidates.iter().copied().min_by_key(|at| {
            std::cmp::Reverse((replicas::has_replica(draft, *at), servers[*at].timeline()))
        });
    }
    for at in candidates {
        draft.servers[*at].why = Some("it is one of several writable servers");
    }
    let text = format!(
        "{} are all writable; make all but one read-only, or name one with FAILOVER PROMOTE … FORCE",
        draft.names(candidates)
    );
    draft.hold_and_alert(AlertKind::AmbiguousWriter, None, text);
    None
}

/// The position of a lost writer, if some server lacks that position and the Raft log does not have
/// it yet. The check for lost transactions must outlast a restart of all nodes.
pub(super) fn position_to_keep(draft: &mut Draft<'_>) -> Option<Position> {
    let lost = draft
        .servers
        .iter()
        .filter(|server| server.wrote_last())
        .all(|writer| writer.facts.is_none() && writer.is_judged());
    if !lost
        || !draft.domain.policy.active
        || draft.domain.has_independent_writers()
        || draft.domain.shares_storage(None)
        || draft.memory.written == draft.state.last_position
    {
        return None;
    }
    let written = draft
        .memory
        .written
        .clone()
        .filter(|written| matches!(written, Position::GtidList(_) | Position::GtidSet(_)))?;
    let has_it = |server: &DraftServer<'_>| matches!(server.ballot.last_facts(), Some(ServerFacts::Mysql(facts)) if facts.has_executed(&written));
    let mut behind = draft.select(|server| !server.wrote_last() && !has_it(server));
    // A replica that is only applying its last transactions is not worth an entry.
    behind.retain(|at| draft.note(*at, Topic::Behind).persists());
    (!behind.is_empty()).then_some(written)
}

/// Makes a server the only writer.
pub(super) fn open(draft: &mut Draft<'_>, at: usize, reason: Reason) {
    draft.set(at, Role::Writer, reason);
    draft.highest_timeline = draft
        .highest_timeline
        .max(draft.servers[at].timeline().unwrap_or(0));
    for old in draft
        .select(|server| server.wrote_last() && server.after.role != Role::Quarantined)
        .into_iter()
        .filter(|old| *old != at)
    {
        retire(draft, old);
        if draft.servers[old].is_read_only() {
            draft.reason.get_or_insert(Reason::FollowDatabase);
        }
    }
}

/// Assigns the role of a writer that has a successor. A writer that did not step down is latched,
/// because it may have writes that the successor lacks.
pub(super) fn retire(draft: &mut Draft<'_>, at: usize) {
    let server = draft.servers[at];
    draft.servers[at].after = match draft.fault(at) {
        _ if server.facts.is_none() && server.member.disabled => Assignment {
            role: Role::Offline,
            reason: Reason::Maintenance,
            latched: true,
        },
        _ if server.facts.is_none() || server.is_down(&draft.domain.policy) => Assignment {
            role: Role::Offline,
            reason: Reason::WriterDown,
            latched: true,
        },
        _ if server.is_read_only() => Assignment::new(Role::Quarantined, Reason::Diverged),
        fault => Assignment::latched(fault.unwrap_or(Reason::TwoWritable)),
    };
}
