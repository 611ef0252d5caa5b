//! `EXPLAIN RULES`: reports, step by step, how a statement would be handled.
//!
//! It runs the real [`pipeline::plan`] for a simulated session that has just logged in, and records
//! each step. It counts no rule hits and contacts no server.

mod actions;
mod firewall;
mod logs;
mod mirror;
mod pins;
mod pipelining;
mod reuse;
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
    RuntimeConfig, RuntimeState, User, VersionSource,
};
use quorumsql_observe::statement::{KnownStatement, StatementCache};
use quorumsql_observe::stats::PoolRow;
use quorumsql_servers::backend::pgsql::reuse::PlanVerdicts;
use quorumsql_servers::consistency::{ReaderChoice, Refusals};
use quorumsql_servers::findings::Latest;
use quorumsql_servers::pins::mysql::is_declared_stateless;
use quorumsql_servers::pool::pipelining::Fitness;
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

/// The statement to explain, and the simulated session that sends it. That session has no open
/// transaction and no pinned connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExplainQuery {
    /// The session's protocol.
    pub protocol: Protocol,
    /// The statement.
    pub sql: String,
    /// The user name; empty if none was given.
    pub user: String,
    /// The schema or database; `None` = the user's default.
    pub schema: Option<String>,
    /// Address of the client.
    pub client: String,
    /// The proxy's address and port that the client connected to.
    pub proxy: (String, u16),
}

/// One row of the output of `EXPLAIN RULES`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExplainStep {
    /// The kind of step: `parse`, `rule`, `fast_routing`, `hint`, `rewrite`, `firewall`, `default`,
    /// `answer`, `class`, `route`, `guard`, `consistency`, `cache`, `delay`, `retries`, `mirror`,
    /// `plan`, `pin`, `tenant`, `limit`, `breaker`, `server` or `log`.
    pub kind: &'static str,
    /// The rule's id, for a step of the kind `rule`.
    pub rule_id: Option<RuleId>,
    /// The step's outcome: `matched`, `not matched`, `skipped`, `applied`, `kept`, `redirected`,
    /// `refused`, `eligible` or `not eligible`. Empty for `parse`.
    pub result: &'static str,
    /// The reason for the outcome.
    pub detail: String,
    /// The consequence for the statement.
    pub effect: String,
    /// The hostgroup that runs the statement, for a step of the kind `server`.
    pub hostgroup: Option<HostgroupId>,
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
            hostgroup: None,
        }
    }
}

/// What the node has learnt from the statements that have run.
#[derive(Clone, Copy)]
pub struct Experience<'a> {
    /// The digests that readers have refused.
    pub refusals: &'a Refusals,
    /// The catalogs of stored code.
    pub databases: &'a Databases,
    /// Which digests keep their plans.
    pub plans: &'a PlanVerdicts,
    /// Which digests qualify for pipelines.
    pub pipeline_fitness: &'a Latest<(Protocol, u64), Fitness>,
}

/// Explains how the statement would be handled under `state`. `pool` supplies the servers' current
/// status and connection counts.
pub fn explain(
    state: &RuntimeState,
    pool: &[PoolRow],
    experience: Experience<'_>,
    query: &ExplainQuery,
) -> Vec<ExplainStep> {
    let side = state.config.side(query.protocol);
    let session = NewSession::new(side, query);
    let server_steps = |hostgroup| {
        let steps = servers(&state.placement, pool, query.protocol, hostgroup);
        let hostgroup = Some(hostgroup);
        steps
            .into_iter()
            .map(move |step| ExplainStep { hostgroup, ..step })
    };
    if let Some(user) = (session.user).filter(|user| side.forwards_fast(user, &session.origin)) {
        let hostgroup = session.mapping.hostgroup.unwrap_or(user.default_hostgroup);
        let mut steps = vec![steps::fast_forward(user, hostgroup)];
        steps.extend(server_steps(hostgroup));
        return steps;
    }
    let recorder = Recorder {
        session: &session,
        refusals: experience.refusals,
        placement: &state.placement,
        pool,
        route: Cell::new(None),
        consistency: Cell::new(None),
        statements: RefCell::new(StatementCache::new(query.protocol)),
        steps: RefCell::default(),
    };
    let text = Text {
        sql: query.sql.as_bytes(),
        scanned: None,
    };
    let Plan {
        facts,
        action,
        rewritten,
        log,
        ..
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
            let reads_table = facts.class == StatementClass::Read && facts.names_table;
            let is_write = matches!(
                facts.class,
                StatementClass::Write | StatementClass::LockingRead
            );
            if query.protocol == Protocol::Pgsql && (reads_table || is_write) {
                let sql = rewritten.as_deref().unwrap_or(query.sql.as_bytes());
                steps.push(reuse::step(side, experience, &session, (sql, &facts), &run));
            }
            if reads_table {
                let latest = experience
                    .pipeline_fitness
                    .get(&(query.protocol, facts.digest));
                let fitness = latest.map(|(fitness, _)| fitness);
                steps.push(pipelining::step(side, &session, (&facts, fitness), &run));
            }
            let (pins, hostgroup) =
                pins::explain(side, experience.databases, &session, &facts, &run);
            steps.extend(pins);
            if let Some(ticket) = &run.ticket {
                steps.extend(workload::admission(
                    side,
                    &session.origin,
                    ticket,
                    hostgroup,
                ));
            }
            steps.extend(server_steps(hostgroup));
        }
    }
    steps.extend(logs::explain(&side.variables, log));
    steps
}

/// The simulated session, which has just logged in.
struct NewSession<'a> {
    query: &'a ExplainQuery,
    user: Option<&'a Arc<User>>,
    mapping: Mapping<'a>,
    version_source: VersionSource,
    origin: Arc<Origin>,
}

impl<'a> NewSession<'a> {
    fn new(side: &'a ProtocolConfig, query: &'a ExplainQuery) -> Self {
        let user = side.user(&query.user);
        let schema = query
            .schema
            .as_deref()
            .or_else(|| user?.default_schema.as_deref());
        let schema = schema.unwrap_or(match query.protocol {
            Protocol::Mysql => &side.variables.default_schema,
            Protocol::Pgsql => &query.user,
        });
        let (proxy_addr, proxy_port) = &query.proxy;
        let origin = Arc::new(Origin {
            user: query.user.as_str().into(),
            is_looked_up: side.template_for(&query.user).is_some(),
            schema: schema.into(),
            client_addr: query.client.as_str().into(),
            proxy_addr: proxy_addr.as_str().into(),
            proxy_port: *proxy_port,
        });
        Self {
            query,
            user,
            mapping: side.mapping(&query.user, schema).unwrap_or_default(),
            version_source: side.variables.options.version_source,
            origin,
        }
    }
}

impl SessionFacts for NewSession<'_> {
    /// A local answer is the final step of the explanation.
    type Local = ExplainStep;

    fn protocol(&self) -> Protocol {
        self.query.protocol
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
            .or_else(|| has_no_hostgroup.then(|| default(None, None, self.query)))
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
        // A PostgreSQL session's knowledge of read-only functions belongs to its worker, and is not
        // available here.
        let is_declared_stateless =
            protocol == Protocol::Mysql && is_declared_stateless(rules.multiplex);
        RouteInput {
            set_is_tracked: protocol == Protocol::Pgsql
                && facts.class == StatementClass::Set
                && facts.effects == Effects::SESSION_SETTING,
            functions_may_write: facts.effects.contains(Effects::CALLS_UNKNOWN)
                && !is_declared_stateless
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

/// The pipeline context that records each step.
struct Recorder<'a> {
    session: &'a NewSession<'a>,
    refusals: &'a Refusals,
    placement: &'a Placement,
    pool: &'a [PoolRow],
    /// The workload route's step, held back to appear just before the guard's.
    route: Cell<Option<ExplainStep>>,
    /// The consistency step, held back to appear just after the guard's.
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
                self.session.query,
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
