//! The statement pipeline: what becomes of a statement, decided in one place for MySQL, PostgreSQL
//! and EXPLAIN RULES.
//!
//! ```text
//! plan(configuration, session, text):
//!     scan ─► rules ─► hints ─► rewrite ─► firewall ─► route ─► workload ─► reader ─► cache
//!          ─► mirror ─► Plan
//! ```
//! Each step is a file here, and [`plan`] alone knows their order. It is synchronous, reads one
//! configuration and changes nothing in the session, which carries the plan out afterwards. A step
//! that is not configured costs a branch and no allocation.

pub mod attempts;
pub(crate) mod cache;
mod fast_forward;
pub mod firewall;
pub mod hints;
pub mod mirror;
mod private;
pub mod reader;
pub mod rewrite;
pub mod route;
pub mod rules;
pub mod scan;
pub mod workload;

use std::cell::RefMut;
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::rules::{Multiplex, RuleActions, RuleInput, RuleOutcome};
use quorumsql_config::workload::Class;
use quorumsql_config::{
    HostgroupId, Protocol, ProtocolConfig, ReadConsistency, ReplicationPair, RuntimeConfig,
};
use quorumsql_observe::mirror::MirrorPlan;
use quorumsql_observe::statement::{KnownStatement, StatementCache};
use quorumsql_servers::consistency::ReadRoute;
use quorumsql_servers::consistency::{ReaderChoice, Refusals};
use quorumsql_wire::sql::{Encoding, ScanOptions};

use crate::cache::CachePolicy;
use crate::firewall::Verdict;
use crate::workload::Ticket;
use hints::HintResult;
use reader::ReaderFacts;
use route::{Destination, Route, RouteError, RouteInput};

/// The text of a statement.
pub struct Text<'a> {
    pub sql: &'a [u8],
    /// Its scan, if it is a prepared statement: those are scanned once, when they are prepared.
    pub scanned: Option<Rc<KnownStatement>>,
}

/// What becomes of a statement.
pub struct Plan<L> {
    /// The scan of the text that is sent.
    pub facts: Rc<KnownStatement>,
    pub action: Action<L>,
    /// That text, if it is not the one that was planned.
    pub rewritten: Option<Vec<u8>>,
    /// The flag at which the rules start for the session's next statement, if this one runs.
    pub next_flag: u32,
    /// `log` of the rules.
    pub log: Option<bool>,
}

/// What the session has to do.
pub enum Action<L> {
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
pub struct Run {
    pub destination: Destination,
    pub read: ReadRoute,
    pub class: Class,
    /// What it shows for admission, if it needs that.
    pub ticket: Option<Box<Ticket>>,
    /// Its copy for another hostgroup.
    pub mirror: Option<Rc<MirrorPlan>>,
    /// `multiplex` of the rules.
    pub multiplex: Option<Multiplex>,
    /// `timeout` of the rules, in milliseconds.
    pub timeout: Option<u32>,
    /// How it uses the query cache, if it does.
    pub cache: Option<Box<CachePolicy>>,
    /// The other columns of the rules.
    pub actions: Option<Box<RuleActions>>,
}

/// What the steps ask about the session that sends a statement.
pub trait SessionFacts {
    /// An answer that the session gives from its own state.
    type Local;

    fn protocol(&self) -> Protocol;

    /// Adapts `options` to how the session quotes strings, and returns the encoding of `sql`.
    fn text_mode(&self, sql: &[u8], options: &mut ScanOptions) -> Encoding;

    /// The user, schema and addresses that rules match.
    fn origin(&self) -> &Arc<Origin>;

    /// Whether no rule can move its statements: it has come through a private listener, or has
    /// [`Self::fast_forward`].
    fn is_private(&self) -> bool {
        false
    }

    /// For a `fast_forward` session: where the statement runs, or what it gets instead.
    fn fast_forward(&self, _config: &RuntimeConfig) -> Option<Result<Destination, Self::Local>> {
        None
    }

    /// The workload class of its user, if that has one. Asked after [`Self::route_input`].
    fn workload_class(&self) -> Option<Class>;

    /// The flag at which the rules start.
    fn flag(&self) -> u32 {
        0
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
pub trait Context {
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

    /// Observes the text that the rules have made of a statement, and its scan.
    fn on_rewrite(&self, _sql: &[u8], _facts: &KnownStatement) {}

    /// Observes what the firewall has found of a statement.
    fn on_firewall(&self, _protocol: Protocol, _origin: &Origin, _verdict: &Verdict<'_>) {}

    /// Whether a hostgroup has a server that takes work.
    fn has_server(&self, protocol: Protocol, hostgroup: HostgroupId) -> bool;

    /// Observes what came of a row of `workload_routes`.
    fn on_workload_route(
        &self,
        _row: quorumsql_config::workload::Route,
        _result: workload::RouteResult,
    ) {
    }

    /// What readers have refused.
    fn refusals(&self, protocol: Protocol) -> &Refusals;

    /// Where a read sees what the writer had committed at the time `since`.
    fn choose_reader(
        &self,
        protocol: Protocol,
        pair: ReplicationPair,
        level: ReadConsistency,
        since: u64,
    ) -> ReaderChoice;

    /// Whether the positions of `pair.reader`, a hostgroup outside the pairs, are followed.
    fn is_followed(&self, _protocol: Protocol, _pair: ReplicationPair) -> bool {
        true
    }

    /// Whether a server of `pair.reader` has what the writer had committed at the time `since`.
    fn has_caught_up(&self, _protocol: Protocol, _pair: ReplicationPair, _since: u64) -> bool {
        true
    }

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
pub fn plan<S: SessionFacts>(
    context: &impl Context,
    config: &RuntimeConfig,
    session: &S,
    Text { sql, scanned }: Text<'_>,
) -> Plan<S::Local> {
    let (protocol, is_prepared) = (session.protocol(), scanned.is_some());
    let side = config.side(protocol);
    let mut facts = scanned.unwrap_or_else(|| {
        scan::scan(context, protocol, side, sql, |options| {
            session.text_mode(sql, options)
        })
    });
    if let Some(local) = session.answer_before_rules(&facts) {
        return Plan::unruled(facts, Action::Local(local), session.flag());
    }
    if session.is_private() {
        if let Some(destination) = session.fast_forward(config) {
            let action = fast_forward::plan(session, sql, &facts, destination);
            return Plan::unruled(facts, action, 0);
        }
        let (action, log) = private::plan(context, config, session, sql, &facts);
        return Plan {
            log,
            ..Plan::unruled(facts, action, 0)
        };
    }
    let mut rules = rules::apply(context, side, session, sql, &facts);
    let next_flag = rules::follow_actions(&mut rules);
    let log = rules.log();
    let mut rewritten = None;
    if rules.rewritten.is_some()
        && let Some((text, sent)) = rewrite::apply(context, side, session, is_prepared, &mut rules)
    {
        if let Some(local) = session
            .answer_before_rules(&sent)
            .filter(|_| !rules.is_answer())
        {
            return Plan::unruled(sent, Action::Local(local), next_flag);
        }
        (rewritten, facts) = (Some(text), sent);
    }
    let sql = rewritten.as_deref().unwrap_or(sql);
    rules::follow_schema(side, session, sql, &facts, &mut rules);
    Plan {
        action: decide(context, config, session, sql, &facts, rules),
        facts,
        rewritten,
        next_flag,
        log,
    }
}

impl<L> Action<L> {
    /// Whether the firewall refuses the statement. It is not counted among the digests then, from
    /// which the whitelist is learned.
    pub fn is_blocked(&self) -> bool {
        matches!(self, Self::Refuse(RouteError::Firewall(_)))
    }
}

impl<L> Plan<L> {
    /// One in which rules route nothing.
    fn unruled(facts: Rc<KnownStatement>, action: Action<L>, next_flag: u32) -> Self {
        Self {
            facts,
            action,
            rewritten: None,
            next_flag,
            log: None,
        }
    }
}

/// The steps behind the rules. `sql` and `facts` are those of the text that is sent.
#[inline]
fn decide<S: SessionFacts>(
    context: &impl Context,
    config: &RuntimeConfig,
    session: &S,
    sql: &[u8],
    facts: &KnownStatement,
    rules: RuleOutcome,
) -> Action<S::Local> {
    let protocol = session.protocol();
    let side = config.side(protocol);
    if let Err(refusal) = firewall::apply(context, side, session, sql, facts, &rules) {
        return Action::Refuse(refusal);
    }
    if let Some(local) = session.answer_after_rules(sql, facts, &rules)
        && !rules.is_answer()
    {
        return Action::Local(local);
    }
    let input = session.route_input(config, facts, &rules);
    let mut route = route::route(&input);
    let class = workload::class(session.workload_class(), facts, &rules);
    let (read, ticket) = match (&mut route, &side.workload) {
        (Route::Server(to), None) => {
            let read = reader::apply(context, side, session, &input, facts, to);
            (read, None)
        }
        (route, Some(rows)) => workload::apply(
            context,
            (side, rows),
            session,
            &input,
            (facts, class),
            route,
        ),
        _ => Default::default(),
    };
    context.on_route(protocol, side, &input, facts, &route);
    match route {
        Route::Answer(text) => Action::Answer(text),
        Route::Refuse(refusal) => Action::Refuse(refusal),
        Route::Server(destination) => Action::Run(Run {
            destination,
            read,
            class,
            ticket,
            cache: rules.actions.as_deref().and_then(|actions| {
                let decision = cache::apply(side, session, &input, facts, (actions, read))?;
                context.on_cache(&decision);
                decision.ok().map(Box::new)
            }),
            mirror: rules.actions.as_ref().and_then(|_| {
                mirror::apply(
                    context,
                    side,
                    session,
                    (sql, facts),
                    &input,
                    destination.hostgroup,
                )
            }),
            multiplex: rules.multiplex,
            timeout: rules.timeout,
            actions: rules.actions,
        }),
    }
}
