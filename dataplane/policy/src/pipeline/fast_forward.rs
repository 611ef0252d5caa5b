//! The plan for a session of a `fast_forward` user, which bypasses rules, hints, the firewall,
//! workload limits and the query cache.

use quorumsql_config::rules::RuleOutcome;
use quorumsql_observe::statement::KnownStatement;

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
    let class = session.workload_class().unwrap_or(facts.workload);
    Action::Run(Run::plain(destination, class))
}
