//! The plan step: the facts that a PostgreSQL session gives the pipeline, and the client's error
//! for a refused statement.

pub(crate) mod admission;
pub(crate) mod batch;
pub(crate) mod batch_route;
pub(crate) mod begin;
pub(crate) mod cache;
pub(crate) mod drain;
pub(crate) mod local;
pub(crate) mod mapping;
pub(crate) mod names;
pub(crate) mod query;
pub(crate) mod quoting;
pub(crate) mod sharing;

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::rules::RuleOutcome;
use quorumsql_config::workload::Class;
use quorumsql_config::{HostgroupId, Protocol, RuntimeConfig};
use quorumsql_errors::NodeError;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::long::LongScan;
use quorumsql_policy::pipeline::masking::{QuotingDoubt, masked};
use quorumsql_policy::pipeline::reader::ReaderFacts;
use quorumsql_policy::pipeline::route::{RouteError, RouteInput};
use quorumsql_policy::pipeline::scan::scan;
use quorumsql_policy::pipeline::{self, Action, Plan, Run, SessionFacts, Text};
use quorumsql_policy::workload::Ticket;
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::sql::{
    Effects, Encoding, ScanOptions, SessionChange, StatementClass, StatementFacts,
};

use self::local::{LocalAnswer, LocalResult, has_reserved_name, reserved_name_error};
use self::quoting::{escaped_quote, lexed_as};
use self::sharing::judge_calls;
use super::input::messages::MessageStep;
use super::request::Request;
use super::run::Source;
use super::{PgsqlCore, PgsqlSession};
use crate::session::parts::{Admission, DeferredBegin, Route};
use crate::worker::Preview;

/// The protocol in which the client has sent a statement.
#[derive(Clone, Copy)]
pub(crate) enum SentAs {
    Query,
    /// In the extended protocol, with the combined class and effects of all statements that go to
    /// the same server.
    Batch(StatementClass, Effects),
}

/// A read-only view of a session under one configuration. Its methods scan and plan statements;
/// the session then acts on the result.
#[derive(Clone, Copy)]
pub(crate) struct Planner<'a> {
    pub(crate) session: &'a PgsqlSession,
    pub(crate) config: &'a Snapshot,
}

/// The pipeline's view of a session and of how the statement was sent.
struct Sender<'a> {
    session: &'a PgsqlSession,
    sent_as: SentAs,
}

impl PgsqlCore {
    /// A request without a text: a FunctionCall, or a statement that only the server knows. Such a
    /// request goes to the writer.
    pub(crate) fn unknown_request(&self, config: &Snapshot) -> Request {
        let hostgroup = config.pgsql.writer_of(self.default_hostgroup.get());
        let class = self.default_hostgroup.workload_class().unwrap_or_default();
        let facts = StatementFacts {
            class: StatementClass::Other,
            ..StatementFacts::new()
        };
        let rows = config.pgsql.workload.as_ref();
        Request {
            route: Route::to(hostgroup),
            class: facts.class,
            admission: Admission::with_ticket(
                rows.and_then(|rows| Ticket::new(rows, class, &facts)),
            ),
            ..Request::default()
        }
    }
}

impl PgsqlSession {
    /// Plans the request that `source` begins. Breaks if the request does not go to a server.
    #[inline(always)]
    pub(crate) fn plan(
        &mut self,
        config: &Snapshot,
        header: Header,
        source: Source<'_>,
    ) -> ControlFlow<MessageStep, Request> {
        if self.core.default_hostgroup.is_behind(config)
            && let Err(why) = self.follow_mapping(config)
        {
            return Break(MessageStep::End(why.into()));
        }
        let upcoming = &mut self.core.account.login.upcoming;
        if !upcoming.is_empty() {
            std::mem::take(upcoming);
        }
        // Changed in place: unwrapping the request and wrapping it again would copy it twice.
        let mut planned = match source {
            Source::Query(sql) => self.plan_query(config, sql, header),
            Source::Batch(input) => self.plan_batch(config, header, input),
            Source::FunctionCall(number) => self.plan_function_call(config, number, header),
        };
        if let (Continue(request), Some(begin)) = (&mut planned, &self.begin) {
            let only_ends = request.ends && matches!(request.class, StatementClass::Transaction(_));
            let runs = !request.only_prepares();
            let Request {
                route,
                attempts,
                admission,
                ..
            } = request;
            begin.lead(route, attempts, admission, runs, only_ends);
        }
        planned
    }

    /// Adapts `options` to how the session quotes strings, and returns the encoding of `sql`.
    pub(crate) fn text_mode(&self, sql: &[u8], options: &mut ScanOptions) -> Encoding {
        options.backslash_escapes = self.has_backslash_escapes();
        lexed_as(self.text_encoding(sql))
    }

    /// Whether `standard_conforming_strings` is off. A session that turns it off keeps its
    /// connection.
    pub(crate) fn has_backslash_escapes(&self) -> bool {
        match &self.server {
            Some(server) => server.conn.state.has_legacy_strings,
            None => self.identity.has_legacy_strings && self.has_default_strings(),
        }
    }

    /// Plans a statement of a batch with the class and effects in `sent_as`. The statement may set
    /// the next request's start flag only if it `runs`, as opposed to being only prepared.
    pub(crate) fn plan_prepared(
        &mut self,
        config: &Snapshot,
        text: &StatementText,
        sent_as: SentAs,
        runs: bool,
    ) -> Action<LocalAnswer> {
        let text = Text {
            sql: &text.sql,
            scanned: Some(Rc::clone(&text.scanned)),
        };
        let plan = self.planner(config).plan_statement(text, sent_as);
        if plan.next_flag != 0 && runs {
            self.state.flags.next = plan.next_flag;
        }
        plan.action
    }

    #[inline]
    pub(crate) fn planner<'a>(&'a self, config: &'a Snapshot) -> Planner<'a> {
        Planner {
            session: self,
            config,
        }
    }
}

impl SessionFacts for Sender<'_> {
    type Local = LocalAnswer;

    fn protocol(&self) -> Protocol {
        Protocol::Pgsql
    }

    fn text_mode(&self, sql: &[u8], options: &mut ScanOptions) -> Encoding {
        self.session.text_mode(sql, options)
    }

    fn quoting_doubt(&self, sql: &[u8]) -> Option<QuotingDoubt> {
        let server = self.session.server.as_ref()?;
        let start = server
            .may_have_unreported_mode()
            .then(|| escaped_quote(sql))?;
        start.map(QuotingDoubt::From)
    }

    #[inline]
    fn long_scan(&self) -> Option<&LongScan> {
        self.session.input.scan.as_deref()
    }

    fn origin(&self) -> &Arc<Origin> {
        &self.session.core.origin
    }

    fn flag(&self) -> u32 {
        self.session.state.flags.current
    }

    #[inline]
    fn is_private(&self) -> bool {
        self.session.core.default_hostgroup.is_fixed()
    }

    #[inline]
    fn workload_class(&self) -> Option<Class> {
        self.session.core.default_hostgroup.workload_class()
    }

    #[inline]
    fn answer_before_rules(&self, facts: &KnownStatement) -> Option<LocalAnswer> {
        match self.sent_as {
            // A batch's messages are checked one by one as they are sent.
            SentAs::Batch(..) => None,
            SentAs::Query if has_reserved_name(facts) => Some(LocalAnswer::ReservedName),
            SentAs::Query if self.session.is_in_batch() => None,
            SentAs::Query => self.local_result(facts).map(LocalAnswer::Result),
        }
    }

    #[inline]
    fn reader_facts(&self) -> ReaderFacts {
        let session = self.session;
        let isolation = session.state.settings.get("default_transaction_isolation");
        let is_serializable =
            isolation.is_some_and(|level| level.eq_ignore_ascii_case("serializable"));
        session.core.reader_facts(is_serializable, false)
    }

    #[inline]
    fn route_input<'a>(
        &self,
        config: &'a RuntimeConfig,
        facts: &KnownStatement,
        rules: &'a RuleOutcome,
    ) -> RouteInput<'a> {
        let session = self.session;
        let (class, effects) = match self.sent_as {
            SentAs::Query => (facts.class, facts.effects),
            SentAs::Batch(class, effects) => (class, effects),
        };
        let held = session.server.as_ref().map(|server| {
            let held = server.held();
            let default = || session.core.default_hostgroup.get();
            let wanted = || rules.destination.unwrap_or_else(default);
            held.for_routing(|| held.may_park(&config.pgsql, class, wanted()), || false)
        });
        let held = (session.begin.as_deref())
            .map(DeferredBegin::as_held)
            .or(held);
        let input = RouteInput::new(
            &config.pgsql,
            facts,
            rules,
            session.core.default_hostgroup.get(),
        );
        RouteInput {
            held,
            class,
            effects,
            writes: facts.writes && held.is_some(),
            functions_may_write: held.is_none()
                && self.functions_may_write(config, input.wanted(), facts, effects),
            ..input
        }
    }
}

/// Returns the plan for running a statement on a server, or the client's error. The caller has
/// already handled the local answers that it can give.
#[inline]
pub(crate) fn run_or_error(
    action: Action<LocalAnswer>,
    facts: &KnownStatement,
) -> Result<Run, ErrorFields> {
    match action {
        Action::Run(run) => Ok(run),
        Action::Refuse(refusal) => Err(error_of(&refusal, facts)),
        Action::Local(LocalAnswer::ReservedName) => Err(reserved_name_error()),
        Action::Answer(_) | Action::Local(LocalAnswer::Result(_)) => {
            let text = "a rule answers this statement itself, which is not possible inside a transaction or batch of the extended protocol";
            Err(ErrorFields::error(NodeError::NotSupported.with(text)))
        }
    }
}

#[cold]
fn error_of(refusal: &RouteError, facts: &KnownStatement) -> ErrorFields {
    if !matches!(refusal, RouteError::ReadOnlyTransaction) {
        return ErrorFields::error(refusal.error());
    }
    // PostgreSQL's own text names the statement.
    let verb = if facts.statements > 1 {
        "a statement that writes".into()
    } else {
        facts.verb()
    };
    let text = format!("cannot execute {verb} in a read-only transaction");
    ErrorFields::error(NodeError::ReadOnlyTransaction.with(text))
        .detail("the transaction has begun on a server that is for reading")
}

/// The flag at which rule evaluation starts, as set by `next_query_flagIN`. All statements of a
/// request start at the same flag.
#[derive(Clone, Copy, Default)]
pub(crate) struct StartFlags {
    pub(crate) current: u32,
    /// The flag for the next request. A request that only prepares statements leaves it unchanged.
    pub(crate) next: u32,
}

impl Planner<'_> {
    /// Scans a text that is being prepared, or that will not be planned.
    pub(crate) fn scan(self, sql: &[u8]) -> Rc<KnownStatement> {
        let Self { session, config } = self;
        if let Some(long) = &session.input.scan
            && let Some(facts) = long.facts_of(sql, session.scan_mode(config))
        {
            return facts;
        }
        scan(
            &*session.core.ctx,
            Protocol::Pgsql,
            &config.pgsql,
            sql,
            |options| session.text_mode(sql, options),
        )
    }

    /// Plans a statement, and counts it. If the session has a connection, the statement runs there
    /// or is refused.
    pub(crate) fn plan_statement(self, text: Text<'_>, sent_as: SentAs) -> Plan<LocalAnswer> {
        let Self { session, config } = self;
        let sender = Sender { session, sent_as };
        let sql = text.sql;
        let variables = config.variables(Protocol::Pgsql);
        let plan = pipeline::plan(&*session.core.ctx, config, &sender, text);
        if session.log().is_on(variables) || session.entry.log.is_tracing() {
            let sql = plan.rewritten.as_deref().unwrap_or(sql);
            // The statement is also logged if the check of its quoting fails.
            let masked = masked(&*session.core.ctx, &config.pgsql, &sender, sql, &plan.facts);
            let shown = masked.as_ref().unwrap_or(&plan.facts);
            self.log_plan(variables, sent_as, (sql, shown), plan.log);
        }
        if !matches!(plan.action, Action::Local(LocalAnswer::ReservedName)) {
            session.core.stats().queries.add(1);
        }
        plan
    }

    /// The outcome of rules and hints for a later statement of a batch. Counts no rule hits.
    pub(crate) fn preview_rules(self, text: &StatementText) -> RuleOutcome {
        let Self { session, config } = self;
        let sender = Sender {
            session,
            sent_as: SentAs::Batch(text.scanned.class, text.scanned.effects),
        };
        let context = Preview(&session.core.ctx);
        pipeline::rules::apply(&context, &config.pgsql, &sender, &text.sql, &text.scanned)
    }

    /// The action that a later statement of a batch would get on its own. Counts no rule hits.
    pub(crate) fn preview(self, text: &StatementText) -> Action<LocalAnswer> {
        let Self { session, config } = self;
        let sender = Sender {
            session,
            sent_as: SentAs::Batch(text.scanned.class, text.scanned.effects),
        };
        let text = Text {
            sql: &text.sql,
            scanned: Some(Rc::clone(&text.scanned)),
        };
        pipeline::plan(&Preview(&session.core.ctx), config, &sender, text).action
    }
}

impl Sender<'_> {
    /// The result of a Query that concerns only the session's own state, and so needs no server.
    fn local_result(&self, facts: &KnownStatement) -> Option<LocalResult> {
        let is_free = self.session.server.is_none() && self.session.begin.is_none();
        if facts.statements != 1 || self.session.status() == TransactionStatus::Failed {
            let is_empty = facts.statements == 0 && !self.session.core.has_doubtful_password();
            return (is_empty && is_free).then_some(LocalResult::Empty);
        }
        match &facts.changes[..] {
            [SessionChange::Deallocate(name)] => self
                .session
                .prepared_statement(name.as_bytes())
                .map(|_| LocalResult::Deallocate),
            [SessionChange::DeallocateAll] if is_free => {
                if !facts.effects.contains(Effects::DISCARD_ALL) {
                    return Some(LocalResult::DeallocateAll);
                }
                // A server reports the settings that it resets. A connection that is reserved for
                // the session, or has run its stored code, may hold anything.
                let needs_server = self.session.state.settings != self.session.identity.start
                    || self.session.core.parking.is_used()
                    || self.session.core.hold.is_active()
                    || self.session.core.owner.has_marks()
                    || self
                        .session
                        .core
                        .account
                        .pool
                        .has_reserved(self.session.entry.holder());
                (!needs_server).then_some(LocalResult::DiscardAll)
            }
            _ => None,
        }
    }

    /// Whether a statement for `hostgroup` calls a function that needs the writer. Does not wait
    /// for the catalog.
    fn functions_may_write(
        &self,
        config: &RuntimeConfig,
        hostgroup: HostgroupId,
        facts: &StatementFacts,
        effects: Effects,
    ) -> bool {
        effects.contains(Effects::CALLS_UNKNOWN)
            // A workload route may move the statement from the writer to a replica.
            && (config.pgsql.writer_of(hostgroup) != hostgroup || config.pgsql.workload.is_some())
            && (effects != facts.effects
                || !facts.calls_only_vectors
                    && self.session.core.view(&config.pgsql, hostgroup)
                        .is_none_or(|view| judge_calls(self.session.server.as_deref(), &view, facts).writes))
    }
}
