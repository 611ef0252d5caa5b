//! A MySQL session in the first phase of a switchover's drain, in which new transactions wait.

use quorumsql_config::Protocol;
use quorumsql_policy::workload::SessionHolds;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::Cutovers;
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::{MysqlSession, Phase};
use crate::worker::inspect::OpenTransaction;
use crate::worker::turn::{Intent, Turn};

impl MysqlSession {
    #[inline]
    pub(crate) fn holds(&self) -> &Cutovers {
        self.core.ctx.rows.cutovers(Protocol::Mysql)
    }

    /// Whether `request` must wait before it begins a transaction.
    #[cold]
    pub(crate) fn must_await_turn(&self, request: &mut Request) -> bool {
        if !self.holds().holds_transactions(request.route.hostgroup()) {
            self.entry.turn.set(Turn::Free);
            return false;
        }
        let intent = self.intent(request);
        let must_wait = self.entry.must_await_turn(intent, &mut request.has_passed);
        if must_wait {
            // Open transactions may need the request's workload slot.
            request.admission.withdraw();
        }
        must_wait
    }

    fn intent(&self, request: &Request) -> Intent {
        let ends = matches!(
            request.traits.class,
            StatementClass::Transaction(Transaction::Commit | Transaction::Rollback)
        );
        if self.has_transaction() && ends && request.command.runs() {
            Intent::End
        } else if self.has_transaction() || self.state.locks(request) != SessionHolds::Nothing {
            Intent::Continue
        } else if self.may_begin(request) {
            Intent::Begin
        } else {
            Intent::Autocommit
        }
    }

    fn has_transaction(&self) -> bool {
        let pins = self.state.affinity.pins;
        pins.in_transaction() || pins.has(Pin::Uncommitted)
    }

    /// Whether `request` may begin a transaction, if none is open.
    fn may_begin(&self, request: &Request) -> bool {
        let begins = match request.traits.class {
            StatementClass::Transaction(Transaction::Begin { .. } | Transaction::TwoPhase) => true,
            StatementClass::Transaction(Transaction::Commit | Transaction::Rollback)
            | StatementClass::Empty
            | StatementClass::Set
            | StatementClass::Neutral
            | StatementClass::Use => false,
            _ => !self.state.settings.autocommit || request.traits.effects.contains(Effects::MULTI),
        };
        begins && request.command.runs() || self.state.transaction.is_deferred()
    }

    pub(crate) fn open_transaction(&self) -> Option<OpenTransaction> {
        match &self.phase {
            // A client that works through a result row by row sets the pace itself.
            Phase::Running(_) if self.has_transaction() && self.link.unsent() > 0 => {
                Some(OpenTransaction::Idle)
            }
            Phase::Running(running) => (self.has_transaction() || self.may_begin(&running.request))
                .then_some(OpenTransaction::Busy),
            Phase::Idle | Phase::Queued(_) | Phase::Dialogue(_) => {
                self.has_transaction().then_some(OpenTransaction::Idle)
            }
        }
    }
}
