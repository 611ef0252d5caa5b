//! A transaction that the client has open and no server has: its BEGIN is
//! [deferred](DeferredBegin), or it was [lost](LostTransaction). All steps ask [`LocalTransaction`]
//! about both.

use std::rc::Rc;

use quorumsql_config::ProtocolConfig;
use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::Run;
use quorumsql_policy::pipeline::route::HeldConnection;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, Failed, StatementTraits, Writes};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::sql::{Dialect, StatementFacts};

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::failure::lost_transaction::{LostTransaction, only_ends};
use crate::frontend::mysql::request::Request;
use crate::session::parts::{DeferredBegin, Route};

/// The transaction that only the session knows of.
#[derive(Default)]
pub(crate) struct LocalTransaction(Local);

#[derive(Default)]
enum Local {
    /// The client has no transaction, or a server has it.
    #[default]
    Nothing,
    /// The session has answered a BEGIN, and the transaction has had no statement yet.
    Deferred(Box<DeferredBegin>),
    Lost(Box<LostTransaction>),
}

impl LocalTransaction {
    #[inline]
    fn begin(&self) -> Option<&DeferredBegin> {
        match &self.0 {
            Local::Deferred(begin) => Some(begin),
            Local::Nothing | Local::Lost(_) => None,
        }
    }

    #[inline]
    pub(crate) fn is_deferred(&self) -> bool {
        matches!(self.0, Local::Deferred(_))
    }

    #[inline]
    pub(crate) fn is_lost(&self) -> bool {
        matches!(self.0, Local::Lost(_))
    }

    /// The BEGIN that must precede the next request on its connection.
    pub(crate) fn unsent_begin(&self) -> Option<&str> {
        self.begin().map(DeferredBegin::sql)
    }

    /// The connection that routing assumes for the first statement of a deferred transaction.
    #[inline]
    pub(crate) fn assumed_connection(&self) -> Option<HeldConnection> {
        self.begin().map(DeferredBegin::as_held)
    }

    /// Defers a BEGIN until the transaction's first statement. Returns `false` if a server must
    /// answer it.
    #[inline(never)]
    pub(crate) fn defer(
        &mut self,
        pins: PinSet,
        core: &MysqlCore,
        side: &ProtocolConfig,
        text: (&[u8], &Rc<KnownStatement>),
        run: &mut Run,
    ) -> bool {
        debug_assert!(
            !self.is_lost(),
            "a BEGIN that runs has ended the lost transaction"
        );
        // A BEGIN also commits, and unlocks tables.
        let ends_something = self.is_deferred()
            || pins.in_transaction()
            || pins.has(Pin::Uncommitted)
            || pins.has(Pin::TableLock);
        if ends_something {
            return false;
        }
        let user = (&core.default_hostgroup, pins.is_hard());
        if let Some(begin) = DeferredBegin::new((Dialect::Mysql, side), text, user, run) {
            self.0 = Local::Deferred(begin);
        }
        self.is_deferred()
    }

    /// Makes `request` the first of a deferred transaction, if there is one.
    #[inline]
    pub(crate) fn lead(
        &self,
        pins: PinSet,
        held: Option<&PooledConnection<Mysql>>,
        request: &mut Request,
    ) {
        let Some(begin) = self.begin() else {
            return;
        };
        request.on_held =
            held.is_some_and(|held| pins.is_hard() || begin.is_on_held() && held.may_be_kept());
        let runs = request.command.runs();
        let only_ends = request.traits.ends_transaction();
        let Request {
            route,
            attempts,
            admission,
            ..
        } = request;
        begin.lead(route, attempts, admission, runs, only_ends);
    }

    /// Records that the connection of `request` has run the deferred BEGIN. Returns `false` if
    /// there was none.
    pub(crate) fn on_begun(
        &mut self,
        affinity: &mut ConnectionAffinity,
        autocommit: bool,
        request: &mut Request,
    ) -> bool {
        let Some(begin) = self.begin() else {
            return false;
        };
        let sent = StatementTraits::new(begin.facts(), begin.multiplex());
        self.0 = Local::Nothing;
        affinity.note_transaction(true);
        affinity.after(sent, Failed::No, autocommit);
        affinity.writes = if sent.class.is_plain_read() {
            Writes::No
        } else {
            Writes::Nominal
        };
        request.route = Route::to(request.route.hostgroup());
        true
    }

    /// Ends a deferred or lost transaction, for a COMMIT or ROLLBACK that no server sees.
    pub(crate) fn end(&mut self) {
        self.0 = Local::Nothing;
    }

    /// Ends a lost transaction. A deferred one goes on.
    #[inline]
    pub(crate) fn end_lost(&mut self) {
        if self.is_lost() {
            self.end();
        }
    }

    /// Notes the loss of the session's transaction, whether or not its BEGIN was sent.
    #[cold]
    pub(crate) fn lose(&mut self, lost: LostTransaction) {
        self.0 = Local::Lost(Box::new(lost));
    }

    /// Whether a statement must get the error of a lost transaction.
    #[inline]
    pub(crate) fn refuses(&self, facts: &StatementFacts) -> bool {
        matches!(&self.0, Local::Lost(lost) if lost.refuses(facts))
    }

    /// The error for a statement that a lost transaction refuses.
    #[cold]
    pub(crate) fn report_loss(&mut self, facts: &StatementFacts) -> ErrorMessage {
        let Local::Lost(lost) = &mut self.0 else {
            return NodeError::FailedTransaction.into();
        };
        let error = lost.report(facts);
        if only_ends(facts) {
            self.end();
        }
        error
    }

    /// Takes the transaction off its worker. The returned function gives it to another worker.
    pub(crate) fn detach(self) -> impl FnOnce() -> Self + Send {
        debug_assert!(!self.is_deferred(), "no session moves within a transaction");
        let lost = match self.0 {
            Local::Lost(lost) => Some(lost),
            Local::Nothing | Local::Deferred(_) => None,
        };
        move || Self(lost.map_or(Local::Nothing, Local::Lost))
    }
}
