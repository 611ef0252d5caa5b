//! The judge step: decides whether stored code pins the session that sends a request, and where the
//! request then runs.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::rules::Multiplex;
use quorumsql_config::{ProtocolConfig, RuntimeConfig};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::pgsql::names::UNKNOWN_NAMES;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::sharing::{Basis, CatalogSource, ReadRisk, SequenceUse, View};
use quorumsql_wire::sql::StatementClass::Transaction;
use quorumsql_wire::sql::{CodeEffects, Effects, FIRST_USER_OID, Names, StatementFacts, Suspects};

use super::names::add_names_of_code;
use crate::frontend::pgsql::attached::{AttachedServer, is_in_batch};
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::pgsql::transaction::LocalTransaction;
use crate::session::parts::Wait;
use crate::worker::session::SessionEntry;

/// The result of checking a request against its database's catalog of stored code.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) basis: Basis,
    stage: Stage,
    /// The request's first text, and the other texts of a batch that have arrived with it.
    first: Option<Rc<KnownStatement>>,
    others: Vec<Rc<KnownStatement>>,
    /// The session may yet be pinned: by a later read of the transaction that the request begins,
    /// or by the verdict on recent DDL.
    needs_writer: bool,
    /// Why stored code pins the session.
    pub(crate) pin: Option<Pin>,
    /// The state that the request may leave already while it is planned.
    pub(crate) suspects: Suspects,
    /// The code that may run by then is not plain.
    pub(crate) needs_reset: bool,
    /// The request's code lists the connection's prepared statements.
    pub(crate) lists_statements: bool,
    /// Where the catalog of the request's database comes from.
    pub(crate) source: CatalogSource,
    /// Cached plans in the database may depend on the settings of the session that made them.
    pub(crate) freezes_settings: bool,
    /// Stored code in the database may read a session's sequence state.
    pub(crate) may_read_last_id: bool,
    /// Whether the request may run where another client has left its sequence state.
    pub(crate) sequences: SequenceUse,
}

/// How far the judge step has come with a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    New,
    /// The request has waited for the catalog, and does not wait again.
    HasWaited,
    Judged,
}

impl Verdict {
    /// Whether the session is pinned afterwards, or may turn out to be.
    pub(crate) fn may_leave_state(&self) -> bool {
        self.pin.is_some() || !self.suspects.is_empty()
    }

    /// Notes a text of the request, whose names tell what code it can reach.
    #[inline]
    pub(crate) fn note_text(&mut self, text: &Rc<KnownStatement>) {
        match self.first {
            None => self.first = Some(Rc::clone(text)),
            Some(_) => self.others.push(Rc::clone(text)),
        }
    }

    /// The texts that had arrived when the request was judged.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &Rc<KnownStatement>> {
        self.first.iter().chain(&self.others)
    }

    /// The verdict for the deferred BEGIN that goes before this request.
    pub(crate) fn for_begin(&self) -> Self {
        Self {
            source: self.source,
            freezes_settings: self.freezes_settings,
            sequences: self.sequences,
            ..Self::default()
        }
    }
}

/// The parts of a session that the judge step may change. It may park the connection.
pub(crate) struct Judge<'a> {
    pub(crate) core: &'a mut PgsqlCore,
    pub(crate) server: &'a mut Option<Box<AttachedServer>>,
    pub(crate) entry: &'a SessionEntry,
    pub(crate) transaction: &'a LocalTransaction,
}

impl Judge<'_> {
    /// Judges a request before it gets a connection. Breaks if the request must first wait for the
    /// catalog or for RESUME.
    #[inline]
    pub(crate) fn judge(
        &mut self,
        config: &RuntimeConfig,
        request: &mut Request,
    ) -> ControlFlow<Wait> {
        if request.verdict.stage == Stage::Judged {
            return Continue(());
        }
        let is_declared_stateless = request.multiplex == Some(Multiplex::AssumeStateless);
        match self.core.view(&config.pgsql, request.route.hostgroup()) {
            Some(view) => {
                let mut may_wait = false;
                let needs_check = !is_in_batch(self.server.as_deref());
                if needs_check
                    && !view.is_checked(&self.core.ctx.catalogs)
                    && self.server.is_none()
                    && self.core.is_held_by_pause(self.entry)
                {
                    // The schema may change during the pause. The query cache still answers.
                    if !request.cache.is_used() || !view.catalog().is_read() {
                        return Break(Wait::Resume);
                    }
                } else if needs_check {
                    self.core.refresh(&view);
                    may_wait = request.verdict.stage == Stage::New;
                }
                let texts = (request.verdict.texts().chain(&request.texts))
                    .filter(|_| !is_declared_stateless);
                let ticket = self.core.ticket_for(&view, "", texts.map(|text| &***text));
                let sent = (request.class, &request.route);
                if may_wait
                    && let Some(wait) = self.core.catalog_wait(&view, ticket, &config.pgsql, sent)
                {
                    request.verdict.stage = Stage::HasWaited;
                    return Break(Wait::Catalog(wait));
                }
                let risk = self.read_risk(request, &view);
                self.judge_by(request, &view, ticket);
                if risk != ReadRisk::None {
                    request.assume_implicit_write();
                }
                request.verdict.needs_writer |= risk == ReadRisk::MayWrite;
            }
            None if is_declared_stateless => {}
            None => request.verdict.pin = self.core.pin_of_user(),
        }
        request.verdict.stage = Stage::Judged;
        let wanted = request.route.hostgroup();
        let is_elsewhere = (self.server.iter()).any(|server| server.conn.hostgroup() != wanted);
        if is_elsewhere || self.core.parking.is_used() {
            self.change_domain(&config.pgsql, request);
        }
        if (request.verdict.may_leave_state() || request.verdict.needs_writer)
            && self.server.is_none()
        {
            self.core.pin_on_writer(&config.pgsql, &mut request.route);
        }
        let first = request.verdict.first.as_ref();
        match first.and_then(|text| text.definition.as_ref()?.forced_drop.as_deref()) {
            Some(database) => Break(Wait::Vacancy(database.into())),
            None => Continue(()),
        }
    }

    /// Whether any read of the request writes.
    #[inline]
    fn read_risk(&self, request: &Request, view: &View) -> ReadRisk {
        // The rule of the first statement may declare that it only reads.
        let is_declared = request.multiplex == Some(Multiplex::AssumeStateless);
        let declared = if is_declared { 1 } else { 0 };
        let texts = request.verdict.texts().skip(declared);
        let risks = texts.map(|text| view.read_risk(&self.core.ctx.catalogs, "", text));
        risks.max().unwrap_or_default()
    }

    /// Sets the request's verdict from the catalog `view`.
    #[inline]
    fn judge_by(&mut self, request: &mut Request, view: &View, ticket: u64) {
        let catalog = view.catalog();
        self.core.follow_defaults(view);
        let begins = self.transaction.opens_with(request);
        // Such a read leaves sequences alone, whatever the catalog says.
        let is_lone_read = !begins && self.server.is_none() && !request.may_use_sequences();
        let verdict = &mut request.verdict;
        verdict.freezes_settings = catalog.may_freeze_settings();
        verdict.may_read_last_id = catalog.may_read_last_id();
        verdict.source = catalog.source;
        verdict.needs_writer = begins && catalog.reads_may_pin("");
        if request.multiplex == Some(Multiplex::AssumeStateless) {
            return;
        }
        verdict.basis = view.basis(ticket);
        if self.core.awaits_verdict(view, ticket) {
            verdict.needs_writer = true;
            request.cache.leave();
        }
        let calls_of = |text: &StatementFacts| judge_calls(self.server.as_deref(), view, text);
        let calls = (request.texts.iter()).fold(CodeEffects::default(), |all, text| {
            all.with(&calls_of(text))
        });
        // A function that has just been replaced may write.
        if !calls.writes && !request.texts.is_empty() && !view.needs_writer(ticket) {
            request.effects = request.effects.without(Effects::CALLS_UNKNOWN);
        }
        if !calls.suspects.is_empty() && self.server.is_none() {
            let first = verdict
                .texts()
                .find(|text| !matches!(text.class, Transaction(_)));
            let is_single = |text: &&Rc<KnownStatement>| {
                text.statements <= 1 || text.statements == 2 && text.begins()
            };
            if let Some(text) = first.filter(is_single) {
                add_names_of_code(&mut self.core.account.login.upcoming, &calls_of(text));
            }
        }
        let all = match verdict.first {
            Some(_) => {
                (verdict.texts()).fold(calls, |all, text| catalog.judge_plan(&text.names, all))
            }
            None => catalog.judge_plan(&Names::default(), calls),
        };
        verdict.pin = Pin::of_code(&all);
        verdict.needs_reset = all.needs_reset;
        verdict.lists_statements = all.lists_statements
            || verdict
                .texts()
                .any(|text| catalog.may_list_statements(text));
        verdict.suspects = all.suspects;
        if !is_lone_read && !verdict.basis.is_provisional() {
            let uses = (verdict.texts())
                .map(|text| view.sequence_use(text, &catalog.judge("", text, calls_of(text))));
            verdict.sequences = uses.max().unwrap_or_default();
        }
        if all.names_settings {
            self.core.account.login.names.add(UNKNOWN_NAMES);
        }
    }

    /// Parks the session's connection if the request leaves its domain, and takes the connection
    /// parked for the request's domain, if there is one.
    #[cold]
    fn change_domain(&mut self, side: &ProtocolConfig, request: &mut Request) {
        let wanted = request.route.hostgroup();
        if let Some(server) = self
            .server
            .take_if(|server| server.held().may_park(side, request.class, wanted))
        {
            self.core.parking.park(server.conn.hostgroup(), server);
        }
        if self.server.is_none()
            && let Some(server) = self.core.parking.unpark(side, wanted)
        {
            server.conn.claim();
            request.route.move_to_writer(server.conn.hostgroup());
            *self.server = Some(server);
        }
    }

    /// Breaks if the request must wait for the verdict on an earlier write. A transaction does not: it
    /// has begun before that write's connection was lost, and in another hostgroup.
    #[cold]
    pub(crate) fn pass_hold(
        &mut self,
        config: &RuntimeConfig,
        request: &mut Request,
    ) -> ControlFlow<Wait> {
        let is_idle = self.server.as_deref().is_none_or(AttachedServer::is_idle);
        // A session that has lost state meanwhile ends when its message is read again.
        if !is_idle || !(self.core.hold.must_wait() || self.core.hold.has_lost_state()) {
            return Continue(());
        }
        request.verdict.stage = Stage::HasWaited;
        let hostgroup = request.route.hostgroup();
        Break((self.core).verdict_wait(&config.pgsql, hostgroup, request.sets_context))
    }
}

/// Judges the stored code of a text that runs on the session's connection.
#[inline]
pub(crate) fn judge_text(
    server: &AttachedServer,
    core: &PgsqlCore,
    config: &RuntimeConfig,
    facts: &StatementFacts,
) -> CodeEffects {
    // Hidden code was already judged for the whole request, by the same catalog.
    let has_code = facts.effects.contains(Effects::CALLS_UNKNOWN)
        || !facts.suspects.is_empty()
        || facts.needs_reset;
    if !has_code && core.lookup.has_no_hidden_code() {
        return CodeEffects::default();
    }
    match core.view(&config.pgsql, server.conn.hostgroup()) {
        Some(view) => (view.catalog()).judge("", facts, judge_calls(Some(server), &view, facts)),
        // A block's own text counts even if the user's attributes overrule the catalog.
        None => CodeEffects::of_blocks(facts),
    }
}

/// Adds the parameter `types` of a Parse to the names of its text, because a type can lead to code.
pub(crate) fn with_types(text: Rc<KnownStatement>, types: &[u8]) -> Rc<KnownStatement> {
    let oids = types.as_chunks().0.iter().copied().map(u32::from_be_bytes);
    let mut oids = oids.filter(|oid| *oid >= FIRST_USER_OID).peekable();
    if oids.peek().is_none() {
        return text;
    }
    let mut facts = StatementFacts::clone(&text);
    oids.for_each(|oid| facts.names.add_oid(oid));
    KnownStatement::new(facts)
}

/// Judges the routines that a text calls, on the connection `server` if the session has one.
pub(crate) fn judge_calls(
    server: Option<&AttachedServer>,
    view: &View,
    facts: &StatementFacts,
) -> CodeEffects {
    if !facts.effects.contains(Effects::CALLS_UNKNOWN) {
        return CodeEffects::default();
    }
    // The catalog cannot know functions that the open transaction has defined.
    if let Some(server) = server.filter(|server| server.transaction.schema.has_new_functions()) {
        let catalog = view.catalog();
        let is_harmless = server
            .transaction
            .schema
            .ddl()
            .is_some_and(|ddl| !ddl.may_have_effects);
        let mut code = if is_harmless && catalog.is_read() && !catalog.has_effects() {
            CodeEffects::default()
        } else {
            CodeEffects::of_unseen_routine()
        };
        code.writes = true;
        return code;
    }
    view.judge_calls("", facts, 0)
}
