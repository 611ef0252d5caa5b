//! Decides whether a request's stored code marks its connection for a reset before another client.

use quorumsql_servers::backend::mysql::{Backend, Product};
use quorumsql_servers::pool::{Owner, Residue};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::mysql::track::{Change, changes};
use quorumsql_wire::mysql::{Capabilities, Status};
use quorumsql_wire::sql::{Effects, StatementClass, Suspect, Suspects};

use crate::frontend::mysql::request::{OF_PREPARED, Request};

/// Whether the answer to a request can take the mark off its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// The connection stays as it is, marked or not.
    Final,
    /// The connection is marked only in case the request's code sets a system variable. An answer
    /// that [`proves_no_change`] removes the mark.
    Provisional,
}

/// Marks `server` before `request` runs there, so that the mark stands however the request
/// ends.
#[inline]
pub(crate) fn mark(owner: &Owner, server: &mut Backend, request: &Request) -> Mark {
    let code = &request.verdict.code;
    let keeps_types = !code.typed_variables.is_empty() && server.state.product == Product::Mysql;
    server.state.has_typed_variables |= keeps_types;
    // The text of a client's EXECUTE is code that no catalog has judged.
    let needs_reset = code.needs_reset
        || request.traits.effects.intersects(OF_PREPARED)
        || keeps_types && guesses_types(server, &code.typed_variables);
    let may_leave_residue = needs_reset || code.sets_names;
    if !may_leave_residue || server.state.residue.exists() {
        return Mark::Final;
    }
    server.state.residue = Residue::of(owner);
    if needs_reset {
        Mark::Final
    } else {
        Mark::Provisional
    }
}

/// Whether a routine will keep a type for one of these `variables` that the connection's settings do
/// not show. From MySQL 8.0.22, a routine keeps the types of its first call ("User-Defined
/// Variables" in MySQL's manual), and the next client may set a variable that was unset then.
fn guesses_types(server: &Backend, variables: &Suspects) -> bool {
    let known = &server.state.settings.user_variables;
    let is_unset =
        |variable: &Suspect| matches!(variable, Suspect::Variable(name) if !known.has_type(name));
    variables.are_too_many() || variables.iter().any(is_unset)
}

/// Whether the server has shown that `request` has set no system variable. `is_changed` includes
/// the report of the ping that follows a call.
pub(crate) fn proves_no_change(
    server: &Backend,
    request: &Request,
    answer: &ServerResponse,
    is_changed: bool,
) -> bool {
    let is_report = |change| matches!(change, Ok(Change::State(true)) | Err(_));
    // An error has no report, and MariaDB does not make up for that.
    if is_changed
        || answer.error.is_some()
        || !server.has_session_tracking()
        || changes(&answer.state).any(is_report)
    {
        return false;
    }
    // The EOF packet of old clients has no room for a report. A CALL ends with an OK packet.
    let is_call = request.traits.class == StatementClass::Call;
    let has_eof = answer.last_rows.is_some() || answer.further_results > 0;
    if !has_eof || is_call || (server.state.capabilities).contains(Capabilities::DEPRECATE_EOF) {
        return !answer.has_cursor;
    }
    let is_told = match server.state.product {
        Product::Mysql => request.traits.effects.contains(Effects::CALLS_UNKNOWN),
        Product::Mariadb => !server.state.status.contains(Status::SESSION_STATE_CHANGED),
    };
    is_told && answer.further_results == 0 && !answer.has_cursor
}
