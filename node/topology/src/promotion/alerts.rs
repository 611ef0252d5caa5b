//! The alerts of a managed domain. Each alert names the server and the remedy.

use std::time::Duration;

use quorumsql_types::ServerAddress;

use super::choice::{self, Hindrance};
use super::memory::Topic;
use super::upkeep::Upkeep;
use super::{
    Cause, Effect, Gap, Inspection, LackKind, Memory, Problem, Sender, Situation, Step, Waiting,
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
            needs_rejoin(situation, server),
        ]
    });
    let mut alerts: Vec<_> = each.flatten().collect();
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
            .min_by_key(|lack| !lack.blocks())?
            .problem
            .clone(),
        // The nodes take a moment to notice a server that has just died.
        Err(error)
            if situation.is(server, |one| one.is_healthy)
                && memory.note(server, Topic::Uninspected, situation.now) >= situation.timeout =>
        {
            format!("the executor cannot inspect it: {error}")
        }
        Err(_) => return None,
    };
    let text = format!(
        "{server}: {problem}. To do: apply what FAILOVER PREPARE {} says",
        situation.domain.id.in_sql()
    );
    Some(alert(AlertKind::Unprepared, Some(server), text))
}

fn needs_rejoin(situation: &Situation<'_>, server: &ServerAddress) -> Option<Alert> {
    let writer = situation.state.writers().next()?;
    let own = situation.answer(server);
    let both = own.zip(situation.answer(writer));
    let gap = both.and_then(|(own, writer)| own.gap(writer));
    let is_back =
        !situation.is_former_writer(server) || own.is_some_and(|own| own.receives_from(writer));
    if is_back && gap != Some(Gap::Skipped) {
        return None;
    }
    let is_ahead = both.is_some_and(|(own, writer)| !own.can_follow(writer));
    let advice = if gap == Some(Gap::Skipped) {
        "it has replicated without the semi-sync flag, and so has skipped commits of its own that it had dropped. Rebuild it as a replica".into()
    } else if let Some(objection) = situation.objection(server).filter(|_| gap.is_some()) {
        format!(
            "only as a synchronous replica can it fetch the commits that it has dropped, but it {objection}. Change that for a moment"
        )
    } else if situation.is_pgsql() {
        format!(
            "stop the server with -m immediate, run quorumsql rejoin --pgdata DIR --bindir DIR --source {writer} --user EXECUTOR as its owner, and start it"
        )
    } else if own.is_some_and(|own| own.commits_wait) {
        "it has commits that wait for a replica, so end it with kill -9: a shutdown would report them as done. \
         Then start MariaDB once with --init-rpl-role=SLAVE, which drops them; rebuild MySQL unless it is attached".into()
    } else if is_ahead {
        format!(
            "it has commits that {writer} lacks; unless FORCE was used, no client was told of them. Rebuild it as a replica, as with FAILOVER REBUILD '{server}'"
        )
    } else if own.is_some() {
        "wait while the cluster attaches it; if that lasts, see its replication status and the leader's log".into()
    } else {
        "start it, MariaDB with --init-rpl-role=SLAVE after a crash. It is attached if it has no commit that the writer lacks".into()
    };
    // A scheduled event may have made the commits that keep the server from replicating.
    let reminders: String = (own.iter().flat_map(|own| &own.lacks))
        .filter(|lack| lack.kind == LackKind::Reminder)
        .map(|lack| format!(". Also, {}: {}", lack.problem, lack.remedy))
        .collect();
    let text = format!(
        "{server} was a primary, and gets no traffic until it replicates from {writer}. To do: {advice}{reminders}"
    );
    Some(alert(AlertKind::NeedsRejoin, Some(server), text))
}

/// The alert that says why a lost writer would not be replaced.
pub(super) fn unprotected(
    situation: &Situation<'_>,
    writer: &ServerAddress,
    upkeep: Option<&Upkeep<'_>>,
    failures: &str,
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
    let replicas = situation.members().filter(|server| *server != writer);
    let troubles: String = replicas
        .filter_map(|server| {
            Some(format!(
                "; {server} {}",
                trouble(situation, server, writer)?
            ))
        })
        .collect();
    let text = format!(
        "{why}{troubles}{failures}. {effect}. To do: bring a replica back, and see FAILOVER PREPARE {}",
        situation.domain.id.in_sql()
    );
    Some(alert(AlertKind::Unprotected, Some(writer), text))
}

/// The alerts for a rehearsal's problems, except problems that already have an alert in `raised` or
/// among the alerts of every domain.
pub(super) fn at_risk<'a>(
    problems: impl Iterator<Item = &'a Problem>,
    raised: &[Alert],
) -> Vec<Alert> {
    let tells_refusal = |alert: &Alert| {
        alert.kind == AlertKind::Unprotected
            || alert.kind == AlertKind::Unprepared && alert.server.is_none()
    };
    let new = problems.filter(|problem| match problem.cause {
        Cause::Requirement | Cause::Suspended => false,
        Cause::Choice => !raised.iter().any(tells_refusal),
        _ => true,
    });
    new.map(|problem| {
        if problem.cause == Cause::Zone {
            let text = format!("the loss of the writer's zone would stop writes: {problem}");
            return alert(AlertKind::ZoneAtRisk, None, text);
        }

        let effect = match problem.effect {
            Effect::Refused if matches!(problem.cause, Cause::Login | Cause::Follower) => {
                "could stop writes"
            }
            Effect::Refused => "could be refused",
            Effect::Delayed => "could be delayed",
            Effect::Degraded if problem.cause == Cause::Defaults => {
                "could change what statements do"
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

/// Why a replica does not confirm.
fn trouble(
    situation: &Situation<'_>,
    server: &ServerAddress,
    writer: &ServerAddress,
) -> Option<String> {
    let own = situation.answer(server);
    let senders = situation.answer(writer).map(Inspection::senders);
    let namesake = senders.and_then(|all| all.iter().find(|one| one.standby == *server));
    Some(match (situation.objection(server), own) {
        (Some(objection), _) => objection.into(),
        (None, None) => "does not answer".into(),
        (None, Some(own)) if own.is_writable => "is writable".into(),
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
            let advice = if awaited.is_empty() {
                String::new()
            } else {
                format!(" To do: bring back {}.", awaited.join(" or "))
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
            let way_out = if situation.answer(&server).is_some() {
                String::new()
            } else if situation.is(&server, |one| one.is_healthy) {
                format!(
                    " To do: other nodes reach it, so apply what FAILOVER PREPARE {} says, or run quorumsql ctl transfer-leadership.",
                    situation.domain.id.in_sql()
                )
            } else {
                format!(" To do: bring it back.{force}")
            };
            let text = format!(
                "step {step} waits: {server} {why}{}.{way_out}",
                failures(situation, memory)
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
