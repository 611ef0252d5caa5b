//! The settle step: records what a request has changed in the session and on its connection.
//!
//! The session's state follows the server's response, not the statement's text. If the response
//! does not report a change, the session queries the server.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_errors::ServerErrorKind;
use quorumsql_io::ticker::micros;
use quorumsql_observe::logs::AuditEvent;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::backend::mysql::{
    Backend, BackendState, Leftovers, Product, SessionChanges,
};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::mysql::{Failed, StatementTraits, Writes};
use quorumsql_servers::pool::Residue;
use quorumsql_servers::pool::pipelining::MAX_ROWS;
use quorumsql_wire::mysql::Status;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::scanner::{ResponseKind, ServerResponse};
use quorumsql_wire::sql::{ACCESS_MODE, Effects, ISOLATION, StatementClass, Transaction};

use super::holds::{HOLDING, follow_holds};
use super::pins::{follow_locks, follow_names};
use super::relay::RunningRequest;
use super::{counts, insert_id};
use crate::frontend::drive::Next;
use crate::frontend::mysql::observe::log::log_answer;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::send::residue::proves_no_change;
use crate::frontend::mysql::send::statements::ClientStatement;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlSession, RESET_LIMIT, Task};
use crate::session::parts::note_answer;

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

impl SessionState {
    /// Applies a tracked SET, or a USE, that has run on a server.
    fn note_settings(
        &mut self,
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
                self.settings.apply(&changes);
                server.state.settings.apply(&changes);
            }
            return;
        };
        let (mut changes, is_all) = request.settings_behind(&set, answer, values);
        if !is_all {
            self.affinity.pins.add(Pin::Set);
        }
        if !(self.settings).can_follow(
            &set,
            request.text(&self.statements),
            request.facts.statements,
        ) {
            self.affinity.pins.add(Pin::UserVariable);
            changes.user_variables.clear();
        }
        // The open transaction keeps the session's previous isolation level and access mode.
        let sets_modes = changes
            .variables
            .iter()
            .any(|(name, _)| [ISOLATION, ACCESS_MODE].contains(name));
        let pins = &mut self.affinity.pins;
        let may_be_in_transaction = pins.in_transaction()
            || server.state.in_transaction()
                && (request.executed_sets(answer)).is_some_and(|sets| sets.follows_others);
        pins.add_if(Pin::NextTransaction, sets_modes && may_be_in_transaction);
        self.follow_settings(server, &changes);
    }

    /// Updates the session's transaction state and its reasons to keep the connection. Returns
    /// whether a transaction has begun.
    fn note_affinity(
        &mut self,
        server: &mut Backend,
        request: &Request,
        answer: &ServerResponse,
        failed: Failed,
        changed: SessionChanges,
    ) -> bool {
        let sent = request.traits;
        if request.command.runs() {
            counts::follow_answer(self, server.state.product, request, answer);
        }
        let affinity = &mut self.affinity;
        let autocommit = server.state.settings.autocommit;
        self.settings.autocommit = autocommit;
        self.quoting.note_modes(server.state.status);
        // An error has no status, and with autocommit off a transaction may have begun. A USE or a
        // SET without tables begins none, and must not tie the session to the reader that ran it.
        let is_setting = request.schema().is_some()
            || sent.class == StatementClass::Set && !request.facts.names_table;
        let may_be_open =
            failed == Failed::Yes && !autocommit && (affinity.pins.in_transaction() || !is_setting);
        let is_open = server.state.in_transaction() || may_be_open;
        let has_begun = is_open && (!affinity.pins.in_transaction() || sent.ends_transaction());
        affinity.has_row_locks = affinity.has_row_locks && !has_begun && !request.facts.ends
            || request.facts.leaves_locks
            || request.calls_write;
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
        server.state.is_dedicated |= affinity.has_untracked_state()
            && sent
                .effects
                .intersects(Effects::CONNECTION_ID | Effects::AMBIGUOUS);
        if affinity.pins.has(Pin::Rule)
            || failed == Failed::Yes && sent.effects.intersects(Effects::PINS)
            // The schedule of an event is computed at its definition.
            || sent.effects.intersects(uncalled) && request.facts.defines_routine
        {
            server.state.leave(Leftovers::OfSession);
        }
        let (affinity, texts) = self.affinity_and_texts();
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
    fn note_prepared(&mut self, server: &mut Backend, request: &Request, answer: &ServerResponse) {
        let error = answer.error.as_ref();
        let status = answer.status.unwrap_or_default();
        let prepared = &mut server.state.prepared;
        match &request.command {
            ServerCommand::Prepare { id, text } => {
                let has_diagnostics = answer.warnings > 0 || error.is_some();
                let keeps_warnings = has_diagnostics && request.handles_warnings();
                self.affinity.pins.add_if(Pin::Warnings, keeps_warnings);
                let Some(answer) = answer.prepared else {
                    return;
                };
                let mut closed = prepared.take(text);
                closed.extend(match request.stand_in {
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
                self.statements.insert(ClientStatement {
                    columns: answer.columns,
                    ..statement
                });
            }
            ServerCommand::Execute { id, .. } => {
                prepared.executed(*id, answer.has_cursor);
                // After an error, the server may keep the long data for the next execution.
                let is_unclean = error.is_some() && self.long_data.of(*id).next().is_some();
                let is_spent = request.stand_in.is_some() && !answer.has_cursor;
                let is_unknown =
                    error.is_some_and(|error| error.kind() == ServerErrorKind::UnknownStatement);
                if is_unclean || is_spent || is_unknown {
                    let closed = prepared.forget_last();
                    server.close_statements(closed);
                }
                self.affinity.note_cursor(*id, answer.has_cursor);
            }
            ServerCommand::Fetch { id } | ServerCommand::CloseCursor { id } => {
                let is_over = matches!(request.command, ServerCommand::CloseCursor { .. });
                if is_over || status.contains(Status::LAST_ROW_SENT) || error.is_some() {
                    prepared.close_cursor(*id);
                    self.affinity.note_cursor(*id, false);
                }
            }
            ServerCommand::Query | ServerCommand::FieldList | ServerCommand::Ping => {}
        }
    }

    /// Updates whether the open transaction has written, after a request that may have written.
    fn note_write(&mut self, request: &Request) {
        let affinity = &mut self.affinity;
        let sent = request.traits;
        if request.command.runs() {
            let has_written = affinity.writes == Writes::Certain && !sent.ends_transaction()
                || request.facts.writes
                || sent.class == StatementClass::Call;
            affinity.writes = if has_written && affinity.pins.in_transaction() {
                Writes::Certain
            } else {
                affinity.writes.min(Writes::Possible)
            };
        }
    }
}

impl MysqlSession {
    /// Processes a complete response. First queries the server for changes that the response does
    /// not report.
    pub(crate) fn settle(&mut self, mut running: Box<RunningRequest>) -> Next {
        let server = &mut running.server;
        let request = &mut running.request;
        let answer = running.scanner.answer();
        if request.mirrored.is_some() {
            let mirror = &self.worker.mirror;
            (self.state).end_mirror(&self.core, mirror, request, server.server(), answer);
        }
        let mut changed = server.state.on_answer(answer);
        changed.untracked = changed.untracked && !request.sets_explain_reports(answer);
        log_answer(&self.entry.log, answer);
        self.state
            .warnings
            .after(server.state.product, request, answer);
        let must_ask =
            needs_status_query(
                &server.state,
                self.state.quoting.modes(),
                request.traits,
                answer,
            ) || may_have_wrong_escapes(&server.state, self.state.quoting.modes(), request)
                || request.has_open_settings(answer);
        if must_ask && !matches!(request.command, ServerCommand::Prepare { .. }) {
            // If the connection is lost here, a transaction that may have begun is lost with it.
            server.state.in_doubt = true;
            return self.start_dialogue(Task::QuerySessionState(running, changed));
        }
        self.apply_answer(running, changed, &[])
    }

    /// Sends a ping if the status is in doubt, since its OK packet carries the status flags and
    /// pending state changes. Then reads the values that a SET has computed.
    pub(crate) async fn query_session_state(
        &mut self,
        mut running: Box<RunningRequest>,
        mut changed: SessionChanges,
    ) -> Next {
        let server = &mut running.server;
        let request = &mut running.request;
        let answer = running.scanner.answer();
        let has_failed = answer.error.is_some();
        let is_set = request.has_open_settings(answer);
        let pings = needs_status_query(
            &server.state,
            self.state.quoting.modes(),
            request.traits,
            answer,
        );
        let state = &mut self.state;
        let asked = Box::pin(async {
            let mut told = SessionChanges::default();
            if pings {
                let pong = server.call(ResponseKind::Simple, &[byte::PING]).await;
                told = server.state.on_answer(&pong.ok()?.ok()?);
            }
            let corrects_flags =
                may_have_wrong_escapes(&server.state, state.quoting.modes(), request);
            // MariaDB keeps its warnings as long as no statement names a table.
            if (corrects_flags || is_set) && server.state.product == Product::Mysql {
                state.warnings.save(server).await.ok()?;
            }
            if corrects_flags {
                let _reported = server.run("SET sql_mode = @@sql_mode").await.ok()?;
            }
            Some((request.read_settings(server, answer).await.ok()?, told))
        });
        let Ok(Some((values, told))) = self.core.ctx.ticker().guard(RESET_LIMIT, asked).await
        else {
            let pins = &mut self.state.affinity.pins;
            let may_be_open = has_failed || server.state.in_transaction();
            pins.add_if(Pin::Transaction, may_be_open);
            pins.add_if(Pin::Set, is_set);
            self.end_request(&running.request, RowCounts::default());
            return self.lose_held();
        };
        // A setting that applied only to the statement has ended, so its late report must not pin
        // the session. Only a report after an unknown function or an error counts.
        let is_own = request.traits.effects.contains(Effects::CALLS_UNKNOWN) || has_failed;
        changed.untracked |= told.untracked && is_own;
        self.apply_answer(running, changed, &values)
    }

    /// Applies the response to the session, then keeps or releases the connection. `values` are the
    /// variables that were read back after a SET.
    fn apply_answer(
        &mut self,
        mut running: Box<RunningRequest>,
        mut changed: SessionChanges,
        values: &[Option<String>],
    ) -> Next {
        let server = &mut running.server;
        let request = &mut running.request;
        let answer = running.scanner.answer();
        let sent = request.traits;
        let failed = answer.error.as_ref().map_or(Failed::No, |_| Failed::Yes);
        if running.has_provisional_mark
            && proves_no_change(server, request, answer, changed.untracked)
        {
            server.state.residue = Residue::default();
        }
        self.state.counts.note_row_count(answer);
        self.state.note_settings(server, request, answer, values);
        let enters_schema = changed.schema || failed == Failed::No && request.schema().is_some();
        let ends_transaction = request.command.runs()
            && matches!(
                sent.class,
                StatementClass::Transaction(Transaction::Commit | Transaction::Rollback)
            );
        if failed == Failed::No && ends_transaction && sent.effects.contains(Effects::HIDDEN) {
            // After `COMMIT RELEASE` the server closes the connection, so the session ends too.
            self.end_request(&running.request, RowCounts::default());
            return Next::End;
        }
        if !matches!(request.command, ServerCommand::Prepare { .. }) {
            changed.untracked =
                changed.untracked && self.state.is_pinned_by_report(&self.core, server, request);
            if self
                .state
                .note_affinity(server, request, answer, failed, changed)
            {
                self.entry.begin_transaction(self.core.ctx.ticker());
            }
            insert_id::follow_answer(&mut self.state.affinity, server, request, answer, failed);
            self.note_connection_id(server, request);
            // A server applies global privileges only at login. A failed statement does not count,
            // because any user could then empty the pools.
            if sent.effects.contains(Effects::CHANGES_ACCOUNTS) && failed == Failed::No {
                self.core.ctx.rows.retire_connections(Protocol::Mysql);
            }
        }
        if !values.is_empty() {
            self.state
                .counts
                .note_internal_select(&mut self.state.affinity.count);
        }
        self.state.note_prepared(server, request, answer);
        self.note_stored_code(server, request, answer);
        if request.cache.is_used() {
            self.state
                .store_result(&self.core, self.capabilities, &mut request.cache, answer);
        }
        let rows = RowCounts {
            affected: answer.rows_affected,
            sent: answer.rows,
        };
        let ended = self.end_request(&running.request, rows);
        note_answer(&running.server, ended.unwrap_or_else(micros));
        if let Some(read) = running.request.read.filter(|_| failed == Failed::No) {
            let is_small = rows.sent <= MAX_ROWS && running.scanner.answer().warnings == 0;
            running.server.note_read(&read, is_small);
        }
        if enters_schema {
            let schema = &running.server.state.settings.schema;
            if self.identity.is_locked_out(&self.core.origin, schema) {
                return self.reply().end_outside_schema(schema);
            }
            self.state.settings.schema.clone_from(schema);
            self.core.origin = self.core.origin_in(schema);
            self.entry.set_origin(&self.core.origin);
            self.log().audit(&self.link, AuditEvent::InitDb);
        }
        if self.state.must_check(&running) {
            return self.start_dialogue(Task::Check(running.server));
        }
        if failed == Failed::No
            && let Some(wait) = self.question_wait(&running.request)
        {
            return self.await_question(running.server, wait);
        }
        if self.state.may_give_way() && self.gives_way_after(&running) {
            return self.start_dialogue(Task::GiveWay(running.server));
        }
        self.keep_or_release(running.server)
    }

    /// Ends a request: counts its time, notes its write, and drops its long data. Returns the time
    /// of its end, by [`micros`], if the request is timed.
    pub(crate) fn end_request(&mut self, request: &Request, rows: RowCounts) -> Option<u64> {
        self.entry.log.with(|trace| trace.stop(rows));
        if let ServerCommand::Execute { id, .. } = request.command {
            self.state.long_data.forget(id);
        }
        if self.state.affinity.writes != Writes::No {
            self.state.note_write(request);
            // A read that a rule sends to replicas is not noted as a write, even if it calls a
            // function. Otherwise the next read would be kept from those replicas.
            let side = &request.config.mysql;
            if !self.core.scope().has_only_replicas(side, &request.route) {
                self.core.note_write(side, request.route.hostgroup());
            }
        }
        let started = request.started?;
        let taken = self.log().count(
            &request.config,
            Some(request.route.hostgroup()),
            (&request.facts, request.admission.class()),
            started,
            rows,
        );
        Some(started + taken)
    }
}
