//! Measures how long each synchronous replica takes to apply its backlog. A failover waits that
//! long.

use std::collections::BTreeMap;
use std::time::Instant;

use quorumsql_types::ServerAddress;

use super::{Cause, Effect, Problem};
use crate::Position;
use crate::promotion::{Backlog, Inspection, Memory, Situation, blockers};

/// The smallest WAL backlog that counts. A standby can hold the first part of a record for many
/// seconds, because the primary flushes whole pages.
const MIN_WAL_BYTES: u64 = 1 << 20;

/// The running measurement for each synchronous replica with a backlog.
pub(in crate::promotion) type Backlogs = BTreeMap<ServerAddress, Measurement>;

#[derive(Clone, Debug)]
pub(in crate::promotion) struct Measurement {
    /// The position that the replica had received at `began`.
    received: Position,
    began: Instant,
    /// The previous measurement exceeded the timeout.
    was_slow: bool,
}

/// Returns a problem for each synchronous replica that needs longer than the timeout.
pub(super) fn problems(situation: &Situation<'_>, memory: &mut Memory) -> Vec<Problem> {
    let mut before = std::mem::take(&mut memory.backlogs);
    let mut problems = Vec::new();
    let is_overdue = |one: &Measurement| situation.now - one.began > situation.timeout;
    for acker in &situation.promotion().ackers {
        let Some(own) = situation.answer(acker).filter(|own| has_backlog(own)) else {
            continue;
        };
        let measurement = match before.remove(acker) {
            Some(running) if !own.applied.contains(&running.received) => running,
            ended => Measurement {
                received: own.received.clone(),
                began: situation.now,
                was_slow: ended.as_ref().is_some_and(is_overdue),
            },
        };
        if measurement.was_slow || is_overdue(&measurement) {
            let problem = format!(
                "it has a backlog that takes over {} ms to apply, and a failover may wait for that",
                situation.timeout.as_millis()
            );
            let remedy = if situation.is_pgsql() {
                "take load off the standby, or give it faster storage"
            } else {
                "take load off the replica, end what holds up its SQL thread, or give it more parallel workers"
            };
            let remedy = match blockers::grant_to_see(situation, own) {
                Some(grant) => format!("{remedy}. If a session blocks it, {grant}"),
                None => remedy.into(),
            };
            let cause = Cause::Backlog;
            let effect = Effect::Delayed;
            problems.push(Problem::new(acker, cause, effect, problem, remedy));
        }
        memory.backlogs.insert(acker.clone(), measurement);
    }
    problems
}

fn has_backlog(replica: &Inspection) -> bool {
    replica.backlog == Backlog::Applying
        && match (&replica.received, &replica.applied) {
            (Position::Lsn(received), Position::Lsn(applied)) => {
                received.saturating_sub(*applied) >= MIN_WAL_BYTES
            }
            _ => true,
        }
}
