//! Transactions that do not start with a BEGIN sent straight to a server: a [`DeferredBegin`], or a
//! read with autocommit off.

use std::rc::Rc;

use quorumsql_config::ProtocolConfig;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::Run;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::mysql::{Failed, StatementTraits, Writes};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::sql::{Dialect, MysqlCommand, StatementClass, Transaction};

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::{DeferredBegin, Route};
use crate::worker::session::SessionEntry;

impl SessionState {
    /// Whether a statement that is meant for an open transaction would begin one:
    /// `COMMIT AND CHAIN`, or a savepoint with autocommit off. Writes may follow, so the statement
    /// is routed as a BEGIN.
    #[inline]
    pub(crate) fn may_begin_implicitly(&self, facts: &KnownStatement) -> bool {
        let may_begin = match facts.class {
            StatementClass::Transaction(Transaction::Savepoint) => !self.settings.autocommit,
            StatementClass::Transaction(Transaction::Commit | Transaction::Rollback) => {
                facts.command.as_deref() != Some(&MysqlCommand::EndTransaction)
            }
            _ => false,
        };
        may_begin && !self.is_in_transaction()
    }

    /// Defers a BEGIN until the transaction's first statement. Returns `false` if a server must
    /// answer it.
    #[inline(never)]
    pub(crate) fn defer_begin(
        &mut self,
        core: &MysqlCore,
        side: &ProtocolConfig,
        text: (&[u8], &Rc<KnownStatement>),
        run: &mut Run,
    ) -> bool {
        let affinity = &self.affinity;
        // A BEGIN also commits, and unlocks tables.
        let ends_something = self.is_in_transaction()
            || affinity.pins.has(Pin::Uncommitted)
            || affinity.pins.has(Pin::TableLock);
        if ends_something {
            return false;
        }
        let user = (&core.default_hostgroup, affinity.pins.is_hard());
        self.begin = DeferredBegin::new((Dialect::Mysql, side), text, user, run);
        self.begin.is_some()
    }

    /// Makes `request` the first of a deferred transaction, if there is one.
    #[inline]
    pub(crate) fn follow_begin(
        &self,
        held: Option<&PooledConnection<Mysql>>,
        request: &mut Request,
    ) {
        let Some(begin) = &self.begin else {
            return;
        };
        request.on_held = held.is_some_and(|held| {
            self.affinity.pins.is_hard() || begin.is_on_held() && held.may_be_kept()
        });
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

    /// Records that the connection of `request` has run the deferred BEGIN, if there is one.
    pub(crate) fn on_begun(
        &mut self,
        core: &MysqlCore,
        entry: &SessionEntry,
        request: &mut Request,
    ) {
        let Some(begin) = self.begin.take() else {
            return;
        };
        let sent = StatementTraits::new(begin.facts(), begin.multiplex());
        let affinity = &mut self.affinity;
        affinity.note_transaction(true);
        affinity.after(sent, Failed::No, self.settings.autocommit);
        affinity.writes = if sent.class.is_plain_read() {
            Writes::No
        } else {
            Writes::Nominal
        };
        request.route = Route::to(request.route.hostgroup());
        entry.begin_transaction(core.ctx.ticker());
    }
}
