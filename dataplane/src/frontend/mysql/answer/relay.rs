//! The relay step: a server's answer goes to the client with bounded memory and one write per
//! read. Rows are never decoded.

use quorumsql_errors::{NodeError, ServerErrorKind};
use quorumsql_io::{Chunk, Link};
use quorumsql_wire::mysql::scanner::Scanned;
use quorumsql_wire::mysql::{ErrPacket, PacketWriter, WireError};

use crate::frontend::mysql::request::ServerCommand;
use crate::frontend::mysql::running::RunningRequest;
use crate::session::parts::{Scope, TransactionSlot};

/// The scanned bytes of one read from the server.
pub(crate) struct AnswerPart {
    chunk: Chunk,
    scanned: Scanned,
    /// No packet of the answer has been relayed before.
    pub(crate) is_start: bool,
}

/// How far an answer has come.
pub(crate) enum Relayed {
    /// The server has more to send.
    Part,
    /// The server waits for a file of the client.
    FileRequest,
    Whole,
    /// The server had too many statements for a prepare. Some are closed now, and the client has
    /// seen nothing, so the request is to be sent again.
    MustRepeat,
}

impl RunningRequest {
    /// Scans the bytes that have arrived, if there are any.
    #[inline]
    pub(crate) fn scan(&mut self) -> Result<Option<AnswerPart>, WireError> {
        debug_assert!(
            !self.is_unconfirmed(),
            "an early read is confirmed before its answer is read"
        );
        let Some(mut chunk) = self.rest.take() else {
            return Ok(None);
        };
        let is_start = self.scanner.last_sequence().is_none();
        let scanned = self.scanner.scan(&mut chunk)?;
        Ok(Some(AnswerPart {
            chunk,
            scanned,
            is_start,
        }))
    }

    /// Sends `part` to the client. A typical response takes one receive and one send.
    #[inline]
    pub(crate) fn forward(
        &mut self,
        part: AnswerPart,
        client: &mut Link,
        scope: Scope<'_>,
        slot: &mut TransactionSlot,
    ) -> Relayed {
        let AnswerPart {
            mut chunk, scanned, ..
        } = part;
        let rest = (scanned.forward < scanned.end).then(|| {
            scope
                .ctx
                .chunks()
                .copy_of(&chunk[scanned.forward..scanned.end])
        });
        chunk.truncate(scanned.forward);
        if self.scanner.answer().error.is_some() {
            self.reword_error(&mut chunk);
        }
        if let Some(mirrored) = &mut self.request.mirrored {
            mirrored.on_bytes(&chunk);
        }
        self.request.cache.record(scope, &chunk);
        let is_done = self.scanner.is_done();
        let mut spare = Vec::new();
        if is_done {
            spare = self.spare_statements();
            // Free the workload slot before the client gets the response, since the client may send
            // its next statement at once through another session.
            self.request.admission.finish(slot, true);
        }
        if spare.is_empty() && !chunk.is_empty() {
            scope.stats().bytes_sent.add(chunk.len() as u64);
            client.send(chunk);
        }
        if !is_done {
            self.rest = rest;
            return if self.scanner.asks_for_file() {
                Relayed::FileRequest
            } else {
                Relayed::Part
            };
        }
        self.server.end_write(false);
        match rest {
            None => self.server.state.due -= 1,
            // Extra bytes are the error with which the server closes the connection. The response
            // is valid, but the connection is never reused, and a session that keeps it finds it
            // dead.
            Some(rest) => self.server.link().unread(rest),
        }
        if spare.is_empty() {
            return Relayed::Whole;
        }
        self.server.close_statements(spare);
        self.request.attempts.repeat();
        Relayed::MustRepeat
    }

    /// Replaces the server's error at the end of `chunk` if the node knows the cause better. In a
    /// multi-statement text, the error follows results that the client must still receive.
    #[cold]
    fn reword_error(&self, chunk: &mut Chunk) {
        let (Some(error), Some(sequence)) =
            (&self.scanner.answer().error, self.scanner.last_sequence())
        else {
            return;
        };
        let is_timeout = self.is_overdue() && error.kind() == ServerErrorKind::Interrupted;
        let timeout = is_timeout.then(|| ErrPacket::new(NodeError::QueryTimeout));
        let refused = || {
            let refusal = self.request.form_error(error)?;
            Some(ErrPacket::new(refusal.error()))
        };
        let Some(better) = timeout.or_else(refused) else {
            return;
        };
        let [sent, better] = [error, &better].map(|error| {
            let mut bytes = Vec::new();
            PacketWriter::new(&mut bytes, sequence).packet(|out| error.encode(out));
            bytes
        });
        if chunk.ends_with(&sent) {
            chunk.truncate(chunk.len() - sent.len());
            chunk.extend_from_slice(&better);
        }
    }

    /// The statements to close before a retry, if the server has refused a prepare at
    /// `max_prepared_stmt_count`: all of this connection's statements without an open cursor.
    fn spare_statements(&mut self) -> Vec<u32> {
        let error = self.scanner.answer().error.as_ref();
        let is_full = matches!(self.request.command, ServerCommand::Prepare { .. })
            && error.is_some_and(|error| error.kind() == ServerErrorKind::TooManyStatements);
        if is_full && self.request.attempts.is_first() {
            self.server.state.prepared.take_all()
        } else {
            Vec::new()
        }
    }
}
