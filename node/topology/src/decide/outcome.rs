//! Turns a draft into a plan: the changes that may be committed now, with their explanation.

use std::collections::BTreeMap;

use quorumsql_types::{Protocol, ServerAddress};

use super::draft::Draft;
use super::memory::Topic;
use super::plan::{Action, Decision, Plan, WriterCandidate};
use super::server::DraftServer;
use super::{alerts, identities, pair, replicas};
use crate::promotion::Promotion;
use crate::verdict::Verdict;
use crate::{Phase, Reason, Role, cutover};

/// The most quarantines that a domain keeps of servers without a row.
const MAX_DEPARTED: usize = 1024;

/// The plan for an automatic decision.
pub(super) fn automatic(mut draft: Draft<'_>) -> Plan {
    let veto = if draft.is_promoting() {
        Some("a promotion is under way")
    } else if !draft.domain.policy.active {
        Some(
            "automatic decisions are off (failover_domains.active, failover-enabled or monitor_enabled)",
        )
    } else if draft.state.frozen {
        Some("the domain is frozen")
    } else if draft.first && draft.writer().is_none() {
        draft.revert();
        Some("servers stay where their rows are until a first primary is found")
    } else {
        None
    };
    let veto = veto.or_else(|| {
        awaits_proof(&mut draft)
            .then_some("waiting for proof that the old primary still refuses writes")
    });
    let Some(veto) = veto else {
        let decision = decision(&mut draft);
        return plan(draft, decision);
    };
    let otherwise = Some(describe_changes(&draft))
        .filter(|changes| !changes.is_empty())
        .map(|changes| format!("otherwise {changes}"));
    draft.hold = Some(
        [Some(veto.to_owned()), draft.hold.take(), otherwise]
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join("; "),
    );
    draft.revert();
    plan(draft, None)
}

/// The plan for an operator's request. A request does not count against `failover-openings_max`. It
/// brings no proof that the old writer refuses writes, so it never skips the fence.
pub(super) fn requested(mut draft: Draft<'_>) -> Plan {
    let decision = if moves(&draft) && fences(&draft) {
        close_first(&mut draft)
    } else {
        decision(&mut draft)
    };
    plan(
        draft,
        decision.map(|decision| Decision {
            counts_as_opening: false,
            ..decision
        }),
    )
}

fn opened(draft: &Draft<'_>) -> Vec<usize> {
    draft.select(|server| server.is_writer() && !server.was_writer())
}

fn closed(draft: &Draft<'_>) -> Vec<usize> {
    draft.select(|server| server.was_writer() && !server.is_writer())
}

/// Whether a writer's rows were deleted.
fn writer_left(draft: &Draft<'_>) -> bool {
    draft
        .state
        .writers()
        .any(|writer| draft.domain.member(writer).is_none())
}

fn moves(draft: &Draft<'_>) -> bool {
    !opened(draft).is_empty() && (!closed(draft).is_empty() || writer_left(draft))
}

fn fences(draft: &Draft<'_>) -> bool {
    draft.domain.policy.minority.fences()
}

/// Whether all writers that lose the role refuse writes on their own. A member that has left its
/// replication group does not refuse writes.
fn old_writers_refuse(draft: &Draft<'_>) -> bool {
    let refuses = |at| {
        matches!(draft.fault(at), Some(Reason::NotPrimaryComponent))
            || draft.servers[at].is_read_only()
    };
    !writer_left(draft) && closed(draft).into_iter().all(refuses)
}

/// Whether a move must wait for proof. Skipping the fence needs a probe of the old writer that
/// began after the successor was chosen.
fn awaits_proof(draft: &mut Draft<'_>) -> bool {
    if !(moves(draft) && fences(draft) && old_writers_refuse(draft)) {
        return false;
    }
    let since = draft.note(opened(draft)[0], Topic::Successor).since;
    !closed(draft)
        .into_iter()
        .all(|at| draft.probed_since(at, since))
}

fn decision(draft: &mut Draft<'_>) -> Option<Decision> {
    // Nodes that still reach the old writer are writing to it, whatever the minority policy is.
    let still_used = closed(draft).iter().any(|at| {
        matches!(
            draft.servers[*at].verdict,
            Verdict::Contested | Verdict::Partial
        )
    });
    if moves(draft) && (fences(draft) || still_used) && !old_writers_refuse(draft) {
        close_first(draft)
    } else {
        entry(draft)
    }
}

/// The first half of a move: only the old writers change.
fn close_first(draft: &mut Draft<'_>) -> Option<Decision> {
    draft.hold = Some(format!(
        "{} is opened when no node can write to the old primary any more",
        draft.names(&opened(draft))
    ));
    for server in &mut draft.servers {
        if !server.was_writer() {
            server.why = if server.is_writer() {
                Some("it is opened next")
            } else {
                server.why
            };
            server.after = server.before;
        } else if server.after.reason == Reason::WriterDown {
            // The old writer may be opened again as long as no successor has been opened.
            server.after.latched = false;
        }
    }
    draft.highest_timeline = draft.state.lineage(draft.domain).1;
    entry(draft).map(|decision| Decision {
        phase: Phase::Moving,
        ..decision
    })
}

/// The difference between the draft and the committed state.
fn entry(draft: &Draft<'_>) -> Option<Decision> {
    let state = draft.state;
    let opened = opened(draft);
    let closed = closed(draft);
    let identities = identities::changes(draft);
    let changed = draft.select(|server| {
        state.roles.get(server.address()) != Some(&server.after)
            || identities.contains_key(server.address())
    });
    let left = forgotten(draft).map(|address| (address.clone(), None));
    let changes: BTreeMap<_, _> = changed
        .iter()
        .map(|at| {
            (
                draft.servers[*at].address().clone(),
                Some(draft.servers[*at].after),
            )
        })
        .chain(left)
        .collect();
    // A restored cluster begins closed, with the writer from its backup. That writer must answer,
    // and must not have been replaced, before the domain opens.
    let is_confirmed = |at: usize| {
        let server = &draft.servers[at];
        let answers = server.verdict == Verdict::Healthy && server.is_writable();
        state.phase != Phase::Closed
            || !server.was_writer()
            || answers && draft.objection_to_restored(at).is_none()
    };
    let mut writers = draft.select(DraftServer::is_writer).into_iter();
    let phase = if draft.is_promoting() {
        Phase::Moving
    } else if writers.any(is_confirmed) {
        Phase::Open
    } else {
        Phase::Closed
    };
    if changes.is_empty()
        && (phase, draft.identity, draft.highest_timeline)
            == (
                state.phase,
                state.identity.as_deref(),
                state.highest_timeline,
            )
    {
        return None;
    }
    let quarantined = changed
        .iter()
        .find(|at| draft.servers[**at].after.role == Role::Quarantined);
    let action = match (!closed.is_empty() || writer_left(draft), !opened.is_empty()) {
        (true, true) => Action::Move,
        (true, false) => Action::Close,
        (false, true) => Action::Open,
        (false, false) if quarantined.is_some() => Action::Quarantine,
        (false, false) => Action::Place,
    };
    let cause = closed
        .first()
        .or(opened.first())
        .or(quarantined)
        .or(changed.first());
    Some(Decision {
        action,
        reason: draft
            .reason
            .or(cause.map(|at| draft.servers[*at].after.reason))
            .unwrap_or(Reason::Configured),
        changes,
        identities,
        phase,
        identity: draft.identity.map(str::to_owned),
        highest_timeline: draft.highest_timeline,
        after_fence: action == Action::Open
            && (state.phase == Phase::Moving || fences(draft) && !draft.first),
        counts_as_opening: opened.iter().any(|at| draft.counts_as_opening(*at)),
        promotion: (draft.domain.is_managed()
            && !matches!(action, Action::Place | Action::Quarantine))
        .then(|| unprotected(draft, &opened)),
        cutover: cutover::Change::Keep,
        changes_types: false,
    })
}

/// The servers whose roles are deleted with their rows. That must not end a quarantine, because the
/// server may be listed again.
fn forgotten<'a>(draft: &Draft<'a>) -> impl Iterator<Item = &'a ServerAddress> {
    let domain = draft.domain;
    let departed = draft.state.roles.iter();
    let departed = departed.filter(|(address, _)| domain.member(address).is_none());
    let mut kept = 0;
    departed.filter_map(move |(address, role)| {
        let is_held = if domain.is_discovered {
            identities::is_held(*role) && role.reason != Reason::Operator
        } else {
            role.latched && role.reason != Reason::WrongCluster
        };
        let is_kept = is_held && !draft.moved.contains_key(address) && kept < MAX_DEPARTED;
        kept += usize::from(is_kept);
        (!is_kept).then_some(address)
    })
}

/// The executor's state after a change of the writer that the executor did not make. A
/// semi-synchronous replica can confirm for any source, so it stays in `ackers`. A PostgreSQL
/// standby cannot, and its LSN may belong to another timeline.
fn unprotected(draft: &Draft<'_>, opened: &[usize]) -> Promotion {
    let mut ackers = draft.state.promotion.ackers.clone();
    ackers.retain(|acker| {
        draft.domain.id.protocol == Protocol::Mysql
            && opened
                .iter()
                .all(|at| draft.servers[*at].address() != acker)
    });
    Promotion {
        ackers,
        ..Promotion::default()
    }
}

fn plan(mut draft: Draft<'_>, decision: Option<Decision>) -> Plan {
    alerts::raise(&mut draft);
    let writers = draft.select(DraftServer::is_writer);
    let parts: Vec<String> = [describe_changes(&draft)]
        .into_iter()
        .chain(draft.hold.take())
        .filter(|part| !part.is_empty())
        .collect();
    let summary = match draft.writer() {
        _ if !parts.is_empty() => parts.join("; "),
        Some(at) if draft.servers[at].is_writable() => {
            format!("the primary stays {}", draft.names(&writers))
        }
        Some(_) => {
            format!(
                "the primary stays {}: it does not answer as writable, but nothing can take its place yet",
                draft.names(&writers)
            )
        }
        None => "no server can be the primary".into(),
    };
    let candidates = (0..draft.servers.len())
        .map(|at| candidate(&mut draft, at))
        .collect();
    let last_position = pair::position_to_keep(&mut draft);
    Plan {
        decision,
        last_position,
        summary,
        candidates,
        alerts: draft.alerts,
        probe: draft.probe.into_iter().collect(),
    }
}

fn describe_changes(draft: &Draft<'_>) -> String {
    let describe = |server: &DraftServer<'_>| {
        let latch = if server.after.latched {
            ", barred from promotion"
        } else {
            ""
        };
        // Every former primary has this reason until it replicates, also after a clean switchover.
        let reason = match server.after.reason {
            Reason::Diverged => "not seen to follow the primary",
            other => other.as_str(),
        };
        format!(
            "{} becomes {} ({reason}{latch})",
            server.address(),
            server.after.role,
        )
    };
    draft
        .servers
        .iter()
        .filter(|server| server.after != server.before)
        .map(describe)
        .chain(
            (draft.moved.iter())
                .map(|(old, new)| format!("{new} takes over the quarantine of {old}")),
        )
        .collect::<Vec<_>>()
        .join(", ")
}

fn candidate(draft: &mut Draft<'_>, at: usize) -> WriterCandidate {
    let server = draft.servers[at];
    let obstacle = server
        .why
        .or_else(|| draft.obstacle(at).map(|(_, text)| text));
    let reason = server.after.reason.explanation();
    let why = match (server.after.role, obstacle) {
        (Role::Writer, Some(text)) => format!("it is the primary, although {text}"),
        (Role::Writer, None) if server.was_writer() => "it is the primary and can go on".into(),
        (Role::Writer, None) => format!("it is chosen: {reason}"),
        (Role::Reader, Some(text)) if replicas::is_most_advanced(draft, at) => {
            format!("{text}; it is the most advanced replica")
        }
        (Role::Backup | Role::Reader, Some(text)) => text.into(),
        (Role::Backup | Role::Reader, None) if draft.writer().is_none() => {
            "it could write, but no primary is opened now".into()
        }
        (Role::Backup | Role::Reader, None) => Reason::SurplusWriter.explanation().into(),
        (_, Some(text)) if text != reason => format!("{reason}; {text}"),
        _ => reason.into(),
    };
    WriterCandidate {
        server: server.address().clone(),
        verdict: server.verdict,
        witness: replicas::witness(draft, at),
        assignment: server.after,
        why,
    }
}
