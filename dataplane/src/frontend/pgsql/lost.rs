//! The server connection is gone while the session holds it. Nothing that may have written is run again.
//!
//! A transaction that was open reads as failed until the client ends it. A COMMIT is always an error: drivers take the tag ROLLBACK, by which a server
//! answers it in a failed transaction, for success.

use std::ops::ControlFlow::Break;

use quorumsql_config::Protocol;
use quorumsql_observe::stats::client_errors::Sender;
use quorumsql_servers::backend::pgsql::pending::Unfinished;
use quorumsql_servers::fence::UNSEEN_WRITES;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::FrontendMessage;
use quorumsql_wire::pgsql::sqlstate;
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use super::messages::{Handled, MessageStep, decode, drop_message};
use super::reply::LocalBatch;
use super::request::Request;
use super::{End, PgsqlSession, Phase};
use crate::session::parts::{DeferredBegin, note_loss};

/// A failed transaction that no server has.
#[derive(Debug)]
pub(super) struct LostTransaction {
    /// What the client reads first of it; frameworks begin it anew.
    pub(super) error: ErrorFields,
    /// The client has been told.
    is_told: bool,
    /// No server has had it. COMMIT then rolls it back, as behind any other error.
    is_refused: bool,
    /// The deferred BEGIN of a refused transaction.
    begin: Option<Box<DeferredBegin>>,
}

impl LostTransaction {
    /// A transaction whose first statement has failed here, with this error.
    pub(super) fn refused(error: &ErrorFields, begin: Option<Box<DeferredBegin>>) -> Box<Self> {
        Box::new(Self {
            error: error.clone(),
            is_told: true,
            is_refused: true,
            begin,
        })
    }
}

impl Request {
    /// Whether its statements may have changed data, which a server commits by itself outside a transaction.
    pub(super) fn may_write(&self) -> bool {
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

impl PgsqlSession {
    /// The connection has ended because of `cause`.
    #[cold]
    pub(super) fn lose(&mut self, cause: String) -> Result<(), End> {
        if let Some(server) = &self.server {
            let was_running = !server.conn.due.is_empty();
            note_loss(
                self.scope(),
                &server.conn,
                &sqlstate::CONNECTION_FAILURE,
                was_running,
            );
        }
        if self.repeat_after_loss(&cause) {
            return Ok(());
        }
        let Some(mut server) = self.server.take().map(|server| *server) else {
            return Ok(());
        };
        server.lose_unread();
        if server.is_checking() {
            self.abandon_check(&cause);
        }
        let is_unsent = self.phase.waiting().is_some() && !server.is_kept();
        let (is_replaceable, may_commit) = (server.is_replaceable(), server.may_commit());
        if let Some(before) = server.transaction.before {
            self.state.settings = before;
        }
        self.state.portals.clear();
        if self
            .ctx
            .config()
            .variables(Protocol::Pgsql)
            .log_unhealthy_connections
        {
            tracing::info!(session.id = self.guard.id(), server.addr = %server.conn.address(), cause, "lost the server connection");
        }
        if server.conn.scanner.pending() > 0 {
            // A row that was begun cannot be finished, so that no error can be told.
            let text = "Lost connection to PostgreSQL server within a row";
            (self.log()).note_client_error(Sender::Node, &sqlstate::CONNECTION_FAILURE, text);
            return Err(End::Quiet);
        }
        let unfinished = server.conn.due.unfinished();
        let rolls_back = server.request.class == StatementClass::Transaction(Transaction::Rollback);
        let in_transaction = server.conn.status != TransactionStatus::Idle
            || self.begin.take_if(|_| server.request.begins).is_some();
        if may_commit && unfinished.is_some() {
            return Err(outcome_unknown(cause));
        }
        if server.pins.hold_state() {
            let text = format!(
                "connection to server lost together with connection state ({})",
                server.pins.reasons()
            );
            // `log_close` does not count this code, which also ends idle sessions.
            if unfinished.is_some() {
                (self.log()).note_client_error(Sender::Node, &sqlstate::ADMIN_SHUTDOWN, &text);
            }
            return Err(End::Fatal(
                ErrorFields::fatal(sqlstate::ADMIN_SHUTDOWN, text).detail(cause),
            ));
        }
        let fields = match server.cancellation {
            _ if in_transaction || server.request.begins => {
                ErrorFields::error(sqlstate::SERIALIZATION_FAILURE, server.conn.rollback_text())
            }
            Some(cancelled) => ErrorFields::error(sqlstate::QUERY_CANCELED, cancelled.reason),
            None => ErrorFields::error(
                sqlstate::CONNECTION_FAILURE,
                "Lost connection to PostgreSQL server during query",
            ),
        };
        let fields = fields.detail(cause);
        if unfinished.is_some() {
            self.guard.log.with(|trace| trace.lose(&(&fields).into()));
        }
        if in_transaction
            && !self
                .ctx
                .config()
                .pgsql
                .variables
                .keeps_client_on_lost_transaction
        {
            return Err(failed_context(&fields));
        }
        if in_transaction {
            self.lost = Some(Box::new(LostTransaction {
                error: fields.clone(),
                is_told: unfinished.is_some(),
                is_refused: false,
                begin: None,
            }));
        }
        match unfinished {
            Some(Unfinished::Query)
                if rolls_back && !server.request.effects.contains(Effects::CHAIN) =>
            {
                self.answer_rollback()
            }
            Some(_) if server.request.sets_context && !in_transaction => {
                return Err(failed_context(&fields));
            }
            Some(unfinished) => {
                let is_open = unfinished == Unfinished::OpenBatch;
                (self.log()).note_client_error(Sender::Node, &fields.code, &fields.message);
                self.write_error(&fields, !is_open);
                self.phase = if is_open {
                    Phase::SkipToSync
                } else {
                    Phase::Serving
                };
            }
            // Another connection would end so, too.
            None if is_unsent && !is_replaceable => self.fail_front(&fields),
            // A request that waited is routed anew.
            None => drop(self.phase.take_waiting()),
        }
        Ok(())
    }

    /// The transaction was to be rolled back, and is.
    fn answer_rollback(&mut self) {
        self.lost = None;
        self.encode_to_client(|out| backend::command_complete(out, "ROLLBACK"));
        self.write_ready();
    }

    /// A message of a session whose transaction is gone.
    #[cold]
    pub(super) fn on_lost_message(
        &mut self,
        config: &std::rc::Rc<Snapshot>,
        header: Header,
        input: &[u8],
    ) -> Handled {
        let message = decode(header, input)?;
        let text = match message {
            FrontendMessage::Parse(parse) => {
                Some(self.text(config, parse.sql, parse.parameter_types))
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
            FrontendMessage::Query(sql) => Some(self.scan(config, sql)),
            _ => text.as_ref().map(|text| text.scanned.clone()),
        };
        let begins_another = facts
            .as_ref()
            .is_some_and(|facts| facts.effects.contains(Effects::CHAIN));
        // Only a plain COMMIT or ROLLBACK is imitated. A server answers other ways out of the failure.
        let needs_server = facts.as_ref().is_some_and(|facts| match facts.first {
            StatementClass::Transaction(Transaction::Savepoint) => true,
            StatementClass::Transaction(Transaction::Commit | Transaction::Rollback) => {
                begins_another || facts.statements > 1
            }
            _ => false,
        });
        if needs_server
            && let Some(mut begin) = self.lost.as_mut().and_then(|lost| lost.begin.take())
        {
            begin.fail();
            (self.lost, self.begin) = (None, Some(begin));
            return self.on_message(header, input);
        }
        // A server takes the ROLLBACK with a warning, and runs the rest.
        let rolls_back_first = facts.as_ref().is_some_and(|facts| {
            facts.statements > 1
                && facts.first == StatementClass::Transaction(Transaction::Rollback)
        });
        if rolls_back_first && !begins_another && header.tag == b'Q' {
            self.lost = None;
            return self.on_query(config, header, input);
        }
        let is_refused = self.lost.as_ref().is_some_and(|lost| lost.is_refused);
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
                    }))
                });
                self.on_local_message(config, header, input)
            }
            Some(StatementClass::Transaction(Transaction::Commit | Transaction::TwoPhase)) => {
                let Some(lost) = self.lost.take() else {
                    return Break(MessageStep::Hold);
                };
                Break(self.refuse(&lost.error, header))
            }
            _ => {
                let Some(lost) = &mut self.lost else {
                    return Break(MessageStep::Hold);
                };
                let was_told = std::mem::replace(&mut lost.is_told, true);
                let fields = if was_told {
                    ErrorFields::failed_transaction()
                } else {
                    lost.error.clone()
                };
                Break(self.refuse(&fields, header))
            }
        }
    }
}

/// A server's BEGIN or SET does not fail, so clients send on without waiting for it (Npgsql, libpq's pipelines). Those statements would each commit on
/// their own, or run with the role before, and nothing tells them from what a client sends that has read the error.
#[cold]
pub(super) fn failed_context(fields: &ErrorFields) -> End {
    End::Fatal(ErrorFields {
        severity: Severity::Fatal,
        ..fields.clone()
    })
}

/// Nobody knows whether it was committed: a client that went on as if it had not been would do it twice.
#[cold]
pub(super) fn outcome_unknown(cause: String) -> End {
    let text = "outcome of this transaction is unknown: the writer was lost before it answered";
    End::Fatal(ErrorFields::fatal(sqlstate::TRANSACTION_RESOLUTION_UNKNOWN, text).detail(cause))
}
