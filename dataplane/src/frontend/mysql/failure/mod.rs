//! What a session does when a request cannot go on: for an [`Obstacle`] before the send, a [`lost`]
//! connection, or a server's error that calls for a [`retry`]. A [`lost_transaction`] refuses
//! statements until its client ends it.

pub(super) mod lost;
pub(super) mod lost_transaction;
pub(super) mod retry;

use quorumsql_config::Server;
use quorumsql_errors::{ErrorMessage, NodeError, ServerErrorKind};
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::workload::Refusal;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pool::{PooledConnection, ROLLED_BACK};
use quorumsql_wire::mysql::ResponseScanner;

use super::acquire::connection::forget_connection;
use super::obstacle::{ClientError, LossCause, Obstacle};
use super::phase::Task;
use super::plan::cache::timeout_error;
use super::plan::sharing::earlier_verdict_wait;
use super::request::Request;
use super::session::MysqlSession;
use super::side_connection::KillTarget;
use crate::frontend::drive::Next;
use crate::session::parts::{
    EndCause, Loss, LossOutcome, LostRequest, Stake, note_loss, stand_aside,
};
use crate::worker::session::{Interruption, NoConnection, Signal};
use lost::{no_connection_error, stake_of, was_killed};
use lost_transaction::{LostTransaction, is_first_of_transaction, only_ends};
use retry::Remedy;

const NOT_BEGUN: &str = "transaction rolled back: its first statement got no server connection";

impl MysqlSession {
    /// Fails a request that no server has seen. The session goes on, unless the request had to
    /// succeed.
    #[cold]
    pub(crate) fn fail(&mut self, request: Request, error: impl Into<ErrorMessage>) -> Next {
        self.fail_with(request, ClientError::Node(error.into()))
    }

    #[cold]
    fn fail_with(&mut self, mut request: Request, error: ClientError) -> Next {
        (self.state.quoting).hide_names(self.state.texts(), &self.client.entry, &mut request);
        self.end_request(&request, RowCounts::default());
        let next = self.reply().refusal(request.packet.sequence, error);
        if request.must_succeed(&self.state.affinity) && !self.state.transaction.is_deferred() {
            Next::End
        } else {
            next
        }
    }

    /// Fails a request that a workload limit has refused.
    #[cold]
    pub(crate) fn refuse_limited(&mut self, mut request: Request, refusal: &Refusal) -> Next {
        request.count_unsent(self.log());
        self.fail(request, refusal.error())
    }

    /// Handles a request that is not sent on `server`.
    #[cold]
    pub(crate) fn on_obstacle(
        &mut self,
        server: PooledConnection<Mysql>,
        mut request: Request,
        obstacle: Obstacle,
    ) -> Next {
        match obstacle {
            Obstacle::Refused(error) => match self.fail_with(request, error) {
                Next::End => Next::End,
                _ => self.keep_or_release(server),
            },
            Obstacle::Lost(cause) => self.lose(server, request, cause, None),
            Obstacle::Fenced(text) => self.refuse_fenced(request, Some(server), text),
            Obstacle::StateLost => {
                let _told = self.fail(request, NodeError::TriggerStateLost);
                Next::End
            }
            Obstacle::Unproven(wait) => {
                // A deferred BEGIN has just opened its transaction.
                request.on_held |= self.state.affinity.pins.in_transaction();
                self.put_back(server, &request);
                stand_aside(&mut request.admission, &mut request.cache);
                self.start_dialogue(Task::Wait(request, wait))
            }
            Obstacle::EarlierVerdict => {
                self.put_back(server, &request);
                let wait = earlier_verdict_wait(&self.core, &mut request);
                self.start_dialogue(Task::Wait(request, wait))
            }
            Obstacle::UnfitReader => {
                let writer = (request.route.read().writer).unwrap_or(request.route.hostgroup());
                request.route.on_refusal(self.core.scope(), writer);
                self.acquire_another(server, request)
            }
            Obstacle::MustMove => self.acquire_another(server, request),
        }
    }

    /// Returns the connection of a request that must wait to where it came from.
    fn put_back(&mut self, server: PooledConnection<Mysql>, request: &Request) {
        if request.on_held {
            self.held.put(server);
        } else {
            self.core.release(server);
        }
    }

    /// Starts the dialogue that gives `server` back, and finds another connection for `request`.
    fn acquire_another(&mut self, server: PooledConnection<Mysql>, mut request: Request) -> Next {
        self.held.put(server);
        request.on_held = false;
        self.start_dialogue(Task::Acquire(request, None))
    }

    /// Refuses a fenced command. An open transaction is rolled back by closing its connection.
    #[cold]
    pub(crate) fn refuse_fenced(
        &mut self,
        request: Request,
        server: Option<PooledConnection<Mysql>>,
        text: String,
    ) -> Next {
        let ends = request.command.runs() && only_ends(&request.facts);
        let is_first = is_first_of_transaction(&self.state, &request);
        let next = self.fail(request, NodeError::Fenced.with(&text));
        let text = format!("transaction rolled back: {text}");
        if is_first {
            self.state.transaction.lose(LostTransaction::told(&text));
        }
        if !self.state.affinity.pins.in_transaction() {
            return match server {
                Some(server) if next != Next::End => self.keep_or_release(server),
                _ => next,
            };
        }
        let next = self.lose_held();
        // A server's error 1290 leaves the transaction open, so a client that continues must be
        // told that its transaction is gone.
        if ends {
            self.state.transaction.end_lost();
        } else {
            self.state.transaction.lose(LostTransaction::untold(&text));
        }
        next
    }

    /// Fails a request that could not get a connection, or whose wait was interrupted.
    pub(crate) fn on_no_connection(&mut self, request: Request, mut reason: NoConnection) -> Next {
        let cure = self.core.on_no_connection(&mut reason);
        let error = match reason {
            NoConnection::Unavailable(error) => error,
            NoConnection::Interrupted(Interruption::Signal(Signal::KillQuery)) => {
                return self.fail(request, NodeError::Canceled);
            }
            NoConnection::Interrupted(_) => return Next::End,
        };
        let is_denied = error.is_denial();
        tracing::warn!(cause = error.cause(), client = %self.client.link.peer_addr(), "no server connection: {error}");
        let is_first = is_first_of_transaction(&self.state, &request);
        let error = no_connection_error(&request, error, cure);
        let next = self.fail_with(request, error);
        if is_first {
            self.state
                .transaction
                .lose(LostTransaction::told(NOT_BEGUN));
        }
        if is_denied { Next::End } else { next }
    }

    /// Aborts the running request, if there is one, because its response cannot be completed.
    #[cold]
    pub(crate) fn on_loss(&mut self, cause: LossCause) -> Next {
        let Some(mut running) = self.phase.take_running() else {
            return Next::Wait;
        };
        // The connection was dead, so the server has not received the whole command.
        let is_unsent = matches!(cause, LossCause::Server(_))
            && running.is_untold()
            && running.server.link().has_refused_output();
        let (server, request, scanner) = running.into_parts();
        self.lose(server, request, cause, (!is_unsent).then_some(&scanner))
    }

    /// Handles the loss of the held connection while nothing runs on it. The next statement gets
    /// the error for a lost transaction.
    #[cold]
    pub(crate) fn lose_held(&mut self) -> Next {
        let text = self
            .held
            .take()
            .map_or(ROLLED_BACK.into(), |held| held.rollback_text());
        let loss = Loss {
            request: LostRequest::Uncommitted,
            stake: stake_of(&forget_connection(&mut self.core, &mut self.state)),
            may_retry: false,
            sets_context: false,
            survives_rollback: true,
        };
        match loss.outcome() {
            LossOutcome::RolledBack => self.state.transaction.lose(LostTransaction::untold(&text)),
            LossOutcome::RunAgain | LossOutcome::Fail => {}
            LossOutcome::Unknown | LossOutcome::End(_) => return Next::End,
        }
        Next::Wait
    }

    /// Carries out the [`LossOutcome`] for a request that has lost its connection. `answer` is
    /// `None` if the request was not sent.
    #[cold]
    fn lose(
        &mut self,
        server: PooledConnection<Mysql>,
        mut request: Request,
        cause: LossCause,
        answer: Option<&ResponseScanner>,
    ) -> Next {
        let affinity = forget_connection(&mut self.core, &mut self.state);
        let ran = answer.is_some() && request.command.runs();
        // A request that was never sent because its server is out of service uses up no retry.
        let is_attempt = answer.is_some() || !server.is_cut();
        let mut loss = request.loss(
            &affinity,
            self.state.settings.autocommit,
            &cause,
            answer,
            is_attempt,
        );
        if loss.stake == Stake::Nothing
            && matches!(cause, LossCause::Server(_))
            && is_first_of_transaction(&self.state, &request)
        {
            loss.stake = Stake::NewTransaction;
        }
        let kill = || {
            let account = &self.core.account;
            drop(account.kill(&self.core.ctx, &server, KillTarget::Connection, None));
        };
        let interruption = match cause {
            LossCause::ClientGone => {
                let is_killed = self.client.entry.interrupt().is_some();
                if is_killed || request.config.mysql.variables.kills_on_disconnect {
                    kill();
                }
                return Next::End;
            }
            LossCause::TimedOut => {
                kill();
                Some(timeout_error(request.cache.timeout_kind()))
            }
            LossCause::Stopped => Some(NodeError::Canceled),
            LossCause::Server(error) => {
                if self.core.variables().log_unhealthy_connections {
                    tracing::warn!(error, server = %server.address(), "server connection lost during a statement");
                }
                note_loss(self.core.scope(), &server, ran);
                None
            }
            LossCause::Protocol(error) => {
                tracing::error!(%error, server = %server.address(), "server broke the protocol");
                None
            }
        };
        let outcome = loss.outcome();
        if outcome == LossOutcome::RunAgain {
            request
                .attempts
                .retry_elsewhere(server.avoid_lost(), is_attempt);
            request.on_held = false;
            request.read = None;
            return self.start_dialogue(if ran && request.is_plain_read() && !server.is_cut() {
                Task::RunUnlessKilled(request, server.server())
            } else {
                Task::Acquire(request, None)
            });
        }
        let rolled_back = server.rollback_text();
        drop(server);
        self.report_loss(&request, answer, outcome, interruption, rolled_back)
    }

    /// Tells the client of a request that does not run again. `interruption` is the error of a KILL
    /// QUERY or a time limit, and `rolled_back` the text for a lost transaction.
    fn report_loss(
        &mut self,
        request: &Request,
        answer: Option<&ResponseScanner>,
        outcome: LossOutcome,
        interruption: Option<NodeError>,
        rolled_back: String,
    ) -> Next {
        self.end_request(request, RowCounts::default());
        let told = answer.and_then(ResponseScanner::last_sequence);
        let sequence = told.map_or(request.packet.sequence, |last| last.wrapping_add(1));
        let error = interruption.unwrap_or(match outcome {
            LossOutcome::Unknown => NodeError::OutcomeUnknown,
            LossOutcome::End(_) => NodeError::PinnedConnectionLost,
            _ => NodeError::ConnectionLost,
        });
        match outcome {
            LossOutcome::RolledBack if interruption.is_some() => {
                self.state
                    .transaction
                    .lose(LostTransaction::untold(&rolled_back));
                self.reply().error(sequence, error)
            }
            LossOutcome::RolledBack if request.only_rolls_back() => self.reply().ok(sequence, ""),
            LossOutcome::RolledBack => {
                self.state
                    .transaction
                    .lose(LostTransaction::untold(&rolled_back));
                // The error of a prepare or a ping may never reach the application.
                let error = if request.command.runs() {
                    self.state.transaction.report_loss(&request.facts)
                } else {
                    NodeError::RolledBack.with(rolled_back)
                };
                self.reply().error(sequence, error)
            }
            LossOutcome::RunAgain | LossOutcome::Fail => self.reply().error(sequence, error),
            LossOutcome::End(EndCause::WithinMessage) => Next::End,
            LossOutcome::Unknown | LossOutcome::End(_) => {
                let _told = self.reply().error(sequence, error);
                Next::End
            }
        }
    }

    /// Carries out `remedy` for the running request. The bytes last read from the server are not
    /// relayed.
    #[cold]
    pub(crate) fn apply_remedy(&mut self, remedy: Remedy) -> Next {
        let Some(running) = self.phase.take_running() else {
            return Next::Wait;
        };
        let (mut server, mut request, scanner) = running.into_parts();
        request.read = None;
        let error = scanner
            .answer()
            .error
            .as_ref()
            .map(|error| error.message.clone())
            .unwrap_or_default();
        match remedy {
            Remedy::RunAgain(avoid) => {
                tracing::info!(error, server = %server.address(), "statement runs again on another connection");
                request.attempts.retry_elsewhere(avoid, true);
                request.on_held = false;
                // The connection is queried for its `LAST_INSERT_ID()` if necessary, and then
                // closed.
                server.state.is_dedicated = true;
                let kind = scanner.answer().error.as_ref().map(|error| error.kind());
                let task = if kind == Some(ServerErrorKind::ConnectionKilled) && !server.is_cut() {
                    Task::RunUnlessKilled(request, server.server())
                } else {
                    Task::Acquire(request, None)
                };
                self.held.put(server);
                self.start_dialogue(task)
            }
            Remedy::RunOnWriter(writer) => {
                tracing::info!(error, server = %server.address(), "statement runs again on the primary");
                // A prepared statement is routed by the schema in which it was prepared.
                let origin = match request.command.statement(&self.state.statements) {
                    Some(bound) => self.core.origin_in(&bound.text.schema),
                    None => self.core.origin.clone(),
                };
                self.core
                    .scope()
                    .refusals()
                    .add_statement(&origin, request.facts.digest);
                request.route.on_refusal(self.core.scope(), writer);
                request.assume_write();
                // Never reuse the connection: part of the response may be unread.
                server.state.is_dedicated = true;
                self.acquire_another(server, request)
            }
            Remedy::GiveUp => self.lose(server, request, LossCause::Server(error), None),
            Remedy::TimedOut => self.lose(server, request, LossCause::TimedOut, None),
            Remedy::Unknown { cause, is_start } => {
                tracing::warn!(server = %server.address(), "outcome of a statement is unknown: {cause}");
                if is_start {
                    let _ = self.fail(request, NodeError::OutcomeUnknown);
                }
                Next::End
            }
        }
    }

    /// Retries a read that lost its connection to `server`, unless it [`was_killed`] there: the
    /// sender of that KILL does not want the read to run again.
    pub(crate) async fn run_unless_killed(&mut self, request: Request, server: &Server) -> Next {
        if !was_killed(&self.core, server).await {
            return self.start_dialogue(Task::Acquire(request, None));
        }
        drop(self.held.take());
        forget_connection(&mut self.core, &mut self.state);
        self.fail(request, NodeError::ConnectionLost)
    }
}
