//! A MySQL session in the first phase of a switchover's drain, in which new transactions wait.

use quorumsql_config::Protocol;
use quorumsql_policy::workload::SessionHolds;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::Cutovers;
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use super::admission;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;
use crate::worker::session::SessionEntry;
use crate::worker::turn::{Intent, Turn};

#[inline]
pub(crate) fn cutovers(core: &MysqlCore) -> &Cutovers {
    core.ctx.rows.cutovers(Protocol::Mysql)
}

/// Whether `request` must wait before it begins a transaction.
#[cold]
pub(crate) fn must_await_turn(
    core: &MysqlCore,
    entry: &SessionEntry,
    state: &SessionState,
    request: &mut Request,
) -> bool {
    if !cutovers(core).holds_transactions(request.route.hostgroup()) {
        entry.turn.set(Turn::Free);
        return false;
    }
    let must_wait = entry.must_await_turn(intent(state, request), &mut request.has_passed);
    if must_wait {
        // Open transactions may need the request's workload slot.
        request.admission.withdraw();
    }
    must_wait
}

fn intent(state: &SessionState, request: &Request) -> Intent {
    let ends = matches!(
        request.traits.class,
        StatementClass::Transaction(Transaction::Commit | Transaction::Rollback)
    );
    if has_transaction(state) && ends && request.command.runs() {
        Intent::End
    } else if has_transaction(state) || admission::locks(state, request) != SessionHolds::Nothing {
        Intent::Continue
    } else if may_begin(state, request) {
        Intent::Begin
    } else {
        Intent::Autocommit
    }
}

pub(crate) fn has_transaction(state: &SessionState) -> bool {
    let pins = state.affinity.pins;
    pins.in_transaction() || pins.has(Pin::Uncommitted)
}

/// Whether `request` may begin a transaction, if none is open.
pub(crate) fn may_begin(state: &SessionState, request: &Request) -> bool {
    let begins = match request.traits.class {
        StatementClass::Transaction(Transaction::Begin { .. } | Transaction::TwoPhase) => true,
        StatementClass::Transaction(Transaction::Commit | Transaction::Rollback)
        | StatementClass::Empty
        | StatementClass::Set
        | StatementClass::Neutral
        | StatementClass::Use => false,
        _ => !state.settings.autocommit || request.traits.effects.contains(Effects::MULTI),
    };
    begins && request.command.runs() || state.transaction.is_deferred()
}
