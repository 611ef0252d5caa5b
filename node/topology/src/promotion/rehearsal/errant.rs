//! Finds errant transactions, which a MySQL or MariaDB replica has and the writer lacks.

use quorumsql_types::ServerAddress;

use super::{Cause, Effect, Problem};
use crate::Position;
use crate::promotion::{Inspection, Memory, Situation};

/// The most characters of a GTID set in a problem.
const MAX_GTIDS: usize = 400;

const MYSQL_REMEDY: &str = "read them in its binary log. If they changed no data, as FLUSH does, \
    run for each on the writer: SET gtid_next = 'UUID:NUMBER'; BEGIN; COMMIT; \
    SET gtid_next = 'AUTOMATIC'. Otherwise rebuild the replica";

const MARIADB_REMEDY: &str = "read them in its binary log. If they changed no data, as FLUSH does, \
    run on the replica: RESET MASTER; START SLAVE SQL_THREAD. Otherwise rebuild the replica";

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
        // Only transactions from the previous round count, so that the writer has had a whole round
        // to show them.
        let earlier = memory.earlier.get(server)?.as_ref().ok()?;
        earlier.applied.beyond(&own.history)?;
        let gtids = replica.applied.beyond(&own.history)?;
        let remedy = match gtids {
            Position::GtidList(_) => MARIADB_REMEDY,
            _ => MYSQL_REMEDY,
        };
        let mut gtids = gtids.to_string();
        if let Some((end, _)) = gtids.char_indices().nth(MAX_GTIDS) {
            gtids.replace_range(end.., "…");
        }
        let problem = format!("it has errant transactions, which the writer lacks ({gtids})");
        // The next commit stops a MariaDB replica. It also forks two synchronous replicas if only
        // the other replica receives the commit.
        let ackers = &situation.promotion().ackers;
        let effect = if ackers.contains(server) && (ackers.len() > 1 || replica.origin.is_some()) {
            Effect::Refused
        } else {
            Effect::Degraded
        };
        Some(Problem::new(server, Cause::Errant, effect, problem, remedy))
    });
    errant.collect()
}
