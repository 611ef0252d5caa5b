//! The settle step: records what a request has changed in the session and on its connection.
//!
//! The session's state follows the server's response, not the statement's text. If the response
//! does not report a change, the session queries the server.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_errors::ServerErrorKind;
use quorumsql_io::Ticker;
use quorumsql_servers::backend::mysql::{
    Backend, BackendState, Leftovers, Product, SessionChanges,
};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::mysql::{Failed, StatementTraits};
use quorumsql_wire::mysql::Status;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::scanner::{ResponseKind, ServerResponse};
use quorumsql_wire::sql::{ACCESS_MODE, Effects, ISOLATION, StatementClass};

use super::counts;
use super::holds::{HOLDING, follow_holds};
use super::pins::{follow_locks, follow_names};
use super::settings::SetValues;
use crate::frontend::mysql::RESET_LIMIT;
use crate::frontend::mysql::obstacle::ConnectionLost;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::send::statements::ClientStatement;
use crate::frontend::mysql::state::SessionState;

/// Errors at which a server may roll back the whole transaction.
const ROLLBACKS: [ServerErrorKind; 3] = [
    ServerErrorKind::TransactionConflict,
    ServerErrorKind::LockWaitTimeout,
    ServerErrorKind::LockTableFull,
];

/// The effects after which a server may report a change, which must not be taken for one of the next
/// statement.
const REPORTED: Effects = Effects::CALLS_UNKNOWN
    .with(Effects::SETS_FOR_ITSELF)
    .with(Effects::USER_VARIABLE)
    .with(Effects::EXECUTE_TEXT);

/// Whether the response may omit a change of the session's state. An error has no status flags, and
/// MySQL reports no changes in the EOF packet that ends a result set for old clients.
fn needs_status_query(
    state: &BackendState,
    modes: Status,
    sent: StatementTraits,
    answer: &ServerResponse,
) -> bool {
    if let Some(error) = &answer.error {
        // DDL commits before it fails. If the transaction still counted as open, the client could
        // later be told that it was rolled back, although its writes have committed.
        let may_have_ended = state.in_transaction()
            && (sent.class == StatementClass::Ddl || ROLLBACKS.contains(&error.kind()));
        return may_have_ended
            || !sent.is_single_plain()
            || (sent.effects).intersects(Effects::CALLS_UNKNOWN | Effects::USER_VARIABLE);
    }
    // MariaDB's flags show the `sql_mode` of a SET STATEMENT, which has ended with its statement.
    let has_own_modes = sent.effects.contains(Effects::SETS_FOR_ITSELF)
        && (state.status.0 ^ modes.0) & Status::QUOTING_MODES.0 != 0;
    has_own_modes
        || answer.last_rows.is_some()
            && state.reports_changes_late()
            && sent.effects.intersects(REPORTED)
}

/// Whether the flag `NO_BACKSLASH_ESCAPES` may be wrong. If stored code sets `sql_mode`, both servers
/// restore the mode at the end of the code, but not the flag. Drivers escape values by that flag.
fn may_have_wrong_escapes(state: &BackendState, modes: Status, request: &Request) -> bool {
    (state.status.0 ^ modes.0) & Status::NO_BACKSLASH_ESCAPES.0 != 0
        && request.command.runs()
        && request.traits.class != StatementClass::Set
        && !request.traits.effects.contains(Effects::SETS_FOR_ITSELF)
}

/// Whether the request has made changes, beyond its scanned effects, that cannot be replayed on
/// another connection.
fn has_unknown_state(request: &Request, answer: &ServerResponse, changed: SessionChanges) -> bool {
    let effects = request.traits.effects;
    // The server does not always report a SET in a multi-statement text: a USE in the same text
    // hides the report, and the SET may turn tracking off.
    let is_changed = changed.untracked || effects.contains(Effects::SESSION_SETTING);
    // The scan takes everything after a routine's definition as its body, so only the number of
    // results reveals that further statements have run.
    let has_run_more = answer.further_results >= request.facts.statements.max(1)
        && !effects.contains(Effects::CALLS_UNKNOWN);
    is_changed && !request.traits.text_shows_all_changes()
        || has_run_more
        || request.has_doubtful_sets(answer)
}

/// The effects that the request's text may have, but that the answer shows not to have happened.
fn uncalled_effects(request: &Request, answer: &ServerResponse) -> Effects {
    const OF_BODY: Effects = Effects::USER_VARIABLE
        .with(Effects::LOCK)
        .with(Effects::CONNECTION_ID)
        .with(Effects::NEXTVAL)
        .with(Effects::CALC_FOUND_ROWS)
        .with(Effects::HIDDEN);
    if request.facts.defines_routine && answer.further_results == 0 {
        // No statement has followed the definition, and the body is only stored.
        OF_BODY
    } else if answer.last_rows == Some(0) {
        // With `sql_select_limit = 0` a SELECT calls nothing.
        Effects::RELEASE_LOCKS
    } else {
        Effects::NONE
    }
}

/// Whether a statement may have opened a table. With autocommit off, MySQL keeps the table's
/// metadata lock until COMMIT even if no transaction begins, as with MyISAM or after an error.
fn may_open_table(request: &Request) -> bool {
    request.facts.writes || request.facts.selects && request.facts.names_table
}

/// Applies a tracked SET, or a USE, that has run on a server.
pub(super) fn note_settings(
    state: &mut SessionState,
    server: &mut Backend,
    request: &Request,
    answer: &ServerResponse,
    values: &[Option<String>],
) {
    // Not every server reports the schema after a USE.
    if let Some(schema) = request.schema().filter(|_| answer.error.is_none()) {
        schema.clone_into(&mut server.state.settings.schema);
    }
    let Some(set) = request.changed_settings(answer) else {
        if !answer.state.is_empty() {
            let changes = request.reported_text_mode(answer);
            state.settings.apply(&changes);
            server.state.settings.apply(&changes);
        }
        return;
    };
    let (mut changes, is_all) = request.settings_behind(&set, answer, values);
    if !is_all {
        state.affinity.pins.add(Pin::Set);
    }
    if !state.settings.can_follow(
        &set,
        request.text(&state.statements),
        request.facts.statements,
    ) {
        state.affinity.pins.add(Pin::UserVariable);
        changes.user_variables.clear();
    }
    // The open transaction keeps the session's previous isolation level and access mode.
    let sets_modes = changes
        .variables
        .iter()
        .any(|(name, _)| [ISOLATION, ACCESS_MODE].contains(name));
    let pins = &mut state.affinity.pins;
    let may_be_in_transaction = pins.in_transaction()
        || server.state.in_transaction()
            && (request.executed_sets(answer)).is_some_and(|sets| sets.follows_others);
    pins.add_if(Pin::NextTransaction, sets_modes && may_be_in_transaction);
    state.follow_settings(server, &changes);
}

/// Updates the session's transaction state and its reasons to keep the connection. Returns
/// whether a transaction has begun.
pub(super) fn note_affinity(
    state: &mut SessionState,
    server: &mut Backend,
    request: &Request,
    answer: &ServerResponse,
    failed: Failed,
    changed: SessionChanges,
) -> bool {
    let sent = request.traits;
    if request.command.runs() {
        counts::follow_answer(state, server.state.product, request, answer);
    }
    let affinity = &mut state.affinity;
    let autocommit = server.state.settings.autocommit;
    state.settings.autocommit = autocommit;
    state.quoting.note_modes(server.state.status);
    // An error has no status, and with autocommit off a transaction may have begun. A USE or a
    // SET without tables begins none, and must not tie the session to the reader that ran it.
    let is_setting = request.schema().is_some()
        || sent.class == StatementClass::Set && !request.facts.names_table;
    let may_be_open =
        failed == Failed::Yes && !autocommit && (affinity.pins.in_transaction() || !is_setting);
    let is_open = server.state.in_transaction() || may_be_open;
    let has_begun = is_open && (!affinity.pins.in_transaction() || sent.ends_transaction());
    let keeps_row_locks = affinity.has_row_locks && !has_begun && !request.facts.ends;
    affinity.has_row_locks =
        keeps_row_locks || request.facts.leaves_locks || request.verdict.calls_write;
    affinity.note_transaction(is_open);
    let uncalled = uncalled_effects(request, answer);
    let effects = sent.effects.without(uncalled);
    affinity.after(StatementTraits { effects, ..sent }, failed, autocommit);
    let may_hold_metadata_lock = !autocommit
        && !server.state.in_transaction()
        && server.state.product == Product::Mysql
        && sent.is_single_plain()
        && may_open_table(request);
    affinity
        .pins
        .add_if(Pin::Uncommitted, may_hold_metadata_lock);
    let is_unknown = has_unknown_state(request, answer, changed);
    if is_unknown {
        affinity.note_untracked_change(sent.effects);
    }
    // A failed USE does not keep the connection, or the session would see the schema that
    // another client left there.
    let keeps_warnings = request.schema().is_none()
        && (answer.warnings > 0 || failed == Failed::Yes)
        && request.handles_warnings();
    affinity.pins.add_if(Pin::Warnings, keeps_warnings);
    let may_know_id = sent
        .effects
        .intersects(Effects::CONNECTION_ID | Effects::AMBIGUOUS);
    if affinity.has_untracked_state() && may_know_id {
        server.state.is_dedicated = true;
    }
    let may_have_left_state = failed == Failed::Yes && sent.effects.intersects(Effects::PINS);
    // The schedule of an event is computed at its definition.
    let may_have_called = sent.effects.intersects(uncalled) && request.facts.defines_routine;
    if affinity.pins.has(Pin::Rule) || may_have_left_state || may_have_called {
        server.state.leave(Leftovers::OfSession);
    }
    let (affinity, texts) = state.affinity_and_texts();
    if affinity.has_lasting_state() && !affinity.has_unlisted_state {
        follow_names(affinity, texts, server, request, failed, is_unknown);
    }
    if effects.intersects(HOLDING) && request.command.runs() {
        follow_holds(affinity, texts, request, effects, failed);
    }
    if affinity.pins.has(Pin::NamedLock) {
        follow_locks(affinity, texts, server, request);
    }
    has_begun
}

/// Updates prepared statements and their cursors from the answer.
pub(super) fn note_prepared(
    state: &mut SessionState,
    server: &mut Backend,
    request: &Request,
    answer: &ServerResponse,
) {
    let error = answer.error.as_ref();
    let status = answer.status.unwrap_or_default();
    let prepared = &mut server.state.prepared;
    match &request.command {
        ServerCommand::Prepare { id, text } => {
            let has_diagnostics = answer.warnings > 0 || error.is_some();
            let keeps_warnings = has_diagnostics && request.handles_warnings();
            state.affinity.pins.add_if(Pin::Warnings, keeps_warnings);
            let Some(answer) = answer.prepared else {
                return;
            };
            let mut closed = prepared.take(text);
            closed.extend(match request.nearest.stand_in() {
                Some(_) => Some(answer.statement),
                None => prepared.add(Arc::clone(text), answer.statement),
            });
            server.close_statements(closed);
            let statement = ClientStatement::new(
                *id,
                Arc::clone(text),
                Rc::clone(&request.facts).kept(),
                answer.parameters,
            );
            server.state.prepared.claim_last(&statement.bound);
            state.statements.insert(ClientStatement {
                columns: answer.columns,
                ..statement
            });
        }
        ServerCommand::Execute { id, .. } => {
            prepared.executed(*id, answer.has_cursor);
            // After an error, the server may keep the long data for the next execution.
            let is_unclean = error.is_some() && state.long_data.of(*id).next().is_some();
            let is_spent = request.nearest.stand_in().is_some() && !answer.has_cursor;
            let is_unknown =
                error.is_some_and(|error| error.kind() == ServerErrorKind::UnknownStatement);
            if is_unclean || is_spent || is_unknown {
                let closed = prepared.forget_last();
                server.close_statements(closed);
            }
            state.affinity.note_cursor(*id, answer.has_cursor);
        }
        ServerCommand::Fetch { id } | ServerCommand::CloseCursor { id } => {
            let is_over = matches!(request.command, ServerCommand::CloseCursor { .. });
            if is_over || status.contains(Status::LAST_ROW_SENT) || error.is_some() {
                prepared.close_cursor(*id);
                state.affinity.note_cursor(*id, false);
            }
        }
        ServerCommand::Query | ServerCommand::FieldList | ServerCommand::Ping => {}
    }
}

/// Whether the server must be asked for changes that its `answer` does not report.
#[inline]
pub(super) fn must_ask(
    server: &BackendState,
    modes: Status,
    request: &Request,
    answer: &ServerResponse,
) -> bool {
    let is_in_doubt = needs_status_query(server, modes, request.traits, answer)
        || may_have_wrong_escapes(server, modes, request)
        || request.has_open_settings(answer);
    is_in_doubt && !matches!(request.command, ServerCommand::Prepare { .. })
}

/// Sends a ping if the status is in doubt, since its OK packet carries the status flags and pending
/// state changes, which are added to `changed`. Then reads the values that a SET has computed.
pub(super) async fn ask_server(
    state: &mut SessionState,
    ticker: &Ticker,
    running: &mut RunningRequest,
    changed: &mut SessionChanges,
) -> Result<SetValues, ConnectionLost> {
    let server = &mut running.server;
    let request = &running.request;
    let answer = running.scanner.answer();
    let modes = state.quoting.modes();
    let has_failed = answer.error.is_some();
    let is_set = request.has_open_settings(answer);
    let pings = needs_status_query(&server.state, modes, request.traits, answer);
    let asked = Box::pin(async {
        let mut told = SessionChanges::default();
        if pings {
            let pong = server.call(ResponseKind::Simple, &[byte::PING]).await;
            told = server.state.on_answer(&pong.ok()?.ok()?);
        }
        let corrects_flags = may_have_wrong_escapes(&server.state, modes, request);
        // MariaDB keeps its warnings as long as no statement names a table.
        if (corrects_flags || is_set) && server.state.product == Product::Mysql {
            state.warnings.save(server).await.ok()?;
        }
        if corrects_flags {
            let _reported = server.run("SET sql_mode = @@sql_mode").await.ok()?;
        }
        Some((request.read_settings(server, answer).await.ok()?, told))
    });
    let Ok(Some((values, told))) = ticker.guard(RESET_LIMIT, asked).await else {
        let pins = &mut state.affinity.pins;
        let may_be_open = has_failed || server.state.in_transaction();
        pins.add_if(Pin::Transaction, may_be_open);
        pins.add_if(Pin::Set, is_set);
        return Err(ConnectionLost);
    };
    // A setting that applied only to the statement has ended, so its late report must not pin
    // the session. Only a report after an unknown function or an error counts.
    let is_own = request.traits.effects.contains(Effects::CALLS_UNKNOWN) || has_failed;
    changed.untracked |= told.untracked && is_own;
    Ok(values)
}
