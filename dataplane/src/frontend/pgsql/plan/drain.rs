//! A session during a cutover: new requests wait, and state that cannot move ends the session.
//! In the first phase of a drain, also a switchover's, only new transactions wait.
//!
//! A held request waits in the event loop and not in a dialogue, so that the worker can still
//! inspect the session, and a listener still gets notifications. `Signal::Review` ends the wait.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_config::{CutoverHold, HostgroupId, Protocol, ReplicationPair};
use quorumsql_observe::logs;
use quorumsql_servers::fence::UNSEEN_WRITES;
use quorumsql_servers::pins::{Pin, PinSet, STORED_CODE};
use quorumsql_servers::pool::Cutovers;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use crate::frontend::pgsql::input::messages::MessageStep;
use crate::frontend::pgsql::request::{Request, Waiting};
use crate::frontend::pgsql::{AttachedServer, PgsqlSession};
use crate::session::parts::CannotFollow;
use crate::worker::inspect::{DomainUse, Inspect as _, OpenTransaction, OpenWork};
use crate::worker::turn::{Intent, Turn};

/// The pins that end without the client's doing.
const PASSING: PinSet = PinSet::of(&[Pin::Sequence, Pin::Unread, Pin::Unchecked]);

impl PgsqlSession {
    #[inline]
    pub(crate) fn cutovers(&self) -> &Cutovers {
        self.core.ctx.rows.cutovers(Protocol::Pgsql)
    }

    /// Whether a cutover holds the session's request.
    pub(crate) fn is_held_by_cutover(&self) -> bool {
        self.phase
            .waiting()
            .is_some_and(|request| request.waiting == Waiting::Held)
    }

    /// Continues unless a cutover holds `request`, or ends the session. Open transactions finish.
    #[cold]
    pub(crate) fn pass_cutover(&mut self, request: &mut Request) -> ControlFlow<MessageStep> {
        let must_await_turn = self.must_await_turn(request);
        if !self.is_between_transactions() {
            return Continue(());
        }
        let hostgroup = request.route.hostgroup();
        if let Err(why) = self.follow_cutovers(hostgroup) {
            return Break(MessageStep::End(why.into()));
        }
        match self.cutovers().hold(hostgroup) {
            None if !must_await_turn => return Continue(()),
            Some(CutoverHold::Keeping) if self.may_fetch_number(request) => return Continue(()),
            _ => {}
        }
        // Open transactions may need the request's workload slot.
        request.admission.withdraw();
        self.keep_or_release();
        self.entry.log.enter(logs::Phase::Queue);
        Break(self.phase.hold(std::mem::take(request)))
    }

    /// Whether `request` must wait in the first phase of a drain.
    fn must_await_turn(&self, request: &mut Request) -> bool {
        if !self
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
        let is_open = !self.is_between_transactions();
        let has_locks = (self.server.iter()).any(|server| server.pins.has_explicit_locks());
        let ends = matches!(
            request.class,
            StatementClass::Transaction(Transaction::Commit | Transaction::Rollback)
        );
        if is_open && ends && !request.only_prepares() {
            Intent::End
        } else if is_open || has_locks {
            Intent::Continue
        } else if request.begins() || self.begin.is_some() {
            Intent::Begin
        } else {
            Intent::Autocommit
        }
    }

    pub(crate) fn open_transaction(&self) -> Option<OpenTransaction> {
        let server = self.server.as_deref();
        let running = server.filter(|server| !server.conn.due.is_empty());
        let waiting = self.phase.waiting();
        let is_open = server.is_some_and(|server| server.conn.status != TransactionStatus::Idle);
        if running.is_none() && waiting.is_none() {
            return is_open.then_some(OpenTransaction::Idle);
        }
        // A client that works through a result row by row, or feeds a COPY, sets the pace itself.
        if is_open && (self.link.unsent() > 0 || server.is_some_and(AttachedServer::is_copying)) {
            return Some(OpenTransaction::Idle);
        }
        let begins = running.is_some_and(|server| server.request.begins())
            || waiting.is_some_and(|request| request.begins() || self.begin.is_some());
        (is_open || begins).then_some(OpenTransaction::Busy)
    }

    /// Whether `request` asks for `lastval()` or `currval()`, which only the old side knows. A request
    /// that also writes passes only while the drain still waits for the session, so that the fence
    /// cannot cut it off.
    fn may_fetch_number(&self, request: &Request) -> bool {
        let asks = request.effects.contains(Effects::LAST_INSERT_ID)
            && !request.effects.intersects(UNSEEN_WRITES);
        let begins = request.begins() || self.begin.is_some();
        let mut texts = request.verdict.texts();
        let only_selects = texts.all(|text| text.statements == 1 && text.verb() == "SELECT");
        asks && !begins && (only_selects || self.has_work())
    }

    /// Gives up the connections that a cutover closes. The session must end if one has state, or if
    /// its client may know the types behind `hostgroup` by their former OIDs.
    pub(crate) fn follow_cutovers(&mut self, hostgroup: HostgroupId) -> Result<(), CannotFollow> {
        let cutovers = self.core.ctx.rows.cutovers(Protocol::Pgsql);
        let opened = self.entry.log.opened();
        let is_busy = self.server.as_ref().is_some_and(|server| !server.is_idle());
        if is_busy || !cutovers.may_concern(opened) {
            return Ok(());
        }
        if cutovers.has_other_types(hostgroup, opened) {
            return Err(CannotFollow::OtherTypes);
        }
        if let Some(state) = self.state_in(|id| cutovers.is_closing(id)) {
            return Err(CannotFollow::Cutover(state));
        }
        let closed = self.server.take_if(|server| {
            !server.pins.is_hard() && cutovers.is_closing(server.conn.hostgroup())
        });
        if let Some(server) = closed {
            self.core.release(server.conn);
        }
        Ok(())
    }

    /// Names the state that the session has on a connection to one of these hostgroups.
    fn state_in(&self, is_meant: impl Fn(HostgroupId) -> bool) -> Option<String> {
        let kept = self.server.iter().chain(self.core.parking.iter());
        let pins = kept
            .filter(|server| is_meant(server.conn.hostgroup()))
            .map(|server| server.pins.without(PASSING))
            .find(|pins| pins.has_state());
        pins.map(PinSet::reasons)
            .or_else(|| (self.core.hold.has_suspects_in(is_meant)).then(|| STORED_CODE.into()))
    }

    pub(crate) fn work_and_state_in(&self, domain: ReplicationPair) -> DomainUse {
        let work = match &self.server {
            Some(server) if domain.includes(server.conn.hostgroup()) && self.has_work() => {
                Some(match server.conn.status {
                    TransactionStatus::Idle => OpenWork::Statement,
                    _ => OpenWork::Transaction,
                })
            }
            _ => (self.phase.queued())
                .filter(|queued| domain.includes(queued.request.route.hostgroup()))
                .map(|_| OpenWork::Statement),
        };
        DomainUse {
            work,
            state: self.state_in(|id| domain.includes(id)),
        }
    }
}
