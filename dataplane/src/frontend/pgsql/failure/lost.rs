//! Carries out the decision about a lost server connection.

use quorumsql_config::Variables;
use quorumsql_errors::NodeError;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::backend::pgsql::pending::Unfinished;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use crate::frontend::pgsql::attached::{AttachedServer, required};
use crate::frontend::pgsql::exchange::{Exchange, Replay};
use crate::frontend::pgsql::input::cancel::timeout_error;
use crate::frontend::pgsql::observe::log::count_error;
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::request::{Binds, Request};
use crate::frontend::pgsql::session::{End, PgsqlSession, failed_context, outcome_unknown};
use crate::session::parts::{EndCause, Loss, LossOutcome, LostRequest, Stake, note_loss};

/// Describes the loss of this connection. `may_resend` is true if a request that is not sent
/// yet has a retry left.
fn loss_of(
    server: &AttachedServer,
    may_resend: bool,
    has_deferred_begin: bool,
    variables: &Variables,
) -> Loss {
    let is_due = server.conn.due.unfinished().is_some();
    let may_repeat = server.may_retry(Failure::Lost);
    let stake = match server.conn.status {
        // A repeatable request found nothing to lose, and its repeat makes the same pins.
        _ if may_repeat => Stake::Nothing,
        _ if server.pins.has_state() => Stake::State,
        TransactionStatus::Idle if has_deferred_begin && server.request.begins() => {
            Stake::NewTransaction
        }
        TransactionStatus::Idle if is_due && server.runs_in_new_transaction() => {
            Stake::NewTransaction
        }
        TransactionStatus::Idle => Stake::Nothing,
        _ => Stake::Transaction,
    };
    Loss {
        request: if server.conn.scanner.pending() > 0 {
            LostRequest::WithinMessage
        } else if is_due && server.may_commit() {
            LostRequest::MayHaveCommitted
        } else {
            LostRequest::Uncommitted
        },
        stake,
        may_retry: may_resend || may_repeat,
        sets_context: is_due
            && server.request.sets_context
            && stake == Stake::Nothing
            && !only_rolls_back(server),
        survives_rollback: variables.keeps_client_on_lost_transaction,
    }
}

/// Whether the request in flight is a Query that only rolls back, as the loss has done too.
fn only_rolls_back(server: &AttachedServer) -> bool {
    server.conn.due.unfinished() == Some(Unfinished::Query)
        && server.request.class == StatementClass::Transaction(Transaction::Rollback)
        && !server.request.effects.contains(Effects::CHAIN)
}

/// The client's error for a lost request that has committed nothing.
fn loss_error(server: &AttachedServer, stake: Stake) -> ErrorFields {
    match &server.cancellation {
        _ if stake != Stake::Nothing || server.request.begins() => {
            ErrorFields::error(NodeError::RolledBack.with(server.conn.rollback_text()))
        }
        Some(cancelled) => ErrorFields::error(
            cancelled
                .timeout()
                .map_or(NodeError::Canceled, timeout_error),
        ),
        None => ErrorFields::error(NodeError::ConnectionLost),
    }
}

impl PgsqlSession {
    /// Carries out the [`LossOutcome`] for a connection that has ended because of `cause`.
    #[cold]
    pub(crate) fn lose(&mut self, cause: String) -> Result<(), End> {
        let mut server = required(self.server.take());
        let was_running = !server.conn.due.is_empty() && !server.conn.is_pinging();
        note_loss(self.core.scope(), &server.conn, was_running);
        server
            .unread
            .lose(&mut server.conn, &mut server.pins, &server.request);
        let unfinished = server.conn.due.unfinished();
        if self.keep_begin(&mut server) && unfinished.is_none() && self.phase.waiting().is_none() {
            return Ok(());
        }
        // A request that was held back from a server out of service uses up no retry.
        let is_attempt = !server.conn.is_cut();
        // A request that waits within an open batch must not run without that batch.
        let may_resend = unfinished.is_none()
            && (self.phase.waiting())
                .is_some_and(|unsent| !is_attempt || unsent.has_retry(Failure::Unsent));
        let loss = loss_of(
            &server,
            may_resend,
            self.transaction.is_deferred(),
            &self.core.variables(),
        );
        let outcome = loss.outcome();
        if outcome != LossOutcome::RunAgain {
            self.undo_transaction(&mut server, loss.stake);
            if self.core.variables().log_unhealthy_connections {
                tracing::info!(session.id = self.entry.id(), server.addr = %server.conn.address(), cause, "lost the server connection");
            }
        }
        match outcome {
            LossOutcome::RunAgain => {
                match &mut self.phase {
                    Phase::Waiting(unsent) if may_resend => unsent
                        .attempts
                        .retry_elsewhere(server.conn.avoid_lost(), is_attempt),
                    _ => self.run_again(*server, &cause),
                }
                Ok(())
            }
            LossOutcome::Fail => {
                let fields = self.trace_loss(&server, loss.stake, cause);
                self.tell_loss(&server, &fields);
                Ok(())
            }
            LossOutcome::RolledBack => {
                let fields = self.trace_loss(&server, loss.stake, cause);
                self.transaction.lose(&fields, unfinished.is_some());
                self.tell_loss(&server, &fields);
                Ok(())
            }
            LossOutcome::Unknown => Err(outcome_unknown(cause)),
            LossOutcome::End(EndCause::ContextLost) => {
                let fields = self.trace_loss(&server, loss.stake, cause);
                Err(failed_context(&fields))
            }
            LossOutcome::End(EndCause::WithinMessage) => {
                let text = "Lost connection to PostgreSQL server within a row";
                count_error(
                    self.log(),
                    &ErrorFields::fatal(NodeError::ConnectionLost.with(text)),
                );
                Err(End::Quiet)
            }
            LossOutcome::End(EndCause::StateLost) => {
                let text = format!(
                    "connection to server lost together with connection state ({})",
                    server.pins.reasons()
                );
                let fields = ErrorFields::fatal(NodeError::PinnedConnectionLost.with(text));
                // `log_close` does not count this error, which also ends idle sessions.
                if unfinished.is_some() {
                    count_error(self.log(), &fields);
                }
                Err(End::Fatal(fields.detail(cause)))
            }
        }
    }

    /// Lets a transaction whose BEGIN the lost server has not answered wait for another connection, if
    /// nothing else is lost. Returns whether it does.
    fn keep_begin(&mut self, server: &mut AttachedServer) -> bool {
        let is_whole = match server.conn.due.unfinished() {
            Some(_) => server.may_retry(Failure::Lost),
            None => !server.pins.has_state(),
        };
        let deferred = &mut server.transaction.deferred;
        let Some(begin) = (is_whole && deferred.may_begin_again())
            .then(|| deferred.take_begin())
            .flatten()
        else {
            return false;
        };
        server.conn.status = TransactionStatus::Idle;
        match &mut self.phase {
            Phase::Waiting(request) => request.route = begin.route(),
            _ => server.request.route = begin.route(),
        }
        self.transaction.defer(begin);
        true
    }

    /// Takes back what the lost connection's transaction has done to the session.
    fn undo_transaction(&mut self, server: &mut AttachedServer, stake: Stake) {
        if let Some(before) = server.transaction.settings.take_before() {
            self.state.settings = before;
        }
        self.state.portals.clear();
        if stake == Stake::NewTransaction {
            self.transaction.take_begin();
        }
    }

    /// Returns the client's error for the loss, and adds it to the trace of a request in flight.
    fn trace_loss(&self, server: &AttachedServer, stake: Stake, cause: String) -> ErrorFields {
        let fields = loss_error(server, stake).detail(cause);
        if server.conn.due.unfinished().is_some() {
            self.entry.log.with(|trace| trace.lose(&(&fields).into()));
        }
        fields
    }

    /// Answers the request that the loss has interrupted, if there is one. The session goes on.
    fn tell_loss(&mut self, server: &AttachedServer, fields: &ErrorFields) {
        match server.conn.due.unfinished() {
            Some(_) if only_rolls_back(server) => self.planning(&self.config()).answer_rollback(),
            Some(unfinished) => {
                let is_open = unfinished == Unfinished::OpenBatch;
                count_error(self.log(), fields);
                self.client.encode(&self.core.ctx, |out| fields.encode(out));
                if is_open {
                    self.phase = Phase::SkipToSync;
                } else {
                    self.write_ready();
                    self.phase = Phase::Serving;
                }
            }
            // Another connection would fail in the same way.
            None if self.phase.waiting().is_some()
                && !server.is_kept()
                && !server.is_replaceable() =>
            {
                self.fail(fields)
            }
            // A waiting request is routed anew.
            None => drop(self.phase.take_waiting()),
        }
    }

    /// Closes the connection, and starts the request in flight again on another.
    #[cold]
    pub(crate) fn run_again(&mut self, server: AttachedServer, cause: &str) {
        let Some((conn, mut request)) = self.rewind(server) else {
            return;
        };
        tracing::info!(session.id = self.entry.id(), server.addr = %conn.address(), cause, "statement runs again on another connection");
        let avoid = if request.retry_after == Some(Failure::Refused) {
            conn.avoid_refusing()
        } else {
            conn.avoid_lost()
        };
        request.attempts.retry_elsewhere(avoid, true);
        self.phase.keep(request);
    }

    /// Leaves the session as it was before the request in flight was sent, and returns that request
    /// with its connection. `None` if the request is not repeatable.
    #[cold]
    pub(crate) fn rewind(
        &mut self,
        server: AttachedServer,
    ) -> Option<(PooledConnection<Pgsql>, Request)> {
        let AttachedServer {
            conn,
            mut request,
            exchange: Exchange::Repeatable(replay),
            ..
        } = server
        else {
            return None;
        };
        self.rewind_input(&mut request, replay);
        Some((conn.into_pooled(), request))
    }

    /// Puts the messages of `request` back into the input, and undoes what they have done to the
    /// session.
    #[cold]
    pub(crate) fn rewind_input(&mut self, request: &mut Request, replay: Replay) {
        self.client.input.rewind(replay.sent);
        for name in &replay.prepared {
            self.state.statements.remove(name);
        }
        self.state.portals.clear();
        self.entry.log.with(|trace| trace.discard_open(true));
        if request.binds == Binds::Sent {
            request.binds = Binds::Unsent;
        }
        request.has_discarded_sequences = false;
        request.planned_change = None;
    }
}
