//! Builds the first log entry for an operator's `SWITCHOVER`, `PROMOTE` or `ABORT`. The executor
//! does the rest.

use quorumsql_types::ServerAddress;

use super::choice::{self, Hindrance};
use super::doubt::timelines;
use super::situation::entry;
use super::steps::{self, LOST, STUCK};
use super::{
    Entry, Promotion, SWITCHED_OVER, Sighting, Situation, Step, fitness, storage, watermark, zones,
};
use crate::decide::{Action, Refusal, RoleRequest};
use crate::{Assignment, Reason, Role};

/// `Ok(None)` means that nothing needs to change.
type Outcome = Result<Option<Entry>, (Reason, String)>;

/// How a switchover gets the old writer out of the way.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Handover {
    /// The old writer finishes its work, and stops taking writes.
    Drain,
    /// The old writer is cut off as in a failover, because its commits do not end. MySQL and
    /// MariaDB cannot become read-only during a commit.
    CutOff,
}

/// Whether the executor carries out `request`. In a domain without a writer, a server that is
/// already writable is opened by the rules of unmanaged domains.
pub fn takes(situation: &Situation<'_>, request: &RoleRequest) -> bool {
    let is_managed = situation.state.is_managed(situation.domain);
    match request {
        RoleRequest::Abort => is_managed,
        RoleRequest::Switchover { server } | RoleRequest::Promote { server, .. } => {
            is_managed
                || situation.domain.is_managed()
                    && situation.answer(server).is_some_and(|own| !own.is_writable)
        }
        _ => false,
    }
}

/// The entry that begins a request which the executor [`takes`]; `None` if nothing needs to change.
pub fn request(situation: &Situation<'_>, request: &RoleRequest) -> Result<Option<Entry>, Refusal> {
    let id = situation.domain.id;
    let (goal, outcome) = match request {
        RoleRequest::Switchover { server } => (
            Some(server),
            switch_over(situation, server, handover(situation)),
        ),
        RoleRequest::Promote {
            server,
            force: false,
        } => (Some(server), promote(situation, server)),
        RoleRequest::Promote {
            server,
            force: true,
        } => (Some(server), force(situation, server)),
        _ => (None, abort(situation)),
    };
    let mut entry = outcome.map_err(|(reason, why)| Refusal {
        reason,
        text: match goal {
            Some(server) => format!("{server} cannot become the primary in {id}: {why}"),
            None => format!("the promotion in {id} cannot be aborted: {why}"),
        },
    })?;
    if let Some(entry) = &mut entry {
        entry.promotion.by_operator = entry.promotion.step.is_some();
    }
    Ok(entry)
}

fn is_open(situation: &Situation<'_>, server: &ServerAddress) -> bool {
    situation.state.writers().any(|writer| writer == server)
}

/// Refuses a server that not even `FORCE` makes the writer.
fn check_target(situation: &Situation<'_>, server: &ServerAddress) -> Result<(), (Reason, String)> {
    if let Some(objection) = situation.objection(server) {
        return Err((Reason::Configured, format!("it {objection}")));
    }
    match situation.inspection(server) {
        Ok(_) if situation.is(server, |one| one.is_healthy) => Ok(()),
        Ok(_) => Err((Reason::Down, "no majority of the nodes reaches it".into())),
        Err(error) => Err((
            Reason::Down,
            format!("it does not answer the failover user: {error}"),
        )),
    }
}

/// Refuses a promotion that could lose an acknowledged write.
fn check_proof(situation: &Situation<'_>, server: &ServerAddress) -> Result<(), (Reason, String)> {
    check_target(situation, server)?;
    if let Some(defect) = situation.answer(server).and_then(super::Inspection::defect) {
        let why = format!("{}. To do: {}", defect.problem, defect.remedy);
        return Err((Reason::Configured, why));
    }
    let flaw = situation.answer(server).and_then(choice::flaw);
    let why = match (choice::witnesses(situation), flaw) {
        (Err(Hindrance::Refused(_, why)), _) => why,
        (_, Some(flaw)) => format!("it {flaw}"),
        _ if situation.promotion().ackers.contains(server) => return Ok(()),
        _ if zones::is_reserve(situation, server) => return Ok(()),
        _ => "it is no synchronous replica".into(),
    };
    Err((
        Reason::StaleData,
        format!("{why}. PROMOTE … FORCE {}", choice::loss(situation, server)),
    ))
}

/// The handover for `SWITCHOVER`. A writer that is cut off may need a rebuild, so a writer that is
/// known to be stalled only by a lock is drained.
fn handover(situation: &Situation<'_>) -> Handover {
    let is_hung = |writer: &ServerAddress| {
        let may_hang = situation
            .answer(writer)
            .is_none_or(|own| storage::may_hold_commits(situation, own));
        situation.is(writer, |seen| seen.is_hung) || is_stuck(situation, writer) && may_hang
    };
    if situation.state.writers().any(is_hung) {
        Handover::CutOff
    } else {
        Handover::Drain
    }
}

/// Whether the writer answers health checks, but no writes.
fn is_stuck(situation: &Situation<'_>, writer: &ServerAddress) -> bool {
    // One node reports a stall, even if only that node's writes wait for a lock.
    let commits = (situation.answer(writer)).is_some_and(|own| own.has_recent_commit);
    situation.sightings.get(writer).is_some_and(|seen| {
        let writes_fail = seen.is_full || seen.is_stalled;
        seen.is_healthy && (seen.is_hung || writes_fail && !commits)
    })
}

fn switch_over(situation: &Situation<'_>, server: &ServerAddress, handover: Handover) -> Outcome {
    let before = situation.promotion();
    if let Some(step) = before.step {
        return Err((
            Reason::Switchover,
            format!("a promotion is in step {step}; see SHOW FAILOVER STATUS"),
        ));
    }
    if is_open(situation, server) {
        return Ok(None);
    }
    let Some(old) = situation
        .state
        .writers()
        .find(|writer| handover == Handover::CutOff || is_well(situation, writer))
    else {
        return Err((
            Reason::WriterDown,
            "a switchover needs a primary that takes writes; use FAILOVER PROMOTE".into(),
        ));
    };
    check_proof(situation, server)?;
    // Only MySQL and MariaDB can turn the old writer into a synchronous replica, after a drain.
    let is_old_lost = situation.is_pgsql() || handover == Handover::CutOff;
    if is_old_lost
        && before.ackers.len() + zones::reserves(situation).len()
            < usize::from(situation.domain.policy.min_copies)
    {
        let why = "min_copies is 2, and no other standby could confirm its commits; add one, or set min_copies = 1";
        return Err((Reason::Configured, why.into()));
    }
    let lost = is_old_lost.then_some(old);
    if let Some(one) = fitness::fatal_obstacles(situation, server, lost).first() {
        let why = format!(
            "writes would stop. {}: {}. To do: {}",
            one.server, one.problem, one.remedy
        );
        return Err((Reason::Configured, why));
    }
    if handover == Handover::CutOff {
        return Ok(Some(Entry {
            roles: vec![(old.clone(), STUCK)],
            ..fail_over_to(situation, old, server)?
        }));
    }
    let promotion = Promotion {
        step: Some(Step::Drain),
        old_writer: Some(old.clone()),
        target: Some(server.clone()),
        ..before.clone()
    };
    let summary =
        format!("new writes wait, the work on {old} is drained, and {server} is promoted");
    Ok(Some(Entry {
        roles: vec![(
            old.clone(),
            Assignment::new(Role::Reader, Reason::Switchover),
        )],
        ..entry(Action::Drain, Reason::Switchover, summary, promotion)
    }))
}

fn is_well(situation: &Situation<'_>, writer: &ServerAddress) -> bool {
    situation.is(writer, |one| one.is_healthy)
        && situation.answer(writer).is_some_and(|own| own.is_writable)
}

/// Begins a switchover while the writer takes writes, and otherwise a failover to `server`.
fn promote(situation: &Situation<'_>, server: &ServerAddress) -> Outcome {
    let before = situation.promotion();
    let writer = situation.state.writers().next();
    // PostgreSQL needs no help from a stalled writer, so a stall alone does not cost it the drain.
    let can_drain = |writer| {
        situation.is_pgsql()
            && is_well(situation, writer)
            && !situation.is(writer, |seen| seen.is_hung)
            && situation
                .answer(writer)
                .is_some_and(|own| !own.fails_write_probe)
    };
    if writer.is_some_and(|old| old != server && is_stuck(situation, old) && !can_drain(old)) {
        return switch_over(situation, server, Handover::CutOff);
    }
    if writer.is_some_and(|writer| is_well(situation, writer)) {
        return switch_over(situation, server, Handover::Drain);
    }
    if writer == Some(server) {
        check_target(situation, server)?;
        return Ok(Some(steps::fail_over(
            situation,
            server,
            "is read-only, and an operator wants it opened again",
        )));
    }
    if before.step.is_some() && before.target.as_ref() == Some(server) {
        return Ok(take_over(situation));
    }
    if before.old_writer.as_ref() == Some(server) {
        return abort(situation);
    }
    check_proof(situation, server)?;
    let Some(old) = before.old_writer.as_ref().or(writer) else {
        return Err((
            Reason::WriterDown,
            "the domain has no primary; use FORCE".into(),
        ));
    };
    fail_over_to(situation, old, server).map(Some)
}

/// The entry for step `revoke` with the target that an operator has named.
fn fail_over_to(
    situation: &Situation<'_>,
    old: &ServerAddress,
    server: &ServerAddress,
) -> Result<Entry, (Reason, String)> {
    if let Some(acker) = choice::ahead_of(situation, server) {
        let why = format!(
            "{acker} has received more; promote that. PROMOTE … FORCE {}",
            choice::loss(situation, server)
        );
        return Err((Reason::StaleData, why));
    }
    let own = situation.answer(server);
    if let Some(missed) = own.and_then(|own| watermark::missed_by(situation, own)) {
        let why = format!(
            "it lacks {missed}, which a synchronous replica once had. PROMOTE … FORCE {}",
            choice::loss(situation, server)
        );
        return Err((Reason::StaleData, why));
    }
    let mut entry = steps::fail_over(situation, old, &format!("is replaced by {server}"));
    entry.reason = Reason::Operator;
    entry.promotion.target = Some(server.clone());
    entry.promotion.forced = false;
    Ok(entry)
}

/// Marks a running promotion as the operator's, so that it continues in a frozen domain.
fn take_over(situation: &Situation<'_>) -> Option<Entry> {
    let promotion = situation.promotion();
    let action = match promotion.step.filter(|_| !promotion.by_operator)? {
        Step::Drain => Action::Drain,
        Step::Revoke => Action::Revoke,
        Step::Promote => Action::Promote,
    };
    Some(entry(
        action,
        Reason::Operator,
        "an operator lets the promotion go on".into(),
        promotion.clone(),
    ))
}

fn force(situation: &Situation<'_>, server: &ServerAddress) -> Outcome {
    let before = situation.promotion();
    if is_open(situation, server) && is_well(situation, server) {
        return Ok(timelines::adoption(situation, server));
    }
    check_target(situation, server)?;
    let old_writer = before
        .old_writer
        .as_ref()
        .or_else(|| situation.state.writers().next());
    // The target of step `promote` may be a primary already.
    let begun = before
        .target
        .as_ref()
        .filter(|target| before.step == Some(Step::Promote) && *target != server);
    let role = |primary: &ServerAddress| {
        let is_well = situation.is(primary, |one| one.is_healthy);
        (primary.clone(), if is_well { SWITCHED_OVER } else { LOST })
    };
    let promotion = Promotion {
        step: Some(Step::Revoke),
        old_writer: old_writer.cloned(),
        target: Some(server.clone()),
        forced: true,
        ..before.clone()
    };
    let summary = format!(
        "{server} is promoted by FORCE, which {}",
        choice::loss(situation, server)
    );
    Ok(Some(Entry {
        roles: old_writer.into_iter().chain(begun).map(role).collect(),
        ..entry(Action::Revoke, Reason::Operator, summary, promotion)
    }))
}

fn abort(situation: &Situation<'_>) -> Outcome {
    let before = situation.promotion();
    if before.step.is_none() {
        return Ok(None);
    }
    // After step `promote` has begun, the synchronous replicas belong to another primary, even if
    // FORCE has named a new target since. The domain is then unprotected.
    let has_begun = before.step == Some(Step::Promote) || before.forced && !before.protected;
    let is_past = has_begun && !before.goes_back();
    let Some(old) = before.old_writer.as_ref().filter(|_| !is_past) else {
        let why = match &before.target {
            Some(target) if situation.is(target, |seen| seen.is_down) => format!(
                "the target {target} is down, and may be a primary already; bring it back, or see SHOW FAILOVER STATUS for its replacement"
            ),
            _ => "another server may be a primary already; PROMOTE … FORCE names the one to use"
                .into(),
        };
        return Err((Reason::Promoted, why));
    };
    // A target that was lost in step `promote` has become the old writer (`succession`), so the way
    // back does not always lead to the server that the operator has in mind.
    if !situation.is(old, Sighting::serves) {
        let state = if situation.is(old, |seen| seen.is_down) {
            "is down"
        } else {
            "does not serve a majority of the nodes"
        };
        let why = format!(
            "that would go back to {old}, which {state}, and which was the last primary or the last target; bring it back, or see SHOW FAILOVER STATUS for what the promotion waits for"
        );
        return Err((Reason::Down, why));
    }
    if (situation.answer(old)).is_some_and(|own| !watermark::is_on_old_writer(situation, own)) {
        let why = format!(
            "{old} lacks writes that a synchronous replica once had. PROMOTE … FORCE {}",
            choice::loss(situation, old)
        );
        return Err((Reason::StaleData, why));
    }
    if before.goes_back() {
        return Ok(take_over(situation));
    }
    let why = "an operator has aborted the promotion";
    Ok(Some(steps::go_back(situation, old, why, false)))
}
