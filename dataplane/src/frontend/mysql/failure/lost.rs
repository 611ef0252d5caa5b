//! Error handling for requests that get no server connection or lose theirs.

use quorumsql_config::Server;
use quorumsql_errors::{ErrorMessage, NodeError, Sender, ServerErrorKind};
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::mysql::ConnectionAffinity;
use quorumsql_servers::pool::{AcquireError, Dialect as _, PooledConnection, ROLLED_BACK};
use quorumsql_wire::mysql::{ResponseScanner, WireError};
use quorumsql_wire::sql::{Effects, MysqlCommand, StatementClass, Transaction};

use super::lost_transaction::{LostTransaction, is_first_of_transaction};
use super::retry::Remedy;
use crate::frontend::drive::Next;
use crate::frontend::mysql::answer::relay::RunningRequest;
use crate::frontend::mysql::plan::cache::timeout_error;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::side_connection::KillTarget;
use crate::frontend::mysql::{MysqlSession, Phase, RESET_LIMIT, Task};
use crate::session::parts::{EndCause, Loss, LossOutcome, LostRequest, Stake, note_loss};
use crate::worker::session::{Interruption, NoConnection, Signal};

const NOT_BEGUN: &str = "transaction rolled back: its first statement got no server connection";

/// The reason why a request cannot finish on its connection. The connection is discarded.
#[derive(Debug)]
pub(crate) enum LossCause {
    /// The server closed, its socket broke, or it went out of service.
    Server(String),
    /// The server broke the protocol.
    Protocol(WireError),
    /// The client closed, or its session was killed.
    ClientGone,
    /// A KILL QUERY arrived before the request was sent.
    Stopped,
    /// The request has exceeded its time limit.
    TimedOut,
}

impl LossCause {
    pub(crate) fn out_of_service() -> Self {
        Self::Server("the server was taken out of service".into())
    }
}

impl From<Interruption> for LossCause {
    fn from(interruption: Interruption) -> Self {
        match interruption {
            Interruption::Signal(Signal::KillQuery) => Self::Stopped,
            Interruption::Signal(Signal::ServerGone) => Self::out_of_service(),
            Interruption::ClientGone | Interruption::Signal(_) => Self::ClientGone,
        }
    }
}

impl Request {
    /// Whether an error for this request must end the session. Clients such as the Node.js drivers
    /// expect BEGIN, SET and USE to succeed, and send further statements without waiting. After a
    /// failure, those statements would each commit on their own, or run in the wrong schema.
    fn must_succeed(&self, affinity: &ConnectionAffinity) -> bool {
        // `SET @n = ROW_COUNT()` is exempt: it is refused for its text, whatever the servers'
        // state.
        self.command.runs()
            && self.facts.sets_context()
            && !affinity.pins.in_transaction()
            && !self.facts.effects.contains(Effects::FOUND_ROWS)
    }

    /// Whether the request is safe to run twice. With autocommit off, a read begins a transaction.
    #[inline]
    pub(crate) fn is_harmless(&self, autocommit: bool) -> bool {
        self.retry_after() == Some(Failure::Lost) && (autocommit || !self.is_plain_read())
            || matches!(self.command, ServerCommand::Prepare { .. })
    }

    fn only_rolls_back(&self) -> bool {
        self.traits.class == StatementClass::Transaction(Transaction::Rollback)
            && self.facts.command.as_deref() == Some(&MysqlCommand::EndTransaction)
    }

    /// Describes the loss of the request's connection. `answer` is `None` if the request was not
    /// sent, and `is_attempt` is false if the loss uses up no retry.
    fn loss(
        &self,
        affinity: &ConnectionAffinity,
        autocommit: bool,
        cause: &LossCause,
        answer: Option<&ResponseScanner>,
        is_attempt: bool,
    ) -> Loss {
        let ran = answer.is_some() && self.command.runs();
        let has_told = answer.is_some_and(|answer| answer.last_sequence().is_some());
        // Scanned bytes reach the client before any error. After a protocol violation it is unknown
        // how many of them the client has received.
        let is_within_message = answer.is_some_and(|answer| !answer.at_packet_boundary())
            || has_told && matches!(cause, LossCause::Protocol(_));
        let stays_uncommitted =
            ran && (affinity.pins.in_transaction() || !autocommit) && self.traits.cannot_commit();
        let has_no_effect =
            self.traits.only_reads() || matches!(cause, LossCause::TimedOut | LossCause::Stopped);
        let may_have_committed =
            ran && !stays_uncommitted && (affinity.pins.is_hard() || !has_no_effect);
        let failure = answer.map_or(Failure::Unsent, |_| Failure::Lost);
        Loss {
            request: if is_within_message {
                LostRequest::WithinMessage
            } else if may_have_committed {
                LostRequest::MayHaveCommitted
            } else {
                LostRequest::Uncommitted
            },
            stake: match stake_of(affinity) {
                Stake::Nothing if stays_uncommitted => Stake::NewTransaction,
                Stake::Nothing if affinity.pins.has(Pin::Uncommitted) => Stake::State,
                stake => stake,
            },
            may_retry: matches!(cause, LossCause::Server(_))
                && (answer.is_none() || !has_told && self.is_harmless(autocommit))
                && (!is_attempt || self.has_retry(failure)),
            sets_context: self.must_succeed(affinity),
            survives_rollback: true,
        }
    }
}

impl MysqlSession {
    /// Fails a request that no server has seen. The session goes on, unless the request had to
    /// succeed.
    #[cold]
    pub(crate) fn fail(&mut self, request: Request, error: impl Into<ErrorMessage>) -> Next {
        self.fail_by(request, |session, sequence| {
            session.reply().error(sequence, error)
        })
    }

    /// Like [`Self::fail`], with an error that `tell` writes.
    #[cold]
    fn fail_by(&mut self, mut request: Request, tell: impl FnOnce(&mut Self, u8) -> Next) -> Next {
        self.state
            .quoting
            .hide_names(self.state.texts(), &self.entry, &mut request);
        self.end_request(&request, RowCounts::default());
        let next = tell(self, request.packet.sequence);
        if request.must_succeed(&self.state.affinity) && !self.state.transaction.is_deferred() {
            Next::End
        } else {
            next
        }
    }

    /// Fails a request that has a connection already. The connection stays usable.
    #[cold]
    pub(crate) fn fail_on(
        &mut self,
        server: PooledConnection<Mysql>,
        request: Request,
        tell: impl FnOnce(&mut Self, u8) -> Next,
    ) -> Next {
        if self.fail_by(request, tell) == Next::End {
            Next::End
        } else {
            self.keep_or_release(server)
        }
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
        let cure = cure.map(|cure| format!(". {cure}")).unwrap_or_default();
        tracing::warn!(cause = error.cause(), client = %self.link.peer_addr(), "no server connection: {error}");
        // Only a retried read gets error 2013. For a write, that error would mean an unknown
        // outcome.
        let is_lost_read = !request.attempts.is_first() && request.traits.only_reads();
        let is_first = is_first_of_transaction(&self.state, &request);
        let next = self.fail_by(request, |client, sequence| match error {
            _ if is_lost_read => client.reply().error(sequence, NodeError::ConnectionLost),
            AcquireError::Refused(refused) => {
                (client.reply()).payload_of(Sender::ServerLogin, sequence, &refused.raw)
            }
            AcquireError::Timeout { ref cause, .. } => {
                let text = format!("{error} ({cause}){cure}");
                client
                    .reply()
                    .error(sequence, error.node_error().with(text))
            }
            AcquireError::Failed { ref cause, .. } => {
                let text = format!("{error} ({cause})");
                client
                    .reply()
                    .error(sequence, error.node_error().with(text))
            }
        });
        if is_first {
            self.state
                .transaction
                .lose(LostTransaction::told(NOT_BEGUN));
        }
        if is_denied { Next::End } else { next }
    }

    /// Notes that the session's connection is gone, and returns what the session knew about it.
    #[cold]
    pub(crate) fn forget_connection(&mut self) -> ConnectionAffinity {
        self.core.note_no_connection();
        self.state.take_affinity()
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
            stake: stake_of(&self.forget_connection()),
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

    /// Aborts the running request, whose response cannot be completed.
    #[cold]
    pub(crate) fn on_loss(&mut self, loss: LossCause) -> Next {
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Running(running) => {
                let RunningRequest {
                    mut server,
                    request,
                    scanner,
                    ..
                } = *running;
                // The connection was dead, so the server has not received the whole command.
                let is_unsent = matches!(loss, LossCause::Server(_))
                    && scanner.last_sequence().is_none()
                    && scanner.at_packet_boundary()
                    && server.link().has_refused_output();
                self.lose(server, request, loss, (!is_unsent).then_some(&scanner))
            }
            phase => {
                self.phase = phase;
                Next::Wait
            }
        }
    }

    /// Carries out the [`LossOutcome`] for a request that has lost its connection. `answer` is
    /// `None` if the request was not sent.
    #[cold]
    pub(crate) fn lose(
        &mut self,
        server: PooledConnection<Mysql>,
        mut request: Request,
        cause: LossCause,
        answer: Option<&ResponseScanner>,
    ) -> Next {
        let affinity = self.forget_connection();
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
            drop(
                self.core
                    .account
                    .kill(&self.core.ctx, &server, KillTarget::Connection, None),
            )
        };
        let interruption = match cause {
            LossCause::ClientGone => {
                let is_killed = self.entry.interrupt().is_some();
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
        self.end_request(&request, RowCounts::default());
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
        let Phase::Running(running) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return Next::Wait;
        };
        let RunningRequest {
            mut server,
            mut request,
            scanner,
            ..
        } = *running;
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
                self.held = Some(server);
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
                request.on_held = false;
                request.assume_write();
                // Never reuse the connection: part of the response may be unread.
                server.state.is_dedicated = true;
                self.held = Some(server);
                self.start_dialogue(Task::Acquire(request, None))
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

    /// Moves a request to the writer because a reader's connection cannot be prepared for it.
    #[cold]
    pub(crate) fn prepare_on_writer(
        &mut self,
        server: PooledConnection<Mysql>,
        mut request: Request,
    ) -> Next {
        let writer = request
            .route
            .read()
            .writer
            .unwrap_or(request.route.hostgroup());
        request.route.on_refusal(self.core.scope(), writer);
        // The dialogue gives the held connection back.
        (self.held, request.on_held) = (Some(server), false);
        self.start_dialogue(Task::Acquire(request, None))
    }

    /// Retries a read that lost its connection, unless someone killed it directly on the server.
    /// Such a KILL looks like a lost server, but its sender does not want the read to run again.
    /// The session assumes a KILL if the server still accepts logins and has run any KILL.
    pub(crate) async fn run_unless_killed(&mut self, request: Request, server: &Server) -> Next {
        let asked = Box::pin(async {
            let login = Mysql::connect(
                &self.core.ctx,
                server,
                &self.core.account.key,
                &self.core.account.login,
            );
            let mut other = login.await.ok()?;
            let has_killed = other.has_killed().await.ok();
            other.link.send_bytes(Mysql::quit_message());
            has_killed
        });
        if self.core.ctx.ticker().guard(RESET_LIMIT, asked).await != Ok(Some(true)) {
            return self.start_dialogue(Task::Acquire(request, None));
        }
        self.held = None;
        self.forget_connection();
        self.fail(request, NodeError::ConnectionLost)
    }
}

fn stake_of(affinity: &ConnectionAffinity) -> Stake {
    if affinity.pins.has_state() {
        Stake::State
    } else if affinity.pins.in_transaction() {
        Stake::Transaction
    } else {
        Stake::Nothing
    }
}
