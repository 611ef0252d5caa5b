//! The plan for a session of a private listener, through which the AI worker reads its targets.
//!
//! Rules can refuse a statement or set its timeout, but cannot reroute, rewrite, mirror or cache
//! it. The statement runs in the target's hostgroup, exactly as the AI worker checked it.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::rules::RuleOutcome;
use quorumsql_config::{GuardMode, Protocol, RuntimeConfig};
use quorumsql_observe::statement::KnownStatement;

use super::route::{self, Route, RouteError, RouteInput};
use super::{Action, Context, Run, SessionFacts, firewall, rules, workload};
use crate::workload::Ticket;

/// Returns the action, and the `log` column of the matching rules.
#[cold]
pub(super) fn plan<S: SessionFacts>(
    context: &impl Context,
    config: &RuntimeConfig,
    session: &S,
    sql: &[u8],
    facts: &Rc<KnownStatement>,
) -> (Action<S::Local>, Option<bool>) {
    let protocol = session.protocol();
    // MySQL needs no such check: the session lacks the multi-statement capability, so the server
    // rejects multiple statements.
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
            ticket: (side.workload.as_ref()).and_then(|rows| Ticket::new(rows, class, facts)),
            timeout: of_rules.timeout,
            ..Run::plain(destination, class)
        }),
    }
}
