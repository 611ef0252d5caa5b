//! The alerts of a managed domain. Each alert names the server and the remedy.

use std::time::Duration;

use quorumsql_types::ServerAddress;

use super::choice::{self, Hindrance};
use super::diagnosis::{AWAIT_ATTACHMENT, has_skipped_commits};
use super::memory::Topic;
use super::upkeep::Upkeep;
use super::waits::Wait;
use super::{
    Cause, Effect, Inspection, LackKind, Memory, Problem, ReplicaFault, Sender, Situation, Step,
    Waiting, relay_logs,
};
use crate::decide::{Alert, AlertKind};

fn alert(kind: AlertKind, server: Option<&ServerAddress>, text: String) -> Alert {
    Alert {
        kind,
        server: server.cloned(),
        text,
    }
}

/// The alerts for missing grants and settings, and for former writers that have not rejoined.
pub(super) fn of_members(situation: &Situation<'_>, memory: &mut Memory) -> Vec<Alert> {
    let watched = situation
        .members()
        .filter(|server| !situation.state.downtimes.contains(server))
        .filter(|server| !situation.state.is_rebuilding(server));
    let each = watched.flat_map(|server| {
        [
            unprepared(situation, memory, server),
            needs_rejoin(situation, memory, server),
        ]
    });
    let mut alerts: Vec<_> = each.flatten().collect();
    alerts.extend(super::exposure::alerts(situation));
    let count = situation.members().count();
    if count <= usize::from(situation.domain.policy.min_copies) {
        let text = format!(
            "with {count} servers and min_copies = {}, a failover would be refused. To do: add a replica{}",
            situation.domain.policy.min_copies,
            if count == 2 {
                ", or set min_copies = 1"
            } else {
                ""
            }
        );
        alerts.push(alert(AlertKind::Unprepared, None, text));
    }
    alerts
}

fn unprepared(
    situation: &Situation<'_>,
    memory: &mut Memory,
    server: &ServerAddress,
) -> Option<Alert> {
    let problem = match situation.inspections.get(server)? {
        Ok(own) => own
            .lacks
            .iter()
            .filter(|lack| lack.is_unmet())
            .min_by_key(|lack| !lack.prevents_protection())?
            .problem
            .clone(),
        // The nodes take a moment to notice a server that has just died.
        Err(error)
            if situation.is(server, |one| one.is_healthy)
                && memory.note(server, Topic::Uninspected, situation.now) >= situation.timeout =>
        {
            format!("the failover user cannot inspect it: {error}")
        }
        Err(_) => return None,
    };
    let text = format!(
        "{server}: {problem}. To do: apply what FAILOVER PREPARE {} says",
        situation.domain.id.in_sql()
    );
    Some(alert(AlertKind::Unprepared, Some(server), text))
}

fn needs_rejoin(
    situation: &Situation<'_>,
    memory: &Memory,
    server: &ServerAddress,
) -> Option<Alert> {
    let writer = situation.state.writers().next()?;
    let own = situation.answer(server);
    // The fault that the server has as a replica, such as missing WAL after its rewind.
    let confirmed = memory.faults.confirmed(server);
    let later_fault = confirmed.filter(|found| found.fault != ReplicaFault::WasWritable);
    let replicates = own.is_some_and(|own| own.receives_from(writer)) && later_fault.is_none();
    let is_away = situation.is_former_writer(server) && !replicates;
    if !is_away && !has_skipped_commits(situation, server, writer) {
        return None;
    }
    let cause = later_fault.map_or(String::new(), |found| format!("; it {}", found.problem));
    let advice = confirmed.map_or(AWAIT_ATTACHMENT, |found| found.remedy.as_str());
    // A scheduled event may have made the commits that keep the server from replicating.
    let reminders: String = (own.iter().flat_map(|own| &own.lacks))
        .filter(|lack| lack.kind == LackKind::Reminder)
        .map(|lack| format!(". Also, {}: {}", lack.problem, lack.remedy))
        .collect();
    let text = format!(
        "{server} was a primary, and gets no traffic until it replicates from {writer}{cause}. To do: {advice}{reminders}"
    );
    Some(alert(AlertKind::NeedsRejoin, Some(server), text))
}

/// The alerts for operations without effect, except on a replica whose data is the known cause.
pub(super) fn ineffective(situation: &Situation<'_>, memory: &Memory) -> Vec<Alert> {
    use ReplicaFault::{LacksLog, OtherCluster, PastFork};
    let is_explained = |server: &ServerAddress| {
        let diagnosis = memory.faults.confirmed(server);
        diagnosis.is_some_and(|found| matches!(found.fault, LacksLog | PastFork | OtherCluster))
    };
    let mut alerts = memory.repeats.alerts(situation);
    alerts.retain(|alert| !alert.server.as_ref().is_some_and(is_explained));
    alerts
}

/// The alert that says why a lost writer would not be replaced. `clauses` are the [`troubles`] and
/// the [`failures`].
pub(super) fn unprotected(
    situation: &Situation<'_>,
    writer: &ServerAddress,
    upkeep: Option<&Upkeep<'_>>,
    clauses: &str,
) -> Option<Alert> {
    let promotion = situation.promotion();
    if promotion.protected && !upkeep.is_some_and(Upkeep::is_stalled) {
        let (acker, advice) = if let Some(acker) = upkeep?.missing_acker() {
            (
                acker,
                format!(
                    "does not answer, and may still confirm commits. To do: bring it back; if it is gone for good: FAILOVER QUARANTINE '{acker}'"
                ),
            )
        } else if promotion
            .ackers
            .iter()
            .all(|acker| situation.objection(acker).is_some())
        {
            let acker = promotion.ackers.first()?;
            (
                acker,
                format!(
                    "{}, and no other can take its place. To do: change that, or add a replica",
                    situation.objection(acker)?
                ),
            )
        } else {
            return None;
        };
        let text = format!("a failover would be refused: the synchronous replica {acker} {advice}");
        return Some(alert(AlertKind::Unprotected, Some(acker), text));
    }
    let why = upkeep
        .and_then(Upkeep::danger)
        .unwrap_or_else(|| format!("no replica is known to have all commits of {writer}"));
    let unconfirmed = situation.answer(writer).filter(|own| own.confirmers == 0);
    let waits = unconfirmed.is_some_and(|own| own.waiting != Waiting::Off);
    let waits_without_timeout =
        unconfirmed.is_some_and(|own| matches!(own.waiting, Waiting::ForAny | Waiting::For(_)));
    let effect = if waits_without_timeout && !situation.is_automatic() {
        "Commits wait until a replica confirms them; min_copies = 1 has no effect while the domain is frozen or inactive"
    } else if (waits || promotion.protected) && situation.domain.policy.min_copies > 1 {
        "Commits wait until a replica confirms them, or min_copies is 1"
    } else {
        "A failover would be refused"
    };
    let text = format!(
        "{why}{clauses}. {effect}. To do: bring a replica back, and see FAILOVER PREPARE {}",
        situation.domain.id.in_sql()
    );
    Some(alert(AlertKind::Unprotected, Some(writer), text))
}

/// The alerts for a rehearsal's problems, except problems that already have an alert in `raised` or
/// among the alerts of every domain.
pub(super) fn at_risk<'a>(
    problems: impl Iterator<Item = &'a Problem>,
    raised: &[Alert],
    memory: &Memory,
) -> Vec<Alert> {
    let has_own_alert = |server: &ServerAddress| memory.faults.confirmed(server).is_some();
    let tells_refusal = |alert: &Alert| {
        alert.kind == AlertKind::Unprotected
            || alert.kind == AlertKind::Unprepared && alert.server.is_none()
    };
    let new = problems.filter(|problem| match problem.cause {
        Cause::Requirement | Cause::Suspended => false,
        Cause::Follower if problem.effect == Effect::Degraded => {
            !problem.server.as_ref().is_some_and(has_own_alert)
        }
        Cause::Choice => !raised.iter().any(tells_refusal),
        _ => true,
    });
    new.map(|problem| {
        if problem.cause == Cause::Zone {
            let text = format!("the loss of the primary's zone would stop writes: {problem}");
            return alert(AlertKind::ZoneAtRisk, None, text);
        }

        let effect = match problem.effect {
            Effect::Refused
                if matches!(
                    problem.cause,
                    Cause::Login | Cause::Follower | Cause::Libraries
                ) =>
            {
                "could stop writes"
            }
            Effect::Refused => "could be refused",
            Effect::Delayed => "could be delayed",
            Effect::Degraded if problem.cause == Cause::Defaults => {
                "could change what statements do"
            }
            Effect::Degraded if problem.cause == Cause::Collation => {
                "could meet indexes in the wrong order"
            }
            Effect::Degraded => "would leave something behind",
        };
        let text = format!("a failover {effect}: {problem}");
        // A failed choice concerns the whole domain, whichever member the refusal names.
        let server = problem
            .server
            .as_ref()
            .filter(|_| !matches!(problem.cause, Cause::Choice));
        alert(AlertKind::FailoverAtRisk, server, text)
    })
    .collect()
}

/// Why each replica does not confirm, as clauses that each begin with a semicolon.
pub(super) fn troubles(
    situation: &Situation<'_>,
    memory: &Memory,
    writer: &ServerAddress,
) -> String {
    let clause = |server| {
        let trouble = trouble(situation, memory, server, writer)?;
        Some(format!("; {server} {trouble}"))
    };
    let replicas = situation.members().filter(|server| *server != writer);
    replicas.filter_map(clause).collect()
}

/// Why a replica does not confirm.
fn trouble(
    situation: &Situation<'_>,
    memory: &Memory,
    server: &ServerAddress,
    writer: &ServerAddress,
) -> Option<String> {
    let own = situation.answer(server);
    let senders = situation.answer(writer).map(Inspection::senders);
    let namesake = senders.and_then(|all| all.iter().find(|one| one.standby == *server));
    // A copy under the standby's name explains more than any diagnosis of the standby.
    let diagnosis = (memory.faults.confirmed(server)).filter(|_| namesake.is_none());
    Some(match (situation.objection(server), own) {
        (Some(objection), _) => objection.into(),
        (None, None) => "does not answer".into(),
        (None, Some(own)) if own.is_writable => "is writable".into(),
        (None, Some(_)) if diagnosis.is_some() => diagnosis?.problem.clone(),
        (None, Some(own)) if own.receives_from(writer) => return None,
        (None, Some(own)) => match own.link_to(writer).and_then(|link| link.error.as_ref()) {
            Some(error) => format!("does not receive from it ({error})"),
            None => match namesake {
                Some(Sender { client, .. }) => format!(
                    "does not receive from it, but {client} is connected under its name: if that is a copy, stop it"
                ),
                None => "does not receive from it; see its log".into(),
            },
        },
    })
}

/// The alert for a hindrance: at once for a refusal, and after the timeout for a wait.
pub(super) fn of_hindrance(
    situation: &Situation<'_>,
    memory: &Memory,
    hindrance: Hindrance,
) -> Option<Alert> {
    let promotion = situation.promotion();
    let old = promotion
        .old_writer
        .as_ref()
        .or_else(|| situation.state.writers().next());
    let force = choice::furthest(situation).map_or(String::new(), |server| {
        format!(
            " FAILOVER PROMOTE '{server}' IN {} FORCE {}",
            situation.domain.id.in_sql(),
            choice::loss(situation, server)
        )
    });
    match hindrance {
        Hindrance::Refused(server, why) => {
            let missing =
                (server.iter().chain(old)).filter(|server| situation.answer(server).is_none());
            let awaited: Vec<_> = missing.map(ToString::to_string).collect();
            let comeback =
                (!awaited.is_empty()).then(|| format!("bring back {}", awaited.join(" or ")));
            let repair = (server.as_ref())
                .and_then(|server| relay_logs::repair(server, situation.answer(server)?));
            // The refusal may name only one of the drained replicas, or none.
            let drained = (situation.domain.members.iter())
                .filter(|member| member.disabled && Some(&member.address) != old)
                .map(|member| format!("set the drained replica {} ONLINE", member.address));
            let remedies: Vec<_> = drained.chain(comeback).chain(repair).collect();
            let advice = if remedies.is_empty() {
                String::new()
            } else {
                format!(" To do: {}.", remedies.join("; or "))
            };
            let text = format!("no server is promoted: {why}. Writes wait.{advice}{force}");
            Some(alert(AlertKind::PromotionRefused, server.as_ref(), text))
        }
        Hindrance::Waits(server, why) => {
            let step = promotion.step?;
            let drain = if step == Step::Drain {
                situation.domain.policy.drain
            } else {
                Duration::ZERO
            };
            let is_lost = why == Wait::Answer && !situation.is(&server, |seen| seen.is_healthy);
            let replicas = if why == Wait::Confirmation {
                troubles(situation, memory, &server)
            } else {
                String::new()
            };
            let text = format!(
                "step {step} waits: {}{replicas}{}. To do: {}.{}",
                why.describe(situation, &server),
                failures(situation, memory),
                why.remedy(situation, &server),
                if is_lost { &force } else { "" }
            );
            (memory.age(situation.now) > drain + situation.timeout)
                .then(|| alert(AlertKind::PromotionWaits, Some(&server), text))
        }
    }
}

/// The replicas' blockers and the last failed operations, as clauses that each begin with a
/// semicolon.
pub(super) fn failures(situation: &Situation<'_>, memory: &Memory) -> String {
    let failures = memory.failures.values();
    let failures: String = failures.map(|failure| format!("; {failure}")).collect();
    super::blockers::clauses(situation, memory) + &failures
}
