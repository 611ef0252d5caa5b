//! The server's answer: the [`relay`] to the client, and what the answer changes in the session.
//!
//! The relay pauses for the proof of the writer ([`writer_proof`]), to [`announce`] DDL, and for an
//! [`upload`]. A whole answer is then [`settle`]d: each feature that follows answers has a file
//! here. A [`check`] may ask the server what stored code has left, before the connection is kept or
//! released.

pub(super) mod announce;
pub(super) mod check;
pub(super) mod counts;
pub(super) mod holds;
pub(super) mod insert_id;
pub(super) mod pins;
pub(super) mod process_ids;
pub(super) mod relay;
pub(super) mod settings;
pub(super) mod settle;
pub(super) mod stored_code;
pub(super) mod upload;
pub(super) mod warnings;
pub(super) mod writer_proof;

use quorumsql_config::Protocol;
use quorumsql_io::ticker::micros;
use quorumsql_observe::logs::AuditEvent;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::backend::mysql::{Mysql, SessionChanges};
use quorumsql_servers::pins::mysql::Failed;
use quorumsql_servers::pool::pipelining::MAX_ROWS;
use quorumsql_servers::pool::{PooledConnection, Residue};
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use super::acquire::giving_way::{gives_way_after, is_needed_elsewhere, may_give_way};
use super::observe::log::log_answer;
use super::observe::mirror::end_mirror;
use super::obstacle::ConnectionLost;
use super::phase::Task;
use super::plan::cache;
use super::request::{Request, ServerCommand};
use super::running::RunningRequest;
use super::send::residue::{Mark, proves_no_change};
use super::session::MysqlSession;
use crate::frontend::drive::Next;
use crate::session::parts::note_answer;
use stored_code::is_pinned_by_report;

impl MysqlSession {
    /// Processes a complete response. First queries the server for changes that the response does
    /// not report.
    pub(crate) fn settle(&mut self, mut running: Box<RunningRequest>) -> Next {
        let server = &mut running.server;
        let request = &mut running.request;
        let answer = running.scanner.answer();
        if request.mirrored.is_some() {
            end_mirror(
                &self.state,
                &self.core,
                &self.worker.mirror,
                request,
                server.server(),
                answer,
            );
        }
        let mut changed = server.state.on_answer(answer);
        changed.untracked = changed.untracked && !request.sets_explain_reports(answer);
        log_answer(&self.client.entry.log, answer);
        self.state
            .warnings
            .after(server.state.product, request, answer);
        if settle::must_ask(&server.state, self.state.quoting.modes(), request, answer) {
            // If the connection is lost here, a transaction that may have begun is lost with it.
            server.state.in_doubt = true;
            return self.start_dialogue(Task::QuerySessionState(running, changed));
        }
        self.apply_answer(running, changed, &[])
    }

    /// Asks the server for the changes that its response has not reported, and then applies both.
    pub(crate) async fn query_session_state(
        &mut self,
        mut running: Box<RunningRequest>,
        mut changed: SessionChanges,
    ) -> Result<Next, ConnectionLost> {
        let ticker = self.core.ctx.ticker();
        match settle::ask_server(&mut self.state, ticker, &mut running, &mut changed).await {
            Ok(values) => Ok(self.apply_answer(running, changed, &values)),
            Err(lost) => {
                self.end_request(&running.request, RowCounts::default());
                Err(lost)
            }
        }
    }

    /// Applies the response to the session, then keeps or releases the connection. `values` are the
    /// variables that were read back after a SET.
    fn apply_answer(
        &mut self,
        mut running: Box<RunningRequest>,
        mut changed: SessionChanges,
        values: &[Option<String>],
    ) -> Next {
        let Self {
            client,
            core,
            state,
            ..
        } = self;
        let server = &mut running.server;
        let request = &mut running.request;
        let answer = running.scanner.answer();
        let failed = answer.error.as_ref().map_or(Failed::No, |_| Failed::Yes);
        if running.mark == Mark::Provisional
            && proves_no_change(server, request, answer, changed.untracked)
        {
            server.state.residue = Residue::default();
        }
        state.counts.note_row_count(answer);
        settle::note_settings(state, server, request, answer, values);
        if failed == Failed::No && releases_connection(request) {
            self.end_request(&running.request, RowCounts::default());
            return Next::End;
        }
        let is_reported = changed.untracked;
        if !matches!(request.command, ServerCommand::Prepare { .. }) {
            changed.untracked =
                is_reported && is_pinned_by_report(state.texts(), core, server, request);
            let has_begun = settle::note_affinity(state, server, request, answer, failed, changed);
            if has_begun {
                client.entry.begin_transaction(core.ctx.ticker());
            }
            insert_id::follow_answer(&mut state.affinity, server, request, answer, failed);
            process_ids::note_connection_id(
                core,
                &client.entry,
                self.identity.user(),
                server,
                request,
            );
            // A server applies global privileges only at login. A failed statement does not count,
            // because any user could then empty the pools.
            if request.traits.effects.contains(Effects::CHANGES_ACCOUNTS) && failed == Failed::No {
                core.ctx.rows.retire_connections(Protocol::Mysql);
            }
        }
        if !values.is_empty() {
            state.counts.note_internal_select(&mut state.affinity.count);
        }
        settle::note_prepared(state, server, request, answer);
        (self.suspicion).follow_answer(
            state,
            core,
            &client.entry,
            server,
            request,
            (answer, is_reported),
        );
        if request.cache.is_used() {
            cache::store_result(state, core, client.capabilities, &mut request.cache, answer);
        }
        let rows = RowCounts {
            affected: answer.rows_affected,
            sent: answer.rows,
        };
        let ended = self.end_request(request, rows);
        note_answer(server, ended.unwrap_or_else(micros));
        if let Some(read) = request.read.filter(|_| failed == Failed::No) {
            let is_small = rows.sent <= MAX_ROWS && answer.warnings == 0;
            server.note_read(&read, is_small);
        }
        if changed.schema || failed == Failed::No && request.schema().is_some() {
            let schema = &server.state.settings.schema;
            if self.identity.is_locked_out(&self.core.origin, schema) {
                return self.reply().end_outside_schema(schema);
            }
            self.enter_schema(schema);
        }
        self.place_connection(running, failed)
    }

    fn enter_schema(&mut self, schema: &str) {
        schema.clone_into(&mut self.state.settings.schema);
        self.core.origin = self.core.origin_in(schema);
        self.client.entry.set_origin(&self.core.origin);
        self.client.audit(&self.core, AuditEvent::InitDb);
    }

    /// Decides what becomes of the connection of an answered request.
    #[inline(always)]
    fn place_connection(&mut self, running: Box<RunningRequest>, failed: Failed) -> Next {
        let affinity = &mut self.state.affinity;
        let pins = affinity.pins;
        if check::is_due_after(affinity, &running) {
            return self.start_dialogue(Task::Check(running.server));
        }
        if failed == Failed::No
            && let Some(wait) = (self.last_write).question_wait(
                &self.worker.writes,
                &self.core,
                pins,
                &running.request,
            )
        {
            let pinned =
                (self.last_write).await_question(&mut self.core, affinity, running.server, wait);
            return pinned.map_or(Next::Wait, |server| self.keep_or_release(server));
        }
        if may_give_way(&self.state) && gives_way_after(&self.core, pins, &running) {
            return self.start_dialogue(Task::GiveWay(running.server));
        }
        self.keep_or_release(running.server)
    }

    /// Asks the server what the session has left there, and then keeps or releases the connection.
    pub(crate) async fn check(
        &mut self,
        mut server: PooledConnection<Mysql>,
    ) -> Result<Next, ConnectionLost> {
        check::ask(&mut self.state, self.core.ctx.ticker(), &mut server).await?;
        self.suspicion
            .note_found_pins(&mut self.state, &self.core, &server);
        if may_give_way(&self.state)
            && is_needed_elsewhere(&self.core, self.state.affinity.pins, &server)
        {
            return Ok(self.start_dialogue(Task::GiveWay(server)));
        }
        Ok(self.keep_or_release(server))
    }
}

/// Whether `request` is a `COMMIT RELEASE` or `ROLLBACK RELEASE`, after which the server closes the
/// connection, so that the session ends too.
#[inline]
fn releases_connection(request: &Request) -> bool {
    let ends_transaction = matches!(
        request.traits.class,
        StatementClass::Transaction(Transaction::Commit | Transaction::Rollback)
    );
    request.command.runs() && ends_transaction && request.traits.effects.contains(Effects::HIDDEN)
}
