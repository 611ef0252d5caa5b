//! Finds errant transactions, which a MySQL or MariaDB replica has and the writer lacks.

use quorumsql_types::ServerAddress;

use super::{Cause, Effect, Problem};
use crate::promotion::{Inspection, Memory, Situation};

/// Returns a problem for each replica with errant transactions. `writer` was inspected after the
/// replicas.
pub(super) fn problems(
    situation: &Situation<'_>,
    memory: &Memory,
    (writer, own): (&ServerAddress, &Inspection),
) -> Vec<Problem> {
    // The alert `needs_rejoin` covers the extra commits of a former writer until it replicates.
    let replicas = situation.answers().filter(|(server, replica)| {
        !replica.is_writable
            && (!situation.is_former_writer(server) || replica.receives_from(writer))
            && !situation.is_given_up(server)
    });
    let errant = replicas.filter_map(|(server, replica)| {
        // Another server's transactions count only from the previous round, so that the writer has
        // had a whole round to show them.
        if replica.errant.is_none() {
            let earlier = memory.earlier.get(server)?.as_ref().ok()?;
            earlier.applied.beyond(&own.history)?;
        }
        replica.applied.beyond(&own.history)?;
        let diagnosis = memory.faults.current(server)?;
        let problem = format!("it {}", diagnosis.problem);
        let remedy = &diagnosis.remedy;
        // The rehearsed choice raises the effect if it refuses for this replica.
        Some(Problem::new(
            server,
            Cause::Errant,
            Effect::Degraded,
            problem,
            remedy,
        ))
    });
    errant.collect()
}
