//! The client's messages: framing, size limits, and the messages that concern no statement.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_errors::NodeError;
use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::execution::Execution;
use quorumsql_wire::pgsql::frame::{Frame, HEADER_LENGTH, Header, run_of};
use quorumsql_wire::pgsql::frontend::{self, Bind, FrontendMessage};
use quorumsql_wire::sql::{Effects, StatementClass};

use super::Passing;
use crate::frontend::pgsql::SMALL_MESSAGE;
use crate::frontend::pgsql::attached::{AttachedServer, is_in_batch};
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::exchange::Exchange;
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::request::Binds;
use crate::frontend::pgsql::session::End;

/// The longest message that the protocol can express.
pub(crate) const LONGEST: usize = i32::MAX as usize;

/// The next step for the client's first unhandled message.
#[derive(Debug)]
pub(crate) enum MessageStep {
    /// The message is handled; its bytes remain to be dropped or forwarded.
    Pass(Passing),
    /// The message stays in the input until the next event.
    Hold,
    /// The message stays until the input has this many bytes.
    More(usize),
    /// The message stays until the request's wait, such as for a connection, is over.
    Dialogue,
    /// The client gets this error in place of the message's answer.
    Refuse(Box<ErrorFields>),
    /// The message is Terminate: the session ends once everything before it is answered.
    Leave,
    /// The session ends.
    End(End),
}

/// The result of a message's handler. Each check either continues, or breaks with the step for the
/// message. The handler itself always breaks.
pub(crate) type Handled = ControlFlow<MessageStep, !>;

/// What a message needs that [`dispatch`] cannot give.
pub(crate) enum Dispatched {
    /// The message is a Sync that no server must see, and needs a ReadyForQuery.
    LoneSync,
    /// The message is about a statement, and its turn has come.
    Statement,
}

/// Handles the client's next message, unless the session must answer or plan it.
#[inline]
pub(crate) fn dispatch(
    server: Option<&mut AttachedServer>,
    phase: &mut Phase,
    header: Header,
    input: &[u8],
) -> ControlFlow<MessageStep, Dispatched> {
    let in_batch = is_in_batch(server.as_deref());
    let is_copying = server
        .as_ref()
        .is_some_and(|server| server.exchange.is_copying());
    let is_running = server
        .as_ref()
        .is_some_and(|server| !server.conn.due.is_empty());
    Break(match (header.tag, server) {
        (tag, _) if !FrontendMessage::is_known(tag) => {
            violation(format!("invalid frontend message type {tag}"))
        }
        // Closing the connection rolls back a batch without its Sync, or an unfinished COPY.
        (b'X', _) if in_batch || is_copying => MessageStep::End(End::Quiet),
        (b'X', _) => MessageStep::Leave,
        (b'S' | b'H', _) if header.body > 0 => {
            decode(header, input)?;
            violation("invalid message format")
        }
        // The message's meaning depends on whether a COPY begins, so wait for the server.
        (_, Some(server))
            if in_batch && is_running && matches!(server.exchange, Exchange::CopyExpected) =>
        {
            server.conn.write(frontend::flush);
            MessageStep::Hold
        }
        (b'S', server) => return on_sync(server, phase, header),
        _ if matches!(phase, Phase::SkipToSync) => drop_message(header),
        (b'H', Some(server)) => on_flush(&mut server.conn, server.request.binds, header),
        (b'd' | b'c' | b'f', Some(server)) => {
            on_copy_data(&mut server.exchange, &server.conn, header, input)
        }
        (b'd' | b'c' | b'f' | b'H', None) => drop_message(header),
        (tag, Some(server)) if is_copying => {
            interrupt_copy(&mut server.exchange, &mut server.conn, phase, tag)
        }
        // Run one request at a time. Then each answer's request is known, and so is the route
        // of the next request.
        _ if !in_batch && is_running => MessageStep::Hold,
        _ => return Continue(Dispatched::Statement),
    })
}

fn on_sync(
    server: Option<&mut AttachedServer>,
    phase: &mut Phase,
    header: Header,
) -> ControlFlow<MessageStep, Dispatched> {
    match server {
        // The server ignores a Sync during COPY.
        Some(AttachedServer {
            exchange: Exchange::Copying { has_early_sync },
            ..
        }) => {
            *has_early_sync = true;
            Break(drop_message(header))
        }
        Some(server) if server.conn.due.awaits_sync() => {
            server.conn.expect(Expects::Sync);
            *phase = Phase::Serving;
            Break(forward(header))
        }
        Some(server) if !server.conn.due.is_empty() => Break(MessageStep::Hold),
        _ => {
            *phase = Phase::Serving;
            Continue(Dispatched::LoneSync)
        }
    }
}

/// Handles a Flush. A batch that has only parsed statements is ended with a Sync, so that the
/// next request may go to another server. asyncpg prepares statements in this way.
fn on_flush(conn: &mut Connection, binds: Binds, header: Header) -> MessageStep {
    if conn.due.awaits_sync() {
        if binds == Binds::Sent {
            return forward(header);
        }
        conn.write(frontend::sync);
        conn.due
            .push(PendingResponse::own(Expects::Sync, OnSuccess::Nothing));
    }
    drop_message(header)
}

/// Handles CopyData, CopyDone or CopyFail.
fn on_copy_data(
    exchange: &mut Exchange,
    conn: &Connection,
    header: Header,
    input: &[u8],
) -> MessageStep {
    if exchange.is_copying() {
        *exchange = match header.tag {
            b'd' => Exchange::Copying {
                has_early_sync: false,
            },
            _ => Exchange::Plain,
        };
        // Clients often send a message for each row.
        MessageStep::Pass(Passing::new(0, header.size().max(run_of(b'd', input))))
    } else if !conn.due.is_empty() && !conn.due.awaits_sync() {
        // The server has not said yet whether the running Query begins a COPY.
        MessageStep::Hold
    } else {
        // The COPY has already ended.
        drop_message(header)
    }
}

/// Fails the COPY, unless it has failed already, because the client has sent a message that is
/// not COPY data. The message waits until the COPY has ended.
fn interrupt_copy(
    exchange: &mut Exchange,
    conn: &mut Connection,
    phase: &mut Phase,
    tag: u8,
) -> MessageStep {
    let has_sync = matches!(
        exchange,
        Exchange::Copying {
            has_early_sync: true
        }
    );
    // The server would discard the message with the rest of the batch, and never answer it.
    if matches!(tag, b'Q' | b'F') && conn.due.awaits_sync() && !has_sync {
        return violation("a batch must be ended by Sync behind COPY");
    }
    conn.write(|out| {
        frontend::copy_fail(
            out,
            format!("unexpected message type 0x{tag:02X} during COPY from stdin").as_bytes(),
        )
    });
    exchange.fail(conn, phase);
    MessageStep::Hold
}

/// Decodes the client's next message. A Bind may be long, so only its names need to have arrived.
pub(crate) fn decode(
    header: Header,
    input: &[u8],
) -> ControlFlow<MessageStep, FrontendMessage<'_>> {
    let body = &input[HEADER_LENGTH..input.len().min(header.size())];
    if header.tag == b'B' {
        let cut = |text: &'_ [u8]| text.iter().position(|byte| *byte == 0);
        if let Some(end) = cut(body)
            && let Some(length) = cut(&body[end + 1..])
        {
            let portal = &body[..end];
            let statement = &body[end + 1..][..length];
            let rest = &body[end + length + 2..];
            return Continue(FrontendMessage::Bind(Bind {
                portal,
                statement,
                rest,
            }));
        }
    }
    let is_too_long = match header.tag {
        b'Q' | b'P' => false,
        b'B' => body.len() > SMALL_MESSAGE,
        _ => header.body > SMALL_MESSAGE,
    };
    // Like PostgreSQL, close without an error if a message is too long for its type.
    if is_too_long {
        return Break(MessageStep::End(End::Quiet));
    }
    if body.len() < header.body {
        let needed = if header.tag == b'B' {
            header.body.min(SMALL_MESSAGE + 1)
        } else {
            header.body
        };
        return Break(MessageStep::More(HEADER_LENGTH + needed));
    }
    let tag = header.tag;
    match FrontendMessage::decode(Frame { tag, body }) {
        Ok(message) => Continue(message),
        Err(_) => Break(violation("invalid message format")),
    }
}

/// The step that forwards the client's next message to the server.
pub(crate) fn forward(header: Header) -> MessageStep {
    MessageStep::Pass(Passing::new(0, header.size()))
}

/// The step that discards the client's next message.
pub(crate) fn drop_message(header: Header) -> MessageStep {
    MessageStep::Pass(Passing::new(header.size(), 0))
}

/// The step that ends the session with a protocol violation.
#[cold]
pub(crate) fn violation(text: impl Into<String>) -> MessageStep {
    MessageStep::End(End::Fatal(ErrorFields::fatal(
        NodeError::Malformed.with(text),
    )))
}

/// The step that answers the client's next message with an error, instead of sending it.
#[cold]
pub(crate) fn refuse(fields: ErrorFields) -> MessageStep {
    MessageStep::Refuse(Box::new(fields))
}

/// Continues with the value of `result`, or refuses the client's next message with its error.
#[inline]
pub(crate) fn or_refuse<T>(result: Result<T, ErrorFields>) -> ControlFlow<MessageStep, T> {
    match result {
        Ok(value) => Continue(value),
        Err(fields) => Break(refuse(fields)),
    }
}

pub(crate) const SYNC: &[u8] = b"S\0\0\0\x04";

/// The executions of `text` at the start of `input`. Only a plain read or write has any.
pub(crate) fn executions(
    text: &StatementText,
    mut input: &[u8],
) -> impl Iterator<Item = Execution> {
    use StatementClass::{LockingRead, Read, Write};
    let facts = &text.scanned;
    let is_plain = matches!(facts.class, Read | LockingRead | Write)
        && facts.changes.is_empty()
        && !facts.effects.contains(Effects::READS_CLIENT)
        && text.written().is_none();
    std::iter::from_fn(move || {
        let next = Execution::at(is_plain.then_some(input)?, &text.sql, &text.types)?;
        input = &input[next.size..];
        Some(next)
    })
}
