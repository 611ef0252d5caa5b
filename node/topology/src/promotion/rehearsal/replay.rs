//! Finds synchronous replicas whose replay is paused or blocked.

use std::time::Duration;

use super::{Cause, Effect, Problem};
use crate::promotion::memory::Topic;
use crate::promotion::{Hold, Memory, Situation, blockers};

/// How long replay must be held up to count. Replay often waits briefly for a query.
const PATIENCE: Duration = Duration::from_secs(1);

pub(super) fn problems(situation: &Situation<'_>, memory: &mut Memory) -> Vec<Problem> {
    let problem = |acker| {
        let own = situation.answer(acker)?;
        let effect = match own.hold.as_ref()? {
            Hold::Paused => Effect::Refused,
            Hold::Blocked(_) => Effect::Delayed,
        };
        if memory.note(acker, Topic::Held, situation.now) < PATIENCE {
            return None;
        }
        let (problem, remedy) = blockers::obstacle(own, None).unwrap_or_else(|| {
            let problem = format!(
                "a session blocks replication, and a failover would end it after {} ms",
                situation.timeout.as_millis()
            );
            let remedy = "move long reports and backups to a replica with promotion_rule must_not";
            (problem, remedy.into())
        });
        Some(Problem::new(acker, Cause::Replay, effect, problem, remedy))
    };
    let ackers = situation.promotion().ackers.iter();
    ackers.filter_map(problem).collect()
}
