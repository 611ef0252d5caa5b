//! A session during a cutover: new requests wait, and state that cannot move ends the session.
//! In the first phase of a drain, also a switchover's, only new transactions wait.
//!
//! A held request waits in the event loop and not in a dialogue, so that the worker can still
//! inspect the session, and a listener still gets notifications. `Signal::Review` ends the wait.

use quorumsql_config::{CutoverHold, HostgroupId, Protocol, ReplicationPair};
use quorumsql_io::Link;
use quorumsql_servers::fence::UNSEEN_WRITES;
use quorumsql_servers::pins::{Pin, PinSet, STORED_CODE};
use quorumsql_servers::pool::Cutovers;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use crate::frontend::pgsql::attached::{AttachedServer, is_between_transactions};
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::pgsql::transaction::LocalTransaction;
use crate::session::parts::CannotFollow;
use crate::worker::inspect::{DomainUse, OpenTransaction, OpenWork};
use crate::worker::session::{SessionEntry, SessionGuard};
use crate::worker::turn::{Intent, Turn};

/// The pins that end without the client's doing.
const PASSING: PinSet = PinSet::of(&[Pin::Sequence, Pin::Unread, Pin::Unchecked]);

/// A read-only view of what a session is doing, as a drain sees it.
pub(crate) struct Work<'a> {
    pub(crate) entry: &'a SessionGuard,
    pub(crate) core: &'a PgsqlCore,
    pub(crate) phase: &'a Phase,
    pub(crate) transaction: &'a LocalTransaction,
    pub(crate) server: Option<&'a AttachedServer>,
}

impl PgsqlCore {
    #[inline]
    pub(crate) fn cutovers(&self) -> &Cutovers {
        self.ctx.rows.cutovers(Protocol::Pgsql)
    }
}

impl Work<'_> {
    /// Whether a drain must wait for the session.
    pub(crate) fn exists(&self) -> bool {
        self.phase.queued().is_some()
            || self.server.is_some_and(|server| {
                let may_ask_for_number = server.pins.has(Pin::Sequence)
                    && !self.phase.is_held()
                    && self.entry.was_just_active(self.core.ctx.ticker());
                !server.is_idle() && !server.conn.is_pinging() || may_ask_for_number
            })
    }

    /// Whether `request` may go on between two transactions, while a drain or a cutover concerns
    /// the session.
    pub(crate) fn may_pass(&self, request: &Request, must_await_turn: bool) -> bool {
        match self.core.cutovers().hold(request.route.hostgroup()) {
            None => !must_await_turn,
            Some(CutoverHold::Keeping) => self.may_fetch_number(request),
            Some(_) => false,
        }
    }

    /// Whether `request` must wait in the first phase of a drain.
    pub(crate) fn must_await_turn(&self, request: &mut Request) -> bool {
        if !self
            .core
            .cutovers()
            .holds_transactions(request.route.hostgroup())
        {
            self.entry.turn.set(Turn::Free);
            return false;
        }
        let intent = self.intent(request);
        self.entry.must_await_turn(intent, &mut request.has_passed)
    }

    fn intent(&self, request: &Request) -> Intent {
        let is_open = !is_between_transactions(self.server);
        let has_locks = (self.server.iter()).any(|server| server.pins.has_explicit_locks());
        let ends = matches!(
            request.class,
            StatementClass::Transaction(Transaction::Commit | Transaction::Rollback)
        );
        if is_open && ends && !request.only_prepares() {
            Intent::End
        } else if is_open || has_locks {
            Intent::Continue
        } else if self.transaction.opens_with(request) {
            Intent::Begin
        } else {
            Intent::Autocommit
        }
    }

    pub(crate) fn open_transaction(&self, client: &Link) -> Option<OpenTransaction> {
        let server = self.server;
        let running = server.filter(|server| !server.conn.due.is_empty());
        let waiting = self.phase.waiting();
        let is_open = server.is_some_and(|server| server.conn.status != TransactionStatus::Idle);
        if running.is_none() && waiting.is_none() {
            return is_open.then_some(OpenTransaction::Idle);
        }
        // A client that works through a result row by row, or feeds a COPY, sets the pace itself.
        if is_open
            && (client.unsent() > 0 || server.is_some_and(|server| server.exchange.is_copying()))
        {
            return Some(OpenTransaction::Idle);
        }
        let begins = running.is_some_and(|server| server.request.begins())
            || waiting.is_some_and(|request| self.transaction.opens_with(request));
        (is_open || begins).then_some(OpenTransaction::Busy)
    }

    /// Whether `request` asks for `lastval()` or `currval()`, which only the old side knows. A request
    /// that also writes passes only while the drain still waits for the session, so that the fence
    /// cannot cut it off.
    fn may_fetch_number(&self, request: &Request) -> bool {
        let asks = request.effects.contains(Effects::LAST_INSERT_ID)
            && !request.effects.intersects(UNSEEN_WRITES);
        let begins = self.transaction.opens_with(request);
        let mut texts = request.verdict.texts();
        let only_selects = texts.all(|text| text.statements == 1 && text.verb() == "SELECT");
        asks && !begins && (only_selects || self.exists())
    }

    pub(crate) fn work_and_state_in(&self, domain: ReplicationPair) -> DomainUse {
        let work = match self.server {
            Some(server) if domain.includes(server.conn.hostgroup()) && self.exists() => {
                Some(match server.conn.status {
                    TransactionStatus::Idle => OpenWork::Statement,
                    _ => OpenWork::Transaction,
                })
            }
            _ => (self.phase.queued())
                .filter(|queued| domain.includes(queued.request().route.hostgroup()))
                .map(|_| OpenWork::Statement),
        };
        DomainUse {
            work,
            state: state_in(self.core, self.server, |id| domain.includes(id)),
        }
    }
}

/// Gives up the connections that a cutover closes. The session must end if one has state, or if
/// its client may know the types behind `hostgroup` by their former OIDs.
pub(crate) fn follow_cutovers(
    core: &mut PgsqlCore,
    entry: &SessionEntry,
    held: &mut Option<Box<AttachedServer>>,
    hostgroup: HostgroupId,
) -> Result<(), CannotFollow> {
    let cutovers = core.ctx.rows.cutovers(Protocol::Pgsql);
    let opened = entry.log.opened();
    let is_busy = held.as_ref().is_some_and(|server| !server.is_idle());
    if is_busy || !cutovers.may_concern(opened) {
        return Ok(());
    }
    if cutovers.has_other_types(hostgroup, opened) {
        return Err(CannotFollow::OtherTypes);
    }
    if let Some(state) = state_in(core, held.as_deref(), |id| cutovers.is_closing(id)) {
        return Err(CannotFollow::Cutover(state));
    }
    let closed = held
        .take_if(|server| !server.pins.is_hard() && cutovers.is_closing(server.conn.hostgroup()));
    if let Some(server) = closed {
        core.release(server.conn.into_pooled());
    }
    Ok(())
}

/// Names the state that the session has on a connection to one of these hostgroups.
fn state_in(
    core: &PgsqlCore,
    server: Option<&AttachedServer>,
    is_meant: impl Fn(HostgroupId) -> bool,
) -> Option<String> {
    let kept = server
        .into_iter()
        .chain(core.parking.iter().map(Box::as_ref));
    let pins = kept
        .filter(|server| is_meant(server.conn.hostgroup()))
        .map(|server| server.pins.without(PASSING))
        .find(|pins| pins.has_state());
    pins.map(PinSet::reasons)
        .or_else(|| (core.hold.has_suspects_in(is_meant)).then(|| STORED_CODE.into()))
}
