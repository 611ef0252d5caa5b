//! The relay step: passes a server's messages to the client by their tags. Rows are never decoded,
//! and a read that needs no change is forwarded without a copy.

use std::error::Error;

use quorumsql_errors::ServerErrorKind;
use quorumsql_io::Chunk;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess, Unexpected};
use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::scanner::MessagePart;
use quorumsql_wire::sql::{StatementClass, Transaction};

use super::commit::{check_success, confirm_commit, ends_ack_wait, unknown_commit};
use super::process_ids::{confirm_kill, hold_kill};
use super::withheld::{Tail, may_be_refused};
use super::{Answering, Replacement, ServerMessage, Trouble};
use crate::frontend::pgsql::acquire::check::keep_check_row;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::client::ClientSide;
use crate::frontend::pgsql::exchange::Exchange;
use crate::frontend::pgsql::observe::mirror::tally_for_mirror;
use crate::frontend::pgsql::plan::cache::store_result;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::session::parts::UNACKNOWLEDGED;

/// The progress of one read from the server on its way to the client.
#[derive(Default)]
pub(crate) struct Relay {
    /// The offset in the read after the last handled message.
    at: usize,
    /// The bytes that the client gets in place of the read's first `done`.
    edited: Vec<u8>,
    done: usize,
    /// Why the connection cannot be used any more.
    lost: Option<Box<dyn Error>>,
}

/// Where [`Answering::relay`] has stopped.
pub(crate) enum Relayed<'a> {
    /// At the end of a request's answer.
    Request,
    /// At the end of what can be handled of this read.
    All,
    /// Before a message, whose replacement the caller must [apply](Relay::apply).
    Trouble(Trouble, ServerMessage<'a>),
}

/// The result of one server message that has caused no [`Trouble`].
pub(crate) struct HandledMessage {
    /// The bytes that the client gets in place of the message; `None` passes it unchanged.
    pub(crate) replacement: Option<Vec<u8>>,
    pub(crate) ends_request: bool,
}

impl HandledMessage {
    /// A message that the client does not get, and that ends no request.
    #[inline]
    fn hidden() -> Self {
        Self::within_request(Some(Vec::new()))
    }

    #[inline]
    fn within_request(replacement: Option<Vec<u8>>) -> Self {
        Self {
            replacement,
            ends_request: false,
        }
    }
}

/// What follows once a read is forwarded.
pub(crate) enum Forwarded {
    Done,
    /// The connection is lost, for this reason.
    Lost(String),
    /// The server has refused the request, which runs again elsewhere.
    RunAgain(String),
}

/// The server has refused a write, which is to be repeated on the next writer.
#[derive(Debug, thiserror::Error)]
#[error("the server is read-only")]
pub(crate) struct ReadOnly;

/// Tells the relay to abandon the request in flight and repeat it on the writer.
#[derive(Debug, thiserror::Error)]
#[error("a reader cannot answer it")]
pub(crate) struct RunOnWriter;

impl Relay {
    /// Steps over a message of `size` bytes in `chunk`, which the client gets as `replacement`.
    #[inline]
    pub(crate) fn apply(
        &mut self,
        chunk: &[u8],
        size: usize,
        replacement: Option<Vec<u8>>,
        server: Option<&mut AttachedServer>,
    ) {
        let tail = if replacement.is_some() {
            Tail::Hidden
        } else {
            Tail::Passed
        };
        if let Some(text) = replacement {
            self.replace(chunk, size, &text);
        }
        self.at += size;
        if let Some(server) = server {
            server.withheld.set_tail(tail);
        }
    }

    fn replace(&mut self, chunk: &[u8], size: usize, text: &[u8]) {
        // Most replacements hide one message after another, and have nothing to copy.
        if self.done < self.at {
            self.edited.extend_from_slice(&chunk[self.done..self.at]);
        }
        if !text.is_empty() {
            self.edited.extend_from_slice(text);
        }
        self.done = self.at + size;
    }

    /// Ends the relay before its next message.
    pub(crate) fn lose(&mut self, cause: Box<dyn Error>) {
        self.lost = Some(cause);
    }

    /// Sends the handled messages to the client, unless the request is to be repeated.
    #[inline]
    pub(crate) fn forward(
        self,
        mut chunk: Chunk,
        mut server: Option<&mut AttachedServer>,
        core: &PgsqlCore,
        client: &mut ClientSide,
    ) -> Forwarded {
        let Self {
            at,
            mut edited,
            mut done,
            lost,
        } = self;
        if let Some(server) = server.as_mut().filter(|_| lost.is_none())
            && server
                .withheld
                .withhold(may_be_refused(server), &mut edited, &chunk[done..at])
        {
            done = at;
        }
        if let Some(server) = server
            .as_mut()
            .filter(|server| server.exchange.is_repeatable())
        {
            match &lost {
                Some(cause) if cause.is::<ReadOnly>() || cause.is::<RunOnWriter>() => {
                    return Forwarded::RunAgain(cause.to_string());
                }
                Some(cause) if server.may_retry(Failure::Lost) => {
                    return Forwarded::Lost(cause.to_string());
                }
                // The client is about to read part of the answer, so a repeat is no longer
                // possible.
                _ if done < at || !edited.is_empty() => server.exchange.end_replay(),
                _ => {}
            }
        }
        if let Some(server) = server.as_mut().filter(|_| at < chunk.len()) {
            // A read that filled its buffer is likely followed by more data.
            let chunks = core.ctx.chunks();
            let mut rest = if chunk.spare() == 0 {
                chunks.take_large()
            } else {
                chunks.take()
            };
            rest.extend_from_slice(&chunk[at..]);
            server.rest = Some(rest);
        }
        if let Some(server) = &mut server
            && server.request.cache.is_used()
        {
            store_result(
                &mut server.request.cache,
                &server.conn,
                server.pins,
                core.scope(),
                [&edited, &chunk[done..at]],
            );
        }
        if done == 0 && edited.is_empty() && !client.has_output() {
            chunk.truncate(at);
            client.write_whole(chunk);
        } else {
            edited.extend_from_slice(&chunk[done..at]);
            if !edited.is_empty() {
                client.write(&core.ctx, &edited);
            }
        }
        lost.map_or(Forwarded::Done, |cause| Forwarded::Lost(cause.to_string()))
    }
}

impl Answering<'_> {
    /// Handles the messages of `chunk` from where `relay` stands.
    #[inline]
    pub(crate) fn relay<'c>(&mut self, chunk: &'c [u8], relay: &mut Relay) -> Relayed<'c> {
        while !self.server.exchange.is_killing() {
            let server = &mut *self.server;
            let is_mirrored = server.mirroring.is_on();
            let is_inspected = is_mirrored || matches!(server.exchange, Exchange::Killed);
            if !is_inspected && server.conn.scanner.pending() == 0 {
                relay.at += server.conn.due.take_plain(&chunk[relay.at..]);
            }
            let unread = &chunk[relay.at..];
            let message = match server.conn.scanner.next(unread) {
                Ok(
                    MessagePart::Whole { tag, body, size } | MessagePart::Start { tag, body, size },
                ) => ServerMessage {
                    tag,
                    body,
                    raw: &unread[..size],
                },
                Ok(MessagePart::Rest { size }) => {
                    if is_mirrored {
                        tally_for_mirror(&mut server.conn, None, &unread[..size]);
                    }
                    if server.withheld.tail() == Tail::Hidden {
                        relay.replace(chunk, size, &[]);
                    }
                    relay.at += size;
                    continue;
                }
                Ok(MessagePart::Need) => break,
                Err(error) => {
                    relay.lose(error.into());
                    break;
                }
            };
            if is_mirrored {
                tally_for_mirror(&mut server.conn, Some(message.tag), message.body);
            }
            let handled = match self.on_server_message(message.tag, message.body, message.raw) {
                Ok(handled) => handled,
                Err(trouble) => return Relayed::Trouble(trouble, message),
            };
            relay.apply(
                chunk,
                message.raw.len(),
                handled.replacement,
                Some(self.server),
            );
            if handled.ends_request {
                return Relayed::Request;
            }
        }
        Relayed::All
    }

    /// Handles one message, of which `raw` has arrived.
    fn on_server_message(
        &mut self,
        message: u8,
        body: &[u8],
        raw: &[u8],
    ) -> Result<HandledMessage, Trouble> {
        let server = &mut *self.server;
        if message == tag::DATA_ROW && server.conn.due.relays_rows() {
            let replacement = if matches!(server.exchange, Exchange::Killed) {
                confirm_kill(&mut server.exchange, &server.conn, raw)
            } else {
                None
            };
            return Ok(HandledMessage::within_request(replacement));
        }
        let is_held_back = guard_commit(server, self.core, message, body)?;
        if is_held_back {
            return Ok(HandledMessage::hidden());
        }
        if server.conn.due.is_attempt_next()
            && !matches!(message, tag::PARAMETER_STATUS | tag::NOTIFICATION)
        {
            return self
                .on_attempt_message(message, body, raw)
                .map(HandledMessage::within_request);
        }
        match message {
            tag::NOTICE => return on_notice(server, body, raw).map(HandledMessage::within_request),
            tag::NOTIFICATION => {
                self.deadline.end_idleness();
                let replacement = server.listener.with_sender(
                    &server.conn,
                    &self.core.ctx.shared().notifiers,
                    self.entry.id(),
                    raw,
                );
                return Ok(HandledMessage::within_request(replacement));
            }
            tag::PARAMETER_STATUS => {
                return server
                    .on_parameter(self.state, self.identity, body)
                    .map(HandledMessage::within_request);
            }
            tag::ERROR => return Err(Trouble::Error),
            tag::COMMAND_COMPLETE => {
                let change = server.request.planned_change.take();
                self.on_complete(body);
                if let Some(change) = change.filter(|_| body.ends_with(b" 0\0")) {
                    self.complete(message)?;
                    self.verify_change(*change, raw);
                    return Ok(HandledMessage::hidden());
                }
            }
            tag::DATA_ROW
                if server
                    .conn
                    .due
                    .head()
                    .is_some_and(|head| matches!(head.on_success, OnSuccess::ReadSettings)) =>
            {
                server.on_setting_row(self.core, self.state, self.identity, body)
            }
            tag::DATA_ROW if server.conn.is_checking() => keep_check_row(&mut server.conn, body),
            tag::ROW_DESCRIPTION | tag::PARAMETER_DESCRIPTION | tag::NO_DATA => {
                if describes_sequence(body) {
                    return Err(Trouble::SequenceRows);
                }
                self.on_description(message, body)
                    .map_err(|_| Trouble::StalePlan)?;
            }
            // Only a Query that has reused a plan gets this message, for a portal that it lacks.
            tag::CLOSE_COMPLETE
                if (server.conn.due.head()).is_some_and(|head| head.expects == Expects::Query) =>
            {
                return Ok(HandledMessage::hidden());
            }
            tag::COPY_IN => {
                server.exchange = Exchange::Copying {
                    has_early_sync: false,
                }
            }
            // The proxy's own commands may run before a BEGIN that the client has had answered.
            tag::READY if server.transaction.deferred.has_unanswered_begin() => {}
            tag::READY => self.on_ready(TransactionStatus::decode(body)?),
            _ => {}
        }
        Ok(self.complete(message)?)
    }

    /// Takes `message` for the response that is due first.
    #[inline(always)]
    pub(crate) fn complete(&mut self, message: u8) -> Result<HandledMessage, Unexpected> {
        let conn = &mut self.server.conn;
        let is_hidden = conn.due.is_own_next();
        let mut ends_request = false;
        if let Some(done) = conn.due.take(message)? {
            ends_request = message == tag::READY && done.expects != Expects::OwnCommands;
            if ends_request && conn.status == TransactionStatus::Idle {
                conn.traffic().transactions.add(1);
            }
            self.on_success(done);
        }
        Ok(HandledMessage {
            replacement: is_hidden.then(Vec::new),
            ends_request,
        })
    }

    /// Follows the `status` of a ReadyForQuery, and times the transaction.
    #[inline]
    pub(super) fn on_ready(&mut self, status: TransactionStatus) {
        let was_open =
            std::mem::replace(&mut self.server.conn.status, status) != TransactionStatus::Idle;
        let is_open = status != TransactionStatus::Idle;
        // COMMIT and ROLLBACK may chain a new transaction. A BEGIN inside a transaction does not:
        // PostgreSQL only warns.
        let is_chained = matches!(
            self.server.request.class,
            StatementClass::Transaction(Transaction::Commit | Transaction::Rollback)
        );
        if was_open && !is_open {
            // The coarse clock suffices, because its errors cancel out in a sum.
            let lasted = self
                .core
                .ctx
                .ticker()
                .since(self.entry.transaction_began.get());
            self.server
                .conn
                .traffic()
                .transaction_micros
                .add(lasted.as_micros() as u64);
        } else if is_open && (!was_open || is_chained) {
            self.entry.begin_transaction(self.core.ctx.ticker());
        }
    }
}

/// Checks a write's success before the client learns of it. Returns whether the confirmation of the
/// commit has taken `message`, so that the client must not get it now.
#[inline]
fn guard_commit(
    server: &mut AttachedServer,
    core: &PgsqlCore,
    message: u8,
    body: &[u8],
) -> Result<bool, Trouble> {
    if server.answer.is_of_write() && matches!(message, tag::COMMAND_COMPLETE | tag::READY) {
        check_success(server)?;
    }
    let ends_write = server.answer.is_of_write() && message == tag::READY;
    let needs_confirmation = ends_write || server.answer.is_confirming();
    Ok(needs_confirmation && confirm_commit(server, core, message, body)?)
}

/// Handles a NoticeResponse, of which `raw` has arrived.
#[inline]
fn on_notice(server: &mut AttachedServer, body: &[u8], raw: &[u8]) -> Replacement {
    if ends_ack_wait(body) {
        return Err(unknown_commit(server, UNACKNOWLEDGED));
    }
    if server.conn.due.is_own_next() {
        return on_warning(body).map(|_| Some(Vec::new()));
    }
    let settings = &server.transaction.settings;
    if server
        .warnings
        .is_unwanted(&server.conn, &server.request, settings, body)
    {
        return Ok(Some(Vec::new()));
    }
    if server.may_retry(Failure::Lost) {
        return on_warning(body);
    }
    Ok(hold_kill(&mut server.exchange, &server.conn, body, raw).map(|()| Vec::new()))
}

/// Treats a shutdown warning as the loss of the connection. A server that crashes or is stopped in
/// immediate mode sends such a warning and then closes.
#[cold]
pub(crate) fn on_warning(body: &[u8]) -> Replacement {
    match ErrorFields::decode(body) {
        Ok(fields)
            if matches!(
                fields.kind(),
                ServerErrorKind::Terminated | ServerErrorKind::Crashed
            ) =>
        {
            Err(fields.message.into())
        }
        _ => Ok(None),
    }
}

/// Whether a RowDescription belongs to `SELECT * FROM` a sequence, which the statement's text does
/// not reveal. A standby's sequences are up to 32 numbers ahead of the writer's.
fn describes_sequence(body: &[u8]) -> bool {
    body.starts_with(b"\0\x03last_value\0") && body.windows(8).any(|name| name == b"log_cnt\0")
}
