//! The statement pipeline: one function, [`plan`], decides how a statement is handled, for MySQL,
//! PostgreSQL and `EXPLAIN RULES`.
//!
//! Each step is a file in this directory. The steps run in this order:
//!
//! | Step | Job |
//! |---|---|
//! | [`scan`] | Reads the text once: digest, statement class, effects on session state. |
//! | [`rules`] | Evaluates the query rules, which give the hostgroup and other settings. |
//! | [`hints`] | Lets the statement's first comment set what rules can set. |
//! | [`rewrite`] | Scans the text that `replace_pattern` made. Later steps see only that text. |
//! | [`firewall`] | Looks the text up in the whitelist, by a digest that covers all of it. |
//! | [`route`] | Picks a rule's answer, the held connection, the hostgroup or its writer. |
//! | [`workload`] | Assigns a class, applies `workload_routes`, issues an admission ticket. |
//! | [`reader`] | Moves a read to the writer unless a reader would give the same answer. |
//! | `cache` | Decides whether the query cache may answer, and how fresh a result must be. |
//! | [`mirror`] | Plans a copy of the statement for another hostgroup. |
//!
//! `plan` is synchronous, reads one configuration snapshot and changes nothing in the session; the
//! session carries out the [`Plan`] afterwards. A step that is not configured costs a branch and no
//! allocation. Sessions of private listeners (`private.rs`) and of `fast_forward` users
//! (`fast_forward.rs`) get shorter plans. [`attempts`] gives a planned statement's delay and
//! retries.
//!
//! The steps query the session through [`SessionFacts`], and reach caches, counters and logs
//! through [`Context`]. To add a step, add a file here and call it from `plan` or `decide`.
//!
//! A statement keeps the snapshot that it was planned with until it is answered, even while it
//! waits for a connection. Server placement is not part of that snapshot: the pool reads it again
//! for each attempt.

pub mod attempts;
pub(crate) mod cache;
mod fast_forward;
pub mod firewall;
pub mod hints;
pub mod long;
pub mod masking;
pub mod mirror;
mod pipelining;
mod private;
pub mod reader;
pub mod rewrite;
pub mod route;
pub mod rules;
pub mod scan;
pub mod workload;

use std::cell::RefMut;
use std::num::NonZeroU32;
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::rules::{Multiplex, RuleActions, RuleInput, RuleOutcome};
use quorumsql_config::workload::Class;
use quorumsql_config::{
    HostgroupId, Protocol, ProtocolConfig, ReadConsistency, ReplicationPair, RuntimeConfig,
    Variables,
};
use quorumsql_observe::mirror::MirrorPlan;
use quorumsql_observe::statement::{KnownStatement, StatementCache};
use quorumsql_servers::consistency::{ReadRoute, ReaderChoice, Refusals, WriterProof};
use quorumsql_wire::sql::{Encoding, ScanOptions};

use crate::cache::CachePolicy;
use crate::firewall::Verdict;
use crate::workload::Ticket;
use hints::HintResult;
use reader::ReaderFacts;
use route::{Destination, Route, RouteError, RouteInput};

/// The statement to plan.
pub struct Text<'a> {
    /// The SQL text.
    pub sql: &'a [u8],
    /// The scan of a prepared statement, made when it was prepared. `None` for a text query.
    pub scanned: Option<Rc<KnownStatement>>,
}

/// The result of [`plan`]. `L` is the type of the answers that the session gives itself.
pub struct Plan<L> {
    /// The scan of the text that goes to the server, after any rewrite.
    pub facts: Rc<KnownStatement>,
    /// The session's next action.
    pub action: Action<L>,
    /// The text to send instead of the client's, if a rule rewrote the statement.
    pub rewritten: Option<Vec<u8>>,
    /// The `flagIN` at which the rules start for the session's next statement, if this one runs.
    pub next_flag: u32,
    /// The `log` column of the matching rules.
    pub log: Option<bool>,
}

/// The action that a session takes for a planned statement.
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
    /// The hostgroup or held connection that runs the statement.
    pub destination: Destination,
    /// The conditions under which a reader may answer.
    pub read: ReadRoute,
    /// The workload class.
    pub class: Class,
    /// The ticket for admission control. `None` if no limit, tenant or breaker applies.
    pub ticket: Option<Box<Ticket>>,
    /// The plan for mirroring the statement, if a rule or hint asks for a copy.
    pub mirror: Option<Rc<MirrorPlan>>,
    /// The `multiplex` column of the matching rules.
    pub multiplex: Option<Multiplex>,
    /// The `timeout` from the rules or a hint, in milliseconds.
    pub timeout: Option<u32>,
    /// The terms for using the query cache. `None` if the statement bypasses the cache.
    pub cache: Option<Box<CachePolicy>>,
    /// The remaining columns of the matching rules.
    pub actions: Option<Box<RuleActions>>,
}

/// The pipeline's read-only view of the session that sent a statement.
pub trait SessionFacts {
    /// An answer that the session gives from its own state.
    type Local;

    /// The session's protocol.
    fn protocol(&self) -> Protocol;

    /// Adapts `options` to how the session quotes strings, and returns the encoding of `sql`.
    fn text_mode(&self, sql: &[u8], options: &mut ScanOptions) -> Encoding;

    /// The part of `sql` that a server may read otherwise than [`Self::text_mode`] says.
    fn quoting_doubt(&self, _sql: &[u8]) -> Option<masking::QuotingDoubt> {
        None
    }

    /// The scan that another thread has made for the client's current message.
    fn long_scan(&self) -> Option<&long::LongScan> {
        None
    }

    /// The user, schema and addresses that rules match.
    fn origin(&self) -> &Arc<Origin>;

    /// Whether rules cannot reroute the session's statements. True for sessions of a private
    /// listener and for `fast_forward` sessions.
    fn is_private(&self) -> bool {
        false
    }

    /// For a `fast_forward` session, the statement's destination, or the local answer to give
    /// instead. `None` for other sessions.
    fn fast_forward(&self) -> Option<Result<Destination, Self::Local>> {
        None
    }

    /// The user's workload class, if one is set.
    fn workload_class(&self) -> Option<Class>;

    /// The `flagIN` at which rule evaluation starts.
    fn flag(&self) -> u32 {
        0
    }

    /// The session's origin after the statement, if the statement changes the schema.
    fn next_origin(&self, _facts: &KnownStatement) -> Option<Arc<Origin>> {
        None
    }

    /// A local answer that bypasses the rules, so no rule counts a hit.
    fn answer_before_rules(&self, _facts: &KnownStatement) -> Option<Self::Local> {
        None
    }

    /// A local answer that replaces a server's. A rule's `OK_msg` or `error_msg` takes precedence.
    fn answer_after_rules(
        &self,
        _sql: &[u8],
        _facts: &KnownStatement,
        _rules: &RuleOutcome,
    ) -> Option<Self::Local> {
        None
    }

    /// Builds the input of the route step: [`RouteInput::new`], adjusted to the session's state.
    fn route_input<'a>(
        &self,
        config: &'a RuntimeConfig,
        facts: &KnownStatement,
        rules: &'a RuleOutcome,
    ) -> RouteInput<'a>;

    /// The session state that decides whether a reader or the query cache may answer. The pipeline
    /// calls this only for statements that one of them might answer, and in managed domains.
    fn reader_facts(&self) -> ReaderFacts;
}

/// The environment in which a statement is planned. A worker implements it with caches, counters
/// and logs; `EXPLAIN RULES` implements it to record each step.
pub trait Context {
    /// The cache of earlier scans.
    fn statements(&self, protocol: Protocol) -> RefMut<'_, StatementCache>;

    /// Runs a statement through the rules of `side`.
    fn evaluate(
        &self,
        protocol: Protocol,
        side: &ProtocolConfig,
        input: &RuleInput<'_>,
        facts: &KnownStatement,
    ) -> RuleOutcome;

    /// Called after the statement's comment hints were applied or rejected.
    fn on_hints(&self, side: &ProtocolConfig, user: &str, result: &HintResult<'_>);

    /// Called with the text that a rule rewrote the statement to, and with the scan of that text.
    fn on_rewrite(&self, _sql: &[u8], _facts: &KnownStatement) {}

    /// Called with the firewall's verdict on the statement.
    fn on_firewall(&self, _protocol: Protocol, _origin: &Origin, _verdict: &Verdict<'_>) {}

    /// Whether the hostgroup has a server that accepts statements.
    fn has_server(&self, protocol: Protocol, hostgroup: HostgroupId) -> bool;

    /// Called when the statement matches a row of `workload_routes`.
    fn on_workload_route(
        &self,
        _row: quorumsql_config::workload::Route,
        _result: workload::RouteResult,
    ) {
    }

    /// The statements and accounts that readers have rejected.
    fn refusals(&self, protocol: Protocol) -> &Refusals;

    /// The proof that a `strong` read in `hostgroup` needs, if any.
    fn writer_proof(&self, _protocol: Protocol, _hostgroup: HostgroupId) -> Option<WriterProof> {
        None
    }

    /// Decides whether a reader of `pair` can serve a read that must see everything the writer had
    /// committed at the time `since`.
    fn choose_reader(
        &self,
        protocol: Protocol,
        pair: ReplicationPair,
        level: ReadConsistency,
        since: u64,
    ) -> ReaderChoice;

    /// Whether `pair.reader`, a hostgroup outside the replication pairs, is known to replicate from
    /// `pair.writer`, so that their positions can be compared.
    fn is_followed(&self, _protocol: Protocol, _pair: ReplicationPair) -> bool {
        true
    }

    /// Whether a server of `pair.reader` has applied everything that the writer had committed at
    /// the time `since`.
    fn has_caught_up(&self, _protocol: Protocol, _pair: ReplicationPair, _since: u64) -> bool {
        true
    }

    /// Called with the cache step's decision for a statement that has a `cache_ttl`.
    fn on_cache(&self, _decision: &cache::CacheDecision) {}

    /// Called with the statement's final route.
    fn on_route(
        &self,
        protocol: Protocol,
        side: &ProtocolConfig,
        input: &RouteInput<'_>,
        facts: &KnownStatement,
        route: &Route,
    );
}

/// Runs a statement through all steps of the pipeline under `config`.
#[inline]
pub fn plan<S: SessionFacts>(
    context: &impl Context,
    config: &RuntimeConfig,
    session: &S,
    Text { sql, scanned }: Text<'_>,
) -> Plan<S::Local> {
    let protocol = session.protocol();
    let is_prepared = scanned.is_some();
    let side = config.side(protocol);
    let mut facts = scanned.unwrap_or_else(|| scan::scan_in_session(context, side, session, sql));
    if let Some(local) = session.answer_before_rules(&facts) {
        return Plan::with_defaults(facts, Action::Local(local), session.flag());
    }
    if session.is_private() {
        if let Some(destination) = session.fast_forward() {
            let action = fast_forward::plan(session, sql, &facts, destination);
            return Plan::with_defaults(facts, action, 0);
        }
        let (action, log) = private::plan(context, config, session, sql, &facts);
        return Plan {
            log,
            ..Plan::with_defaults(facts, action, 0)
        };
    }
    let mut rules = rules::apply(context, side, session, sql, &facts);
    let next_flag = rules::apply_actions(&mut rules);
    let log = rules.log();
    let mut rewritten = None;
    if rules.rewritten.is_some()
        && let Some((text, sent)) = rewrite::apply(context, side, session, is_prepared, &mut rules)
    {
        if let Some(local) = session
            .answer_before_rules(&sent)
            .filter(|_| !rules.is_answer())
        {
            return Plan::with_defaults(sent, Action::Local(local), next_flag);
        }
        (rewritten, facts) = (Some(text), sent);
    }
    let sql = rewritten.as_deref().unwrap_or(sql);
    rules::route_schema_change(side, session, sql, &facts, &mut rules);
    let mut plan = Plan {
        action: decide(context, config, session, sql, &facts, rules),
        facts,
        rewritten: None,
        next_flag,
        log,
    };
    if matches!(plan.action, Action::Refuse(_) | Action::Answer(_))
        && let Some(masked) = masking::masked(context, side, session, sql, &plan.facts)
    {
        plan.facts = masked;
    }
    plan.rewritten = rewritten;
    plan
}

impl<L> Action<L> {
    /// Whether the firewall refused the statement. A blocked statement must stay out of the digest
    /// statistics, because the whitelist is learned from them.
    pub fn is_blocked(&self) -> bool {
        matches!(self, Self::Refuse(RouteError::Firewall(_)))
    }
}

impl Run {
    /// The executions from which a PostgreSQL read reuses its plan; `None` if that is turned off.
    #[inline]
    pub fn plan_reuse(&self, variables: &Variables) -> Option<NonZeroU32> {
        let of_rules = self.actions.as_ref().and_then(|actions| actions.plan_reuse);
        NonZeroU32::new(variables.plan_reuse_threshold).filter(|_| of_rules != Some(false))
    }

    /// Runs the statement with no admission ticket and no setting from the rules.
    fn plain(destination: Destination, class: Class) -> Self {
        Self {
            destination,
            read: ReadRoute::default(),
            class,
            ticket: None,
            mirror: None,
            multiplex: None,
            timeout: None,
            cache: None,
            actions: None,
        }
    }
}

impl<L> Plan<L> {
    /// A plan with no rewritten text and no `log` setting.
    fn with_defaults(facts: Rc<KnownStatement>, action: Action<L>, next_flag: u32) -> Self {
        Self {
            facts,
            action,
            rewritten: None,
            next_flag,
            log: None,
        }
    }
}

/// Runs the steps from the firewall on. `sql` and `facts` describe the text after any rewrite.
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
    let lacks_proof = matches!(&route, Route::Server(to)
        if reader::lacks_proof(context, side, session, &input, to.hostgroup));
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
            read: ReadRoute {
                lacks_proof,
                ..read
            },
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
