//! The steps of a promotion. Each step begins with a log entry, and a new leader repeats the stored
//! step.
//!
//! ```text
//! switchover ─► drain ─► revoke ─► promote ─► open
//! failover, FORCE ─────────┘ └─ going back ─┘
//! ```
//!
//! If the target is lost, `succession` leads from `promote` to `revoke` again.

use quorumsql_types::ServerAddress;

use super::choice::{self, Choice, Hindrance};
use super::doubt::timelines;
use super::loss::{self, Loss};
use super::memory::Topic;
use super::situation::{entry, names};
use super::upkeep::Upkeep;
use super::waits::Wait;
use super::{
    Backlog, Entry, Inspection, Memory, Operation, Promotion, SWITCHED_OVER, Sighting, Situation,
    Step, Work,
};
use super::{blockers, bystanders, relay_logs, statements, succession, testimony, watermark};
use crate::decide::Action;
use crate::{Assignment, Reason, Role};

/// The work of a round, and the obstacle that keeps the step from ending.
pub(super) type Progress = (Option<Work>, Option<Hindrance>);

/// The role of the old writer of a failover.
pub(super) const LOST: Assignment = Assignment {
    role: Role::Offline,
    reason: Reason::WriterDown,
    latched: true,
};

/// The role of a writer that is replaced although it answers, because no commit ends there.
pub(super) const STUCK: Assignment = Assignment {
    reason: Reason::RejectsQueries,
    ..LOST
};

fn commit(entry: Entry) -> Progress {
    (Some(entry.into()), None)
}

fn wait(server: &ServerAddress, why: Wait) -> Option<Hindrance> {
    Some(Hindrance::Waits(server.clone(), why))
}

/// Begins a failover if the writer is lost; `None` if the writer is not lost.
pub(super) fn begin(
    situation: &Situation<'_>,
    memory: &mut Memory,
    writer: &ServerAddress,
) -> Option<Progress> {
    let loss = loss::of(situation, memory, writer)?;
    let is_due = loss::is_failover_allowed(situation, writer);
    let (reason, role) = match loss {
        // A writer that answers still needs its upkeep.
        Loss::CutOff | Loss::Full | Loss::Hung if !is_due || !situation.is_automatic() => {
            return None;
        }
        Loss::Restarted if !is_due && !situation.state.blocked => return reopen(situation, writer),
        _ if !is_due => return Some((None, None)),
        // No replica could take over, and a writer that keeps its role can return without the
        // executor.
        Loss::Down if !situation.promotion().protected => {
            return Some((None, choice::witnesses(situation).err()));
        }
        Loss::Down | Loss::Unavailable | Loss::CutOff => (Reason::WriterDown, LOST),
        Loss::Restarted => (Reason::WriterReadOnly, LOST),
        Loss::Full | Loss::Hung => (STUCK.reason, STUCK),
    };
    Some(commit(Entry {
        reason,
        roles: vec![(writer.clone(), role)],
        counts_as_opening: true,
        ..fail_over(situation, writer, loss.clause())
    }))
}

/// Opens a writer again that has restarted in its downtime. Step `revoke` is left out, because it
/// could end with another writer. A downtime is the time for restores, so every acker must answer,
/// and in an unprotected domain every member.
fn reopen(situation: &Situation<'_>, writer: &ServerAddress) -> Option<Progress> {
    let own = situation.answer(writer)?;
    let promotion = situation.promotion();
    let others = (situation.members())
        .filter(|server| !promotion.protected && !situation.is_given_up(server));
    let is_covered =
        |server: &ServerAddress| (situation.answer(server)).is_some_and(|it| it.is_covered_by(own));
    let unproven = (promotion.ackers.iter().chain(others))
        .find(|server| *server != writer && !is_covered(server));
    if unproven.is_some() || !is_whole(situation, own) {
        let why = format!(
            "{writer} has restarted in maintenance mode (downtime), and may lack acknowledged writes; FAILOVER END DOWNTIME '{writer}' allows a failover"
        );
        return Some((None, Some(Hindrance::Refused(unproven.cloned(), why))));
    }
    let why = "it has restarted in maintenance mode (downtime), and has all that its synchronous replicas have";
    let mut entry = go_back(situation, writer, why, true);
    entry.promotion.old_writer = Some(writer.clone());
    entry.roles = vec![(writer.clone(), LOST)];
    Some((
        situation.is(writer, Sighting::serves).then(|| entry.into()),
        None,
    ))
}

/// The entry for step `revoke` without a target.
pub(super) fn fail_over(situation: &Situation<'_>, writer: &ServerAddress, what: &str) -> Entry {
    let promotion = Promotion {
        step: Some(Step::Revoke),
        old_writer: Some(writer.clone()),
        target: None,
        position: watermark::current(situation),
        ..situation.promotion().clone()
    };
    let summary =
        format!("the writer {writer} {what}; its synchronous replicas are cut off from it");
    Entry {
        roles: vec![(writer.clone(), LOST)],
        ..entry(Action::Revoke, Reason::WriterDown, summary, promotion)
    }
}

/// The entry for step `promote` with the old writer as the target. Until the old writer is `known`
/// to have every acknowledged write, the domain stays protected, so that another server can still
/// be promoted.
pub(super) fn go_back(
    situation: &Situation<'_>,
    old: &ServerAddress,
    why: &str,
    known: bool,
) -> Entry {
    let before = situation.promotion();
    let protected = before.protected && !known;
    let watermark = before.position.clone().filter(|_| protected);
    let promotion = Promotion {
        protected,
        step: Some(Step::Promote),
        target: Some(old.clone()),
        position: succession::position_for_going_back(situation).or(watermark),
        forced: false,
        ..before.clone()
    };
    entry(
        Action::Promote,
        Reason::WentBack,
        format!("going back to {old}: {why}"),
        promotion,
    )
}

/// Continues the stored step.
pub(super) fn advance(situation: &Situation<'_>, memory: &mut Memory, step: Step) -> Progress {
    let promotion = situation.promotion();
    let (work, hindrance) = match (step, &promotion.old_writer, &promotion.target) {
        (Step::Promote, _, Some(target)) => promote(situation, memory, target),
        (_, _, Some(target)) if promotion.forced => force(situation, memory, target),
        (Step::Drain, Some(old), Some(_)) => drain(situation, memory, old),
        (_, Some(old), Some(target)) if situation.state.roles.get(old) == Some(&SWITCHED_OVER) => {
            switch_over(situation, memory, old, target)
        }
        (_, old, _) => replace(situation, memory, old.as_ref()),
    };
    // Ending sessions would not help a promotion that is refused, or that advances anyway.
    let is_waiting = matches!(hindrance, Some(Hindrance::Waits(..)))
        && work.as_ref().is_none_or(|work| work.entry.is_none());
    let ending = blockers::end(situation, memory, memory.outage(situation.now));
    (ending.filter(|_| is_waiting).or(work), hindrance)
}

fn drain(situation: &Situation<'_>, memory: &mut Memory, old: &ServerAddress) -> Progress {
    let age = memory.age(situation.now);
    let limit = situation.domain.policy.drain;
    if let Some(end) = end_switchover(
        situation,
        memory,
        old,
        age > limit + situation.timeout,
        None,
    ) {
        return commit(end);
    }
    if let Some(work) = bystanders::cut_off(situation, memory, old) {
        return (Some(work), None);
    }
    statements::note_slow_drain(situation, memory, old);
    if !situation.is_drained && age < limit {
        return (None, None);
    }
    let promotion = Promotion {
        step: Some(Step::Revoke),
        ..situation.promotion().clone()
    };
    let summary = format!(
        "{old} takes no more writes; its synchronous replicas are cut off from it{}",
        statements::remark(memory)
    );
    let revoke = Entry {
        roles: vec![(old.clone(), SWITCHED_OVER)],
        ..entry(Action::Revoke, Reason::Switchover, summary, promotion)
    };
    let work = memory.in_turn([(old.clone(), Operation::StopWrites)], Some(revoke));
    (work, wait(old, Wait::StopWrites))
}

/// Turns a switchover into a failover if the old writer is down or has begun to hang, or abandons a
/// switchover that is refused or late.
fn end_switchover(
    situation: &Situation<'_>,
    memory: &Memory,
    old: &ServerAddress,
    is_late: bool,
    hindrance: Option<&Hindrance>,
) -> Option<Entry> {
    if situation.is(old, |one| one.is_down) {
        return Some(fail_over(situation, old, "went down in a switchover"));
    }
    if is_late
        && let Some(what) = hang(situation, memory, old)
        && loss::has_successor(situation)
    {
        return Some(cut_off_hung_writer(situation, old, what));
    }
    let own = situation.answer(old).filter(|own| !own.may_lack_commits)?;
    let missing = choice::witnesses(situation).err();
    let why = match (
        missing.as_ref().or(hindrance),
        memory.failures.values().next(),
    ) {
        (Some(Hindrance::Refused(_, text)), _) => text.clone(),
        _ if !is_late => return None,
        (_, Some(failure)) => failure.clone(),
        (Some(Hindrance::Waits(server, why)), None) => why.describe(situation, server),
        (None, None) => "the step took longer than failover-executor_timeout_ms".into(),
    };
    let why = why + &blockers::clauses(situation, memory);
    // PostgreSQL needs step `promote`, which checks the timeline and attaches the bystanders again.
    let has_changed_nothing =
        situation.promotion().step == Some(Step::Drain) && own.is_writable && !situation.is_pgsql();
    Some(if has_changed_nothing {
        stay(situation, old, &why)
    } else {
        go_back(situation, old, &why, true)
    })
}

/// A clause about the old writer of a switchover, if that writer shows that it cannot help.
fn hang(situation: &Situation<'_>, memory: &Memory, old: &ServerAddress) -> Option<&'static str> {
    if situation.answer(old).is_none() && memory.earlier.get(old).is_some_and(Result::is_err) {
        Some("has stopped answering the failover user in a switchover")
    } else {
        (memory.flushes.holds_up_switchover()).then(|| Loss::Hung.clause())
    }
}

/// The entry that continues a switchover without the old writer's help. The operator's target
/// stays, unless another synchronous replica has received more.
fn cut_off_hung_writer(situation: &Situation<'_>, old: &ServerAddress, what: &str) -> Entry {
    let mut entry = fail_over(situation, old, what);
    entry.reason = STUCK.reason;
    entry.roles = vec![(old.clone(), STUCK)];
    let target = situation.promotion().target.clone();
    entry.promotion.target = target.filter(|target| choice::ahead_of(situation, target).is_none());
    entry
}

/// The entry that opens the old writer again after a drain that has changed neither that writer nor
/// its synchronous replicas. The protection stays. Step `promote` would have to prove it anew with
/// a commit, which a writer whose commits hang cannot make.
fn stay(situation: &Situation<'_>, old: &ServerAddress, why: &str) -> Entry {
    let before = situation.promotion();
    let mut entry = open(situation, old, before.protected);
    entry.reason = Reason::WentBack;
    entry.summary = format!("going back to {old}: {why}");
    entry.roles = vec![(old.clone(), Assignment::new(Role::Writer, Reason::WentBack))];
    entry.promotion.position.clone_from(&before.position);
    entry
}

/// Runs step `revoke` of a switchover. The target is cut off last, once it has everything that the
/// other replicas have.
fn switch_over(
    situation: &Situation<'_>,
    memory: &Memory,
    old: &ServerAddress,
    target: &ServerAddress,
) -> Progress {
    let age = memory.age(situation.now);
    let hindrance = match choice::choose(situation, age > situation.timeout / 2) {
        Ok(choice) => return commit(begin_promote(situation, &choice)),
        Err(hindrance) => hindrance,
    };
    // The timeout doubles for replicas whose blocking sessions are being ended.
    let is_helped = !memory.ended.is_empty() || blockers::end(situation, memory, age).is_some();
    let is_late = age > situation.timeout * if is_helped { 2 } else { 1 };
    if let Some(end) = end_switchover(situation, memory, old, is_late, Some(&hindrance)) {
        return commit(end);
    }
    let last = || {
        let mut others = situation
            .promotion()
            .ackers
            .iter()
            .filter(|acker| *acker != target);
        let is_next = others.all(|acker| situation.answer(acker).is_some_and(|own| own.is_revoked))
            && !situation.answer(target)?.is_revoked;
        // The old writer was inspected last, so its position covers everything that the replicas
        // have received.
        let position = situation.answer(old).filter(|_| is_next)?.applied.clone();
        memory.in_turn(
            [Operation::Await(position), Operation::Revoke].map(|one| (target.clone(), one)),
            None,
        )
    };
    (
        revoke(situation, memory, Some(target)).or_else(last),
        Some(hindrance),
    )
}

/// Runs step `revoke` of a failover, which needs no cooperation from the old writer.
fn replace(situation: &Situation<'_>, memory: &Memory, old: Option<&ServerAddress>) -> Progress {
    let is_late = memory.age(situation.now) > situation.timeout;
    let choice = choice::choose(situation, is_late);
    let is_refused = matches!(choice, Err(Hindrance::Refused(..))) && is_late;
    let is_back = |old: &&ServerAddress| {
        situation.is(old, Sighting::serves)
            && (is_refused || situation.state.roles.get(*old) != Some(&STUCK))
            && !situation.is_given_up(old)
            && situation
                .answer(old)
                .is_some_and(|own| is_whole(situation, own))
    };
    if let Some(old) = old.filter(is_back) {
        return commit(go_back(
            situation,
            old,
            "it answers again, and has all that its synchronous replicas have",
            true,
        ));
    }
    match choice {
        Ok(choice) => commit(begin_promote(situation, &choice)),
        Err(hindrance) if situation.promotion().protected => {
            (revoke(situation, memory, None), Some(hindrance))
        }
        Err(hindrance) => (None, Some(hindrance)),
    }
}

/// Whether the old writer has every write that it acknowledged.
fn is_whole(situation: &Situation<'_>, old: &Inspection) -> bool {
    let mut ackers = situation
        .promotion()
        .ackers
        .iter()
        .filter_map(|acker| situation.answer(acker));
    !old.may_lack_commits
        && !timelines::is_unlogged(situation, old)
        && watermark::is_on_old_writer(situation, old)
        && ackers.all(|acker| !acker.is_writable && acker.is_covered_by(old))
}

/// Runs step `revoke` of `PROMOTE … FORCE`. The step waits up to the timeout for the replicas that
/// answer to be cut off.
fn force(situation: &Situation<'_>, memory: &Memory, target: &ServerAddress) -> Progress {
    let work = revoke(situation, memory, None);
    let Some(own) = situation.answer(target) else {
        return (work, wait(target, Wait::Answer));
    };
    if !own.is_writable && (!own.is_revoked || own.backlog == Backlog::Applying) {
        return (work, wait(target, Wait::Backlog));
    }
    // A standby that is cut off can follow the target only after its backlog.
    let replaying = situation
        .answers()
        .find(|(_, own)| situation.is_pgsql() && own.is_revoked && !own.is_settled());
    match receivers(situation)
        .next()
        .or(replaying.map(|(server, _)| server))
    {
        Some(server) if memory.age(situation.now) <= situation.timeout => {
            (work, wait(server, Wait::Revocation))
        }
        _ => {
            let mut choice = choice::of(situation, target, own);
            // LSNs do not tell who can follow a restored server. Upkeep adds those that stream.
            if timelines::is_unlogged(situation, own) && situation.is_automatic() {
                choice.ackers.clear();
            }
            commit(begin_promote(situation, &choice))
        }
    }
}

/// The replicas that answer and may still receive from the old writer.
fn receivers<'a>(situation: &Situation<'a>) -> impl Iterator<Item = &'a ServerAddress> {
    let promotion = situation.promotion();
    situation.inspections.keys().filter(move |server| {
        let is_ours = promotion.ackers.contains(server)
            || promotion.target.as_ref() == Some(server)
            || situation.exemption(server).is_none();
        is_ours
            && situation
                .answer(server)
                .is_some_and(|own| !own.is_writable && !own.is_revoked)
    })
}

fn revoke(situation: &Situation<'_>, memory: &Memory, but: Option<&ServerAddress>) -> Option<Work> {
    let operation = |server: &ServerAddress| {
        if !relay_logs::is_at_stake(situation, server) {
            return Some((server.clone(), Operation::Revoke));
        }
        // The thread may have been stopped by hand, or by a cause that has passed.
        let link = situation.answer(server)?.source.as_ref()?;
        (!link.is_running).then(|| (server.clone(), Operation::StartApplier))
    };
    let servers = receivers(situation).filter(|server| Some(*server) != but);
    memory.at_once(servers.filter_map(operation))
}

/// The entry for step `promote`. After this entry, the promotion cannot go back to the old writer.
fn begin_promote(situation: &Situation<'_>, choice: &Choice<'_>) -> Entry {
    let before = situation.promotion();
    let target = choice.target;
    let position = &choice.position;
    let (reason, proof) = if before.forced {
        (
            Reason::Operator,
            format!("FORCE {}", choice::loss(situation, target)),
        )
    } else {
        (Reason::Promoted, "it has every acknowledged write".into())
    };
    let ackers = if choice.ackers.is_empty() {
        "no synchronous replica".into()
    } else {
        names(&choice.ackers)
    };
    let promotion = Promotion {
        protected: false,
        ackers: choice.ackers.clone(),
        step: Some(Step::Promote),
        target: Some(target.clone()),
        position: Some(position.clone()),
        ..before.clone()
    };
    entry(
        Action::Promote,
        reason,
        format!("{target} is promoted at {position}, with {ackers}; {proof}"),
        promotion,
    )
}

fn promote(situation: &Situation<'_>, memory: &mut Memory, target: &ServerAddress) -> Progress {
    let promotion = situation.promotion();
    let Some(own) = situation.answer(target) else {
        let is_down = situation.is(target, |one| one.is_down);
        return match succession::replace(situation, target, "is down").filter(|_| is_down) {
            Some(entry) => commit(entry),
            None => (None, wait(target, Wait::Answer)),
        };
    };
    if situation.is_given_up(target) {
        return (None, wait(target, Wait::Release));
    }
    let has_lost = if promotion.goes_back() && !promotion.forced {
        own.may_lack_commits
            || timelines::is_unlogged(situation, own)
            || promotion.protected && !is_whole(situation, own)
    } else {
        // A MariaDB without a source has been a primary, and may have acknowledged writes since.
        let has_dropped = own.may_lack_commits && own.source.is_none() && !situation.is_pgsql();
        has_dropped && !promotion.forced
            || (promotion.position.as_ref()).is_some_and(|position| !own.history.includes(position))
    };
    if has_lost {
        let what = "may have lost commits in a restart";
        if let Some(entry) = succession::replace(situation, target, what) {
            return commit(entry);
        }
        let why = format!("{target} {what}");
        return (None, Some(Hindrance::Refused(Some(target.clone()), why)));
    }
    if promotion.protected {
        return commit(go_back(
            situation,
            target,
            "it has all that its synchronous replicas have",
            true,
        ));
    }
    if !own.is_writable || own.source.is_some() && !situation.is_pgsql() && !promotion.goes_back() {
        let is_required = !promotion.ackers.is_empty() || situation.domain.policy.min_copies > 1;
        let mut ackers = promotion.ackers.clone();
        if !situation.is_pgsql() {
            // MySQL may briefly replicate from these, and must not copy an errant transaction.
            let has_nothing_more = |replica: &Inspection| own.history.includes(&replica.applied);
            ackers.retain(|acker| situation.answer(acker).is_some_and(has_nothing_more));
        }
        let operation = Operation::Promote(is_required.then_some(ackers));
        let operations = [(target.clone(), operation)].into_iter();
        return (
            memory.at_once(operations.chain(early_attachments(situation, target, own))),
            wait(target, Wait::Writable),
        );
    }
    let is_late = memory.age(situation.now) > situation.timeout;
    let now = situation.now;
    let timeout = situation.timeout;
    // A synchronous replica whose blocking sessions are being ended will confirm soon.
    let is_hopeless = memory.note(target, Topic::Writable, now) > timeout
        && (memory.ended_at).is_none_or(|ended_at| now - ended_at > timeout)
        && blockers::end(situation, memory, timeout).is_none();
    // Going back waits too: the old writer may be a lost target, which no node has ever used.
    let testimony_ends = Some(testimony::end(now - memory.age(now)));
    let opening = |protected| Entry {
        testimony_ends,
        ..open(situation, target, protected)
    };
    let upkeep = Upkeep::new(situation, memory, target, own);
    let must_open = upkeep.must_open_first();
    let opens_anyway = must_open || is_hopeless || is_late && upkeep.can_commit_unprotected();
    // Without automatic decisions, nothing would attach the other replicas after the opening.
    let others = upkeep.attach_others().filter(|_| !situation.is_automatic());
    if others.is_some() {
        return (others, None);
    }
    let mut work = upkeep.work_before_opening().filter(|_| !must_open);
    match work.as_mut().map(|work| &mut work.entry) {
        Some(Some(entry)) if !is_hopeless => *entry = opening(true),
        _ if opens_anyway => return commit(opening(false)),
        _ => {}
    }
    (work, wait(target, Wait::Confirmation))
}

/// Attaches slow standbys to the target while the target is still being promoted. A revoked standby
/// with a slow archive streams from itself, and takes long to change its source.
fn early_attachments(
    situation: &Situation<'_>,
    target: &ServerAddress,
    own: &Inspection,
) -> Vec<(ServerAddress, Operation)> {
    let is_slow = |acker: &&ServerAddress| {
        (situation.answer(acker)).is_some_and(|replica| replica.link_to(acker).is_some())
    };
    let attach = Operation::Attach {
        source: target.clone(),
        confirms: true,
        within: Some(own.history.clone()),
    };
    let slow = situation.promotion().ackers.iter().filter(is_slow);
    slow.map(|acker| (acker.clone(), attach.clone())).collect()
}

fn open(situation: &Situation<'_>, target: &ServerAddress, protected: bool) -> Entry {
    let before = situation.promotion();
    let old_role = before
        .old_writer
        .as_ref()
        .and_then(|old| situation.state.roles.get(old));
    let reason = match old_role {
        _ if before.forced => Reason::Operator,
        _ if before.goes_back() => Reason::WentBack,
        Some(&SWITCHED_OVER) => Reason::Switchover,
        _ => Reason::Promoted,
    };
    let summary = if protected {
        format!(
            "{target} is the primary, protected by {}",
            names(&before.ackers)
        )
    } else {
        format!("{target} is the primary, unprotected")
    };
    let promotion = Promotion {
        protected,
        ackers: before.ackers.clone(),
        ..Promotion::default()
    };
    Entry {
        roles: vec![(target.clone(), Assignment::new(Role::Writer, reason))],
        timeline: situation.answer(target).and_then(Inspection::timeline),
        ..entry(Action::Open, reason, summary, promotion)
    }
}
