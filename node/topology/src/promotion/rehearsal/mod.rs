//! Rehearses a failover on the latest inspections, without changing anything. An operator thus
//! learns, while the writer is alive, what would refuse or delay a failover, or be left behind.

mod backlog;
mod broken;
mod candidates;
mod errant;
mod refusals;
mod replay;
mod slots;
mod zones;

use std::cmp::Reverse;

use quorumsql_types::ServerAddress;

pub(super) use self::backlog::Backlogs;
pub use self::zones::ZoneLoss;
use super::{Inspection, Lack, LackKind, Memory, Situation};
use crate::words;

/// The result of a rehearsal.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rehearsal {
    /// The problems found, the worst first.
    pub problems: Vec<Problem>,
    /// Unlogged tables, and the servers' lacks of the kind [`LackKind::Reminder`]. Neither changes
    /// the result.
    pub reminders: Vec<Problem>,
    /// The things that could not be checked, which do not change the result.
    pub unverified: Vec<String>,
    /// `None` unless every server has a `segment`.
    pub zone_loss: Option<ZoneLoss>,
}

/// A finding of a rehearsal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The affected server; `None` for the whole domain.
    pub server: Option<ServerAddress>,
    /// The check that has found the problem.
    pub cause: Cause,
    /// The effect on a failover.
    pub effect: Effect,
    /// A clause about the server, such as "it has errant transactions".
    pub problem: String,
    /// The statement or action that fixes the problem.
    pub remedy: String,
}

words! {
    /// The effect of a problem on a failover, the mildest first.
    Effect {
        /// A new writer is opened, but something is left behind, such as a slot or a replica.
        Degraded = "degraded",
        /// Writes would wait longer than usual.
        Delayed = "delayed",
        /// No server would be promoted, or one that cannot take writes.
        Refused = "refused",
    }
}

words! {
    /// The kind of a problem.
    Cause {
        /// No target could be chosen.
        Choice = "choice",
        /// A freeze, a block, a downtime or `active = 0` keeps a failover from beginning.
        Suspended = "suspended",
        /// A server's [`Lack`], which `FAILOVER PREPARE` and `ctl doctor` also read directly.
        Requirement = "requirement",
        Errant = "errant",
        Backlog = "backlog",
        /// Replay is blocked or paused.
        Replay = "replay",
        Slot = "slot",
        /// A replica refuses the executor or a user.
        Login = "login",
        /// A server is broken, could not follow a promoted replica, or is older than the writer.
        Follower = "follower",
        /// A replica's defaults, such as collations, are not the writer's.
        Defaults = "defaults",
        /// The loss of the writer's zone would stop writes.
        Zone = "zone",
        /// A PostgreSQL collation has another version than its indexes were built with.
        Collation = "collation",
        /// A replica's host lacks a library or a locale that the database uses.
        Libraries = "libraries",
        /// The writer has unlogged tables.
        Unlogged = "unlogged",
    }
}

words! {
    /// What a switchover leaves behind only if `ACCEPT` names it.
    #[derive(serde::Deserialize)]
    Leftover {
        /// The rows of PostgreSQL's unlogged tables.
        Unlogged = "unlogged",
        /// The scheduled events of MySQL and MariaDB.
        Events = "events",
    }
}

impl Rehearsal {
    /// `ready`, or the worst effect.
    pub fn result(&self) -> &'static str {
        let worst = self.problems.iter().map(|problem| problem.effect).max();
        worst.map_or("ready", Effect::as_str)
    }

    /// The problems that the answer to a switchover names.
    pub fn left_behind(&self) -> impl Iterator<Item = &Problem> {
        let is_left = |problem: &&Problem| {
            problem.effect == Effect::Degraded && problem.cause != Cause::Zone
                || problem.cause == Cause::Follower
        };
        (self.reminders.iter()).chain(self.problems.iter().filter(is_left))
    }
}

impl Problem {
    /// Creates a problem of one server.
    pub(super) fn new(
        server: &ServerAddress,
        cause: Cause,
        effect: Effect,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            server: Some(server.clone()),
            cause,
            effect,
            problem: problem.into(),
            remedy: remedy.into(),
        }
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(server) = &self.server {
            write!(f, "{server}: ")?;
        }
        write!(f, "{}. To do: {}", self.problem, self.remedy)
    }
}

/// Rehearses the death of the writer. `None` during a promotion, and while the writer gives no
/// inspection or takes no writes.
pub(super) fn rehearse(situation: &Situation<'_>, memory: &mut Memory) -> Option<Rehearsal> {
    let state = situation.state;
    let is_open = state.is_managed(situation.domain) && state.promotion.step.is_none();
    let writer = state.writers().next().filter(|_| is_open)?;
    let own = situation.answer(writer).filter(|own| own.is_writable)?;

    let mut problems = errant::problems(situation, memory, (writer, own));
    refusals::add(situation, writer, own, &mut problems);
    problems.extend(candidates::mismatches(situation, writer));
    problems.extend(candidates::problems(situation, writer));
    problems.extend(replay::problems(situation, memory));
    broken::add(situation, &memory.faults, writer, &mut problems);
    problems.extend(backlog::problems(situation, memory));
    problems.extend(slots::problems(situation, memory, writer, own));
    problems.extend(super::defects::problems(situation));
    problems.extend(requirements(situation, Lack::is_unmet));
    let zone_loss = zones::rehearse(situation, &memory.faults, writer, own, &mut problems);
    problems.sort_by_key(|problem| Reverse(problem.effect));
    let mut reminders = requirements(situation, |lack| lack.kind == LackKind::Reminder);
    reminders.extend(candidates::unlogged((writer, own)));
    Some(Rehearsal {
        problems,
        zone_loss,
        unverified: candidates::unverified(situation, writer),
        reminders,
    })
}

/// The problems for the members' lacks that are `wanted`. If a lack would refuse a failover, the
/// rehearsed choice reports that separately.
fn requirements(situation: &Situation<'_>, wanted: fn(&Lack) -> bool) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (server, Inspection { lacks, .. }) in situation.answers() {
        if situation.state.downtimes.contains(server) {
            continue;
        }
        problems.extend(lacks.iter().filter(|lack| wanted(lack)).map(|lack| {
            let cause = Cause::Requirement;
            let effect = Effect::Degraded;
            Problem::new(
                server,
                cause,
                effect,
                &lack.problem,
                lack.remedy.with_place(),
            )
        }));
    }
    problems
}
