//! EXPLAIN RULES: the way of a statement, told step by step.
//!
//! It observes `pipeline::plan` for a session that has just logged in. No hit is counted and no
//! server is touched.

mod actions;
mod firewall;
mod logs;
mod mirror;
mod pins;
mod steps;
mod workload;

use std::cell::{Cell, RefCell, RefMut};
use std::sync::Arc;

use quorumsql_config::mapping::Mapping;
use quorumsql_config::origin::Origin;
use quorumsql_config::rules::{RuleInput, RuleOutcome};
use quorumsql_config::workload::Class;
use quorumsql_config::{
    HostgroupId, Placement, Protocol, ProtocolConfig, ReadConsistency, ReplicationPair, RuleId,
    RuntimeConfig, RuntimeState, User,
};
use quorumsql_observe::statement::{KnownStatement, StatementCache};
use quorumsql_observe::stats::PoolRow;
use quorumsql_servers::consistency::{ReaderChoice, Refusals};
use quorumsql_servers::pins::mysql::is_vouched;
use quorumsql_servers::sharing::Databases;
use quorumsql_wire::sql::{Effects, Encoding, ScanOptions, StatementClass};

use crate::firewall::Verdict;
use crate::pipeline::cache::CacheDecision;
use crate::pipeline::hints::HintResult;
use crate::pipeline::reader::ReaderFacts;
use crate::pipeline::route::{Route, RouteInput};
use crate::pipeline::workload::RouteResult;
use crate::pipeline::{self, Action, Context, Plan, SessionFacts, Text};
use steps::{answered, consistency, default, guard, parsed, refused, rule, servers};

/// What is asked. The session that is imagined has just logged in: no transaction, no pin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExplainQuery {
    /// Which data plane.
    pub protocol: Protocol,
    /// The statement.
    pub sql: String,
    /// Its user; empty = nobody's.
    pub user: String,
    /// Its schema or database; `None` = the user's default.
    pub schema: Option<String>,
    /// Address of the client.
    pub client: String,
    /// Address and port of ours to which the client connected.
    pub proxy: (String, u16),
}

/// One step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExplainStep {
    /// `parse`, `rule`, `fast_routing`, `hint`, `rewrite`, `firewall`, `default`, `answer`, `class`,
    /// `route`, `guard`, `consistency`, `cache`, `delay`, `retries`, `mirror`, `pin`, `tenant`,
    /// `limit`, `breaker`, `server`, `log`.
    pub kind: &'static str,
    /// The rule, where it is one.
    pub rule_id: Option<RuleId>,
    /// `matched`, `not matched`, `skipped`, `applied`, `kept`, `redirected`, `refused`, `eligible`, `not eligible`.
    pub result: &'static str,
    /// Why.
    pub detail: String,
    /// What follows.
    pub effect: String,
}

impl ExplainStep {
    fn new(
        kind: &'static str,
        result: &'static str,
        detail: impl Into<String>,
        effect: impl Into<String>,
    ) -> Self {
        Self {
            kind,
            rule_id: None,
            result,
            detail: detail.into(),
            effect: effect.into(),
        }
    }
}

/// Tells what would become of the statement in this state; `pool` says how its servers are now.
pub fn explain(
    state: &RuntimeState,
    pool: &[PoolRow],
    refusals: &Refusals,
    databases: &Databases,
    question: &ExplainQuery,
) -> Vec<ExplainStep> {
    let session = NewSession::new(state.config.side(question.protocol), question);
    let side = state.config.side(question.protocol);
    if let Some(user) = (session.user).filter(|user| side.forwards_fast(user, &session.origin)) {
        let hostgroup = session.mapping.hostgroup.unwrap_or(user.default_hostgroup);
        let mut steps = vec![steps::fast_forward(user, hostgroup)];
        steps.extend(servers(
            &state.placement,
            pool,
            question.protocol,
            hostgroup,
        ));
        return steps;
    }
    let recorder = Recorder {
        session: &session,
        refusals,
        placement: &state.placement,
        pool,
        route: Cell::new(None),
        consistency: Cell::new(None),
        statements: RefCell::new(StatementCache::new(question.protocol)),
        steps: RefCell::default(),
    };
    let text = Text {
        sql: question.sql.as_bytes(),
        scanned: None,
    };
    let Plan {
        facts, action, log, ..
    } = pipeline::plan(&recorder, &state.config, &session, text);
    let mut steps = recorder.steps.take();
    match action {
        Action::Local(step) => steps.push(step),
        Action::Answer(text) => {
            let effect = format!("OK: {text}");
            steps.push(ExplainStep::new(
                "answer",
                "applied",
                "OK_msg of a rule",
                effect,
            ));
        }
        Action::Refuse(refusal) => steps.push(refused(&refusal)),
        Action::Run(run) => {
            steps.extend(actions::attempts(&run, &side.variables));
            steps.extend(run.mirror.as_deref().map(mirror::step));
            let (pins, hostgroup) = pins::explain(side, databases, &session, &facts, &run);
            steps.extend(pins);
            if let Some(ticket) = &run.ticket {
                steps.extend(workload::admission(
                    side,
                    &session.origin,
                    ticket,
                    hostgroup,
                ));
            }
            steps.extend(servers(
                &state.placement,
                pool,
                question.protocol,
                hostgroup,
            ));
        }
    }
    steps.extend(logs::explain(
        &state.config.side(question.protocol).variables,
        log,
    ));
    steps
}

/// The session that is imagined: it has just logged in.
struct NewSession<'a> {
    question: &'a ExplainQuery,
    user: Option<&'a Arc<User>>,
    mapping: Mapping<'a>,
    version_source: quorumsql_config::VersionSource,
    origin: Arc<Origin>,
}

impl<'a> NewSession<'a> {
    fn new(side: &'a ProtocolConfig, question: &'a ExplainQuery) -> Self {
        let user = side.user(&question.user);
        let schema = question
            .schema
            .as_deref()
            .or_else(|| user?.default_schema.as_deref());
        let schema = schema.unwrap_or(match question.protocol {
            Protocol::Mysql => &side.variables.default_schema,
            Protocol::Pgsql => &question.user,
        });
        let (proxy_addr, proxy_port) = &question.proxy;
        let origin = Arc::new(Origin {
            user: question.user.as_str().into(),
            is_looked_up: side.template_for(&question.user).is_some(),
            schema: schema.into(),
            client_addr: question.client.as_str().into(),
            proxy_addr: proxy_addr.as_str().into(),
            proxy_port: *proxy_port,
        });
        Self {
            question,
            user,
            mapping: side.mapping(&question.user, schema).unwrap_or_default(),
            version_source: side.variables.options.version_source,
            origin,
        }
    }
}

impl SessionFacts for NewSession<'_> {
    /// The last step.
    type Local = ExplainStep;

    fn protocol(&self) -> Protocol {
        self.question.protocol
    }

    fn text_mode(&self, _sql: &[u8], _options: &mut ScanOptions) -> Encoding {
        Encoding::Plain
    }

    fn origin(&self) -> &Arc<Origin> {
        &self.origin
    }

    fn workload_class(&self) -> Option<Class> {
        self.user?.workload_class
    }

    fn answer_after_rules(
        &self,
        _sql: &[u8],
        facts: &KnownStatement,
        rules: &RuleOutcome,
    ) -> Option<ExplainStep> {
        let has_no_hostgroup = rules.destination.is_none() && self.user.is_none();
        answered(facts, self.version_source)
            .or_else(|| has_no_hostgroup.then(|| default(None, None, self.question)))
    }

    fn route_input<'a>(
        &self,
        config: &'a RuntimeConfig,
        facts: &KnownStatement,
        rules: &'a RuleOutcome,
    ) -> RouteInput<'a> {
        let protocol = self.protocol();
        let of_user = self
            .user
            .map_or(HostgroupId(0), |user| user.default_hostgroup);
        let default_hostgroup = self.mapping.hostgroup.unwrap_or(of_user);
        // What a PostgreSQL session has learned of functions is its worker's.
        let is_vouched = protocol == Protocol::Mysql && is_vouched(rules.multiplex);
        RouteInput {
            set_is_tracked: protocol == Protocol::Pgsql
                && facts.class == StatementClass::Set
                && facts.effects == Effects::SESSION_SETTING,
            functions_may_write: facts.effects.contains(Effects::CALLS_UNKNOWN)
                && !is_vouched
                && !facts.calls_only_vectors,
            ..RouteInput::new(config.side(protocol), facts, rules, default_hostgroup)
        }
    }

    fn reader_facts(&self) -> ReaderFacts {
        ReaderFacts {
            consistency: self.user.and_then(|user| user.read_consistency),
            ..ReaderFacts::default()
        }
    }
}

/// Writes down the steps that the pipeline takes.
struct Recorder<'a> {
    session: &'a NewSession<'a>,
    refusals: &'a Refusals,
    placement: &'a Placement,
    pool: &'a [PoolRow],
    /// The step that precedes the guard's.
    route: Cell<Option<ExplainStep>>,
    /// The step that follows the guard's.
    consistency: Cell<Option<ExplainStep>>,
    statements: RefCell<StatementCache>,
    steps: RefCell<Vec<ExplainStep>>,
}

impl Context for Recorder<'_> {
    fn statements(&self, _protocol: Protocol) -> RefMut<'_, StatementCache> {
        self.statements.borrow_mut()
    }

    fn evaluate(
        &self,
        _protocol: Protocol,
        side: &ProtocolConfig,
        input: &RuleInput<'_>,
        facts: &KnownStatement,
    ) -> RuleOutcome {
        let (tried, outcome) = side.rules.explain(input);
        self.steps.borrow_mut().push(parsed(facts));
        self.steps.borrow_mut().extend(tried.into_iter().map(rule));
        outcome
    }

    fn on_hints(&self, _side: &ProtocolConfig, _user: &str, result: &HintResult<'_>) {
        self.steps.borrow_mut().extend(actions::hints(result));
    }

    fn on_rewrite(&self, sql: &[u8], facts: &KnownStatement) {
        let steps = [actions::rewritten(sql), parsed(facts)];
        self.steps.borrow_mut().extend(steps);
    }

    fn on_firewall(&self, _protocol: Protocol, origin: &Origin, verdict: &Verdict<'_>) {
        self.steps
            .borrow_mut()
            .push(firewall::step(origin, verdict));
    }

    fn has_server(&self, protocol: Protocol, hostgroup: HostgroupId) -> bool {
        let steps = servers(self.placement, self.pool, protocol, hostgroup);
        steps.into_iter().any(|step| step.result == "eligible")
    }

    fn on_workload_route(&self, row: quorumsql_config::workload::Route, result: RouteResult) {
        self.route.set(Some(workload::route(row, result)));
    }

    fn refusals(&self, _protocol: Protocol) -> &Refusals {
        self.refusals
    }

    fn choose_reader(
        &self,
        _protocol: Protocol,
        pair: ReplicationPair,
        level: ReadConsistency,
        _since: u64,
    ) -> ReaderChoice {
        self.consistency.set(Some(consistency(level, pair)));
        ReaderChoice::Ready(0)
    }

    fn on_cache(&self, decision: &CacheDecision) {
        self.steps.borrow_mut().push(steps::cache(decision));
    }

    fn on_route(
        &self,
        _protocol: Protocol,
        side: &ProtocolConfig,
        input: &RouteInput<'_>,
        facts: &KnownStatement,
        route: &Route,
    ) {
        let mut steps = self.steps.borrow_mut();
        if !input.rules.is_answer() && input.rules.destination.is_none() {
            steps.push(default(
                self.session.user,
                self.session.mapping.hostgroup,
                self.session.question,
            ));
        }
        if !input.rules.is_answer() {
            let of_user = self.session.workload_class();
            steps.extend(workload::class(side, of_user, facts, input.rules));
            steps.extend(self.route.take());
        }
        if let Route::Server(destination) = route {
            steps.push(guard(input, *destination));
            steps.extend(self.consistency.take());
        }
    }
}

#[cfg(test)]
mod tests;
