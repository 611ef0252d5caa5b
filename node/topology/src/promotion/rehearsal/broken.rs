//! Reports broken replicas. The choice of a target takes every replica whose position fits, but a
//! position does not show that the replica could confirm the next writer's commits.

use quorumsql_types::ServerAddress;

use super::{Cause, Effect, Problem, candidates};
use crate::promotion::diagnosis::Tracker;
use crate::promotion::{ReplicaFault, Situation, zones};

const IS_NEEDED: &str = "a failover needs it to confirm the next primary's commits";

/// Adds a problem for each broken replica, or raises the effect of the problem that the replica has
/// in `problems` for the same reason.
pub(super) fn add(
    situation: &Situation<'_>,
    faults: &Tracker,
    writer: &ServerAddress,
    problems: &mut Vec<Problem>,
) {
    let promotion = situation.promotion();
    let reserves = zones::reserves(situation).into_iter();
    let working_reserves = reserves.filter(|(server, _)| !faults.is_broken(server));
    let copies = promotion.ackers.len() + working_reserves.count();
    let lacks_copies =
        promotion.protected && copies < usize::from(situation.domain.policy.min_copies);

    for (server, replica) in candidates::candidates(situation) {
        let is_acker = promotion.ackers.contains(server);
        let works = replica.receives_from(writer) && !faults.is_broken(server);
        // The rehearsed choice has judged the synchronous replicas.
        let is_needed = lacks_copies && !is_acker && !works;
        let tells_fault = |problem: &&mut Problem| {
            let is_about_fault = match problem.cause {
                Cause::Errant | Cause::Replay => true,
                Cause::Choice => is_acker,
                _ => false,
            };
            is_about_fault && problem.server.as_ref() == Some(server)
        };
        if let Some(problem) = problems.iter_mut().find(tells_fault) {
            if is_needed {
                problem.effect = Effect::Refused;
            }
        } else if is_needed {
            problems.push(refusal(server, faults));
        } else if let Some(diagnosis) = faults.confirmed(server)
            && diagnosis.fault != ReplicaFault::WasWritable
        {
            problems.push(Problem::new(
                server,
                Cause::Follower,
                Effect::Degraded,
                format!("it {}", diagnosis.problem),
                &diagnosis.remedy,
            ));
        }
    }
}

fn refusal(server: &ServerAddress, faults: &Tracker) -> Problem {
    let (problem, remedy) = match faults.confirmed(server) {
        Some(diagnosis) => (diagnosis.problem.as_str(), diagnosis.remedy.as_str()),
        None => (
            "does not replicate",
            "wait while it catches up, or until the cluster has found the cause",
        ),
    };
    let problem = format!("it {problem}, and {IS_NEEDED}");
    Problem::new(server, Cause::Follower, Effect::Refused, problem, remedy)
}
