//! Decides when a writer counts as lost, so that a failover begins.
//!
//! The guarantee against lost writes does not depend on these rules, because step `revoke` is safe
//! against a live writer. The rules only weigh a needless failover against a longer wait.

use std::time::Duration;

use quorumsql_types::ServerAddress;

use super::diagnosis::{Upstream, diagnose};
use super::memory::Topic;
use super::{Memory, Sighting, Sightings, Situation, choice, upkeep, zones};
use crate::{Domain, DomainState};

/// How long the executor's own writes must fail. A statement that has filled the disk with
/// temporary files frees the space when it fails.
const TIME_TO_FREE: Duration = Duration::from_secs(2);

/// Why a writer is replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Loss {
    Down,
    /// The writer has been starting or shutting down for the grace time.
    Unavailable,
    /// MySQL or MariaDB is read-only after a restart.
    Restarted,
    /// Only a minority of the nodes reaches the writer, and no synchronous replica does.
    CutOff,
    /// The executor's own write finds no room.
    Full,
    /// The writer shows that it flushes nothing; see `storage`.
    Hung,
}

impl Loss {
    /// The loss as a clause about the writer.
    pub(super) fn clause(self) -> &'static str {
        match self {
            Self::Down => "is down",
            Self::Unavailable => "has been starting or shutting down for the grace time",
            Self::Restarted => "has restarted read-only",
            Self::CutOff => "is reached by no synchronous replica, and by a minority of the nodes",
            Self::Full => "has a full disk",
            Self::Hung => "has storage that hangs, and does not flush its log",
        }
    }
}

/// The reason to replace `writer` now, if there is one.
pub(super) fn of(
    situation: &Situation<'_>,
    memory: &mut Memory,
    writer: &ServerAddress,
) -> Option<Loss> {
    let seen = situation.sightings.get(writer)?;
    let now = situation.now;
    let protected = situation.promotion().protected;
    let absence = (!seen.serves()).then(|| memory.note(writer, Topic::Absent, now));
    let has_grace = absence.is_some_and(|absence| absence < situation.grace);
    if seen.is_down {
        return (!seen.has_announced || !has_grace).then_some(Loss::Down);
    }
    let own = situation.answer(writer);
    if own.is_some_and(|own| own.has_restarted && (protected || own.is_prepared())) {
        // The writer is taken back only if the nodes reach it too, which takes them a moment.
        let is_awaited = !seen.serves() && memory.note(writer, Topic::Back, now) < situation.grace;
        return (!is_awaited).then_some(Loss::Restarted);
    }
    if !protected {
        None
    } else if seen.is_starting {
        (!has_grace).then_some(Loss::Unavailable)
    } else if is_cut_off(situation, memory, writer, seen) {
        Some(Loss::CutOff)
    } else {
        storage_fault(situation, memory, writer).filter(|_| has_successor(situation))
    }
}

/// Whether neither the budget of failovers nor a downtime keeps `writer` from being replaced.
pub(super) fn is_failover_allowed(situation: &Situation<'_>, writer: &ServerAddress) -> bool {
    !situation.state.blocked && !situation.state.downtimes.contains(writer)
}

/// Whether the executor tries a write of its own on `server`, to check the nodes' report of a full
/// disk. A server that may not be replaced is left alone.
pub fn needs_write_probe(
    domain: &Domain,
    state: &DomainState,
    sightings: &Sightings,
    server: &ServerAddress,
) -> bool {
    let may_replace = domain.policy.active
        && !state.frozen
        && state.promotion.protected
        && !state.downtimes.contains(server);
    may_replace
        && state.writers().any(|writer| writer == server)
        && sightings.get(server).is_some_and(|seen| seen.is_full)
}

/// Whether a replica could take over, with the copies that `min_copies` demands. A writer with a
/// fault of its storage still serves reads, so it stays otherwise.
pub(super) fn has_successor(situation: &Situation<'_>) -> bool {
    let Ok(mut ackers) = choice::witnesses(situation) else {
        return false;
    };
    ackers.retain(|(acker, own)| {
        // A replica with a defect cannot take over, but confirms the commits of another.
        (choice::flaw(own).is_none() || own.defect().is_some())
            && situation.objection(acker).is_none()
            && diagnose(situation, acker, Upstream::NextWriter).is_none()
    });
    let fit = [ackers, zones::reserves(situation)].concat();
    fit.len() >= usize::from(situation.domain.policy.min_copies)
        && fit.iter().any(|(_, own)| choice::flaw(own).is_none())
}

/// Whether the writer is cut off from most nodes and from its synchronous replicas. A replica
/// notices a silent source only after a minute, so waiting commits count as evidence too.
fn is_cut_off(
    situation: &Situation<'_>,
    memory: &mut Memory,
    writer: &ServerAddress,
    seen: &Sighting,
) -> bool {
    let is_left = |acker| (situation.answer(acker)).is_some_and(|own| !own.receives_from(writer));
    let is_stalled = |own| upkeep::is_stalled(own, writer, memory);
    let is_unconfirmed = situation.promotion().ackers.iter().all(is_left)
        || situation.answer(writer).is_some_and(is_stalled);
    let has_lasted = !seen.is_healthy
        && is_unconfirmed
        && memory.note(writer, Topic::CutOff, situation.now) >= situation.timeout;
    seen.is_contested && (has_lasted || seen.lacks_acks)
}

/// The fault of the writer's storage that has kept every commit from ending for long enough.
fn storage_fault(
    situation: &Situation<'_>,
    memory: &mut Memory,
    writer: &ServerAddress,
) -> Option<Loss> {
    let is_full = situation
        .answer(writer)
        .is_some_and(|own| own.fails_write_probe);
    if is_full && memory.note(writer, Topic::Full, situation.now) >= TIME_TO_FREE {
        return Some(Loss::Full);
    }
    memory
        .flushes
        .is_overdue(situation, writer)
        .then_some(Loss::Hung)
}
