//! The pipelining step of EXPLAIN RULES: whether a read shares a connection with other reads.

use std::time::Duration;

use quorumsql_config::{Pipelining, Protocol, ProtocolConfig, UserSharing};
use quorumsql_servers::pool::pipelining::{Fitness, Offence, is_lone_read};
use quorumsql_wire::sql::{FoundRows, StatementFacts};

use super::{ExplainStep, NewSession};
use crate::pipeline::Run;

/// The step for a read of a table, whose digest has this `fitness` by its runs on this node.
pub(super) fn step(
    side: &ProtocolConfig,
    session: &NewSession<'_>,
    (facts, fitness): (&StatementFacts, Option<Fitness>),
    run: &Run,
) -> ExplainStep {
    let protocol = session.query.protocol;
    let why_not = match run.pipelining(&side.variables) {
        Err(obstacle) => Some(obstacle.to_string()),
        Ok(Pipelining::Off) => Some("the variable pipeline_reads is false".into()),
        Ok(_) if !is_lone_read(facts) => {
            Some("it is not one plain read of a table, with built-in functions only".into())
        }
        Ok(_) if protocol == Protocol::Mysql && facts.found_rows != FoundRows::Returned => {
            Some("FOUND_ROWS() may differ from the number of its rows".into())
        }
        Ok(_) if (session.user).is_some_and(|user| user.sharing != UserSharing::Verified) => {
            Some("the user's attribute sharing".into())
        }
        Ok(_) => why_not_by_runs(fitness),
    };
    match why_not {
        Some(why) => ExplainStep::new("pipeline", "skipped", why, "it has a connection to itself"),
        None => ExplainStep::new(
            "pipeline",
            "eligible",
            "its runs on this node are short, and have few rows",
            "outside transactions, it shares a connection with other reads while they would otherwise wait",
        ),
    }
}

fn why_not_by_runs(fitness: Option<Fitness>) -> Option<String> {
    let barred = |offence| format!("{offence}, which keeps its digest out for 10,000 runs");
    Some(match fitness {
        Some(Fitness::Short) => return None,
        None => "its digest has not had 16 short runs on this node; runs do not count in \
            transactions, in pinned sessions, or if they reach stored code with effects"
            .into(),
        Some(Fitness::Unsteady) => "not all of its last 16 runs have ended within 20 ms".into(),
        Some(Fitness::Slow(micros)) => {
            let time = Duration::from_micros(micros);
            format!("its fastest run has taken {time:.1?}, and the limit is 2 ms")
        }
        Some(Fitness::Barred(Offence::Answer)) => {
            barred("a run had over 100 rows or 64 KiB, a warning or an error")
        }
        Some(Fitness::Barred(Offence::Stall)) => barred("a run has stalled its pipeline"),
        Some(Fitness::Barred(Offence::Waits)) => barred("most of its runs wait, as for a disk"),
    })
}
