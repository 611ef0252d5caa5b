//! Keeps a managed domain protected, and replaces its writer. The executor supplies inspections and
//! time, does the resulting work, and calls again.
//!
//! **A write that was acknowledged is on every writer that is opened later without `FORCE`.**
//!
//! The argument follows. An acker is a synchronous replica that the Raft log lists.
//!
//! 1. While `protected` is set, the writer acknowledges only commits that a replica has confirmed.
//!    Without `protected`, no other server is promoted.
//! 2. Every replica that can confirm is in `ackers`: the Raft log changes first when an acker is
//!    added, and last when an acker is removed (`upkeep`).
//! 3. Another server is promoted only when all ackers are proven to receive nothing. The old writer
//!    can then acknowledge nothing, whoever still reaches it (`steps`).
//! 4. The ackers hold prefixes of one history, so the longest has every acknowledged write
//!    (`choice`). A replica's own transactions are no part of that history (`errant`).
//! 5. An acker must still have everything that it confirmed. MySQL and MariaDB can lose their relay
//!    log in a restart, which also clears the semi-sync flag. Other losses show against the
//!    `watermark`, and no step causes one (`relay_logs`).
//! 6. Points 2 and 4 can be broken from outside: a copy of an acker confirms in its place, or a
//!    restore begins another history. Each round looks for both, and ends the protection (`doubt`).
//!    Commits that a copy has confirmed since the last round remain at risk.
//!
//! `succession` extends the argument to a target that is lost before it is opened, and `zones` to
//! the loss of a zone. `testimony` has the argument for `strong` reads, and for
//! writes that wait for no replica.
//!
//! Only the Raft log survives a change of the leader, so each rule starts from the servers'
//! observed state.

mod alerts;
mod blockers;
mod bystanders;
mod choice;
mod defects;
mod diagnosis;
mod doubt;
mod errant;
mod exposure;
mod fitness;
mod inspection;
mod loss;
mod memory;
mod options;
pub mod password_file;
pub mod rebuild;
mod rehearsal;
mod relay_logs;
mod repeats;
mod request;
mod situation;
mod slots;
mod spares;
mod state;
mod statements;
mod steps;
mod storage;
mod succession;
mod testimony;
#[cfg(test)]
mod tests;
mod upkeep;
mod waits;
mod watermark;
mod work;
mod zones;

pub use self::blockers::{Blocker, Hold};
pub use self::bystanders::is_skipped;
pub use self::defects::{Collations, MISORDERED, SortOrder};
pub use self::diagnosis::{
    DIVERGED, Diagnoses, Diagnosis, ReplicaFault, Upstream, diagnose, explain_alerts,
};
pub use self::errant::mark_errant;
pub use self::exposure::{Exposure, FileTrial};
pub use self::fitness::{Fitness, Harm, Obstacle};
pub use self::loss::needs_write_probe;
pub use self::memory::Memory;
pub use self::rehearsal::{Cause, Effect, Leftover, Problem, Rehearsal, ZoneLoss};
pub use self::request::{request, takes};
pub use self::situation::{Sighting, Sightings, Situation, sightings};
pub use self::slots::{Slot, SlotChange, SlotKind, Slots, UsedSlot};
pub use self::spares::{lost_by_switchover, lost_failover};
pub use self::statements::{LongStatement, SLOW_DRAIN};
pub use self::storage::{Log, PendingFlush, advice_for_stall};
pub use self::testimony::{
    KnownMachines, ProofGap, SEMI_SYNC_TIMEOUT, Synchrony, TESTIMONY_TIME, Testimony, Witnesses,
    may_be_replaced,
};
use self::upkeep::Upkeep;
pub use self::waits::ReplayWait;
pub use self::{inspection::*, options::*, state::*, work::*};

/// Runs one round of the rules, and returns the executor's next work and the alerts.
pub fn next(situation: &Situation<'_>, memory: &mut Memory) -> Next {
    let domain = situation.domain;
    let state = situation.state;
    memory.begin(situation);
    memory.faults.update(situation);
    let mut alerts = alerts::of_members(situation, memory);
    let writer = state.writers().next().filter(|_| state.is_managed(domain));
    if let Some(writer) = writer {
        memory.flushes.observe(situation, writer);
        alerts.extend(memory.flushes.alert(situation, writer));
    } else if let Some(old) = &state.promotion.old_writer {
        memory.flushes.observe(situation, old);
    }
    alerts.extend(statements::alert(situation, memory));
    let doubt = doubt::find(situation, memory);
    // The steps compare with the watermark, and their entries log it.
    let raised = watermark::observe(situation, memory);
    let raised = &Situation {
        state: &raised,
        ..*situation
    };
    let mut is_weakened = false;
    let mut is_stalled = false;
    let (mut work, hindrance) = match (state.promotion.step, writer) {
        (Some(step), _) => steps::advance(raised, memory, step),
        (None, Some(writer)) => steps::begin(raised, memory, writer).unwrap_or_else(|| {
            let failures = alerts::failures(situation, memory);
            let troubles = alerts::troubles(situation, memory, writer);
            let own = situation.answer(writer).filter(|own| own.is_writable);
            let upkeep = own.map(|own| Upkeep::new(situation, memory, writer, own));
            alerts.extend(alerts::unprotected(
                situation,
                writer,
                upkeep.as_ref(),
                &(troubles + &failures),
            ));
            is_weakened =
                state.promotion.protected && upkeep.as_ref().and_then(Upkeep::weakness).is_some();
            is_stalled = upkeep.as_ref().is_some_and(Upkeep::is_stalled);
            (upkeep.and_then(|upkeep| upkeep.work()), None)
        }),
        (None, None) => (None, None),
    };
    alerts.extend(hindrance.and_then(|one| alerts::of_hindrance(raised, memory, one)));
    let mut rehearsal = rehearsal::rehearse(situation, memory);
    if let Some(doubt) = doubt {
        doubt.explain(&mut alerts, rehearsal.as_mut());
        if let Some(entry) = doubt.entry(situation) {
            (work, is_weakened) = (Some(entry.into()), state.promotion.step.is_none());
        }
    }
    let risks = rehearsal.iter().flat_map(|one| &one.problems);
    alerts.extend(alerts::at_risk(risks, &alerts, memory));
    alerts.extend(alerts::ineffective(situation, memory));
    alerts.sort();
    memory.earlier.clone_from(situation.inspections);
    // Not even a freeze may leave a domain marked as protected when it is not.
    let may_act = situation.is_automatic() || state.promotion.by_operator || is_weakened;
    let work = slots::amend(situation, memory, work.filter(|_| may_act));
    let note = || watermark::note(situation, memory, is_stalled);
    Next {
        work: work.or_else(|| {
            note()
                .or_else(|| defects::place_readers(situation))
                .map(Work::from)
        }),
        alerts,
        rehearsal,
        diagnoses: memory.faults.all_confirmed(),
    }
}
