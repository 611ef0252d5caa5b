//! Follows a session's `LAST_INSERT_ID()`, so that any connection can be given the value.

use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_servers::backend::mysql::{Backend, Leftovers};
use quorumsql_servers::pins::mysql::{ConnectionAffinity, Failed, InsertId};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::sql::{Effects, StatementClass, reads_earlier_insert_id};

use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;

/// `LAST_INSERT_ID()`, unless the held connection has a newer value.
#[derive(Default)]
pub(crate) struct LastInsertId {
    value: u64,
    /// A connection was lost with an id that only it knew, and the client has not been told. Counts
    /// only while `value` is 0.
    is_lost: bool,
    /// The client has read the id together with a count, so each write gets the id first.
    is_read_with_counts: bool,
}

impl LastInsertId {
    /// The last id that the session has heard of, given that of its held connection.
    pub(crate) fn known(&self, on_held: InsertId) -> u64 {
        on_held.reported().unwrap_or(self.value)
    }

    /// Takes over the `id` that `server` has shown before it leaves the session.
    pub(crate) fn take_from(&mut self, server: &Backend, id: Option<u64>) {
        // A pooled connection starts with 0. That is the session's value only if the session has
        // set its id there.
        if let Some(id) = id.filter(|id| *id != 0 || server.state.has_insert_id) {
            self.value = id;
        }
    }

    /// Notes the loss of a connection whose id was `on_held`.
    pub(crate) fn on_connection_lost(&mut self, on_held: InsertId) {
        // Only the connection knows the id. The id in an INSERT's answer may be one that the
        // statement gave explicitly, which leaves `LAST_INSERT_ID()` as it was.
        if on_held != InsertId::Unchanged {
            self.value = 0;
            self.is_lost = true;
        }
    }
}

/// Refuses a request that would read a wrong id on `server`. A lost id is reported once.
#[inline]
pub(crate) fn check_before_send(
    state: &mut SessionState,
    server: &Backend,
    request: &Request,
) -> Result<(), ErrorMessage> {
    const WITH_COUNTS: &str = "the statement has not run: LAST_INSERT_ID() cannot be read together with \
         the row count or the warnings of this INSERT; read the id alone";
    if may_lack(state, server, request) {
        state.insert_id.is_lost = false;
        return Err(NodeError::InsertIdLost.into());
    }
    if reads_id_and_counts(state, request) {
        state.insert_id.is_read_with_counts = true;
        // If the INSERT gave its id explicitly, the connection has 0 instead of the earlier id.
        if state.insert_id.value != 0 && !server.state.has_insert_id {
            return Err(NodeError::InsertIdLost.with(WITH_COUNTS));
        }
    }
    Ok(())
}

/// The session's `LAST_INSERT_ID()`, if the request may need it and `server` may not have it.
#[inline]
pub(crate) fn to_restore(state: &SessionState, server: &Backend, request: &Request) -> Option<u64> {
    let id = state.insert_id.value;
    let sent = &request.traits;
    let names_id = sent.effects.contains(Effects::LAST_INSERT_ID);
    let needs_it = names_id
        || sent.effects.contains(Effects::EXECUTE_TEXT)
        || sent.is_opaque()
        || sent.hides_insert_id()
        || request.verdict.code.may_read_numbers()
        || request.may_run_unjudged_code() && !request.facts.needs_row_count
        || state.insert_id.is_read_with_counts && sent.class == StatementClass::Write;
    let is_lost = id != 0 && request.command.runs() && !server.state.has_insert_id && needs_it;
    // Setting the id replaces the row count and the warnings. A request that asks for those
    // goes without the id, unless it names the id and the connection has none of its own.
    let must_keep_counts = || {
        let has_own_id = state.affinity.insert_id != InsertId::Unchanged;
        let earlier = request.verdict.code.earlier;
        let code_reads_only_count = earlier.row_count && !earlier.insert_id && !names_id;
        code_reads_only_count
            || request.on_held
                && (request.facts.needs_row_count || sent.effects.contains(Effects::SHOW_WARNINGS))
                && (has_own_id || !names_id)
    };
    (is_lost && !must_keep_counts()).then_some(id)
}

/// Whether `request` reads a `LAST_INSERT_ID()` that was lost with its connection, and `server`
/// is not known to have a newer one.
#[inline]
pub(crate) fn may_lack(state: &SessionState, server: &Backend, request: &Request) -> bool {
    state.insert_id.is_lost
        && state.insert_id.value == 0
        && !server.state.has_insert_id
        && reads_lost_insert_id(state, request)
}

#[cold]
fn reads_lost_insert_id(state: &SessionState, request: &Request) -> bool {
    let effects = request.traits.effects;
    // Asking the server would replace the counts that the request reads. Such a request asks
    // about the statement just before it, and gets the id of that statement.
    let asks_about_last = state.affinity.insert_id != InsertId::Unchanged
        && effects.intersects(Effects::FOUND_ROWS | Effects::SHOW_WARNINGS);
    if !request.command.runs() || asks_about_last {
        return false;
    }
    request.verdict.code.may_read_numbers()
        || effects.contains(Effects::EXECUTE_TEXT)
        || effects.contains(Effects::LAST_INSERT_ID) && text_reads_id(state, request)
}

#[cold]
fn text_reads_id(state: &SessionState, request: &Request) -> bool {
    let (sql, options) = state.texts().plain(request);
    reads_earlier_insert_id(&sql, &options)
}

/// Whether `request` reads `LAST_INSERT_ID()` together with the row count or the warnings of the
/// INSERT before it. No internal command can precede such a request, because it would replace those.
#[inline]
fn reads_id_and_counts(state: &SessionState, request: &Request) -> bool {
    let effects = request.traits.effects;
    effects.contains(Effects::LAST_INSERT_ID)
        && (request.facts.needs_row_count || effects.contains(Effects::SHOW_WARNINGS))
        && request.on_held
        && request.command.runs()
        && state.affinity.insert_id != InsertId::Unchanged
        && text_reads_id(state, request)
}

/// Tracks `LAST_INSERT_ID()` from the response.
pub(crate) fn follow_answer(
    affinity: &mut ConnectionAffinity,
    server: &mut Backend,
    request: &Request,
    answer: &ServerResponse,
    failed: Failed,
) {
    let sent = request.traits;

    // The response reports no id for `INSERT … RETURNING` or for an INSERT inside a procedure.
    let returned = sent.class == StatementClass::Write && answer.rows > 0;
    let hides_id = returned || sent.hides_insert_id();
    if sent.class == StatementClass::Write && sent.effects.contains(Effects::LAST_INSERT_ID) {
        // `LAST_INSERT_ID(5)` sets the value, but the response to a DELETE or LOAD DATA does
        // not report that.
        server.state.leave(Leftovers::OfStatement);
    }
    if answer.insert_id > 0 {
        affinity.insert_id = InsertId::Reported(answer.insert_id);
    } else if hides_id {
        affinity.insert_id = InsertId::Unreported(affinity.insert_id.reported());
        server.state.leave(Leftovers::OfStatement);
    }
    let may_have_generated = returned || answer.affected > 0 && answer.insert_id > 0;
    if may_have_generated && failed == Failed::No {
        let variables = &request.config.mysql.variables;
        affinity.keep_for_insert_id(variables.auto_increment_delay_multiplex);
    }
}
