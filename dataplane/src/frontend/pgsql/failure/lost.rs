//! Carries out the decision about a lost server connection, and serves a session whose transaction
//! was lost.
//!
//! A lost transaction reads as failed until the client ends it. Its COMMIT always gets an error,
//! because drivers take the tag ROLLBACK, with which a server would answer, for success.

use std::ops::ControlFlow::Break;

use quorumsql_config::Variables;
use quorumsql_errors::NodeError;
use quorumsql_io::Chunk;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::backend::pgsql::pending::Unfinished;
use quorumsql_servers::fence::UNSEEN_WRITES;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::FrontendMessage;
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use super::retry::{Refusal, Replay};
use crate::frontend::pgsql::attached::required;
use crate::frontend::pgsql::input::messages::{
    Handled, MessageStep, Passing, decode, drop_message,
};
use crate::frontend::pgsql::plan::cache::timeout_error;
use crate::frontend::pgsql::plan::local::LocalBatch;
use crate::frontend::pgsql::request::{Binds, Request};
use crate::frontend::pgsql::{AttachedServer, End, Exchange, PgsqlSession, Phase};
use crate::session::parts::{
    DeferredBegin, EndCause, Loss, LossOutcome, LostRequest, Stake, note_loss,
};

/// A failed transaction that no server has.
#[derive(Debug)]
pub(crate) struct LostTransaction {
    /// The first error that the client gets. Frameworks retry the transaction when they see it.
    pub(crate) error: ErrorFields,
    stage: LostStage,
}

/// How a transaction was lost, and what its client knows.
#[derive(Debug)]
enum LostStage {
    /// The connection was lost while the client was idle. The next statement gets the error.
    Untold,
    /// The connection was lost, and the client has been sent the error.
    Told,
    /// The proxy has refused the first statement, so no server has seen the transaction or its
    /// deferred BEGIN. COMMIT rolls it back, as after any other error.
    Refused(Option<Box<DeferredBegin>>),
}

impl LostTransaction {
    /// A transaction whose first statement the proxy has refused with this error.
    pub(crate) fn refused(error: &ErrorFields, begin: Option<Box<DeferredBegin>>) -> Box<Self> {
        Box::new(Self {
            error: error.clone(),
            stage: LostStage::Refused(begin),
        })
    }
}

impl Request {
    /// Whether the request may have changed data, which a server commits at once outside a
    /// transaction.
    pub(crate) fn may_write(&self) -> bool {
        let reads = matches!(
            self.class,
            StatementClass::Empty
                | StatementClass::Read
                | StatementClass::LockingRead
                | StatementClass::Neutral
                | StatementClass::Set
                | StatementClass::Transaction(_)
        );
        !reads || self.effects.intersects(UNSEEN_WRITES)
    }
}

impl AttachedServer {
    /// Describes the loss of this connection. `may_resend` is true if a request that is not sent
    /// yet has a retry left.
    fn loss(&self, may_resend: bool, has_deferred_begin: bool, variables: &Variables) -> Loss {
        let is_due = self.conn.due.unfinished().is_some();
        let may_repeat = self.may_retry(Failure::Lost);
        let stake = match self.conn.status {
            // A repeatable request found nothing to lose, and its repeat makes the same pins.
            _ if may_repeat => Stake::Nothing,
            _ if self.pins.has_state() => Stake::State,
            TransactionStatus::Idle if has_deferred_begin && self.request.begins() => {
                Stake::NewTransaction
            }
            TransactionStatus::Idle if is_due && self.runs_in_new_transaction() => {
                Stake::NewTransaction
            }
            TransactionStatus::Idle => Stake::Nothing,
            _ => Stake::Transaction,
        };
        Loss {
            request: if self.conn.scanner.pending() > 0 {
                LostRequest::WithinMessage
            } else if is_due && self.may_commit() {
                LostRequest::MayHaveCommitted
            } else {
                LostRequest::Uncommitted
            },
            stake,
            may_retry: may_resend || may_repeat,
            sets_context: is_due
                && self.request.sets_context
                && stake == Stake::Nothing
                && !self.only_rolls_back(),
            survives_rollback: variables.keeps_client_on_lost_transaction,
        }
    }

    /// Whether the request in flight is a Query that only rolls back, as the loss has done too.
    fn only_rolls_back(&self) -> bool {
        self.conn.due.unfinished() == Some(Unfinished::Query)
            && self.request.class == StatementClass::Transaction(Transaction::Rollback)
            && !self.request.effects.contains(Effects::CHAIN)
    }

    /// The client's error for a lost request that has committed nothing.
    fn loss_error(&self, stake: Stake) -> ErrorFields {
        match &self.cancellation {
            _ if stake != Stake::Nothing || self.request.begins() => {
                ErrorFields::error(NodeError::RolledBack.with(self.conn.rollback_text()))
            }
            Some(cancelled) => {
                ErrorFields::error(cancelled.timeout.map_or(NodeError::Canceled, timeout_error))
            }
            None => ErrorFields::error(NodeError::ConnectionLost),
        }
    }
}

impl PgsqlSession {
    /// Carries out the [`LossOutcome`] for a connection that has ended because of `cause`.
    #[cold]
    pub(crate) fn lose(&mut self, cause: String) -> Result<(), End> {
        let mut server = required(self.server.take());
        let was_running = !server.conn.due.is_empty() && !server.is_pinging();
        note_loss(self.core.scope(), &server.conn, was_running);
        server.lose_unread();
        let unfinished = server.conn.due.unfinished();
        // A request that was held back from a server out of service uses up no retry.
        let is_attempt = !server.conn.is_cut();
        // A request that waits within an open batch must not run without that batch.
        let may_resend = unfinished.is_none()
            && (self.phase.waiting())
                .is_some_and(|unsent| !is_attempt || unsent.has_retry(Failure::Unsent));
        let loss = server.loss(may_resend, self.begin.is_some(), &self.core.variables());
        let outcome = loss.outcome();
        if outcome == LossOutcome::RunAgain {
            match &mut self.phase {
                Phase::Waiting(unsent) if may_resend => unsent
                    .attempts
                    .retry_elsewhere(server.conn.avoid_lost(), is_attempt),
                _ => self.run_again(*server, &cause),
            }
            return Ok(());
        }
        if let Some(before) = server.transaction.before.take() {
            self.state.settings = before;
        }
        self.state.portals.clear();
        self.begin.take_if(|_| loss.stake == Stake::NewTransaction);
        if self.core.variables().log_unhealthy_connections {
            tracing::info!(session.id = self.entry.id(), server.addr = %server.conn.address(), cause, "lost the server connection");
        }
        match outcome {
            LossOutcome::End(EndCause::WithinMessage) => {
                let text = "Lost connection to PostgreSQL server within a row";
                self.count_error(&ErrorFields::fatal(NodeError::ConnectionLost.with(text)));
                return Err(End::Quiet);
            }
            LossOutcome::Unknown => return Err(outcome_unknown(cause)),
            LossOutcome::End(EndCause::StateLost) => {
                let text = format!(
                    "connection to server lost together with connection state ({})",
                    server.pins.reasons()
                );
                let fields = ErrorFields::fatal(NodeError::PinnedConnectionLost.with(text));
                // `log_close` does not count this error, which also ends idle sessions.
                if unfinished.is_some() {
                    self.count_error(&fields);
                }
                return Err(End::Fatal(fields.detail(cause)));
            }
            _ => {}
        }
        let fields = server.loss_error(loss.stake).detail(cause);
        if unfinished.is_some() {
            self.entry.log.with(|trace| trace.lose(&(&fields).into()));
        }
        if outcome == LossOutcome::End(EndCause::ContextLost) {
            return Err(failed_context(&fields));
        }
        if outcome == LossOutcome::RolledBack {
            self.lost_transaction = Some(Box::new(LostTransaction {
                error: fields.clone(),
                stage: unfinished.map_or(LostStage::Untold, |_| LostStage::Told),
            }));
        }
        match unfinished {
            Some(_) if server.only_rolls_back() => self.answer_rollback(),
            Some(unfinished) => {
                let is_open = unfinished == Unfinished::OpenBatch;
                self.count_error(&fields);
                self.write_error(&fields, !is_open);
                self.phase = if is_open {
                    Phase::SkipToSync
                } else {
                    Phase::Serving
                };
            }
            // Another connection would fail in the same way.
            None if self.phase.waiting().is_some()
                && !server.is_kept()
                && !server.is_replaceable() =>
            {
                self.fail(&fields)
            }
            // A waiting request is routed anew.
            None => drop(self.phase.take_waiting()),
        }
        Ok(())
    }

    /// Answers the ROLLBACK of a transaction that is already lost.
    fn answer_rollback(&mut self) {
        self.lost_transaction = None;
        self.encode_to_client(|out| backend::command_complete(out, "ROLLBACK"));
        self.write_ready();
    }

    /// Handles a message of a session whose transaction is lost.
    #[cold]
    pub(crate) fn on_lost_message(
        &mut self,
        config: &std::rc::Rc<Snapshot>,
        header: Header,
        input: &[u8],
    ) -> Handled {
        let message = decode(header, input)?;
        let text = match message {
            FrontendMessage::Parse(parse) => {
                Some(self.planner(config).text(parse.sql, parse.parameter_types))
            }
            FrontendMessage::Bind(bind) => self
                .prepared_statement(bind.statement)
                .map(|statement| statement.text.clone()),
            FrontendMessage::Close(target, name) => {
                return Break(self.answer_close(target, name, header));
            }
            _ => None,
        };
        let facts = match message {
            FrontendMessage::Query(sql) => Some(self.planner(config).scan(sql)),
            _ => text.as_ref().map(|text| text.scanned.clone()),
        };
        let begins_another = facts
            .as_ref()
            .is_some_and(|facts| facts.effects.contains(Effects::CHAIN));
        // Only a plain COMMIT or ROLLBACK is imitated. A server answers other ways out of the
        // failure.
        let needs_server = facts.as_ref().is_some_and(|facts| match facts.first {
            StatementClass::Transaction(Transaction::Savepoint) => true,
            StatementClass::Transaction(Transaction::Commit | Transaction::Rollback) => {
                begins_another || facts.statements > 1
            }
            _ => false,
        });
        if needs_server
            && let Some(lost) = &mut self.lost_transaction
            && let LostStage::Refused(begin) = &mut lost.stage
            && let Some(mut begin) = begin.take()
        {
            begin.fail();
            (self.lost_transaction, self.begin) = (None, Some(begin));
            return self.on_message(header, input);
        }
        // A server takes the ROLLBACK with a warning, and runs the rest.
        let rolls_back_first = facts.as_ref().is_some_and(|facts| {
            facts.statements > 1
                && facts.first == StatementClass::Transaction(Transaction::Rollback)
        });
        if rolls_back_first && !begins_another && header.tag == b'Q' {
            self.lost_transaction = None;
            return self.on_query(config, header, input);
        }
        let is_refused = self
            .lost_transaction
            .as_ref()
            .is_some_and(|lost| matches!(lost.stage, LostStage::Refused(_)));
        let class = facts.map(|facts| match facts.class {
            StatementClass::Transaction(Transaction::Commit) if is_refused => {
                StatementClass::Transaction(Transaction::Rollback)
            }
            class => class,
        });
        match class {
            Some(StatementClass::Transaction(Transaction::Rollback))
                if !begins_another && header.tag == b'Q' =>
            {
                self.answer_rollback();
                Break(drop_message(header))
            }
            Some(StatementClass::Transaction(Transaction::Rollback)) if !begins_another => {
                let tag = "ROLLBACK".into();
                self.phase = text.map_or(Phase::Serving, |text| {
                    Phase::Local(Box::new(LocalBatch {
                        text,
                        tag,
                        notice: None,
                        begin: None,
                        has_changed_status: false,
                    }))
                });
                self.on_local_message(config, header, input)
            }
            Some(StatementClass::Transaction(Transaction::Commit | Transaction::TwoPhase)) => {
                let Some(lost) = &mut self.lost_transaction else {
                    return Break(MessageStep::Hold);
                };
                let error = lost.error.clone();
                // The statements behind COMMIT AND CHAIN count on a transaction too.
                if begins_another {
                    lost.stage = LostStage::Told;
                } else {
                    self.lost_transaction = None;
                }
                Break(self.refuse(&error, header))
            }
            _ => {
                let Some(lost) = &mut self.lost_transaction else {
                    return Break(MessageStep::Hold);
                };
                let fields = if matches!(lost.stage, LostStage::Untold) {
                    lost.stage = LostStage::Told;
                    lost.error.clone()
                } else {
                    ErrorFields::error(NodeError::FailedTransaction)
                };
                Break(self.refuse(&fields, header))
            }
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
        Some((conn, request))
    }

    /// Puts the messages of `request` back into the input, and undoes what they have done to the
    /// session.
    #[cold]
    pub(crate) fn rewind_input(&mut self, request: &mut Request, mut replay: Replay) {
        replay
            .sent
            .extend_from_slice(self.input.bytes.as_deref().unwrap_or_default());
        self.input.scan = None;
        (self.input.bytes, self.input.passing) =
            (Some(Chunk::from_vec(replay.sent)), Passing::default());
        replay
            .prepared
            .iter()
            .for_each(|name| drop(self.state.statements.remove(name)));
        self.state.portals.clear();
        self.entry.log.with(|trace| trace.discard_open(true));
        if request.binds == Binds::Sent {
            request.binds = Binds::Unsent;
        }
        request.has_discarded_sequences = false;
    }

    /// Whether the request that a reader has refused can run on the writer instead.
    pub(crate) fn may_run_on_writer(&self, refusal: Refusal) -> bool {
        let server = required(self.server.as_deref());
        let (request, may_repeat) = match &self.phase {
            Phase::Waiting(request) => (&**request, refusal != Refusal::Statement),
            _ => (
                &server.request,
                matches!(server.exchange, Exchange::Repeatable(_)),
            ),
        };
        may_repeat && request.route.read().after_refusal().is_some()
    }

    /// Records a reader's refusal, and returns true if the request is to run on the writer instead.
    /// An unsent request then drops its connection here; the caller must repeat a request in
    /// flight.
    #[cold]
    pub(crate) fn on_refusal(&mut self, refusal: Refusal) -> bool {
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

/// Ends a session whose BEGIN or SET has failed. These never fail on a server, so clients such as
/// Npgsql and libpq's pipelines send further statements without waiting. Those statements would
/// commit one by one, or run with the previous role, and the proxy cannot tell them from statements
/// that were sent after the error was read.
#[cold]
pub(crate) fn failed_context(fields: &ErrorFields) -> End {
    End::Fatal(ErrorFields {
        severity: Severity::Fatal,
        ..fields.clone()
    })
}

/// Ends a session whose request may have committed. A client that took the request as failed would
/// write twice.
#[cold]
pub(crate) fn outcome_unknown(cause: String) -> End {
    End::Fatal(ErrorFields::fatal(NodeError::OutcomeUnknown).detail(cause))
}
