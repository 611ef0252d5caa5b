//! The plan for a session of a private listener. Rules can refuse its statements, but nothing can
//! move, change, copy or cache them: they run as the AI worker has checked them.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::rules::RuleOutcome;
use quorumsql_config::{GuardMode, Protocol, RuntimeConfig};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::consistency::ReadRoute;

use super::route::{self, Route, RouteError, RouteInput};
use super::{Action, Context, Run, SessionFacts, firewall, rules, workload};
use crate::workload::Ticket;

/// Returns `log` of the rules, too.
#[cold]
pub(super) fn plan<S: SessionFacts>(
    context: &impl Context,
    config: &RuntimeConfig,
    session: &S,
    sql: &[u8],
    facts: &Rc<KnownStatement>,
) -> (Action<S::Local>, Option<bool>) {
    let protocol = session.protocol();
    // MySQL's servers refuse them, because the session lacks the capability.
    if protocol == Protocol::Pgsql && facts.statements > 1 {
        let text = "an MCP target takes one statement at a time";
        return (Action::Refuse(RouteError::Rule(Arc::from(text))), None);
    }
    let of_rules = rules::apply(context, config.side(protocol), session, sql, facts);
    let log = of_rules.log();
    (decide(context, config, session, sql, facts, of_rules), log)
}

fn decide<S: SessionFacts>(
    context: &impl Context,
    config: &RuntimeConfig,
    session: &S,
    sql: &[u8],
    facts: &KnownStatement,
    of_rules: RuleOutcome,
) -> Action<S::Local> {
    if let Some(text) = of_rules.error_msg {
        return Action::Refuse(RouteError::Rule(text));
    }
    let no_rules = RuleOutcome {
        flag: of_rules.flag,
        ..RuleOutcome::default()
    };
    let side = config.side(session.protocol());
    if let Err(refusal) = firewall::apply(context, side, session, sql, facts, &no_rules) {
        return Action::Refuse(refusal);
    }

    if let Some(local) = session.answer_after_rules(sql, facts, &no_rules) {
        return Action::Local(local);
    }
    let input = RouteInput {
        guard: GuardMode::Off,
        ..session.route_input(config, facts, &no_rules)
    };
    let class = workload::class(session.workload_class(), facts, &no_rules);
    match route::route(&input) {
        Route::Answer(text) => Action::Answer(text),
        Route::Refuse(refusal) => Action::Refuse(refusal),
        Route::Server(destination) => Action::Run(Run {
            destination,
            read: ReadRoute::default(),
            class,
            ticket: (side.workload.as_ref()).and_then(|rows| Ticket::new(rows, class, facts)),
            mirror: None,
            multiplex: None,
            timeout: of_rules.timeout,
            actions: None,
            cache: None,
        }),
    }
}
