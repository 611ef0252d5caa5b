//! Chooses the synchronous replica that has every acknowledged write, or says why that cannot be
//! proven.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorumsql_types::ServerAddress;

use super::diagnosis::{Upstream, diagnose, shortened};
use super::waits::Wait;
use super::{Backlog, Hold, Inspection, Situation, fitness, relay_logs, watermark, zones};
use crate::Position;

/// Why no server is promoted now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Hindrance {
    /// The obstacle may pass without help.
    Waits(ServerAddress, Wait),
    /// The promotion needs a server's return or an operator. The text names the server, if any.
    Refused(Option<ServerAddress>, String),
}

/// The server to promote.
pub(super) struct Choice<'a> {
    pub(super) target: &'a ServerAddress,
    /// A position of the target that includes every acknowledged write.
    pub(super) position: Position,
    /// The replicas that will confirm the target's commits.
    pub(super) ackers: BTreeSet<ServerAddress>,
}

/// The inspections of the synchronous replicas, if these together have every acknowledged write.
pub(super) fn witnesses<'a>(
    situation: &Situation<'a>,
) -> Result<Vec<(&'a ServerAddress, &'a Inspection)>, Hindrance> {
    let promotion = situation.promotion();
    if !promotion.protected {
        let why = "the domain is not protected, so the old primary may be the only server with the last acknowledged writes";
        return Err(Hindrance::Refused(None, why.into()));
    }
    ackers(situation)
}

/// The inspections of the synchronous replicas, if each still has everything that it confirmed.
pub(super) fn ackers<'a>(
    situation: &Situation<'a>,
) -> Result<Vec<(&'a ServerAddress, &'a Inspection)>, Hindrance> {
    let witness = |acker: &'a ServerAddress| {
        let why = match situation.inspection(acker) {
            Err(error) => format!("does not answer ({error})"),
            Ok(own) if own.is_writable => "has been made writable".into(),
            Ok(own) if !own.remembers => {
                "has restarted or lost its semi-sync flag, and may have lost its relay log".into()
            }
            Ok(own) => return Ok((acker, own)),
        };
        let text =
            format!("{acker} {why}; it may be the only replica that confirmed the last writes");
        Err(Hindrance::Refused(Some(acker.clone()), text))
    };
    situation.promotion().ackers.iter().map(witness).collect()
}

/// Chooses a target whose promotion loses nothing: the server that an operator has named, or else
/// the best. `is_late` ends the wait for replicas that the proof does not need.
pub(super) fn choose<'a>(
    situation: &Situation<'a>,
    is_late: bool,
) -> Result<Choice<'a>, Hindrance> {
    let (acker, proven) = best_acker(situation, is_late)?;
    let (target, inspection) = zones::target(situation, (acker, proven), is_late)?;
    if let Some(flaw) = flaw(inspection) {
        return Err(flawed(target, &flaw));
    }
    if !inspection.has_passed_checks() {
        return Err(Hindrance::Waits(target.clone(), Wait::Collations));
    }
    let position = match proven.errant {
        Some(_) => proven.received_from_writers(),
        None => proven.applied.clone(),
    };
    let choice = Choice {
        position,
        ..of(situation, target, inspection)
    };
    if choice.ackers.is_empty() && situation.domain.policy.min_copies > 1 {
        return Err(lack_of_ackers(situation, target));
    }
    Ok(choice)
}

/// A synchronous replica that has received something which `server` has not.
pub(super) fn ahead_of<'a>(
    situation: &Situation<'a>,
    server: &ServerAddress,
) -> Option<&'a ServerAddress> {
    situation.promotion().ackers.iter().find(|acker| {
        let both = situation.answer(server).zip(situation.answer(acker));
        both.is_some_and(|(own, other)| !own.has_received_all_of(other))
    })
}

/// Why the promotion of a replica would lose or damage data, as a clause about the replica.
pub(super) fn flaw(replica: &Inspection) -> Option<String> {
    if let Backlog::Stuck(why) = &replica.backlog {
        return Some(format!("cannot apply what it has received ({why})"));
    }
    if let Some(defect) = replica.defect() {
        return Some(format!(
            "could lose data as the primary ({})",
            defect.problem
        ));
    }
    errant_clause(replica)
}

fn errant_clause(replica: &Inspection) -> Option<String> {
    let gtids = shortened(&replica.errant.as_ref()?.to_string());
    Some(format!("has errant transactions ({gtids})"))
}

fn flawed(server: &ServerAddress, flaw: &str) -> Hindrance {
    let text =
        format!("{server} {flaw}; it may be the only replica that confirmed the last writes");
    Hindrance::Refused(Some(server.clone()), text)
}

/// Orders replicas that have the same writes, the best first. Once the step `is_late`, a preferred
/// replica is no longer waited for.
pub(super) fn rank(
    situation: &Situation<'_>,
    server: &ServerAddress,
    own: &Inspection,
    is_late: bool,
) -> impl Ord + use<> {
    let member = situation.domain.member(server);
    let merit = member.map(|member| (member.rule, Reverse(member.weight)));
    let is_slow = is_late && own.backlog != Backlog::Applied;
    let is_held = match own.hold {
        Some(Hold::Paused) => true,
        Some(Hold::Blocked(_)) => is_slow,
        None => false,
    };
    let damage = fitness::damage(situation, server);
    let readiness = (own.applied.progress(), own.slots.copies().count());
    (
        flaw(own).is_some(),
        is_held,
        own.fitness.cannot_run(),
        own.fitness.collations.order,
        own.has_unanswered_check(),
        damage,
        is_slow,
        merit,
        Reverse(readiness),
    )
}

/// The best of the synchronous replicas that have applied every acknowledged write.
fn best_acker<'a>(
    situation: &Situation<'a>,
    is_late: bool,
) -> Result<(&'a ServerAddress, &'a Inspection), Hindrance> {
    let ackers = witnesses(situation)?;
    let receivers = ackers.iter().filter(|(_, own)| !own.is_revoked);
    let is_at_stake = |acker: &ServerAddress| relay_logs::is_at_stake(situation, acker);
    if let Some(&(acker, own)) = receivers.min_by_key(|(acker, _)| is_at_stake(acker)) {
        if !is_at_stake(acker) {
            return Err(Hindrance::Waits(acker.clone(), Wait::Revocation));
        }
        let applier = (ackers.iter()).find(|(_, other)| {
            other.backlog == Backlog::Applying && other.has_received_all_of(own)
        });
        return Err(match (applier, flaw(own)) {
            (Some((applier, _)), _) => Hindrance::Waits((*applier).clone(), Wait::Backlog),
            (None, flaw) => flawed(acker, &flaw.unwrap_or_default()),
        });
    }
    let positions = || {
        let each = ackers
            .iter()
            .map(|(acker, _)| situation.describe_position(acker));
        each.collect::<Vec<_>>().join(", ")
    };
    let forked = || {
        Hindrance::Refused(
            None,
            format!(
                "no synchronous replica has all that the others have ({})",
                positions()
            ),
        )
    };
    let mut longest = ackers.clone();
    longest.retain(|(_, own)| {
        ackers
            .iter()
            .all(|(_, other)| own.has_received_all_of(other))
    });
    let named = (situation.promotion().target.as_ref())
        .filter(|named| !zones::is_reserve(situation, named));
    let rank = |(server, own): &&(&'a ServerAddress, &'a Inspection)| {
        let is_unfit =
            situation.objection(server).is_some() || named.is_some_and(|named| named != *server);
        (is_unfit, rank(situation, server, own, is_late), *server)
    };
    let &(target, inspection) = longest.iter().min_by_key(rank).ok_or_else(forked)?;
    let objection = situation.objection(target).or_else(|| {
        (named.is_some_and(|named| named != target))
            .then_some("is not the server that the operator has named")
    });
    if let Some(objection) = objection {
        let text = format!(
            "{target} has received most ({}), but {objection}",
            positions()
        );
        return Err(Hindrance::Refused(Some(target.clone()), text));
    }
    match (&inspection.backlog, flaw(inspection)) {
        (Backlog::Applied, _) => {}
        (Backlog::Stuck(_), Some(flaw)) => return Err(flawed(target, &flaw)),
        _ => return Err(Hindrance::Waits(target.clone(), Wait::Backlog)),
    }
    let watermark = situation.promotion().position.as_ref();
    if let Some(lost) = watermark.filter(|position| !inspection.history.includes(position)) {
        let text = format!("no synchronous replica has {lost}, which one of them once had");
        return Err(Hindrance::Refused(None, text));
    }
    if !ackers.iter().all(|(_, other)| inspection.has_all_of(other)) {
        return Err(forked());
    }
    Ok((target, inspection))
}

/// Pairs `target` with the replicas that can follow it. These replicas must be revoked too: a
/// replica that still received from the old writer could pass the target, and win a later
/// comparison.
pub(super) fn of<'a>(
    situation: &Situation<'a>,
    target: &'a ServerAddress,
    inspection: &'a Inspection,
) -> Choice<'a> {
    let follows = |(server, own): &(&ServerAddress, &Inspection)| {
        let is_acker = situation.promotion().ackers.contains(server);
        *server != target
            && situation.objection(server).is_none()
            && is_ready_to_follow(situation, own)
            && (own.can_follow(inspection) || is_acker && own.can_follow_while_errant(inspection))
            && (!zones::is_reserve(situation, server) || inspection.history.includes(&own.received))
    };
    let mut ackers: BTreeSet<_> = (situation.answers().filter(follows))
        .map(|(server, _)| server.clone())
        .collect();
    // A broken replica would not confirm for long, so it is listed only for want of another.
    let works = |server: &ServerAddress| {
        diagnose(situation, server, Upstream::NextWriter).is_none()
            && situation
                .answer(server)
                .is_some_and(|own| own.can_follow(inspection))
    };
    if ackers.iter().any(works) {
        ackers.retain(works);
    }
    zones::keep_outsiders(situation, (target, inspection), &mut ackers);
    // MySQL takes up to a second to end semi-sync, so the old writer is attached afterwards if
    // another replica can confirm.
    if let Some(old) = &situation.promotion().old_writer
        && ackers
            .iter()
            .any(|one| one != old && !inspection.fitness.strands(one))
    {
        ackers.remove(old);
    }
    Choice {
        target,
        position: inspection.applied.clone(),
        ackers,
    }
}

/// A standby connects to a new source only when it has replayed all of its WAL.
fn is_ready_to_follow(situation: &Situation<'_>, replica: &Inspection) -> bool {
    if situation.is_pgsql() {
        replica.is_settled()
    } else {
        replica.is_revoked
    }
}

fn lack_of_ackers(situation: &Situation<'_>, target: &ServerAddress) -> Hindrance {
    let is_pending = |(server, own): &(&ServerAddress, &Inspection)| {
        situation.objection(server).is_none()
            && !own.is_writable
            && !is_ready_to_follow(situation, own)
    };
    if let Some((server, _)) = situation.answers().find(is_pending) {
        return Hindrance::Waits(server.clone(), Wait::Follower);
    }
    let old = situation.promotion().old_writer.as_ref();
    let others: Vec<_> = situation
        .members()
        .filter(|server| *server != target && Some(*server) != old)
        // A former PostgreSQL primary cannot help, because its rewind needs a writer.
        .filter(|server| !(situation.is_pgsql() && situation.is_former_writer(server)))
        .collect();
    let text = format!(
        "{target} has every acknowledged write, but min_copies is 2 and no replica could confirm its commits; min_copies = 1 would open it unprotected"
    );
    for &server in &others {
        if let Some(errant) = situation.answer(server).and_then(errant_clause) {
            return Hindrance::Refused(Some(server.clone()), format!("{text}; {server} {errant}"));
        }
    }
    let withdrawn = (others.iter()).find_map(|server| Some((server, situation.objection(server)?)));
    match withdrawn {
        Some((&server, objection)) => Hindrance::Refused(
            Some(server.clone()),
            format!("{text}; {server} {objection}"),
        ),
        None => Hindrance::Refused(others.first().map(|server| (*server).clone()), text),
    }
}

/// The writes that a forced promotion of `target` would lose, as a clause.
pub(super) fn loss(situation: &Situation<'_>, target: &ServerAddress) -> String {
    let promotion = situation.promotion();
    let own = situation.answer(target);
    let missed = own.and_then(|own| watermark::missed_by(situation, own));
    let is_whole = |ackers: Vec<(_, &Inspection)>| {
        own.is_some_and(|own| {
            !matches!(own.backlog, Backlog::Stuck(_))
                && missed.is_none()
                && ackers
                    .iter()
                    .all(|(_, other)| own.has_received_all_of(other))
        })
    };
    let could_confirm = |(server, other): (&ServerAddress, &Inspection)| {
        server != target
            && situation.objection(server).is_none()
            && !(situation.is_pgsql() && other.is_writable)
    };
    let wait = if situation.domain.policy.min_copies < 2 || situation.answers().any(could_confirm) {
        ""
    } else {
        "; commits then wait for a replica, unless min_copies is 1"
    };
    let spread = if own.is_some_and(|own| own.errant.is_some()) {
        ", but the other servers copy its errant transactions"
    } else {
        ""
    };
    let is_cut_off = promotion.step.is_some()
        && promotion
            .ackers
            .iter()
            .all(|acker| situation.answer(acker).is_some_and(|own| own.is_revoked));
    if is_cut_off && witnesses(situation).is_ok_and(is_whole) {
        return format!("loses no acknowledged write{spread}{wait}");
    }
    let writers = situation
        .state
        .writers()
        .chain(&promotion.old_writer)
        .chain(&promotion.target);
    let others: BTreeSet<_> = writers
        .chain(&promotion.ackers)
        .filter(|server| *server != target)
        .collect();
    let positions = [target]
        .into_iter()
        .chain(others)
        .map(|server| situation.describe_position(server))
        .chain(missed.map(|position| format!("a synchronous replica has had {position}")));
    format!(
        "loses every acknowledged write that {target} lacks ({}){spread}{wait}",
        positions.collect::<Vec<_>>().join(", ")
    )
}

/// The replica to suggest for `FORCE`: the most advanced replica that answers.
pub(super) fn furthest<'a>(situation: &Situation<'a>) -> Option<&'a ServerAddress> {
    let fit = situation
        .answers()
        .filter(|(server, _)| situation.objection(server).is_none());
    let merit = |(server, own): &(&ServerAddress, &Inspection)| {
        // The position of a former writer may be on another branch of the history.
        (
            !situation.is_former_writer(server),
            own.received_from_writers().progress(),
            flaw(own).is_none(),
        )
    };
    fit.max_by_key(merit).map(|(server, _)| server)
}
