//! Ends a session's holds, so that an idle client shuts nobody out.
//!
//! | The session holds its connection for | It gives way when | Afterwards |
//! |---|---|---|
//! | user variables or dynamic SQL | another client waits, the connection must go, or after [`IDLE_HOLD`] | The variables follow the session. The connection is reset before another client gets it. |
//! | the connection's id | another client waits | The connection is closed, so that the id names no other client. |
//!
//! Variables that cannot follow exactly pin the session. So does dynamic SQL where the server does not
//! list the variables, because a later read of a missed one would silently give NULL. Such a
//! connection can become [`super::exempt`].

use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::variable_values::VariableValues;
use quorumsql_servers::backend::mysql::{Backend, Mysql, Product};
use quorumsql_servers::pins::held::{HOLDS, MissingPrivilege, VARIABLE_HOLDS};
use quorumsql_servers::pins::mysql::{ConnectionAffinity, SelectCount};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::{PooledConnection, Residue};
use quorumsql_wire::sql::{SettingChanges, TextRisk};

use super::connection::HeldServer;
use crate::frontend::mysql::obstacle::ConnectionLost;
use crate::frontend::mysql::plan::drain;
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{CHECK_LIMIT, MysqlCore};
use crate::session::parts::IDLE_HOLD;
use crate::worker::session::SessionEntry;

/// Whether holds are the only hard reason to keep the connection.
#[inline]
pub(crate) fn may_give_way(state: &SessionState) -> bool {
    let pins = state.affinity.pins;
    pins.intersects(HOLDS) && !pins.without(HOLDS).is_hard() && !state.transaction.is_deferred()
}

async fn read_variables(
    state: &mut SessionState,
    server: &mut Backend,
) -> Result<VariableValues, BrokenBackend> {
    // MariaDB forgets an error only at a statement that names a table.
    const CLEAR_ERROR: &str = "SELECT 1 FROM (SELECT 1) AS t LIMIT 1";
    state.warnings.save(server).await?;
    state.counts.save(&mut state.affinity.count, server).await?;
    state.affinity.count = SelectCount::Foreign;
    let held = state.affinity.held_state();
    let values = (server.read_variables(held.variables(), held.pinning_risk)).await?;
    if !matches!(values, VariableValues::Read(_)) {
        server.select_row(CLEAR_ERROR).await?;
    }
    Ok(values)
}

/// Turns the holds for variables into a pin.
fn pin_variables(affinity: &mut ConnectionAffinity) {
    let has_dynamic_sql = affinity.held_state().pinning_risk.is_some();
    if affinity.pins.has(Pin::HeldVariable) {
        affinity.pins.add(Pin::UserVariable);
    } else if has_dynamic_sql {
        affinity.note_hidden_state(Pin::Routine);
    } else {
        affinity.note_hidden_state(Pin::StoredCode);
    }
}

/// Whether a session that [`may_give_way`] must do so now.
pub(crate) fn is_needed_elsewhere(
    core: &MysqlCore,
    pins: PinSet,
    server: &PooledConnection<Mysql>,
) -> bool {
    // Only this connection can answer for SQL_CALC_FOUND_ROWS. In session mode, nobody else gets it.
    if pins.has(Pin::FoundRows) || server.is_reserved() {
        return false;
    }
    let must_go = || server.closes_on_release() || drain::cutovers(core).is_holding();
    server.is_wanted() || pins.intersects(VARIABLE_HOLDS) && must_go()
}

/// Whether to give way right after a request. A busy session never reaches its idle deadline.
#[cold]
pub(crate) fn gives_way_after(core: &MysqlCore, pins: PinSet, running: &RunningRequest) -> bool {
    running.request.command.runs()
        && running.server.state.kills.is_empty()
        && is_needed_elsewhere(core, pins, &running.server)
}

/// Takes the connection from an idle session that must give way now.
pub(crate) fn take_idle_hold(
    held: &mut HeldServer,
    state: &mut SessionState,
    core: &MysqlCore,
    entry: &SessionEntry,
) -> Option<PooledConnection<Mysql>> {
    let server = held.get().filter(|_| may_give_way(state))?;
    let ticker = core.ctx.ticker();
    let pins = state.affinity.pins;
    let is_over = pins.intersects(VARIABLE_HOLDS)
        && !pins.has(Pin::FoundRows)
        && !server.is_reserved()
        && entry.idle_time_left(ticker, IDLE_HOLD).is_none();
    if is_over || is_needed_elsewhere(core, pins, server) {
        return held.take();
    }
    if held.is_overdue(ticker) {
        state.affinity.pins.remove(Pin::FoundRows);
    }
    None
}

/// Ends the holds. The server's answer may pin the session instead.
pub(crate) async fn end_holds(
    state: &mut SessionState,
    core: &MysqlCore,
    server: &mut PooledConnection<Mysql>,
) -> Result<(), ConnectionLost> {
    if state.affinity.pins.intersects(VARIABLE_HOLDS) {
        let read = Box::pin(read_variables(state, server));
        let Ok(Ok(values)) = core.ctx.ticker().guard(CHECK_LIMIT, read).await else {
            return Err(ConnectionLost);
        };
        match values {
            VariableValues::Read(user_variables) => {
                let changes = SettingChanges {
                    user_variables,
                    ..SettingChanges::default()
                };
                state.follow_settings(server, &changes);
                // A late verdict may yet show that the strings were run.
                let held = state.affinity.held.take().unwrap_or_default();
                if core.hold.is_active() && held.text_risk != TextRisk::None {
                    state.affinity.held_state().text_risk = held.text_risk;
                }
                server.state.residue = Residue::of(&core.owner);
            }
            VariableValues::Bound => pin_variables(&mut state.affinity),
            VariableValues::Unlisted => {
                pin_variables(&mut state.affinity);
                // MariaDB needs no privilege, only its plugin `user_variables`.
                let is_denied = server.state.product == Product::Mysql;
                state.affinity.held_state().missing_privilege =
                    is_denied.then_some(MissingPrivilege::Variables);
            }
        }
        state.affinity.pins = state.affinity.pins.without(VARIABLE_HOLDS);
    }
    // Nobody is served by the end of a hold while a pin keeps the connection.
    if server.is_wanted() && may_give_way(state) {
        debug_assert!(server.state.is_dedicated, "only the id is left");
        state.affinity.pins.remove(Pin::HeldId);
        // Closing the connection now would end the session if a late verdict finds suspects.
        if core.hold.is_active() {
            server.confine_to(&core.owner);
        }
    }
    state.affinity.pins.expire();
    Ok(())
}
