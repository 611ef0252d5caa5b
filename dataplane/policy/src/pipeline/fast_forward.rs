//! The plan for a session of a `fast_forward` user: no rule, hint, class limit or cache has a say.

use quorumsql_config::rules::RuleOutcome;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::consistency::ReadRoute;

use super::route::Destination;
use super::{Action, Run, SessionFacts};

pub(super) fn plan<S: SessionFacts>(
    session: &S,
    sql: &[u8],
    facts: &KnownStatement,
    destination: Result<Destination, S::Local>,
) -> Action<S::Local> {
    let destination = match destination {
        Ok(destination) => destination,
        Err(local) => return Action::Local(local),
    };
    if let Some(local) = session.answer_after_rules(sql, facts, &RuleOutcome::default()) {
        return Action::Local(local);
    }
    Action::Run(Run {
        destination,
        read: ReadRoute::default(),
        class: session.workload_class().unwrap_or(facts.workload),
        ticket: None,
        mirror: None,
        multiplex: None,
        timeout: None,
        actions: None,
        cache: None,
    })
}
