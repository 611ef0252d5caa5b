//! Reports the fitness of each replica that could be promoted. Any of them may be the only one that
//! receives the last commit, so one fit replica is not enough.

use std::collections::BTreeSet;

use quorumsql_types::ServerAddress;

use super::{Cause, Effect, Problem};
use crate::promotion::{Harm, Inspection, LackKind, Obstacle, Situation, fitness};

/// The most items of `unverified`.
const MAX_UNVERIFIED: usize = 30;

pub(super) fn candidates<'a>(
    situation: &Situation<'a>,
) -> impl Iterator<Item = (&'a ServerAddress, &'a Inspection)> {
    (situation.answers())
        .filter(|(server, own)| !own.is_writable && situation.objection(server).is_none())
}

/// The replicas that neither confirm nor receive.
fn detached<'a>(
    situation: &Situation<'a>,
    writer: &ServerAddress,
) -> impl Iterator<Item = &'a ServerAddress> {
    let ackers = &situation.promotion().ackers;
    candidates(situation)
        .filter(move |(server, own)| !ackers.contains(server) && !own.receives_from(writer))
        .map(|(server, _)| server)
}

/// Returns a problem for each obstacle of each candidate.
pub(super) fn problems(situation: &Situation<'_>, writer: &ServerAddress) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (candidate, _) in candidates(situation) {
        let fatal = fitness::fatal_obstacles(situation, candidate, Some(writer));
        for one in fitness::obstacles(situation, candidate) {
            let cause = match one.cause {
                Harm::LocksOut => Cause::Login,
                Harm::Strands(_) | Harm::Endangers(_) => Cause::Follower,
                Harm::CannotRun => Cause::Libraries,
                Harm::Differs => Cause::Defaults,
            };
            let effect = if fatal.contains(&one) {
                Effect::Refused
            } else {
                Effect::Degraded
            };
            problems.push(Problem::new(
                &one.server,
                cause,
                effect,
                &one.problem,
                &one.remedy,
            ));
        }
    }
    problems
}

/// Returns a problem for each replica whose replication from `writer` could stop.
pub(super) fn mismatches(situation: &Situation<'_>, writer: &ServerAddress) -> Vec<Problem> {
    let problem = |one: &Obstacle| {
        Problem::new(
            &one.server,
            Cause::Follower,
            Effect::Degraded,
            &one.problem,
            &one.remedy,
        )
    };
    let obstacles = fitness::obstacles(situation, writer).into_iter();
    let endangering = obstacles.filter(|one| matches!(one.cause, Harm::Endangers(_)));
    endangering.map(problem).collect()
}

/// The reminder of the writer's unlogged tables, which a database in good order may have.
pub(super) fn unlogged((writer, own): (&ServerAddress, &Inspection)) -> Option<Problem> {
    let tables = &own.fitness.unlogged_tables;
    let problem = format!(
        "its unlogged tables are empty after a failover or switchover, such as {}",
        tables.join(", ")
    );
    let remedy = "if their rows matter, run ALTER TABLE … SET LOGGED";
    (!tables.is_empty())
        .then(|| Problem::new(writer, Cause::Unlogged, Effect::Degraded, problem, remedy))
}

/// The checks that have no result.
pub(super) fn unverified(situation: &Situation<'_>, writer: &ServerAddress) -> Vec<String> {
    let silent = (situation.members())
        .filter(|server| situation.answer(server).is_none() && !situation.is_given_up(server))
        .filter(|server| !situation.domain.never_promotes(server))
        .map(|server| format!("{server} (it does not answer)"));
    let open = candidates(situation).flat_map(|(_, own)| own.fitness.unverified.iter().cloned());
    let idle =
        detached(situation, writer).map(|server| format!("{server} (it does not replicate)"));
    let hidden = situation.answers().flat_map(|(server, own)| {
        let lacks = own
            .lacks
            .iter()
            .filter(|lack| matches!(lack.kind, LackKind::Unverified | LackKind::Unanswered));
        lacks.map(move |lack| format!("{} of {server} ({})", lack.problem, lack.remedy))
    });
    let mut all = Vec::from_iter(
        silent
            .chain(idle)
            .chain(open)
            .chain(hidden)
            .collect::<BTreeSet<_>>(),
    );
    if all.len() > MAX_UNVERIFIED {
        let rest = all.split_off(MAX_UNVERIFIED);
        all.push(format!("and {} more", rest.len()));
    }
    all
}
