//! The facts that a PostgreSQL session gives the pipeline about a statement's sender.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::rules::RuleOutcome;
use quorumsql_config::workload::Class;
use quorumsql_config::{HostgroupId, Protocol, RuntimeConfig};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::long::{LongScan, ScanMode};
use quorumsql_policy::pipeline::masking::{QuotingDoubt, masked};
use quorumsql_policy::pipeline::reader::ReaderFacts;
use quorumsql_policy::pipeline::route::RouteInput;
use quorumsql_policy::pipeline::scan::scan;
use quorumsql_policy::pipeline::{self, Action, Plan, SessionFacts, Text, rewrite};
use quorumsql_servers::backend::pgsql::prepared::{StatementText, next_id};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{
    Effects, Encoding, ScanOptions, SessionChange, StatementClass, StatementFacts,
};

use super::local::{LocalAnswer, LocalResult, has_reserved_name};
use super::quoting::escaped_quote;
use super::sharing::{judge_calls, with_types};
use crate::frontend::pgsql::attached::{AttachedServer, is_in_batch};
use crate::frontend::pgsql::client::ClientSide;
use crate::frontend::pgsql::login::identity::PgsqlIdentity;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::pgsql::state::SessionState;
use crate::frontend::pgsql::transaction::LocalTransaction;
use crate::session::parts::DeferredBegin;
use crate::worker::Preview;
use crate::worker::session::SessionGuard;

/// The protocol in which the client has sent a statement.
#[derive(Clone, Copy)]
pub(crate) enum SentAs {
    Query,
    /// In the extended protocol, with the combined class and effects of all statements that go to
    /// the same server.
    Batch(StatementClass, Effects),
}

/// A read-only view of a session under one configuration. Its methods scan and plan statements;
/// the caller then acts on the result.
pub(crate) struct Planner<'a> {
    pub(crate) config: &'a Snapshot,
    pub(crate) client: &'a ClientSide,
    pub(crate) entry: &'a SessionGuard,
    pub(crate) core: &'a PgsqlCore,
    pub(crate) identity: &'a PgsqlIdentity,
    pub(crate) state: &'a SessionState,
    pub(crate) transaction: &'a LocalTransaction,
    pub(crate) server: Option<&'a AttachedServer>,
}

/// The pipeline's view of a session and of how the statement was sent.
struct Sender<'a> {
    session: &'a Planner<'a>,
    sent_as: SentAs,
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
        let server = self.session.server?;
        let start = server
            .may_have_unreported_mode()
            .then(|| escaped_quote(sql))?;
        start.map(QuotingDoubt::From)
    }

    #[inline]
    fn long_scan(&self) -> Option<&LongScan> {
        self.session.client.input.scan()
    }

    fn origin(&self) -> &Arc<Origin> {
        &self.session.core.origin
    }

    fn flag(&self) -> u32 {
        self.session.state.flags.current()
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
            SentAs::Query if is_in_batch(self.session.server) => None,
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
        let held = session.server.map(|server| {
            let held = server.held();
            let default = || session.core.default_hostgroup.get();
            let wanted = || rules.destination.unwrap_or_else(default);
            held.for_routing(|| held.may_park(&config.pgsql, class, wanted()), || false)
        });
        let held = session
            .transaction
            .deferred()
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

impl Sender<'_> {
    /// The result of a Query that concerns only the session's own state, and so needs no server.
    fn local_result(&self, facts: &KnownStatement) -> Option<LocalResult> {
        let is_free = self.session.server.is_none() && !self.session.transaction.is_deferred();
        if facts.statements != 1 || self.session.status() == TransactionStatus::Failed {
            let is_empty = facts.statements == 0 && !self.session.core.has_doubtful_password();
            return (is_empty && is_free).then_some(LocalResult::Empty);
        }
        match &facts.changes[..] {
            [SessionChange::Deallocate(name)] => self
                .session
                .state
                .statement(self.session.server, name.as_bytes())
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
                        .is_none_or(|view| judge_calls(self.session.server, &view, facts).writes))
    }
}

impl Planner<'_> {
    #[inline]
    pub(crate) fn status(&self) -> TransactionStatus {
        self.transaction.status(self.server)
    }

    #[cold]
    pub(crate) fn scan_mode(&self) -> ScanMode {
        ScanMode::new(Protocol::Pgsql, &self.config.pgsql, |sql, options| {
            self.text_mode(sql, options)
        })
    }

    /// Plans a statement of a batch with the class and effects in `sent_as`.
    #[inline]
    pub(crate) fn plan_prepared(&self, text: &StatementText, sent_as: SentAs) -> Plan<LocalAnswer> {
        let text = Text {
            sql: &text.sql,
            scanned: Some(Rc::clone(&text.scanned)),
        };
        self.plan_statement(text, sent_as)
    }

    /// Scans a text that is being prepared, or that will not be planned.
    pub(crate) fn scan(&self, sql: &[u8]) -> Rc<KnownStatement> {
        let config = self.config;
        if let Some(long) = self.client.input.scan()
            && let Some(facts) = long.facts_of(sql, self.scan_mode())
        {
            return facts;
        }
        scan(
            &*self.core.ctx,
            Protocol::Pgsql,
            &config.pgsql,
            sql,
            |options| self.text_mode(sql, options),
        )
    }

    /// Plans a statement, and counts it. If the session has a connection, the statement runs there
    /// or is refused.
    pub(crate) fn plan_statement(&self, text: Text<'_>, sent_as: SentAs) -> Plan<LocalAnswer> {
        let config = self.config;
        let sender = Sender {
            session: self,
            sent_as,
        };
        let sql = text.sql;
        let variables = config.variables(Protocol::Pgsql);
        let plan = pipeline::plan(&*self.core.ctx, config, &sender, text);
        if self.core.log(self.entry).is_on(variables) || self.entry.log.is_tracing() {
            let sql = plan.rewritten.as_deref().unwrap_or(sql);
            // The statement is also logged if the check of its quoting fails.
            let masked = masked(&*self.core.ctx, &config.pgsql, &sender, sql, &plan.facts);
            let shown = masked.as_ref().unwrap_or(&plan.facts);
            self.log_plan(variables, sent_as, (sql, shown), plan.log);
        }
        if !matches!(plan.action, Action::Local(LocalAnswer::ReservedName)) {
            self.core.stats().queries.add(1);
        }
        plan
    }

    /// The outcome of rules and hints for a later statement of a batch. Counts no rule hits.
    pub(crate) fn preview_rules(&self, text: &StatementText) -> RuleOutcome {
        let config = self.config;
        let sender = Sender {
            session: self,
            sent_as: SentAs::Batch(text.scanned.class, text.scanned.effects),
        };
        let context = Preview(&self.core.ctx);
        pipeline::rules::apply(&context, &config.pgsql, &sender, &text.sql, &text.scanned)
    }

    /// The action that a later statement of a batch would get on its own. Counts no rule hits.
    pub(crate) fn preview(&self, text: &StatementText) -> Action<LocalAnswer> {
        let config = self.config;
        let sender = Sender {
            session: self,
            sent_as: SentAs::Batch(text.scanned.class, text.scanned.effects),
        };
        let text = Text {
            sql: &text.sql,
            scanned: Some(Rc::clone(&text.scanned)),
        };
        pipeline::plan(&Preview(&self.core.ctx), config, &sender, text).action
    }

    /// The text that a Parse of `sql` with these `types` prepares, after any rewrite by rules.
    #[inline]
    pub(crate) fn text(&self, sql: &[u8], types: &[u8]) -> Rc<StatementText> {
        let config = self.config;
        let text = self.shared_text(sql, types, None);
        let start = (self.entry.id(), self.state.flags.current());
        if let Some(sql) =
            self.core
                .rewrite_prepared(&config.pgsql, start, &text.sql, &text.scanned)
        {
            return self.shared_text(&sql, &text.types, Some(&text));
        }
        text
    }

    /// The worker's shared copy of `sql` with these `types`, scanned only once. `written` is the
    /// client's text if rules have rewritten it to `sql`.
    fn shared_text(
        &self,
        sql: &[u8],
        types: &[u8],
        written: Option<&StatementText>,
    ) -> Rc<StatementText> {
        let mode = self.mode_of(sql);
        let original = written.map(|text| &*text.sql);
        // The look-ahead has usually found the text already, and the registry keeps no long one.
        if let Some(server) = self.server
            && let Some(last) = &server.request.evaluated
            && last.is((sql, mode), original, types)
        {
            return Rc::clone(last);
        }
        let describe = || StatementText {
            id: next_id(),
            sql: self
                .client
                .input
                .scan()
                .and_then(|scan| scan.take_copy(sql))
                .unwrap_or_else(|| sql.into()),
            types: types.into(),
            encoding: mode.encoding.map(Into::into),
            has_backslash_escapes: mode.has_backslash_escapes,
            has_escaped_quote: escaped_quote(sql).is_some(),
            scanned: match (with_types(self.scan(sql), types), written) {
                (sent, Some(text)) => rewrite::remember(&sent, &text.sql, Rc::clone(&text.scanned)),
                (sent, None) => sent.kept(),
            },
        };
        self.identity
            .worker
            .registry
            .borrow_mut()
            .text((sql, mode), original, types, describe)
    }
}
