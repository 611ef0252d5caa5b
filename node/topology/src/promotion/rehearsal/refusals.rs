//! Runs the real choice as if the writer had just died, and finds a remedy for each refusal.

use quorumsql_types::ServerAddress;

use super::{Cause, Effect, Problem};
use crate::promotion::choice::{self, Hindrance};
use crate::promotion::{Backlog, Inspection, Inspections, Situation, Step, Upstream, diagnose};

/// Adds the refusals to `problems`, which holds the replicas' errant transactions. `own` is the
/// inspection of `writer`.
pub(super) fn add(
    situation: &Situation<'_>,
    writer: &ServerAddress,
    own: &Inspection,
    problems: &mut Vec<Problem>,
) {
    let errant: Vec<_> = (problems.iter().filter_map(|one| one.server.clone())).collect();
    let mut state = situation.state.clone();
    state.promotion.step = Some(Step::Revoke);
    state.promotion.old_writer = Some(writer.clone());
    // Any single synchronous replica may be the only one that receives the last commit, so try
    // each.
    let ackers = &situation.promotion().ackers;
    let cases = ackers.iter().map(Some).chain([None]);
    let refusals = cases.take(ackers.len().max(1)).filter_map(|furthest| {
        // The replicas of an idle writer are level, which would hide a flaw until the next commit.
        let has_flaw =
            |acker: &&ServerAddress| situation.answer(acker).and_then(choice::flaw).is_some();
        state.promotion.target = furthest.filter(has_flaw).cloned();
        let inspections = after_revoke(situation, (writer, own), furthest, &errant);
        let rehearsed = Situation {
            state: &state,
            inspections: &inspections,
            ..*situation
        };
        match choice::choose(&rehearsed, true) {
            Err(Hindrance::Refused(server, why)) => Some((server, why)),
            _ => None,
        }
    });
    let mut other_refusal = None;
    for (server, why) in refusals {
        let is_cause = |problem: &&mut Problem| match (&server, &problem.server) {
            (Some(named), Some(errant)) => named == errant,
            // The histories of the synchronous replicas have forked.
            (None, Some(errant)) => situation.promotion().protected && ackers.contains(errant),
            (_, None) => false,
        };
        let mut causes = problems.iter_mut().filter(is_cause).peekable();
        if causes.peek().is_some() {
            causes.for_each(|problem| problem.effect = Effect::Refused);
        } else {
            other_refusal.get_or_insert_with(|| explain(situation, server, why));
        }
    }
    problems.extend(other_refusal);
    problems.extend(suspension(situation, writer));
}

/// Predicts the inspections after the writer has died and the replicas have applied their backlog.
///
/// The replicas were inspected at different moments, so their positions cannot be compared with
/// each other. The writer was inspected last, so `furthest` is given the writer's position.
fn after_revoke(
    situation: &Situation<'_>,
    (writer, own): (&ServerAddress, &Inspection),
    furthest: Option<&ServerAddress>,
    errant: &[ServerAddress],
) -> Inspections {
    let mut inspections = situation.inspections.clone();
    inspections.insert(writer.clone(), Err("it is down".into()));
    for (server, replica) in &mut inspections {
        let Some(replica) = replica.as_mut().ok().filter(|one| !one.is_writable) else {
            continue;
        };
        replica.is_revoked = true;
        if !matches!(replica.backlog, Backlog::Stuck(_)) {
            replica.backlog = Backlog::Applied;
        }
        // A replica that is ahead for one round has no errant transactions yet.
        let is_ahead = replica.receives_from(writer) && !own.history.includes(&replica.applied);
        if Some(server) == furthest || is_ahead && !errant.contains(server) {
            replica.applied = own.applied.clone();
            replica.history = own.history.clone();
        }
        replica.received = replica.applied.clone();
    }
    inspections
}

/// Builds the problem, with its remedy, for the refusal `why` that names `server`.
fn explain(situation: &Situation<'_>, server: Option<ServerAddress>, mut why: String) -> Problem {
    let promotion = situation.promotion();
    let acker = server.as_ref().filter(|one| promotion.ackers.contains(one));
    let remedy = match acker.map(|acker| (acker, situation.answer(acker))) {
        _ if !promotion.protected => "bring back a replica that confirms commits".into(),
        Some((acker, None)) => {
            format!("bring it back; if it is gone for good: FAILOVER QUARANTINE '{acker}'")
        }
        Some((_, Some(own))) if own.is_writable => "make it a read-only replica again".into(),
        Some((_, Some(own))) if !own.remembers => {
            "wait while the cluster attaches it; if that lasts, see its replication status".into()
        }
        Some((acker, Some(own))) if matches!(own.backlog, Backlog::Stuck(_)) => {
            match diagnose(situation, acker, Upstream::OpenWriter) {
                Some(diagnosis) => diagnosis.remedy,
                None => "repair its replication, or rebuild it".into(),
            }
        }
        Some((acker, Some(_))) if situation.objection(acker).is_some() => {
            // The refusal's own text contains positions, which change in every round.
            let objection = situation.objection(acker).unwrap_or_default();
            why = format!("it may be the only replica with the last writes, but {objection}");
            "add a replica that can take its place".into()
        }
        Some((_, Some(own))) if own.defect().is_some() => {
            "repair that, or add a replica that can take its place".into()
        }
        _ => "provide another working replica, as min_copies demands".into(),
    };
    Problem {
        server,
        cause: Cause::Choice,
        effect: Effect::Refused,
        problem: why,
        remedy,
    }
}

/// Why no failover would begin.
fn suspension(situation: &Situation<'_>, writer: &ServerAddress) -> Option<Problem> {
    let state = situation.state;
    let hostgroup = situation.domain.id.in_sql();
    let (problem, remedy) = if !situation.domain.policy.active {
        let remedy = "see failover_domains.active, failover-enabled and *-monitor_enabled";
        ("automatic failover is turned off", remedy.into())
    } else if state.frozen {
        let remedy = format!("FAILOVER UNFREEZE {hostgroup}");
        ("the domain is frozen", remedy)
    } else if state.blocked {
        let remedy = format!("FAILOVER ACK {hostgroup}");
        ("the domain is blocked: primaries failed too often", remedy)
    } else if state.downtimes.contains(writer) {
        let remedy = format!("FAILOVER END DOWNTIME '{writer}'");
        ("the primary is in maintenance mode (downtime)", remedy)
    } else {
        return None;
    };
    Some(Problem {
        server: None,
        cause: Cause::Suspended,
        effect: Effect::Refused,
        problem: problem.into(),
        remedy,
    })
}
