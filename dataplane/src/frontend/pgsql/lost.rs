//! The server connection is gone while the session holds it (pgsql-dataplane.md section 8). Nothing that may have written is run again.
//!
//! A transaction that was open reads as failed until the client ends it. A COMMIT is always an error: drivers take the tag ROLLBACK, by which a server
//! answers it in a failed transaction, for success.

use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::FrontendMessage;
use quorumsql_wire::pgsql::sqlstate;
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use super::local::LocalBatch;
use super::messages::{Step, decode, drop_message};
use super::unit::Unit;
use super::{BatchState, End, PgsqlSession};
use crate::session::pgsql::pending::Unfinished;

/// A transaction that is gone with its server.
#[derive(Debug)]
pub(super) struct LostTransaction {
    /// What became of the server.
    cause: String,
    /// The client has been told.
    is_told: bool,
}

impl Unit {
    /// Whether its statements may have changed data, which a server commits by itself outside a transaction.
    fn may_write(&self) -> bool {
        let reads = matches!(
            self.class,
            StatementClass::Empty
                | StatementClass::Read
                | StatementClass::LockingRead
                | StatementClass::Neutral
                | StatementClass::Set
                | StatementClass::Transaction(_)
        );
        !reads || self.effects.intersects(Effects::CALLS_UNKNOWN | Effects::EXECUTE_TEXT)
    }
}

impl PgsqlSession {
    /// The server of a connection that the session has kept is out of service.
    pub(super) fn out_of_service(&mut self) -> Result<(), End> {
        self.lose("the server was taken out of service".into())
    }

    /// The connection has ended because of `cause`.
    pub(super) fn lose(&mut self, cause: String) -> Result<(), End> {
        if self.repeat_after_loss(&cause) {
            return Ok(());
        }
        let Some(server) = self.server.take() else { return Ok(()) };
        let is_unsent = self.decided.is_some() && !server.is_kept();
        let is_replaceable = server.is_replaceable();
        self.decided = None;
        if let Some(before) = server.transaction.before {
            self.settings = before;
        }
        self.portals.clear();
        tracing::info!(session.id = self.guard.id(), server.addr = %server.conn.address(), cause, "lost the server connection");
        if server.conn.scanner.pending() > 0 {
            // A row that was begun cannot be finished, so that no error can be told.
            return Err(End::Quiet);
        }
        let unfinished = server.conn.due.unfinished();
        let rolls_back = server.unit.class == StatementClass::Transaction(Transaction::Rollback);
        let in_transaction = server.conn.status != TransactionStatus::Idle;
        let commits = server.unit.ends || !in_transaction && server.unit.may_write() && !server.is_copying;
        if commits && !rolls_back && unfinished.is_some() {
            // Nobody knows whether it was committed: who goes on as if it had not been does it twice.
            let text = "connection to server lost while committing, transaction outcome unknown";
            return Err(End::Fatal(ErrorFields::fatal(sqlstate::TRANSACTION_RESOLUTION_UNKNOWN, text).detail(cause)));
        }
        if server.pins.hold_state() {
            let text = format!("connection to server lost together with connection state ({})", server.pins.reasons());
            return Err(End::Fatal(ErrorFields::fatal(sqlstate::CONNECTION_FAILURE, text).detail(cause)));
        }
        let fields = match server.unit.cancelled {
            _ if in_transaction => rolled_back(&cause),
            Some(text) => ErrorFields::error(sqlstate::QUERY_CANCELED, text).detail(cause.as_str()),
            None => {
                ErrorFields::error(sqlstate::CONNECTION_FAILURE, "Lost connection to PostgreSQL server during query").detail(cause.as_str())
            }
        };
        match unfinished {
            // It was to be rolled back, and is.
            Some(Unfinished::Query) if rolls_back => self.say_with(|out| {
                backend::command_complete(out, "ROLLBACK");
                backend::ready_for_query(out, TransactionStatus::Idle);
            }),
            _ => {
                self.lost = in_transaction.then(|| LostTransaction { cause, is_told: unfinished.is_some() });
                if let Some(unfinished) = unfinished {
                    let is_open = unfinished == Unfinished::OpenBatch;
                    self.say_error(&fields, !is_open);
                    self.batch = if is_open { BatchState::SkipToSync } else { BatchState::Served };
                } else if is_unsent && !is_replaceable {
                    // Another connection would end so, too.
                    self.fail_front(&fields);
                }
            }
        }
        Ok(())
    }

    /// A message of a session whose transaction is gone.
    pub(super) fn on_lost_message(&mut self, header: Header, input: &[u8]) -> Result<Step, Step> {
        let message = decode(header, input)?;
        let text = match message {
            FrontendMessage::Parse(parse) => Some(self.text(parse.sql, parse.parameter_types)),
            FrontendMessage::Bind(bind) => self.statement(bind.statement).map(|statement| statement.text.clone()),
            FrontendMessage::Close(target, name) => return Ok(self.answer_close(target, name, header)),
            _ => None,
        };
        let facts = match message {
            FrontendMessage::Query(sql) => Some(self.scan(sql)),
            _ => text.as_ref().map(|text| text.scanned.clone()),
        };
        let begins_another = facts.as_ref().is_some_and(|facts| facts.effects.contains(Effects::CHAIN));
        match facts.map(|facts| facts.class) {
            Some(StatementClass::Transaction(Transaction::Rollback)) if !begins_another && header.tag == b'Q' => {
                self.lost = None;
                self.say_with(|out| {
                    backend::command_complete(out, "ROLLBACK");
                    backend::ready_for_query(out, TransactionStatus::Idle);
                });
                Ok(drop_message(header))
            }
            Some(StatementClass::Transaction(Transaction::Rollback)) if !begins_another => {
                let tag = "ROLLBACK".into();
                self.batch = text.map_or(BatchState::Served, |text| BatchState::Local(LocalBatch { text, tag, notice: None }));
                self.on_local_message(header, input)
            }
            Some(StatementClass::Transaction(Transaction::Commit | Transaction::TwoPhase)) => {
                let cause = self.lost.take().map(|lost| lost.cause).unwrap_or_default();
                Ok(self.refuse(&rolled_back(&cause), header))
            }
            _ => {
                let fields = match &mut self.lost {
                    Some(lost) if !lost.is_told => {
                        lost.is_told = true;
                        rolled_back(&lost.cause)
                    }
                    // PostgreSQL's words in a failed transaction.
                    _ => {
                        let text = "current transaction is aborted, commands ignored until end of transaction block";
                        ErrorFields::error(sqlstate::IN_FAILED_SQL_TRANSACTION, text)
                    }
                };
                Ok(self.refuse(&fields, header))
            }
        }
    }
}

/// What a client reads first of a transaction that was rolled back because its server is gone; frameworks begin it anew.
fn rolled_back(cause: &str) -> ErrorFields {
    let text = "transaction rolled back: the connection to its server was lost";
    ErrorFields::error(sqlstate::SERIALIZATION_FAILURE, text).detail(cause)
}
