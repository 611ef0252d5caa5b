//! The judge step: decides whether a statement's stored code pins the session, and chooses the
//! connection accordingly.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, is_declared_stateless};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::sharing::{
    Basis, Catalog, CatalogWait, MAX_WAIT, ReadRisk, View, removes_code,
};
use quorumsql_wire::sql::{CodeEffects, Effects, StatementClass};

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::acquire::connection::HeldServer;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::Wait;

/// A connection on which stored code may have left state. The session sets it aside while its
/// statements go to another failover domain.
pub(crate) struct Parked {
    pub(crate) server: PooledConnection<Mysql>,
    affinity: ConnectionAffinity,
}

/// What the catalog of stored code says about a request.
#[derive(Default)]
pub(crate) struct Verdict {
    /// The judge step is done, and need not be repeated after a wait.
    is_done: bool,
    /// The request has waited for the catalog, and does not wait again.
    has_waited: bool,
    pub(crate) basis: Basis,
    /// The catalog, if the basis is provisional.
    pub(crate) provisional_catalog: Option<Arc<Catalog>>,
    /// A verdict that has not come yet may pin the session.
    pub(crate) may_pin: bool,
    /// Why stored code pins the session after the request.
    pub(crate) pin: Option<Pin>,
    /// The statement calls a routine that may write.
    pub(crate) calls_write: bool,
    /// The effects of the stored code that the request may run.
    pub(crate) code: CodeEffects,
}

impl Verdict {
    /// Has the request judged again on its next pass.
    pub(crate) fn reopen(&mut self) {
        self.is_done = false;
    }
}

/// The parts of a session that the judge step changes, when it parks or unparks a connection.
pub(crate) struct Judge<'a> {
    pub(crate) core: &'a mut MysqlCore,
    pub(crate) state: &'a mut SessionState,
    pub(crate) held: &'a mut HeldServer,
}

impl Judge<'_> {
    /// Checks a request against the catalog of stored code. Breaks if it must first wait
    /// for the catalog.
    #[inline]
    pub(crate) fn check(&mut self, request: &mut Request) -> ControlFlow<CatalogWait> {
        if request.verdict.is_done {
            return Continue(());
        }
        // A plain SET or USE runs no stored code, and does not wait for a writer.
        let traits = request.traits;
        let is_plain = matches!(traits.class, StatementClass::Set | StatementClass::Use)
            && !(traits.effects).intersects(Effects::CALLS_UNKNOWN | Effects::MULTI)
            && !request.facts.names_table;
        if request.command.runs() && !is_plain && !is_declared_stateless(traits.multiplex) {
            match request.view(self.core) {
                Some(view) => {
                    self.core.refresh(&view);
                    let schema = self.state.texts().schema_of(request);
                    let ticket = self.core.ticket_for(&view, schema, [&**request.facts]);
                    let needs_verdict = self.needs_verdict(request, &view);
                    if needs_verdict
                        && !request.verdict.has_waited
                        && let Some(wait) = self.catalog_wait(request, &view, ticket)
                    {
                        request.verdict.has_waited = true;
                        return Break(wait);
                    }
                    self.judge_by(request, &view, ticket, needs_verdict);
                }
                None => request.verdict.pin = self.core.pin_of_user(),
            }
        }
        self.place(request);
        Continue(())
    }

    /// Code that is dropped before it is read would pin the session that has run it, because the server
    /// lists no locks and temporary tables. Migrations create, call and drop procedures.
    #[inline]
    fn catalog_wait(&self, request: &Request, view: &View, ticket: u64) -> Option<CatalogWait> {
        if self.core.hold.ticket(view) > 0 && removes_code(&request.facts) {
            return view.wait(ticket, || Some(MAX_WAIT));
        }
        let sent = (request.traits.class, &request.route);
        (self.core).catalog_wait(view, ticket, &request.config.mysql, sent)
    }

    /// Whether a newer catalog can matter. A lone read without a table or a call runs no stored code,
    /// but may read the state that an earlier statement's code has left.
    #[inline]
    fn needs_verdict(&self, request: &Request, view: &View) -> bool {
        let hold = &self.core.hold;
        request.facts.names_table
            || request.traits.class != StatementClass::Read
            || request.traits.is_opaque()
            || !request.traits.is_single_plain()
            || opens_transaction(self.state, request)
            || hold.ticket(view) > 0
            || hold.has_suspects_in(|_| true)
    }

    #[inline]
    fn judge_by(&mut self, request: &mut Request, view: &View, ticket: u64, needs_verdict: bool) {
        self.judge_read(request, view);
        request.verdict.basis = match view.basis(ticket) {
            basis if basis.is_provisional() && !needs_verdict => Basis::default(),
            basis => basis,
        };
        request.verdict.may_pin = needs_verdict && self.core.awaits_verdict(view, ticket);
        if request.verdict.may_pin {
            request.cache.leave();
        }
        self.core.follow_defaults(view);
        if self.core.account.login.is_new {
            let oldest = view.oldest_login(&self.core.ctx.catalogs);
            self.core.follow_accounts(oldest);
        }
        let schema = self.state.texts().schema_of(request);
        let calls = if request.traits.is_opaque() {
            view.judge_calls(schema, &request.facts, ticket)
        } else {
            CodeEffects::default()
        };
        request.verdict.calls_write =
            calls.writes && !request.facts.calls_only_vectors || request.writes_implicitly();
        request.verdict.code = view.catalog().judge(schema, &request.facts, calls);
        request.verdict.pin = Pin::of_code(&request.verdict.code);
        request.verdict.provisional_catalog =
            (request.verdict.basis.is_provisional()).then(|| view.keep_catalog());
        if view.catalog().reads_may_pin(schema) && opens_transaction(self.state, request) {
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
    fn place(&mut self, request: &mut Request) {
        request.verdict.is_done = true;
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
        if request.may_leave_state() || request.verdict.may_pin && !must_stay() {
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
            request.on_held = (self.held.get())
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
            self.held.put(server);
            self.state.affinity = affinity;
        }
        if let Some(held) = self.held.get()
            && self.state.affinity.pins.has_unseen_state()
        {
            held.claim();
            request.route.move_to_writer(held.hostgroup());
            request.on_held = true;
        }
    }
}

/// Whether the request's connection stays with the session for later statements.
fn opens_transaction(state: &SessionState, request: &Request) -> bool {
    request.facts.begins() || state.transaction.is_deferred() || !state.settings.autocommit
}

/// Whether the request must wait for the verdict on an earlier write. A transaction does not: it
/// has begun before that write's connection was lost, and in another hostgroup.
#[inline]
pub(crate) fn lacks_earlier_verdict(core: &MysqlCore, pins: PinSet, request: &Request) -> bool {
    core.hold.must_wait() && request.command.runs() && !pins.in_transaction()
}

/// The wait of a request that [`lacks_earlier_verdict`]. The request is judged again afterwards.
#[cold]
pub(crate) fn earlier_verdict_wait(core: &MysqlCore, request: &mut Request) -> Wait {
    request.verdict.reopen();
    request.cache.leave();
    let sets_context = request.facts.sets_context();
    core.verdict_wait(
        &request.config.mysql,
        request.route.hostgroup(),
        sets_context,
    )
}
