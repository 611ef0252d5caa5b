//! The judge step: decides whether a statement's stored code pins the session, and chooses the
//! connection accordingly.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::backend::mysql::{Leftovers, Mysql};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::held::VARIABLE_HOLDS;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, is_declared_stateless};
use quorumsql_servers::pool::{PooledConnection, Residue};
use quorumsql_servers::sharing::{CatalogWait, CodeEffects, ReadRisk, View};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::sql::{Effects, StatementClass};

use crate::frontend::mysql::answer::holds::{HOLDING, note_strings};
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlCore, MysqlSession};
use crate::session::parts::PinSource;
use crate::worker::session::Signal;

/// A connection on which stored code may have left state. The session sets it aside while its
/// statements go to another failover domain.
pub(crate) struct Parked {
    pub(crate) server: PooledConnection<Mysql>,
    affinity: ConnectionAffinity,
}

impl SessionState {
    /// Whether the request's connection stays with the session for later statements.
    fn opens_transaction(&self, request: &Request) -> bool {
        request.facts.begins() || self.transaction.is_deferred() || !self.settings.autocommit
    }

    /// Whether the session is pinned by a state change that the server reports but the statement's
    /// text does not show.
    ///
    /// Servers also report changes that are not session state, such as the first read of a user
    /// variable if there is a binary log.
    #[cold]
    pub(crate) fn is_pinned_by_report(
        &self,
        core: &MysqlCore,
        server: &mut PooledConnection<Mysql>,
        request: &Request,
    ) -> bool {
        let schema = self.texts().schema_of(request);
        // Before the first verdict the connection is held, and that verdict judges the request.
        let decides = |view: Rc<View>| {
            let catalog = view.catalog();
            let schema = schema.to_lowercase();
            !catalog.covers(&schema) || catalog.is_verified(&schema)
        };
        let is_proved = request.pin.is_none() && request.view(core).is_some_and(decides);
        let has_call = request.traits.class == StatementClass::Call
            || (request.facts.sets.as_ref()).is_some_and(|sets| sets.has_call());
        if has_call && request.traits.is_opaque() && is_proved {
            return false;
        }
        // MariaDB also reports the variables of a SET STATEMENT, in which drivers wrap a statement that
        // has a time limit. Only in an unverified schema can the report stand for an unseen trigger too.
        let effects = request.traits.effects;
        let is_explained = request.code.causes_report
            || effects.intersects(Effects::SETS_FOR_ITSELF | Effects::NAMES_USER_VARIABLE);
        // The session follows its variables and its PREPAREs itself. A call needs the proof above.
        let is_followed = effects.intersects(HOLDING) && !(has_call && request.traits.is_opaque());
        let is_explained = is_explained && request.traits.is_single_plain() || is_followed;
        if is_explained && request.pin.is_none() {
            let is_verified = |view: Rc<View>| view.catalog().hides_nothing(schema, &request.facts);
            let may_run_code = request.facts.names_table
                || request.facts.writes
                || effects.intersects(Effects::CALLS_UNKNOWN | Effects::EXECUTE_TEXT);
            if !may_run_code || request.view(core).is_none_or(is_verified) {
                return false;
            }
        }
        let side = &request.config.mysql;
        let writer = (request.route.read().writer).unwrap_or(side.writer_of(server.hostgroup()));
        let is_on_reader = writer != server.hostgroup() && core.is_guarded(side);
        if !is_on_reader
            || request.traits.class != StatementClass::Read
            || request.traits.text_shows_all_changes()
        {
            return true;
        }
        // Do not pin the session to a reader. Later executions of the statement go to the writer,
        // where their state can be kept.
        server.state.leave(Leftovers::OfSession);
        if !is_proved {
            core.scope()
                .refusals()
                .add_statement(&core.origin, request.facts.digest);
        }
        false
    }
}

impl MysqlSession {
    /// Pins the session after a request whose stored code may have left state, even if the request
    /// failed.
    #[inline]
    pub(crate) fn note_stored_code(
        &mut self,
        server: &mut PooledConnection<Mysql>,
        request: &Request,
        answer: &ServerResponse,
    ) {
        if let Some(pin) = request.pin {
            // These errors occur before the statement starts.
            let kind = answer.error.as_ref().map(|error| error.kind());
            let is_refused = kind.is_some_and(|kind| {
                kind == ServerErrorKind::SyntaxError || kind.is_function_hidden()
            });
            let is_uncalled = pin == Pin::Routine && is_refused && request.facts.statements == 1;
            let schema = self.state.texts().schema_of(request);
            let is_missing = |view: Rc<View>| view.lacks_all(schema, &request.facts);
            if is_uncalled && request.view(&self.core).is_some_and(is_missing) {
                server.state.leave(Leftovers::OfSession);
            } else {
                self.state.pin_by_code(pin, &request.code, &request.facts);
            }
        }
        let core = &mut self.core;
        if let Some(view) = core.lookup.outdated_view(request.basis) {
            let text = request.pin.is_none().then_some(&request.facts);
            let schema = self.state.texts().schema_of(request);
            (core.hold).record(&core.ctx.catalogs, &view, server, schema, text, false);
        }
        (core.hold).wake_for_check(|| self.entry.signaller(Signal::Review));
        // A late verdict may show dynamic SQL, and the text is gone by then.
        let may_run_strings = request.code.suspects.has_dynamic_sql()
            || core.hold.is_active() && request.traits.is_opaque();
        if may_run_strings && request.command.runs() {
            let (affinity, texts) = self.state.affinity_and_texts();
            note_strings(affinity, texts, request);
        }
        if !request.code.suspects.is_empty() {
            self.suspect(&request.code, &request.facts);
        } else if request.traits.effects.intersects(HOLDING)
            && self.state.affinity.pins.intersects(VARIABLE_HOLDS)
            && !self.state.affinity.pins.has_unseen_state()
        {
            self.suspected_by = Some(Rc::clone(&request.facts));
        }
        if self.state.affinity.pins.has_state() {
            let mut tickets = std::mem::take(&mut self.state.affinity.tickets);
            let pins = (self.state.affinity.pins, &mut tickets);
            let schema = self.state.texts().schema_of(request);
            let source = PinSource::Statement(&request.facts);
            (self.core).note_pins(pins, server.hostgroup(), schema, source);
            self.state.affinity.tickets = tickets;
        }
    }

    /// Checks a request against the catalog of stored code. Breaks if the request must first wait
    /// for the catalog.
    #[inline]
    pub(crate) fn judge(&mut self, request: &mut Request) -> ControlFlow<CatalogWait> {
        if request.is_judged {
            return Continue(());
        }
        // A plain SET or USE runs no stored code, and does not wait for a writer.
        let traits = request.traits;
        let is_plain = matches!(traits.class, StatementClass::Set | StatementClass::Use)
            && !(traits.effects).intersects(Effects::CALLS_UNKNOWN | Effects::MULTI)
            && !request.facts.names_table;
        if request.command.runs() && !is_plain && !is_declared_stateless(traits.multiplex) {
            match request.view(&self.core) {
                Some(view) => {
                    self.core.refresh(&view);
                    let ticket = self.ticket_for(request, &view);
                    let (side, route) = (&request.config.mysql, &request.route);
                    if let Some(wait) = MysqlCore::catalog_wait(&view, ticket, side, route) {
                        return Break(wait);
                    }
                    self.judge_by(request, &view, ticket);
                }
                None => request.pin = self.core.pin_of_user(),
            }
        }
        self.place(request);
        Continue(())
    }

    #[inline]
    pub(crate) fn ticket_for(&self, request: &Request, view: &View) -> u64 {
        self.core.ticket_for(
            view,
            self.state.texts().schema_of(request),
            [&**request.facts],
        )
    }

    #[inline]
    pub(crate) fn judge_by(&mut self, request: &mut Request, view: &View, ticket: u64) {
        self.judge_read(request, view);
        request.basis = view.basis(ticket);
        request.may_pin = self.core.awaits_verdict(view, ticket);
        if request.may_pin {
            request.cache.leave();
        }
        self.core.follow_defaults(view);
        if self.core.account.login.awaits_poll {
            self.core.follow_accounts();
        }
        let schema = self.state.texts().schema_of(request);
        let calls = if request.traits.is_opaque() {
            view.judge_calls(schema, &request.facts)
        } else {
            CodeEffects::default()
        };
        request.calls_write =
            calls.writes && !request.facts.calls_only_vectors || request.writes_implicitly();
        request.code = view.catalog().judge(schema, &request.facts, calls);
        request.pin = request.code.pin();
        if view.catalog().reads_may_pin(schema) && self.state.opens_transaction(request) {
            self.move_to_writer(request);
        }
        // Vector functions only read, and the catalog has shown that these leave no session state.
        if request.facts.calls_only_vectors && !request.may_leave_state() {
            request.traits.effects = request.traits.effects.without(Effects::CALLS_UNKNOWN);
        }
    }

    /// Treats a read as a write unless the catalog shows that it is none.
    #[inline]
    fn judge_read(&self, request: &mut Request, view: &View) {
        let schema = self.state.texts().schema_of(request);
        let risk = view.read_risk(&self.core.ctx.catalogs, schema, &request.facts);
        if risk != ReadRisk::None {
            request.traits.effects |= Effects::WRITES_IMPLICITLY;
            request.cache.leave();
        }
        if risk == ReadRisk::MayWrite {
            self.move_to_writer(request);
        }
    }

    /// Chooses the connection of a judged request: a parked one, or one of the writer if the
    /// request will pin the session.
    #[inline]
    pub(crate) fn place(&mut self, request: &mut Request) {
        request.is_judged = true;
        if !request.on_held
            && (self.state.affinity.pins.has_unseen_state() || self.core.parking.is_used())
        {
            self.change_domain(request);
        }
        // The writer has neither a reader's warnings nor a replica's own index.
        let must_stay = || {
            request.on_held && self.state.affinity.concerns(&request.traits)
                || request.route.read().is_confined()
        };
        if request.may_leave_state() || request.may_pin && !must_stay() {
            self.move_to_writer(request);
        }
    }

    /// Sends a request to the writer, unless the session cannot leave its connection.
    #[inline(never)]
    fn move_to_writer(&self, request: &mut Request) {
        if !self.state.affinity.pins.is_hard()
            && self
                .core
                .pin_on_writer(&request.config.mysql, &mut request.route)
        {
            let writer = request.route.hostgroup();
            request.on_held = (self.held.as_ref())
                .is_some_and(|held| held.hostgroup() == writer && held.is_current());
        }
    }

    /// Switches to the session's connection in the request's failover domain, if it has one. A
    /// pinned connection to another domain is parked.
    #[cold]
    fn change_domain(&mut self, request: &mut Request) {
        let side = &request.config.mysql;
        let wanted = request.route.hostgroup();
        let is_near = |server: &PooledConnection<Mysql>| {
            side.writer_of(server.hostgroup()) == side.writer_of(wanted)
        };
        let own = self.core.parking.unpark(side, wanted);
        let is_hidden = self.state.affinity.pins.has_unseen_state();
        if let Some(server) = self
            .held
            .take_if(|held| !is_near(held) && (is_hidden || own.is_some()))
        {
            let affinity = self.state.take_affinity();
            if is_hidden {
                (self.core.parking).park(server.hostgroup(), Parked { server, affinity });
            } else {
                self.core.release(server);
            }
        }
        if let Some(Parked { server, affinity }) = own {
            (self.held, self.state.affinity) = (Some(server), affinity);
        }
        if let Some(held) = &self.held
            && self.state.affinity.pins.has_unseen_state()
        {
            held.claim();
            request.route.move_to_writer(held.hostgroup());
            request.on_held = true;
        }
    }

    /// Whether the request must wait for the verdict on an earlier write. A transaction does not: it
    /// has begun before that write's connection was lost, and in another hostgroup.
    #[inline]
    pub(crate) fn lacks_earlier_verdict(&self, request: &Request) -> bool {
        self.core.hold.must_wait()
            && request.command.runs()
            && !self.state.affinity.pins.in_transaction()
    }

    /// Follows a new verdict that has found that one of the session's statements may leave state.
    #[cold]
    pub(crate) fn follow_verdict(&mut self) {
        let is_between_statements = self.held.is_none()
            && !self.state.transaction.is_deferred()
            && !self.state.transaction.is_lost();
        if is_between_statements
            && let Some((mut connection, finding)) =
                self.core.hold.take_suspected(self.entry.holder())
        {
            connection.state.residue = Residue::of(&self.core.owner);
            self.suspect(&finding.code, &finding.statement);
            if let Some(pin) = finding.code.pin() {
                (self.state).pin_by_code(pin, &finding.code, &finding.statement);
            }
            let affinity = &mut self.state.affinity;
            let pins = (affinity.pins, &mut affinity.tickets);
            let schema = &self.state.settings.schema;
            let source = PinSource::Statement(&finding.statement);
            (self.core).note_pins(pins, connection.hostgroup(), schema, source);
            self.kept_until = 0;
            self.held = Some(connection);
        }
    }
}

impl Request {
    /// The catalog by which the request is judged.
    #[inline]
    fn view(&self, core: &MysqlCore) -> Option<Rc<View>> {
        core.view(&self.config.mysql, self.route.hostgroup())
    }
}
