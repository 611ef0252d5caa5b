//! The client's messages: framing, size limits, and dispatch to their handlers.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_io::Chunk;
use quorumsql_observe::logs::EventKind;
use quorumsql_policy::pipeline::long::{LONG_TEXT, LongScan};
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::backend::pgsql::pending::{Audience, Expects, OnSuccess, PendingResponse};
use quorumsql_servers::pool::Dialect as _;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Routine};
use quorumsql_wire::pgsql::frame::{Frame, HEADER_LENGTH, Header, run_of};
use quorumsql_wire::pgsql::frontend::{self, Bind, FrontendMessage};

use crate::frontend::drive::Next;
use crate::frontend::pgsql::attached::required;
use crate::frontend::pgsql::failure::lost::{LostTransaction, failed_context};
use crate::frontend::pgsql::request::Binds;
use crate::frontend::pgsql::{AttachedServer, End, Exchange, PgsqlSession, Phase, SMALL_MESSAGE};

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
    /// The message is Terminate: the session ends once everything before it is answered.
    Leave,
    /// The session ends.
    End(End),
}

/// The result of a message's handler. Each check either continues, or breaks with the step for the
/// message. The handler itself always breaks.
pub(crate) type Handled = ControlFlow<MessageStep, !>;

/// The client's input that is not handled yet.
#[derive(Default)]
pub(crate) struct ClientInput {
    pub(crate) bytes: Option<Chunk>,
    /// The length that `bytes` must reach before the next message can be handled.
    pub(crate) needed: u32,
    /// The rest of a message whose start has been handled.
    pub(crate) passing: Passing,
    /// The client has closed its socket after a Terminate.
    pub(crate) has_closed: bool,
    /// The next dialogue is the wait for `scan`.
    pub(crate) awaits_scan: bool,
    /// The scan of the long text in the first message of `bytes`.
    pub(crate) scan: Option<Box<LongScan>>,
}

/// The bytes of a handled message that remain to be dropped, and then forwarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Passing {
    dropped: u32,
    /// Bytes to forward to the server.
    forwarded: u32,
}

impl Passing {
    /// A message is shorter than 2 GiB, and so is the input that is passed on with it.
    #[inline]
    pub(crate) fn new(dropped: usize, forwarded: usize) -> Self {
        Self {
            dropped: dropped as u32,
            forwarded: forwarded as u32,
        }
    }
}

impl PgsqlSession {
    /// Handles the client's messages as far as possible without a wait, and releases the connection
    /// if it is free.
    pub(crate) fn advance(&mut self) -> Result<Next, End> {
        if (self.server.as_deref()).is_some_and(|server| server.delivery.is_some()) {
            return Ok(Next::Dialogue);
        }
        if let Some(server) = self.server.as_deref()
            && (server.is_killing() || server.awaits_cancel())
        {
            // The client need not wait for the cancel request's end to read its error.
            self.flush();
            return Ok(Next::Dialogue);
        }
        self.keep_or_release();
        let may_enqueue = self.may_enter_pipeline();
        let step = self.read_messages()?;
        self.keep_or_release();
        if let Some(server) = &mut self.server {
            server.release_config();
        }
        self.flush();
        if self.entry.log.is_tracing() {
            self.log_rest();
        }
        if may_enqueue && !self.enter_pipeline()? {
            return self.advance();
        }
        let is_quiet =
            |server: &AttachedServer| server.conn.due.is_empty() && server.conn.link.unsent() == 0;
        self.input.needed = match step {
            MessageStep::Dialogue => return Ok(Next::Dialogue),
            MessageStep::Leave
                if self.link.unsent() == 0
                    && self.server.as_deref().is_none_or(is_quiet)
                    && self.phase.queued().is_none() =>
            {
                return Err(End::Quiet);
            }
            MessageStep::More(needed) => {
                if let Some(bytes) = &mut self.input.bytes {
                    bytes.grow_towards(needed);
                }
                // A message is shorter than 2 GiB.
                needed as u32
            }
            _ => 0,
        };
        self.arm_timer();
        Ok(if self.is_unconfirmed() || self.holds_answer() {
            Next::Dialogue
        } else {
            Next::Wait
        })
    }

    /// Handles messages until one must wait, and returns that message's step.
    fn read_messages(&mut self) -> Result<MessageStep, End> {
        loop {
            if self.server.as_deref().is_some_and(AttachedServer::is_cut) {
                self.lose("the server was taken out of service".into())?;
            }
            let Some(chunk) = self.input.bytes.take() else {
                return Ok(MessageStep::Hold);
            };
            if self.input.passing != Passing::default() {
                self.input.pass(chunk, self.server.as_deref_mut());
                continue;
            }
            if let Some(server) = &mut self.server
                && server.conn.due.is_full()
            {
                // The server may buffer its answers until it gets a Flush.
                server.write(frontend::flush);
                self.input.bytes = Some(chunk);
                return Ok(MessageStep::Hold);
            }
            // Like PostgreSQL, close without an error if a length is below its minimum.
            let header = Header::decode(&chunk, LONGEST).map_err(|_| End::Quiet)?;
            let Break(step) = header.map_or(Break(MessageStep::More(HEADER_LENGTH)), |header| {
                self.on_message(header, &chunk)
            });
            self.input.bytes = Some(chunk);
            match step {
                // Drop a waiting request: it belonged to this message, which may have been handled
                // in another way.
                MessageStep::Pass(passing) => {
                    self.phase.take_waiting();
                    self.input.passing = passing;
                }
                MessageStep::End(end) => return Err(end),
                wait => return Ok(wait),
            }
        }
    }

    pub(crate) fn on_message(&mut self, header: Header, input: &[u8]) -> Handled {
        let is_in_batch = self.is_in_batch();
        let is_copying = self
            .server
            .as_deref()
            .is_some_and(AttachedServer::is_copying);
        if (is_in_batch || is_copying)
            && matches!(header.tag, b'E' | b'S' | b'c')
            && let Some(server) = &self.server
        {
            server.pass_fence_again(&self.core, &self.phase)?;
        }
        let running = self
            .server
            .as_ref()
            .filter(|server| !server.conn.due.is_empty());
        match header.tag {
            tag if !FrontendMessage::is_known(tag) => {
                Break(violation(format!("invalid frontend message type {tag}")))
            }
            // Closing the connection rolls back a batch without its Sync, or an unfinished COPY.
            b'X' if is_in_batch || is_copying => Break(MessageStep::End(End::Quiet)),
            b'X' => Break(MessageStep::Leave),
            b'S' | b'H' if header.body > 0 => {
                decode(header, input)?;
                Break(violation("invalid message format"))
            }
            // The message's meaning depends on whether a COPY begins, so wait for the server.
            _ if is_in_batch
                && running
                    .is_some_and(|server| matches!(server.exchange, Exchange::CopyExpected)) =>
            {
                self.attached().server.write(frontend::flush);
                Break(MessageStep::Hold)
            }
            b'S' => Break(self.on_sync(header)),
            _ if matches!(self.phase, Phase::SkipToSync) => Break(drop_message(header)),
            b'd' | b'c' | b'f' | b'H' => Break(match &mut self.server {
                Some(server) if header.tag == b'H' => server.on_flush(header),
                Some(server) => server.on_copy_data(header, input),
                None => drop_message(header),
            }),
            tag if is_copying => self.interrupt_copy(tag),
            // Run one request at a time. Then each answer's request is known, and so is the route
            // of the next request.
            _ if !is_in_batch && running.is_some() => Break(MessageStep::Hold),
            _ => self.on_statement_message(header, input),
        }
    }

    /// Handles a message about a statement. All decisions about the message use one configuration,
    /// however long it waits for a connection. After a pause, they may all be made again.
    fn on_statement_message(&mut self, header: Header, input: &[u8]) -> Handled {
        if self.has_outdated_plan() {
            self.drop_plan();
            return Break(MessageStep::Pass(Passing::default()));
        }
        if self.core.hold.is_active() {
            if self.server.is_none() {
                self.core.note_no_connection();
            }
            // Ending the session within a request would leave the request's outcome unknown.
            let is_idle = (self.server.as_ref()).is_none_or(|server| server.conn.due.is_idle());
            if is_idle && self.core.hold.has_lost_state() {
                let fields = ErrorFields::fatal(NodeError::TriggerStateLost);
                return Break(MessageStep::End(End::Fatal(fields)));
            }
            self.follow_verdict();
            // The message is read again, after the loss of the connection has been handled.
            if self.server.as_deref().is_some_and(AttachedServer::is_cut) {
                return Break(MessageStep::Pass(Passing::default()));
            }
        }
        let config = &self.core.config_of(self.phase.waiting());
        let limit = config.variables(Protocol::Pgsql).max_allowed_packet as usize;
        if header.body > limit && matches!(header.tag, b'Q' | b'P' | b'F') {
            self.core.stats().queries.add(1);

            let fields = ErrorFields::error(NodeError::PacketTooLarge);
            return Break(self.refuse(&fields, header));
        }
        if header.body > LONG_TEXT {
            self.require_scan(config, header, input)?;
        }
        match &self.phase {
            Phase::Ending(fields) => Break(MessageStep::End(failed_context(fields))),
            Phase::Local(_) => self.on_local_message(config, header, input),
            _ if self.lost_transaction.is_some() => self.on_lost_message(config, header, input),
            _ if header.tag == b'Q' => self.on_query(config, header, input),
            _ if header.tag == b'F' => self.on_function_call(config, header, input),
            _ => self.on_batch_message(config, header, input),
        }
    }

    fn on_sync(&mut self, header: Header) -> MessageStep {
        let step = match self.server.as_deref_mut() {
            // The server ignores a Sync during COPY.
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

    /// Fails the COPY, unless it has failed already, because the client has sent a message that is
    /// not COPY data. The message waits until the COPY has ended.
    fn interrupt_copy(&mut self, tag: u8) -> Handled {
        let server = required(self.server.as_deref_mut());
        let has_sync = matches!(
            server.exchange,
            Exchange::Copying {
                has_early_sync: true
            }
        );
        // The server would discard the message with the rest of the batch, and never answer it.
        if matches!(tag, b'Q' | b'F') && server.conn.due.awaits_sync() && !has_sync {
            return Break(violation("a batch must be ended by Sync behind COPY"));
        }
        server.write(|out| {
            frontend::copy_fail(
                out,
                format!("unexpected message type 0x{tag:02X} during COPY from stdin").as_bytes(),
            )
        });
        server.fail_exchange(&mut self.phase);
        Break(MessageStep::Hold)
    }

    /// Continues with the value of `result`, or refuses the client's next message with its error.
    pub(crate) fn or_refuse<T>(
        &mut self,
        result: Result<T, ErrorFields>,
        header: Header,
    ) -> ControlFlow<MessageStep, T> {
        match result {
            Ok(value) => Continue(value),
            Err(fields) => Break(self.refuse(&fields, header)),
        }
    }

    /// Counts an error that the client gets for a statement.
    pub(crate) fn count_error(&self, fields: &ErrorFields) {
        (self.log()).note_client_error(fields.sender, &fields.code, &fields.message);
    }

    /// Answers the client's next message with an error instead of sending it. If the server is in a
    /// transaction or batch, it gets a failing message instead, so that the transaction fails too.
    #[cold]
    pub(crate) fn refuse(&mut self, fields: &ErrorFields, header: Header) -> MessageStep {
        // A server reports a failed transaction before it checks whether the statement writes.
        let has_failed = self.status() == backend::TransactionStatus::Failed && !self.is_in_batch();
        if has_failed && fields.routine == Routine::ReadOnly {
            return self.refuse(&ErrorFields::error(NodeError::FailedTransaction), header);
        }
        self.count_error(fields);
        let kind = (header.tag == b'P').then_some(EventKind::Prepare);
        self.entry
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
                server.discard_foreign_numbers(self.state.sequences, false);
            }
            // No statement has this name, so the server fails at the position of the client's
            // message.
            server.write(|out| match ends_request {
                true => frontend::query(out, b"EXECUTE __qsql_poison"),
                false => frontend::describe(out, frontend::Target::Statement, b"__qsql_poison"),
            });
            let expects = if ends_request {
                Expects::Query
            } else {
                Expects::Describe
            };
            server.conn.due.push(PendingResponse {
                audience: Audience::ClientRefused(Box::new(fields.clone())),
                ..PendingResponse::new(expects)
            });
        } else {
            if let Some(begin) = self.begin.take() {
                self.lost_transaction = Some(LostTransaction::refused(fields, Some(begin)));
            }
            self.write_error(fields, ends_request);
            if !ends_request {
                self.phase = Phase::SkipToSync;
            }
        }
        drop_message(header)
    }

    /// Ends the trace if the session is idle. Called after each event.
    #[cold]
    fn log_rest(&self) {
        let due = self.server.as_ref().map(|server| &server.conn.due);
        // A statement that waits is still in the input.
        let awaits_client = self.input.bytes.is_none() && due.is_none_or(|due| due.is_empty());
        let is_in_batch = self.is_in_batch() || matches!(self.phase, Phase::Local(_));
        if awaits_client && !is_in_batch {
            return self.entry.log.rest();
        }
        self.entry.log.with(|trace| {
            trace.log_answered();
            if awaits_client {
                trace.forget_wait();
            }
        });
    }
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

impl ClientInput {
    /// Whether the last message of the client is Terminate.
    pub(crate) fn has_said_goodbye(&self) -> bool {
        self.bytes
            .as_ref()
            .is_some_and(|input| input.ends_with(Pgsql::quit_message()))
    }

    /// Drops or forwards the received bytes of a handled message. No copy is made if they fill the
    /// whole chunk and no output waits before them.
    fn pass(&mut self, mut chunk: Chunk, mut server: Option<&mut AttachedServer>) {
        self.scan = None;
        let dropped = (self.passing.dropped as usize).min(chunk.len());
        let forwarded = (self.passing.forwarded as usize).min(chunk.len() - dropped);
        server
            .iter_mut()
            .for_each(|server| server.record(&chunk[..dropped + forwarded]));
        chunk.advance(dropped);
        self.passing = Passing::new(
            self.passing.dropped as usize - dropped,
            self.passing.forwarded as usize - forwarded,
        );
        if let Some(server) = server {
            server.conn.due.set_cut(self.passing.forwarded > 0);
            match &mut server.output {
                _ if forwarded == 0 => {}
                None if forwarded == chunk.len() => {
                    server.output = Some(chunk);
                    return;
                }
                // Copy what follows a long message, and not the message.
                None if forwarded > LONG_TEXT.max(chunk.len() / 2) => {
                    self.bytes = Some(server.chunks.copy_of(&chunk[forwarded..]));
                    chunk.truncate(forwarded);
                    server.output = Some(chunk);
                    return;
                }
                Some(waiting) => waiting.extend_from_slice(&chunk[..forwarded]),
                none => {
                    // The rest of the input is likely to follow.
                    let output = none.insert(if chunk.len() > SMALL_MESSAGE / 4 {
                        server.chunks.take_large()
                    } else {
                        server.chunks.take()
                    });
                    output.extend_from_slice(&chunk[..forwarded]);
                }
            }
        }
        chunk.advance(forwarded);
        self.bytes = (!chunk.is_empty()).then_some(chunk);
    }
}

impl AttachedServer {
    /// Resets the exchange after a failure, and sends a Sync that was held back during COPY.
    pub(crate) fn fail_exchange(&mut self, phase: &mut Phase) {
        if let Exchange::Copying {
            has_early_sync: true,
        } = std::mem::take(&mut self.exchange)
        {
            *phase = Phase::Serving;
            self.write(frontend::sync);
            self.conn.due.push(PendingResponse::new(Expects::Sync));
        }
    }

    /// Handles a Flush. A batch that has only parsed statements is ended with a Sync, so that the
    /// next request may go to another server. asyncpg prepares statements in this way.
    fn on_flush(&mut self, header: Header) -> MessageStep {
        if self.conn.due.awaits_sync() {
            if self.request.binds == Binds::Sent {
                return forward(header);
            }
            self.write(frontend::sync);
            self.conn
                .due
                .push(PendingResponse::own(Expects::Sync, OnSuccess::Nothing));
        }
        drop_message(header)
    }

    /// Handles CopyData, CopyDone or CopyFail.
    fn on_copy_data(&mut self, header: Header, input: &[u8]) -> MessageStep {
        if self.is_copying() {
            self.exchange = match header.tag {
                b'd' => Exchange::Copying {
                    has_early_sync: false,
                },
                _ => Exchange::Plain,
            };
            // Clients often send a message for each row.
            MessageStep::Pass(Passing::new(0, header.size().max(run_of(b'd', input))))
        } else if !self.conn.due.is_empty() && !self.conn.due.awaits_sync() {
            // The server has not said yet whether the running Query begins a COPY.
            MessageStep::Hold
        } else {
            // The COPY has already ended.
            drop_message(header)
        }
    }
}
