//! The admit step: checks a MySQL request against the workload limits.

use quorumsql_policy::workload::{Entry, SessionHolds};
use quorumsql_wire::sql::{Effects, ISOLATION};

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::TransactionSlot;

/// Effects of statements that only the connection of the previous statement can answer.
const READS_PREVIOUS_RESULT: Effects = Effects::SHOW_WARNINGS
    .with(Effects::LAST_INSERT_ID)
    .with(Effects::FOUND_ROWS);

/// What the session would hold on its server while `request` waits.
pub(crate) fn locks(state: &SessionState, request: &Request) -> SessionHolds {
    let pins = state.affinity.pins;
    let isolation = || state.settings.variables.get(ISOLATION);
    // InnoDB locks the rows that a serializable transaction reads.
    let has_locks = state.affinity.has_row_locks
        || pins.has_explicit_locks()
        || pins.in_transaction() && isolation().is_some_and(|level| level == "SERIALIZABLE");
    if has_locks {
        SessionHolds::Locks
    } else if pins.keeps_statement_locks() {
        SessionHolds::ReadLocks
    } else if request.on_held && request.traits.effects.intersects(READS_PREVIOUS_RESULT) {
        SessionHolds::Locks
    } else {
        SessionHolds::Nothing
    }
}

/// Asks the limits for a slot, unless the request has one or needs none.
pub(crate) fn enter(
    state: &SessionState,
    core: &MysqlCore,
    slot: &mut TransactionSlot,
    request: &mut Request,
) -> Entry {
    let holds = locks(state, request);
    let may_divert = !request.may_leave_state()
        && !request.writes_implicitly()
        && !state.affinity.pins.is_hard();
    let admission = &mut request.admission;
    if !request.command.runs() && !state.transaction.is_deferred() {
        admission.exempt();
    }
    let standing = slot.standing(admission.class(), holds);
    admission.take_over(slot);
    let scope = core.scope();
    let side = &request.config.mysql;
    admission.enter(scope, side, &mut request.route, standing, may_divert)
}
