//! The watermark: the highest position of the primary's writes that a synchronous replica was seen
//! to have. No server with less becomes the writer without `FORCE`.
//!
//! A replica can lose what it has confirmed and show no trace of that, as when MariaDB drops a relay
//! log or a standby is restored. So the leader raises the watermark in every round, and the Raft log
//! gets it as [`Promotion::position`]: with the first entry of a failover, and by an entry of its
//! own whenever the watermark is at risk.

use quorumsql_types::ServerAddress;

use super::doubt::timelines;
use super::situation::entry;
use super::{Backlog, Entry, Inspection, Memory, Promotion, Situation, Step};
use crate::decide::Action;
use crate::{DomainState, Position, Reason};

/// The leader's memory of the watermark.
#[derive(Clone, Debug)]
pub(super) struct Watermark {
    primary: ServerAddress,
    position: Position,
    /// The last round has seen the same position.
    is_at_rest: bool,
}

/// The server whose writes the watermark is about. From step `promote` on, the logged position
/// stands alone, because `succession` relies on how that position was chosen.
fn primary<'a>(situation: &Situation<'a>) -> Option<&'a ServerAddress> {
    let promotion = situation.promotion();
    match promotion.step {
        None => situation.state.writers().next(),
        Some(Step::Drain | Step::Revoke) => promotion.old_writer.as_ref(),
        Some(Step::Promote) => None,
    }
}

fn open_primary<'a>(situation: &Situation<'a>) -> Option<&'a Inspection> {
    (situation.answer(primary(situation)?)).filter(|own| own.is_writable)
}

/// The synchronous replicas that answer, and whose positions belong to the domain's history.
fn ackers<'a>(situation: &Situation<'a>) -> impl Iterator<Item = &'a Inspection> {
    let logged = situation.state.highest_timeline;
    let has_branched = move |own: &Inspection| {
        logged != 0 && own.timeline().is_some_and(|timeline| timeline > logged)
    };
    (situation.promotion().ackers.iter())
        .filter_map(|acker| situation.answer(acker))
        .filter(move |own| !own.is_writable && !has_branched(own))
}

/// The watermark by the Raft log and the present inspections.
pub(super) fn current(situation: &Situation<'_>) -> Option<Position> {
    highest(situation, None)
}

fn highest(situation: &Situation<'_>, remembered: Option<Position>) -> Option<Position> {
    let primary = open_primary(situation);
    let shown = ackers(situation).filter_map(|acker| {
        // The WAL that a standby has received often ends in a torn record, which a standby that
        // has restarted no longer shows. The primary still has that WAL, so replay is enough.
        let position = if primary.is_some() && situation.is_pgsql() {
            acker.applied.clone()
        } else {
            acker.received_from_writers()
        };
        (primary.is_none_or(|own| own.history.includes(&position))).then_some(position)
    });
    let highest = (shown.chain(remembered))
        .chain(situation.promotion().position.clone())
        .filter(|position| position.progress() > 0)
        .max_by_key(Position::progress)?;
    // A standby that has this WAL, and has replayed all it can, proves the rest to be a torn record.
    let ends_torn = |standby: &&Inspection| {
        let has_wal = (standby.wal.as_ref()).is_some_and(|wal| wal.flushed >= highest.progress());
        has_wal && standby.backlog == Backlog::Applied && !standby.applied.contains(&highest)
    };
    let whole = (ackers(situation).find(ends_torn)).map(|standby| standby.applied.clone());
    Some(whole.unwrap_or(highest))
}

/// Raises the watermark in `memory`, and returns the state with the watermark as its position.
pub(super) fn observe(situation: &Situation<'_>, memory: &mut Memory) -> DomainState {
    let mut state = situation.state.clone();
    let before = memory.watermark.take();
    // An operator decides about a restored primary, whose positions begin another history.
    let Some(primary) = primary(situation).filter(|it| !timelines::needs_adoption(situation, it))
    else {
        return state;
    };
    // MySQL and MariaDB have no adoption: after `RESET MASTER`, the open writer's history counts.
    let is_of_history = |position: &Position| {
        situation.is_pgsql()
            || open_primary(situation).is_none_or(|own| own.history.includes(position))
    };
    let before = before.filter(|mark| mark.primary == *primary && is_of_history(&mark.position));
    let remembered = before.map(|mark| mark.position);
    if let Some(position) = highest(situation, remembered.clone()) {
        memory.watermark = Some(Watermark {
            primary: primary.clone(),
            is_at_rest: remembered.as_ref() == Some(&position),
            position: position.clone(),
        });
        state.promotion.position = Some(position);
    }
    state
}

/// The entry that logs a watermark which is at risk: no synchronous replica shows it as applied,
/// and the primary is lost or no replica gets on. `is_stalled` says that no replica confirms.
pub(super) fn note(situation: &Situation<'_>, memory: &Memory, is_stalled: bool) -> Option<Entry> {
    let promotion = situation.promotion();
    let mark = memory.watermark.as_ref()?;
    let is_applied =
        |position: &Position| ackers(situation).any(|acker| acker.history.includes(position));
    // Such a domain stays protected while its standbys are away, perhaps to return from a backup.
    let is_waiting_for_standbys =
        is_stalled && situation.is_pgsql() && situation.domain.policy.min_copies > 1;
    let is_due = match &promotion.position {
        Some(logged) if *logged == mark.position => false,
        // The logged position has turned out to end in a torn record.
        Some(logged) if logged.progress() > mark.position.progress() => true,
        // A replica that loses its backlog falls behind this position already. So a backlog that
        // keeps growing costs one entry.
        Some(logged) if !is_applied(logged) && ackers(situation).next().is_some() => false,
        Some(_) | None => is_waiting_for_standbys || !is_applied(&mark.position),
    };
    let is_in_danger = if situation.answer(&mark.primary).is_some() {
        let is_stopped = |acker: &ServerAddress| {
            let link = situation.answer(acker).and_then(|own| own.source.as_ref());
            link.is_some_and(|link| !link.is_running)
        };
        let is_halted = is_stalled || promotion.ackers.iter().all(is_stopped);
        promotion.step.is_none() && promotion.protected && is_halted
    } else {
        let is_lost = promotion.step.is_some() || situation.is(&mark.primary, |seen| seen.is_down);
        is_lost && mark.is_at_rest
    };
    if !is_due || !is_in_danger {
        return None;
    }
    let summary = format!(
        "a synchronous replica has had {} from {}; only FORCE promotes a server with less",
        mark.position, mark.primary
    );
    let promotion = Promotion {
        position: Some(mark.position.clone()),
        ..promotion.clone()
    };
    Some(entry(
        Action::NotePosition,
        Reason::Upkeep,
        summary,
        promotion,
    ))
}

/// The watermark, if `replica` has not received it.
pub(super) fn missed_by(situation: &Situation<'_>, replica: &Inspection) -> Option<Position> {
    current(situation).filter(|position| !replica.received_from_writers().contains(position))
}

/// Whether the old writer has the state's position. A leader that has never seen the old writer
/// may have taken a replica's errant transactions for writes, so these do not count.
pub(super) fn is_on_old_writer(situation: &Situation<'_>, old: &Inspection) -> bool {
    let Some(position) = &situation.promotion().position else {
        return true;
    };
    match position.beyond(&old.history) {
        Some(lacked) => {
            (lacked.parts()).all(|part| ackers(situation).any(|acker| acker.has_made_any_of(&part)))
        }
        None => old.history.includes(position),
    }
}
