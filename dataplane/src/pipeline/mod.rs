//! The statement pipeline: what becomes of a statement, decided in one place for MySQL, PostgreSQL
//! and EXPLAIN RULES.
//!
//! ```text
//! plan(configuration, session, text):  scan ─► rules ─► hints ─► route ─► reader ─► cache ─► Plan
//! ```
//! Each step is a file here, and [`plan`] alone knows their order. It is synchronous, reads one
//! configuration and changes nothing in the session, which carries the plan out afterwards. A step
//! that is not configured costs a branch and no allocation.

pub(crate) mod cache;
pub(crate) mod hints;
mod private;
pub(crate) mod reader;
pub(crate) mod route;
pub(crate) mod rules;
pub(crate) mod scan;

use std::cell::RefMut;
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_wire::sql::{Encoding, ScanOptions};

use crate::cache::CachePolicy;
use crate::config::{Protocol, ProtocolConfig, ReadConsistency, ReplicationPair, RuntimeConfig};
use crate::consistency::{ReaderChoice, Refusals};
use crate::origin::Origin;
use crate::rules::{Multiplex, RuleActions, RuleInput, RuleOutcome};
use hints::HintResult;
use reader::{ReadRoute, ReaderFacts};
use route::{Destination, Route, RouteError, RouteInput};
use scan::{KnownStatement, StatementCache};

/// The text of a statement.
pub(crate) struct Text<'a> {
    pub(crate) sql: &'a [u8],
    /// Its scan, if it is a prepared statement: those are scanned once, when they are prepared.
    pub(crate) scanned: Option<Rc<KnownStatement>>,
}

/// What becomes of a statement.
pub(crate) struct Plan<L> {
    /// The scan of its text.
    pub(crate) facts: Rc<KnownStatement>,
    pub(crate) action: Action<L>,
}

/// What the session has to do.
pub(crate) enum Action<L> {
    /// Answer from the session's own state.
    Local(L),
    /// Answer OK with the `OK_msg` of a rule.
    Answer(Arc<str>),
    /// Answer with an error.
    Refuse(RouteError),
    /// Send the statement to a server.
    Run(Run),
}

/// Where and how a server runs a statement.
pub(crate) struct Run {
    pub(crate) destination: Destination,
    pub(crate) read: ReadRoute,
    /// `multiplex` of the rules.
    pub(crate) multiplex: Option<Multiplex>,
    /// `timeout` of the rules, in milliseconds.
    pub(crate) timeout: Option<u32>,
    /// How it uses the query cache, if it does.
    pub(crate) cache: Option<Box<CachePolicy>>,
    /// The other columns of the rules.
    pub(crate) actions: Option<Box<RuleActions>>,
}

/// What the steps ask about the session that sends a statement.
pub(crate) trait SessionFacts {
    /// An answer that the session gives from its own state.
    type Local;

    fn protocol(&self) -> Protocol;

    /// Adapts `options` to how the session quotes strings, and returns the encoding of `sql`.
    fn text_mode(&self, sql: &[u8], options: &mut ScanOptions) -> Encoding;

    /// The user, schema and addresses that rules match.
    fn origin(&self) -> &Arc<Origin>;

    /// Whether it has come through a private listener.
    fn is_private(&self) -> bool {
        false
    }

    /// The origin that the session will have, if the statement changes its schema.
    fn next_origin(&self, _facts: &KnownStatement) -> Option<Arc<Origin>> {
        None
    }

    /// An answer on which rules have no say. They count no hit.
    fn answer_before_rules(&self, _facts: &KnownStatement) -> Option<Self::Local> {
        None
    }

    /// An answer in place of a server's. A rule's own answer comes before it.
    fn answer_after_rules(
        &self,
        _sql: &[u8],
        _facts: &KnownStatement,
        _rules: &RuleOutcome,
    ) -> Option<Self::Local> {
        None
    }

    /// [`RouteInput::new`], with what the session's state changes of it.
    fn route_input<'a>(
        &self,
        config: &'a RuntimeConfig,
        facts: &KnownStatement,
        rules: &'a RuleOutcome,
    ) -> RouteInput<'a>;

    /// What decides whether a reader may answer. Asked only for statements that go to one.
    fn reader_facts(&self) -> ReaderFacts;
}

/// Where a plan is made: on a worker, which caches, counts and logs, or in EXPLAIN RULES, which
/// records each step.
pub(crate) trait Context {
    /// The scans of earlier texts.
    fn statements(&self, protocol: Protocol) -> RefMut<'_, StatementCache>;

    /// Runs a statement through the rules of `side`.
    fn evaluate(
        &self,
        protocol: Protocol,
        side: &ProtocolConfig,
        input: &RuleInput<'_>,
        facts: &KnownStatement,
    ) -> RuleOutcome;

    /// Observes what came of a statement's comment hints.
    fn on_hints(&self, side: &ProtocolConfig, user: &str, result: &HintResult<'_>);

    /// What readers have refused.
    fn refusals(&self, protocol: Protocol) -> &Refusals;

    /// Where a read of a session that last wrote at `wrote` sees what `level` demands.
    fn choose_reader(
        &self,
        protocol: Protocol,
        pair: ReplicationPair,
        level: ReadConsistency,
        wrote: u64,
    ) -> ReaderChoice;

    /// Observes what came of a `cache_ttl`.
    fn on_cache(&self, _decision: &cache::CacheDecision) {}

    /// Observes the route of a statement.
    fn on_route(
        &self,
        protocol: Protocol,
        side: &ProtocolConfig,
        input: &RouteInput<'_>,
        facts: &KnownStatement,
        route: &Route,
    );
}

/// Decides what becomes of a statement under `config`.
#[inline]
pub(crate) fn plan<S: SessionFacts>(
    context: &impl Context,
    config: &RuntimeConfig,
    session: &S,
    Text { sql, scanned }: Text<'_>,
) -> Plan<S::Local> {
    let protocol = session.protocol();
    let side = config.side(protocol);
    let facts = scanned.unwrap_or_else(|| {
        scan::scan(context, protocol, side, sql, |options| {
            session.text_mode(sql, options)
        })
    });
    if let Some(local) = session.answer_before_rules(&facts) {
        let action = Action::Local(local);
        return Plan { facts, action };
    }
    if session.is_private() {
        let action = private::plan(context, config, session, sql, &facts);
        return Plan { facts, action };
    }
    let mut rules = rules::apply(context, side, session, sql, &facts);
    hints::apply(context, side, session.origin(), &facts, &mut rules);
    if let Some(local) = session.answer_after_rules(sql, &facts, &rules)
        && !rules.is_answer()
    {
        let action = Action::Local(local);
        return Plan { facts, action };
    }
    let input = session.route_input(config, &facts, &rules);
    let mut route = route::route(&input);
    let read = match &mut route {
        Route::Server(to) => reader::apply(context, side, session, &input, &facts, to),
        _ => ReadRoute::default(),
    };
    context.on_route(protocol, side, &input, &facts, &route);
    let action = match route {
        Route::Answer(text) => Action::Answer(text),
        Route::Refuse(refusal) => Action::Refuse(refusal),
        Route::Server(destination) => Action::Run(Run {
            destination,
            read,
            cache: rules.actions.as_deref().and_then(|actions| {
                let decision = cache::apply(side, session, &input, &facts, (actions, read))?;
                context.on_cache(&decision);
                decision.ok().map(Box::new)
            }),
            multiplex: rules.multiplex,
            timeout: rules.timeout,
            actions: rules.actions,
        }),
    };
    Plan { facts, action }
}
