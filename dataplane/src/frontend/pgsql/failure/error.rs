//! The effects of a server's ErrorResponse. [`ServerError::outcome`] chooses among them.

use std::error::Error;

use quorumsql_errors::{NodeError, ServerErrorKind, SqlstateClass};
use quorumsql_servers::backend::pgsql::ends_connection;
use quorumsql_servers::backend::pgsql::names::UNKNOWN_NAMES;
use quorumsql_servers::backend::pgsql::pending::{
    Audience, Expects, OnSuccess, PendingResponse, Unexpected,
};
use quorumsql_servers::backend::pgsql::prepared::renamed;
use quorumsql_servers::pins::Pin;
use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::HEADER_LENGTH;
use quorumsql_wire::sql::SessionChange;

use super::error_outcome::{ErrorOutcome, ServerError};
use super::failover::rejection_of;
use super::retry::{Refusal, note_fatal, sender_of};
use crate::frontend::pgsql::answer::relay::{ReadOnly, RunOnWriter};
use crate::frontend::pgsql::answer::{Replacement, ServerMessage, Trouble};
use crate::frontend::pgsql::attached::{AttachedServer, required};
use crate::frontend::pgsql::input::cancel::timeout_error;
use crate::frontend::pgsql::observe::log::{count, log_failure};
use crate::frontend::pgsql::observe::mirror::end_mirror;
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::plan::names::made_before_error;
use crate::frontend::pgsql::session::{PgsqlCore, PgsqlSession};
use crate::frontend::pgsql::state::SessionState;
use crate::session::parts::DeferredBegin;

impl PgsqlSession {
    /// Handles a `message` that the answer step has handed back. An error says why the connection
    /// cannot be used any more.
    #[cold]
    pub(crate) fn on_trouble(
        &mut self,
        trouble: Trouble,
        message: ServerMessage<'_>,
    ) -> Replacement<Box<dyn Error>> {
        match trouble {
            Trouble::Lost(cause) => Err(cause),
            Trouble::Error => self.on_error(message.body, message.raw),
            Trouble::ErrorInstead(error) => {
                let replaced = self.on_error(&error[HEADER_LENGTH..], &error)?;
                Ok(replaced.or(Some(error)))
            }
            Trouble::SequenceRows => {
                if self.on_refusal(Refusal::Statement) {
                    return Err(RunOnWriter.into());
                }
                let is_stale = self
                    .answering()
                    .on_description(message.tag, message.body)
                    .is_err();
                self.finish_description(message.tag, is_stale)
            }
            Trouble::StalePlan => self.finish_description(message.tag, true),
        }
    }

    /// Takes a description for the response that is due. The request fails if the description
    /// `is_stale`: it has other rows than the client knows of its statement.
    fn finish_description(&mut self, tag: u8, is_stale: bool) -> Replacement<Box<dyn Error>> {
        if is_stale {
            self.fail(&ErrorFields::error(NodeError::StalePlan));
        }
        let handled = self.answering().complete(tag)?;
        debug_assert!(!handled.ends_request, "a description ends no request");
        Ok(handled.replacement)
    }

    /// Handles an ErrorResponse, of which `raw` has arrived.
    #[cold]
    fn on_error(&mut self, body: &[u8], raw: &[u8]) -> Replacement<Box<dyn Error>> {
        let fields = ErrorFields::decode(body)?;
        let server = required(self.server.as_deref());
        self.log()
            .note_error(server.conn.row(), &fields.code, &fields.message);
        let is_command = |head: &PendingResponse| head.expects == Expects::Command;
        if server.conn.due.head().is_some_and(is_command) {
            // The client counts on the command, and the server has run nothing behind it.
            return Err(fields.message.into());
        }
        let refusal = server.refusal(&fields, body);
        let error = self.error_facts(server, &fields, refusal);
        if let Some(refusal) = refusal {
            self.on_refusal(refusal);
        }
        // A request that moves to the writer before it is sent has dropped its connection.
        let Some(server) = &mut self.server else {
            return Ok(Some(Vec::new()));
        };
        let outcome = error.outcome();
        if error.rejection.is_some()
            && !matches!(outcome, ErrorOutcome::Lost | ErrorOutcome::RunOnWriter)
        {
            server.conn.suspect();
        }
        match outcome {
            ErrorOutcome::Lost => {
                note_fatal(server, &fields);
                Err(fields.message.into())
            }
            ErrorOutcome::RunOnWriter => Err(RunOnWriter.into()),
            ErrorOutcome::GiveUp => {
                server.conn.note_read_only();
                Err("the writer has become a standby".into())
            }
            ErrorOutcome::FailCommand => {
                let failed = server.take_failed(&fields)?;
                self.on_refused_command(failed.on_success, fields)?;
                Ok(Some(Vec::new()))
            }
            ErrorOutcome::RunAgain => {
                server.take_failed(&fields)?;
                Err(ReadOnly.into())
            }
            ErrorOutcome::Relay => {
                let failed = server.take_failed(&fields)?;
                let replacement = server.error_for_client(&self.state, &failed, &fields, raw);
                self.record_error(&failed, &fields, body, error);
                self.settle_error(failed, &fields);
                Ok(replacement)
            }
        }
    }

    fn error_facts(
        &self,
        server: &AttachedServer,
        fields: &ErrorFields,
        refusal: Option<Refusal>,
    ) -> ServerError {
        // A writer that refuses a write may have been demoted, unless the session or its account
        // has asked for read-only transactions.
        let wants_read_only = match self.state.settings.get("default_transaction_read_only") {
            Some(value) => value != "off",
            None => server.conn.state.is_read_only_account,
        };
        let is_rejected = fields.kind() == ServerErrorKind::ReadOnlyTransaction
            && self.config().pgsql.is_writer(server.conn.hostgroup())
            && !wants_read_only;
        let head = server.conn.due.head();
        ServerError {
            is_fatal: ends_connection(fields.severity),
            may_run_on_writer: refusal.is_some_and(|refusal| self.may_run_on_writer(refusal)),
            rejection: is_rejected.then(|| rejection_of(server).outcome()),
            is_internal: head.is_some_and(|head| head.expects == Expects::OwnCommands),
        }
    }

    /// Logs and counts an error that the client gets.
    fn record_error(
        &self,
        failed: &PendingResponse,
        fields: &ErrorFields,
        body: &[u8],
        error: ServerError,
    ) {
        let server = required(self.server.as_deref());
        self.entry
            .log
            .with(|trace| log_failure(trace, server.conn.row(), failed, fields));
        let log = self.log();
        let sender = sender_of(&server.conn, fields, body, error.rejection.is_some());
        // The session's own refusal was counted when it was made.
        if !matches!(failed.audience, Audience::ClientRefused(_)) {
            log.note_client_error(sender, &fields.code, &fields.message);
        }
        if let (Some(timer), Audience::Client) = (&failed.timer, &failed.audience) {
            log.count_failure(
                timer.workload,
                server.conn.hostgroup(),
                sender,
                &fields.code,
            );
        }
    }

    /// Updates the session and its connection after an error that the client gets.
    fn settle_error(&mut self, failed: PendingResponse, fields: &ErrorFields) {
        let config = self.config();
        let server = required(self.server.as_deref_mut());
        let is_in_batch = !matches!(failed.expects, Expects::Query | Expects::Sync);
        if is_in_batch && !server.conn.due.has_client_sync() {
            self.phase = Phase::SkipToSync;
        }
        server.request.cache.on_error(fields);
        server.request.planned_change = None;
        server.check.doubt_pins();
        // After an internal error, the connection's cached plans may refer to objects that no
        // longer exist.
        server.conn.tainted |= fields.sqlstate_class() == SqlstateClass::Internal;
        server.keep_partial_effects(&mut self.core, &mut self.state, failed.on_success);
        server.exchange.fail(&mut server.conn, &mut self.phase);
        if let Some(timer) = &failed.timer {
            count(self.log(), self.server.as_deref(), &config, timer);
        }
        let server = required(self.server.as_deref_mut());
        if let Some(capture) = failed.mirrored {
            let worker = &self.identity.worker;
            end_mirror(server, &self.core, &self.state, worker, &config, *capture);
        }
        server.undo_settings(&mut self.state);
    }

    /// Handles an error in answer to the proxy's internal commands.
    fn on_refused_command(
        &mut self,
        command: OnSuccess,
        fields: ErrorFields,
    ) -> Result<(), Box<dyn Error>> {
        let is_meant_to_fail = self
            .transaction
            .deferred()
            .is_some_and(DeferredBegin::has_failed)
            && fields.kind() == ServerErrorKind::UnknownStatement;
        let server = required(self.server.as_deref_mut());
        match command {
            // The previous client's settings may be the cause, so take another connection.
            OnSuccess::Align(_) if server.is_replaceable() => self.server = None,
            // The request that needed the settings was cancelled meanwhile.
            OnSuccess::Align(_) if self.phase.waiting().is_none() => {}
            OnSuccess::Align(_) => {
                let mut warning = Vec::new();
                let is_dropped =
                    self.state
                        .drop_refused_setting(&self.identity, &mut warning, &fields);
                if !warning.is_empty() {
                    self.client.write(&self.core.ctx, &warning);
                }
                if !is_dropped {
                    self.fail(
                        &fields.detail("while setting the session's parameters on its connection"),
                    );
                }
            }
            OnSuccess::ReadSettings => {
                server.unread.end(&mut server.conn, &mut server.pins);
                server.pins.add(Pin::Set);
            }
            OnSuccess::Begin if is_meant_to_fail => drop(self.transaction.take_begin()),
            OnSuccess::Begin if self.phase.waiting().is_some() => self.fail(&fields),
            OnSuccess::Check(_) => self.answering().on_failed_check(&fields),
            // The messages sent after the failed command must not run without it.
            _ => {
                return Err(format!(
                    "the connection cannot be prepared for the statement: {}",
                    fields.message
                )
                .into());
            }
        }
        Ok(())
    }

    /// Whether the request that a reader has refused can run on the writer instead.
    fn may_run_on_writer(&self, refusal: Refusal) -> bool {
        let server = required(self.server.as_deref());
        let (request, may_repeat) = match &self.phase {
            Phase::Waiting(request) => (&**request, refusal != Refusal::Statement),
            _ => (&server.request, server.exchange.is_repeatable()),
        };
        may_repeat && request.route.read().after_refusal().is_some()
    }

    /// Records a reader's refusal, and returns true if the request is to run on the writer instead.
    /// An unsent request then drops its connection here; the caller must repeat a request in
    /// flight.
    #[cold]
    fn on_refusal(&mut self, refusal: Refusal) -> bool {
        let moves = self.may_run_on_writer(refusal);
        let server = required(self.server.as_deref_mut());
        let running = server.conn.due.running().map(|facts| facts.digest);
        let (request, is_sent) = match &mut self.phase {
            Phase::Waiting(request) => (&mut **request, false),
            _ => (&mut server.request, true),
        };
        let Some(writer) = request.route.read().after_refusal() else {
            return false;
        };
        let scope = self.core.scope();
        let refusals = scope.refusals();
        let origin = scope.origin;
        match refusal {
            Refusal::Statement if !is_sent => {}
            Refusal::Statement => refusals.add_statement(origin, running.unwrap_or(request.digest)),
            Refusal::Isolation => refusals.add_account(origin),
            Refusal::Conflict => {}
        }
        if !moves {
            return false;
        }
        request.route.on_refusal(scope, writer);
        if refusal == Refusal::Statement {
            request.assume_write();
        }
        if !is_sent {
            self.server = None;
        }
        true
    }
}

impl AttachedServer {
    /// Why a reader would give this error where the writer answers.
    fn refusal(&self, fields: &ErrorFields, body: &[u8]) -> Option<Refusal> {
        if self.conn.is_checking() || ends_connection(fields.severity) {
            return None;
        }
        // Servers before PostgreSQL 14 do not report `in_hot_standby`.
        let is_standby = self.conn.state.reported("in_hot_standby") != Some("off");
        Refusal::of(fields.kind(), body, is_standby)
    }

    /// Ends the response that the error answers, and returns that response.
    fn take_failed(&mut self, fields: &ErrorFields) -> Result<PendingResponse, Unexpected> {
        self.end_write(fields.kind() == ServerErrorKind::DiskFull);
        self.conn.due.fail().ok_or(Unexpected(tag::ERROR))
    }

    /// The bytes that the client gets in place of the error `raw`; `None` passes it unchanged.
    fn error_for_client(
        &mut self,
        state: &SessionState,
        failed: &PendingResponse,
        fields: &ErrorFields,
        raw: &[u8],
    ) -> Option<Vec<u8>> {
        let timeout = self
            .cancellation
            .take()
            .and_then(|cancelled| cancelled.timeout());
        let replacement = match (&failed.audience, timeout) {
            (Audience::ClientRefused(refusal), _) => Some(refusal.to_bytes()),
            (_, Some(timeout)) if fields.kind() == ServerErrorKind::QueryCanceled => {
                Some(ErrorFields::error(timeout_error(timeout)).to_bytes())
            }
            _ => self.with_client_names(state, fields, raw),
        };
        // Only the start of a very long error has arrived, so such an error is not replaced.
        replacement.filter(|_| self.conn.scanner.pending() == 0)
    }

    /// Puts the client's names of statements into an error, and retires a statement that the
    /// server does not know.
    fn with_client_names(
        &mut self,
        state: &SessionState,
        fields: &ErrorFields,
        raw: &[u8],
    ) -> Option<Vec<u8>> {
        let prepared = &mut self.conn.state.prepared;
        renamed(raw, |number| {
            let key = prepared.key_of(number)?;
            if fields.kind() == ServerErrorKind::UnknownStatement {
                prepared.retire(key);
            }
            let mut statements = state.statements.iter();
            let own = statements.find(|(_, own)| [own.key(), own.private_key()].contains(&key));
            Some(own.map_or(&b""[..], |(name, _)| name))
        })
    }

    /// Applies the part of a message's effects that the server keeps despite the error.
    fn keep_partial_effects(
        &mut self,
        core: &mut PgsqlCore,
        state: &mut SessionState,
        intended: OnSuccess,
    ) {
        (self.conn.statements()).on_error(&mut state.statements, &intended);
        let OnSuccess::Run(effects) = intended else {
            return;
        };
        self.pins.join(effects.pins);
        let made = made_before_error(&effects);
        core.account.login.names.add_those_of(made);
        state.made_names.add_those_of(made);
        state.made_names.remove(UNKNOWN_NAMES);
        // Part of the failed text may have been committed.
        for change in effects.changes() {
            if let SessionChange::Unread(name) = change {
                self.unread.doubt(&mut self.pins, name, &state.settings);
            }
        }
    }
}
