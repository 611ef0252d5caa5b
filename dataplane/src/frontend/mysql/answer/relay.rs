//! The relay step: a server's answer goes to the client with bounded memory and one write per
//! read. Rows are never decoded.

use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_errors::{NodeError, ServerErrorKind};
use quorumsql_io::Chunk;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_servers::pins::mysql::Writes;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::mysql::packet::{HEADER_LEN, Header};
use quorumsql_wire::mysql::upload::UploadScanner;
use quorumsql_wire::mysql::{ErrPacket, PacketWriter, ResponseScanner};

use super::upload::NOT_NAMED;
use crate::frontend::drive::{Input, Needs, Next, Session as _, SessionEvent, poll_event};
use crate::frontend::mysql::failure::lost::LossCause;
use crate::frontend::mysql::failure::retry::full_table;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::{MysqlSession, Phase, Task};
use crate::session::parts::{CommitWatch, Log, is_unproven};

/// The most KILL QUERY commands sent for one statement. One may fail, but each needs a connection
/// of its own.
pub(crate) const KILLS: usize = 3;

/// A command that a server is answering.
pub(crate) struct RunningRequest {
    pub(crate) server: PooledConnection<Mysql>,
    pub(crate) request: Request,
    pub(crate) scanner: ResponseScanner,
    /// Set while the answer must not be read.
    pub(crate) early: Option<EarlyRead>,
    /// Bytes from the server that are not scanned yet, or that the scanner can only process
    /// together with later bytes.
    pub(crate) rest: Option<Chunk>,
    /// Set while a request that may commit is being cancelled.
    pub(crate) commit: Option<CommitWatch>,
    /// The request is being cancelled at its time limit.
    pub(crate) is_overdue: bool,
    /// The connection is marked only in case the request's code sets a system variable.
    pub(crate) has_provisional_mark: bool,
}

impl MysqlSession {
    /// Relays the next part of the response, and continues if the response is complete. A typical
    /// response takes one receive and one send.
    #[inline]
    pub(crate) fn relay(&mut self) -> ControlFlow<Next, Box<RunningRequest>> {
        let Phase::Running(running) = &mut self.phase else {
            return Break(Next::Wait);
        };
        if self.state.affinity.writes != Writes::No
            && running.request.may_confirm_write(&self.state)
            && is_unproven(&self.core.ctx, &running.server)
        {
            return Break(self.hold_answer());
        }
        let Some(mut chunk) = running.rest.take() else {
            return Break(Next::Wait);
        };
        let is_start = running.scanner.last_sequence().is_none();
        let scanned = match running.scanner.scan(&mut chunk) {
            Ok(scanned) => scanned,
            Err(error) => return Break(self.on_loss(LossCause::Protocol(error))),
        };
        let scope = self.core.scope();
        if let Some(error) = &running.scanner.answer().error {
            let log = Log::new(scope, &self.entry);
            let request = &running.request;
            log.note_error(running.server.row(), &error.code, &error.message);
            if request.started.is_some() {
                log.count_failure(
                    request.admission.class(),
                    request.route.hostgroup(),
                    running.sender_of(error),
                    &error.code,
                );
            }
        }
        if let Some(table) = running.scanner.answer().error.as_ref().and_then(full_table) {
            let account = &self.core.account;
            account.explain_full_table(&self.core.ctx, &mut running.server, table);
        }
        if (running.scanner.answer().error.is_some() || self.state.affinity.writes != Writes::No)
            && let Some(remedy) = running.remedy(&self.state, is_start)
        {
            return Break(self.apply_remedy(remedy));
        }
        if let Some(error) = &running.scanner.answer().error {
            let log = Log::new(scope, &self.entry);
            log.note_client_error(running.sender_of(error), &error.code, &error.message);
        }
        let rest = (scanned.forward < scanned.end).then(|| {
            self.core
                .ctx
                .chunks()
                .copy_of(&chunk[scanned.forward..scanned.end])
        });
        chunk.truncate(scanned.forward);
        if running.scanner.answer().error.is_some() {
            running.reword_error(&mut chunk);
        }
        if let Some(mirrored) = &mut running.request.mirrored {
            mirrored.on_bytes(&chunk);
        }
        running.request.cache.record(scope, &chunk);
        let is_done = running.scanner.is_done();
        let spare = if is_done {
            running.spare_statements()
        } else {
            Vec::new()
        };
        // Free the workload slot before the client gets the response, since the client may send its
        // next statement at once through another session.
        if is_done {
            let admission = &mut running.request.admission;
            admission.finish(&mut self.transaction_slot, true);
        }
        if spare.is_empty() && !chunk.is_empty() {
            scope.stats().bytes_sent.add(chunk.len() as u64);
            self.link.send(chunk);
        }
        if !is_done {
            running.rest = rest;
            if running.scanner.asks_for_file() {
                return Break(self.on_file_request());
            }
            return Break(Next::Wait);
        }
        let Phase::Running(mut running) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return Break(Next::Wait);
        };
        running.server.end_write(false);
        match rest {
            None => running.server.state.due -= 1,
            // Extra bytes are the error with which the server closes the connection. The response
            // is valid, but the connection is never reused, and a session that keeps it finds it
            // dead.
            Some(rest) => running.server.link().unread(rest),
        }
        if spare.is_empty() {
            return Continue(running);
        }
        let RunningRequest {
            mut server,
            mut request,
            ..
        } = *running;
        server.close_statements(spare);
        request.attempts.repeat();
        Break(self.send(server, request))
    }

    /// Handles a server's request for a file, at which the scan of the answer has stopped.
    #[cold]
    fn on_file_request(&mut self) -> Next {
        let Phase::Running(mut running) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return Next::Wait;
        };
        let request = running.rest.take();
        let Some((header, request)) = request.and_then(|it| Some((Header::read(&it)?, it))) else {
            return Next::End;
        };
        // A server sends nothing after its request until it has the file.
        let is_alone = request.len() == HEADER_LEN + header.length;
        if !is_alone
            || !self
                .state
                .names_file(&running.request, &request[HEADER_LEN + 1..])
        {
            let file = String::from_utf8_lossy(&request[HEADER_LEN + 1..request.len().min(260)]);
            tracing::error!(?file, server = %running.server.address(), "{NOT_NAMED}");
            self.end_request(&running.request, RowCounts::default());
            let _told = self
                .reply()
                .error(header.sequence, NodeError::Forbidden.with(NOT_NAMED));
            return Next::End;
        }
        let stats = self.core.stats();
        stats.bytes_sent.add(request.len() as u64);
        self.link.send(request);
        let upload = running.scanner.begin_upload(header.sequence);
        self.start_dialogue(Task::Upload(running, upload))
    }

    /// Forwards the file as fast as the server accepts it, and then awaits the answer as usual. If
    /// the statement ends earlier, the session ends too, because its client is still sending.
    pub(crate) async fn upload(
        &mut self,
        running: Box<RunningRequest>,
        mut upload: UploadScanner,
    ) -> Next {
        self.phase = Phase::Running(running);
        let mut kept = self.input.bytes.take();
        while let Phase::Running(running) = &mut self.phase {
            if let Err(error) = running.pass_file(&mut upload, &mut kept) {
                tracing::warn!(%error, client = %self.link.peer_addr(), "client broke the protocol within a file");
                return self.on_loss(LossCause::ClientGone);
            }
            if upload.is_done() {
                self.input.bytes = kept;
                return Next::Wait;
            }
            let event = poll_fn(|cx| {
                let input = Input::More(&mut kept);
                poll_event(
                    Needs {
                        input,
                        ..self.needs()
                    },
                    &mut None,
                    cx,
                )
            });
            let next = match (event.await, &self.phase) {
                (SessionEvent::Server, Phase::Running(running)) => {
                    self.on_loss(running.early_answer())
                }
                (event, _) => self.on_event(event),
            };
            if next != Next::Wait {
                break;
            }
        }
        self.end()
    }
}

impl RunningRequest {
    /// A request of whose answer nothing has arrived.
    #[inline]
    pub(crate) fn new(
        server: PooledConnection<Mysql>,
        request: Request,
        scanner: ResponseScanner,
    ) -> Self {
        Self {
            server,
            request,
            scanner,
            early: None,
            rest: None,
            commit: None,
            is_overdue: false,
            has_provisional_mark: false,
        }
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
        let is_timeout = self.is_overdue && error.kind() == ServerErrorKind::Interrupted;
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
