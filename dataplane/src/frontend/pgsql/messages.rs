//! Messages of the client: framing, caps, and who deals with each.

use std::convert::Infallible;
use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_config::Protocol;
use quorumsql_io::Chunk;
use quorumsql_observe::logs::EventKind;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::backend::pgsql::pending::{Audience, Expects, OnSuccess, PendingResponse};
use quorumsql_servers::pool::Dialect as _;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Routine};
use quorumsql_wire::pgsql::frame::{Frame, HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::frontend::{self, Bind, FrontendMessage};
use quorumsql_wire::pgsql::{backend, sqlstate};

use super::lost::{LostTransaction, failed_context};
use super::{AttachedServer, End, Exchange, PgsqlSession, Phase, SMALL_MESSAGE};
use crate::frontend::drive::Next;

/// Longest message that the protocol can express.
pub(super) const LONGEST: usize = i32::MAX as usize;

/// What becomes of the message at the front.
#[derive(Debug)]
pub(super) enum MessageStep {
    /// It is dealt with but for this.
    Pass(Passing),
    /// It stays where it is until something has happened.
    Hold,
    /// The same until so many bytes of the input are there.
    More(usize),
    /// The same until the session has a connection.
    Dialogue,
    /// It is Terminate: the session ends when everything before it is answered.
    Leave,
    /// The session ends.
    End(End),
}

/// The result of a message's handler. Each check on its way either continues, or breaks with the
/// step for the message; the handler itself always ends with one.
pub(super) type Handled = ControlFlow<MessageStep, Infallible>;

/// What the client has sent that is not handled yet.
#[derive(Default)]
pub(super) struct ClientInput {
    pub(super) bytes: Option<Chunk>,
    /// The length of them that is needed to go on.
    pub(super) needed: usize,
    /// The rest of a message whose start has been handled.
    pub(super) passing: Passing,
    /// The client has closed behind its Terminate.
    pub(super) has_closed: bool,
}

/// What is still to be done with the bytes of a message, in this order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Passing {
    pub(super) dropped: usize,
    /// To the server.
    pub(super) forwarded: usize,
}

impl PgsqlSession {
    /// Deals with the client's messages as far as possible without waiting, and gives the connection back if it is free.
    pub(super) fn advance(&mut self) -> Result<Next, End> {
        if self
            .server
            .as_deref()
            .is_some_and(AttachedServer::is_killing)
        {
            return Ok(Next::Dialogue);
        }
        self.keep_or_release();
        let step = self.read_messages()?;
        self.keep_or_release();
        self.release_config();
        self.flush();
        if self.guard.log.is_tracing() {
            self.log_rest();
        }
        let is_quiet =
            |server: &AttachedServer| server.conn.due.is_empty() && server.conn.link.unsent() == 0;
        self.input.needed = match step {
            MessageStep::Dialogue => return Ok(Next::Dialogue),
            MessageStep::Leave
                if self.link.unsent() == 0 && self.server.as_deref().is_none_or(is_quiet) =>
            {
                return Err(End::Quiet);
            }
            MessageStep::More(needed) => needed,
            _ => 0,
        };
        self.arm();
        Ok(Next::Wait)
    }

    /// Returns what the message at the front waits for.
    fn read_messages(&mut self) -> Result<MessageStep, End> {
        loop {
            if self.server.as_deref().is_some_and(AttachedServer::is_cut) {
                self.lose("the server was taken out of service".into())?;
            }
            let Some(chunk) = self.input.bytes.take() else {
                return Ok(MessageStep::Hold);
            };
            if self.input.passing != Passing::default() {
                self.pass(chunk);
                continue;
            }
            if self
                .server
                .as_ref()
                .is_some_and(|server| server.conn.due.is_full())
            {
                // The server may keep its answers until it is asked for them.
                self.write_to_server(frontend::flush);
                self.input.bytes = Some(chunk);
                return Ok(MessageStep::Hold);
            }
            // PostgreSQL closes without a word when a length is below its minimum.
            let header = Header::decode(&chunk, LONGEST).map_err(|_| End::Quiet)?;
            let Break(step) = header.map_or(Break(MessageStep::More(HEADER_LENGTH)), |header| {
                self.on_message(header, &chunk)
            });
            self.input.bytes = Some(chunk);
            match step {
                // What was decided was about this message, which may have met another end.
                MessageStep::Pass(passing) => {
                    self.phase.take_waiting();
                    self.input.passing = passing;
                }
                MessageStep::End(end) => return Err(end),
                wait => return Ok(wait),
            }
        }
    }

    /// Throws away or sends on what is there of a message that was dealt with; without a copy if that is all, and nothing waits before it.
    fn pass(&mut self, mut chunk: Chunk) {
        let dropped = self.input.passing.dropped.min(chunk.len());
        let forwarded = self.input.passing.forwarded.min(chunk.len() - dropped);
        self.server
            .iter_mut()
            .for_each(|server| server.record(&chunk[..dropped + forwarded]));
        chunk.advance(dropped);
        self.input.passing = Passing {
            dropped: self.input.passing.dropped - dropped,
            forwarded: self.input.passing.forwarded - forwarded,
        };
        if let Some(server) = &mut self.server {
            server.conn.due.set_cut(self.input.passing.forwarded > 0);
            match &mut server.output {
                _ if forwarded == 0 => {}
                None if forwarded == chunk.len() => {
                    server.output = Some(chunk);
                    return;
                }
                Some(waiting) => waiting.extend_from_slice(&chunk[..forwarded]),
                none => *none = Some(self.ctx.chunks().copy_of(&chunk[..forwarded])),
            }
        }
        chunk.advance(forwarded);
        self.input.bytes = (!chunk.is_empty()).then_some(chunk);
    }

    pub(super) fn on_message(&mut self, header: Header, input: &[u8]) -> Handled {
        let is_in_batch = self.is_in_batch();
        let is_copying = self
            .server
            .as_deref()
            .is_some_and(AttachedServer::is_copying);
        if (is_in_batch || is_copying) && matches!(header.tag, b'E' | b'S' | b'c') {
            self.pass_fence_again()?;
        }
        let running = self
            .server
            .as_ref()
            .filter(|server| !server.conn.due.is_empty());
        match header.tag {
            tag if !FrontendMessage::is_known(tag) => {
                Break(violation(format!("invalid frontend message type {tag}")))
            }
            // A batch without its Sync, or half a COPY, is undone by closing its connection.
            b'X' if is_in_batch || is_copying => Break(MessageStep::End(End::Quiet)),
            b'X' => Break(MessageStep::Leave),
            b'S' | b'H' if header.body > 0 => {
                decode(header, input)?;
                Break(violation("invalid message format"))
            }
            // What it means is known when the server has said whether a COPY begins.
            _ if is_in_batch
                && running
                    .is_some_and(|server| matches!(server.exchange, Exchange::CopyExpected)) =>
            {
                self.write_to_server(frontend::flush);
                Break(MessageStep::Hold)
            }
            b'S' => Break(self.on_sync(header)),
            _ if matches!(self.phase, Phase::SkipToSync) => Break(drop_message(header)),
            b'd' | b'c' | b'f' => Break(self.on_copy_data(header)),
            b'H' => Break(self.on_flush(header)),
            tag if is_copying => self.interrupt_copy(tag),
            // One request at a time: what an answer belongs to, and where the next request goes, is known then.
            _ if !is_in_batch && running.is_some() => Break(MessageStep::Hold),
            _ => self.on_statement_message(header, input),
        }
    }

    /// A message about a statement, whose turn it is. Everything that is decided about it is
    /// decided under one configuration, however long it waits for a connection.
    fn on_statement_message(&mut self, header: Header, input: &[u8]) -> Handled {
        let config = &self.config_of(self.phase.waiting());
        let limit = config.variables(Protocol::Pgsql).max_allowed_packet as usize;
        if header.body > limit && matches!(header.tag, b'Q' | b'P' | b'F') {
            self.ctx.stats(Protocol::Pgsql).queries.add(1);
            let text = "Got a packet bigger than 'max_allowed_packet' bytes";
            let fields = ErrorFields::error(sqlstate::PROGRAM_LIMIT_EXCEEDED, text);
            return Break(self.refuse(&fields, header));
        }
        match &self.phase {
            Phase::Ending(fields) => Break(MessageStep::End(failed_context(fields))),
            Phase::Local(_) => self.on_local_message(config, header, input),
            _ if self.lost.is_some() => self.on_lost_message(config, header, input),
            _ if header.tag == b'Q' => self.on_query(config, header, input),
            _ if header.tag == b'F' => self.on_function_call(config, header, input),
            _ => self.on_batch_message(config, header, input),
        }
    }

    fn on_sync(&mut self, header: Header) -> MessageStep {
        let step = match self.server.as_deref_mut() {
            // It would be ignored.
            Some(AttachedServer {
                exchange: Exchange::Copying { has_early_sync },
                ..
            }) => {
                *has_early_sync = true;
                return drop_message(header);
            }
            Some(server) if server.conn.due.awaits_sync() => {
                server.conn.due.push(PendingResponse::new(Expects::Sync));
                forward(header)
            }
            Some(server) if !server.conn.due.is_empty() => return MessageStep::Hold,
            _ => {
                self.write_ready();
                drop_message(header)
            }
        };
        self.phase = Phase::Serving;
        step
    }

    /// Where nothing was sent but statements to be parsed, they are finished: what comes next may go elsewhere (asyncpg prepares so).
    fn on_flush(&mut self, header: Header) -> MessageStep {
        let Some(server) = self
            .server
            .as_mut()
            .filter(|server| server.conn.due.awaits_sync())
        else {
            return drop_message(header);
        };
        if server.request.has_bound {
            return forward(header);
        }
        self.write_to_server(frontend::sync);
        self.expect(PendingResponse::own(Expects::Sync, OnSuccess::Nothing));
        drop_message(header)
    }

    /// A message that is not data makes the COPY fail, unless it has failed already, and waits for its end.
    fn interrupt_copy(&mut self, tag: u8) -> Handled {
        let has_sync = matches!(
            self.server.as_deref(),
            Some(AttachedServer {
                exchange: Exchange::Copying {
                    has_early_sync: true
                },
                ..
            })
        );
        // It would be thrown away with the rest of the batch, and never answered.
        if matches!(tag, b'Q' | b'F') && self.is_in_batch() && !has_sync {
            return Break(violation("a batch must be ended by Sync behind COPY"));
        }
        self.write_to_server(|out| {
            frontend::copy_fail(
                out,
                format!("unexpected message type 0x{tag:02X} during COPY from stdin").as_bytes(),
            )
        });
        self.fail_exchange();
        Break(MessageStep::Hold)
    }

    /// The request in flight fails: a Sync that its COPY has kept back is sent.
    pub(super) fn fail_exchange(&mut self) {
        if let Some(Exchange::Copying {
            has_early_sync: true,
        }) = self
            .server
            .as_mut()
            .map(|server| std::mem::take(&mut server.exchange))
        {
            self.phase = Phase::Serving;
            self.write_to_server(frontend::sync);
            self.expect(PendingResponse::new(Expects::Sync));
        }
    }

    /// CopyData, CopyDone or CopyFail.
    fn on_copy_data(&mut self, header: Header) -> MessageStep {
        match &mut self.server {
            Some(server) if server.is_copying() => {
                server.exchange = if header.tag == b'd' {
                    Exchange::Copying {
                        has_early_sync: false,
                    }
                } else {
                    Exchange::Plain
                };
                forward(header)
            }
            // Whether a COPY of its Query begins is still to be said.
            Some(server) if !server.conn.due.is_empty() && !server.conn.due.awaits_sync() => {
                MessageStep::Hold
            }
            // Its COPY has ended.
            _ => drop_message(header),
        }
    }

    /// Continues with the value of `result`, or refuses the message at the front with its error.
    pub(super) fn or_refuse<T>(
        &mut self,
        result: Result<T, ErrorFields>,
        header: Header,
    ) -> ControlFlow<MessageStep, T> {
        match result {
            Ok(value) => Continue(value),
            Err(fields) => Break(self.refuse(&fields, header)),
        }
    }

    /// The message at the front is not sent: its error, and the way on from there. A server in a transaction or batch fails in its place, and with it
    /// that transaction.
    #[cold]
    pub(super) fn refuse(&mut self, fields: &ErrorFields, header: Header) -> MessageStep {
        // A server reports a failed transaction before it looks at what the statement does.
        let has_failed = self.status() == backend::TransactionStatus::Failed && !self.is_in_batch();
        if has_failed && fields.routine == Routine::ReadOnly {
            return self.refuse(&ErrorFields::failed_transaction(), header);
        }
        let kind = (header.tag == b'P').then_some(EventKind::Prepare);
        self.guard
            .log
            .with(|trace| trace.refuse(kind, fields.into()));
        let ends_request = matches!(header.tag, b'Q' | b'F');
        let must_fail = |server: &AttachedServer| {
            server.conn.due.awaits_sync()
                || server.conn.due.is_beginning()
                || server.conn.status == backend::TransactionStatus::InTransaction
        };
        if let Some(server) = self
            .server
            .as_deref_mut()
            .filter(|server| must_fail(server))
        {
            if !server.conn.due.awaits_sync() {
                server.discard_foreign_numbers(self.state.sequences);
            }
            // It fails where the client's message would have stood: such a statement never exists.
            self.write_to_server(|out| match ends_request {
                true => frontend::query(out, b"EXECUTE __qsql_poison"),
                false => frontend::describe(out, frontend::Target::Statement, b"__qsql_poison"),
            });
            let expects = if ends_request {
                Expects::Query
            } else {
                Expects::Describe
            };
            self.expect(PendingResponse {
                audience: Audience::ClientRefused(Box::new(fields.clone())),
                ..PendingResponse::new(expects)
            });
        } else {
            if let Some(begin) = self.begin.take() {
                self.lost = Some(LostTransaction::refused(fields, Some(begin)));
            }
            self.write_error(fields, ends_request);
            if !ends_request {
                self.phase = Phase::SkipToSync;
            }
        }
        drop_message(header)
    }
}

/// The message at the front. Of a Bind, which may be long, the names are enough.
pub(super) fn decode(
    header: Header,
    input: &[u8],
) -> ControlFlow<MessageStep, FrontendMessage<'_>> {
    let body = &input[HEADER_LENGTH..input.len().min(header.size())];
    if header.tag == b'B' {
        let cut = |text: &'_ [u8]| text.iter().position(|byte| *byte == 0);
        if let Some(end) = cut(body)
            && let Some(length) = cut(&body[end + 1..])
        {
            let (portal, statement, rest) = (
                &body[..end],
                &body[end + 1..][..length],
                &body[end + length + 2..],
            );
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
    // PostgreSQL closes without a word when a message is longer than one of its kind can be.
    if is_too_long {
        return Break(MessageStep::End(End::Quiet));
    }
    if body.len() < header.body {
        return Break(MessageStep::More(
            HEADER_LENGTH
                + if header.tag == b'B' {
                    header.body.min(SMALL_MESSAGE + 1)
                } else {
                    header.body
                },
        ));
    }
    let tag = header.tag;
    match FrontendMessage::decode(Frame { tag, body }) {
        Ok(message) => Continue(message),
        Err(_) => Break(violation("invalid message format")),
    }
}

/// Sends the message at the front on.
pub(super) fn forward(header: Header) -> MessageStep {
    MessageStep::Pass(Passing {
        dropped: 0,
        forwarded: header.size(),
    })
}

/// Throws the message at the front away.
pub(super) fn drop_message(header: Header) -> MessageStep {
    MessageStep::Pass(Passing {
        dropped: header.size(),
        forwarded: 0,
    })
}

/// The client does not keep to the protocol as drivers do.
#[cold]
pub(super) fn violation(text: impl Into<String>) -> MessageStep {
    MessageStep::End(End::Fatal(ErrorFields::fatal(
        sqlstate::PROTOCOL_VIOLATION,
        text,
    )))
}

impl ClientInput {
    /// Whether the last message of the client is Terminate.
    pub(super) fn has_said_goodbye(&self) -> bool {
        self.bytes
            .as_ref()
            .is_some_and(|input| input.ends_with(Pgsql::goodbye()))
    }
}
