//! The pipelining step of EXPLAIN RULES: whether a read may share a connection with other reads.

use quorumsql_config::{Pipelining, Protocol, ProtocolConfig, UserSharing};
use quorumsql_servers::pool::pipelining::is_lone_read;
use quorumsql_wire::sql::{FoundRows, StatementFacts};

use super::{ExplainStep, NewSession};
use crate::pipeline::Run;

/// The step for a read of a table.
pub(super) fn step(
    side: &ProtocolConfig,
    session: &NewSession<'_>,
    facts: &StatementFacts,
    run: &Run,
) -> ExplainStep {
    let protocol = session.query.protocol;
    let why_not = match run.pipelining(&side.variables) {
        Err(obstacle) => obstacle.to_string(),
        Ok(Pipelining::Off) => "the variable pipeline_reads is false".into(),
        Ok(_) if !is_lone_read(facts) => {
            "it is not one plain read of a table, with built-in functions only".into()
        }
        Ok(_) if protocol == Protocol::Mysql && facts.found_rows != FoundRows::Returned => {
            "FOUND_ROWS() may differ from the number of its rows".into()
        }
        Ok(_) if (session.user).is_some_and(|user| user.sharing != UserSharing::Verified) => {
            "the user's attribute sharing".into()
        }
        Ok(_) => {
            let detail = "outside a transaction, if it is short, has few rows and reaches no stored \
                code with effects";
            let effect = "it shares a connection with other reads while they would otherwise wait";
            return ExplainStep::new("pipeline", "eligible", detail, effect);
        }
    };
    ExplainStep::new(
        "pipeline",
        "skipped",
        why_not,
        "it has a connection to itself",
    )
}
