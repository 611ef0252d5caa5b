//! `LOAD DATA LOCAL`: the server's request for a file, and the file on its way from the client.
//!
//! A driver sends whatever file a server asks for. So a request reaches the client only if the
//! client's own text names that file. The relay stops while the file passes. The node never opens a
//! file.

use std::future::poll_fn;

use quorumsql_config::Protocol;
use quorumsql_io::Chunk;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_wire::mysql::packet::{HEADER_LEN, Header};
use quorumsql_wire::mysql::upload::UploadScanner;
use quorumsql_wire::mysql::{ErrPacket, WireError, error_code};
use quorumsql_wire::sql::{Effects, ScanOptions, local_files};

use super::lost::LossCause;
use super::relay::RunningRequest;
use super::request::Request;
use super::{MysqlSession, Phase, Task};
use crate::frontend::drive::{Input, Needs, Next, Session as _, SessionEvent, poll_event};
use crate::session::mysql::state::SessionState;

pub(super) const DISABLED: &str =
    "Unsupported 'LOAD DATA LOCAL INFILE' command: mysql-enable_load_data_local_infile is false";
pub(super) const REWRITTEN: &str =
    "A query rule has rewritten the statement to read a file that the client has not named";
const NOT_NAMED: &str = "The server asks for a file that the statement does not name";

impl SessionState {
    fn files_of(&self, sql: &[u8]) -> Vec<Vec<u8>> {
        let mut options = ScanOptions::MYSQL;
        let encoding = self.text_mode(sql, &mut options);
        local_files(sql, &options, encoding)
    }

    /// Whether a rule's text, of which `facts` is the scan, names a file that the client's does not.
    #[cold]
    pub(super) fn adds_file(&self, written: &[u8], sent: &[u8], facts: &KnownStatement) -> bool {
        facts.effects.contains(Effects::READS_CLIENT) && {
            let mut named = self.files_of(written);
            named.sort_unstable();
            let is_named = |file| named.binary_search(file).is_ok();
            !self.files_of(sent).iter().all(is_named)
        }
    }

    fn names_file(&self, request: &Request, file: &[u8]) -> bool {
        let sql = match (&request.facts.written, request.command.statement(self)) {
            (Some(written), _) => &written.sql,
            (None, Some(prepared)) => &prepared.text.sql,
            (None, None) => &request.packet.payload()[1..],
        };
        request.facts.effects.contains(Effects::READS_CLIENT)
            && self.files_of(sql).iter().any(|named| named == file)
    }
}

impl MysqlSession {
    /// The scan of an answer has stopped before a request for a file.
    #[cold]
    pub(super) fn on_file_request(&mut self) -> Next {
        let Phase::Running(mut running) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return Next::Wait;
        };
        let request = running.kept.take();
        let Some((header, request)) = request.and_then(|it| Some((Header::read(&it)?, it))) else {
            return Next::End;
        };
        // A server says nothing behind its request until it has the file.
        let is_alone = request.len() == HEADER_LEN + header.length;
        if !is_alone
            || !self
                .state
                .names_file(&running.request, &request[HEADER_LEN + 1..])
        {
            let file = String::from_utf8_lossy(&request[HEADER_LEN + 1..request.len().min(260)]);
            tracing::error!(?file, server = %running.server.address(), "{NOT_NAMED}");
            self.end_request(&running.request, RowCounts::default());
            let _told = self.send_error(header.sequence, error_code::NOT_ALLOWED, NOT_NAMED);
            return Next::End;
        }
        let stats = self.ctx.stats(Protocol::Mysql);
        stats.bytes_sent.add(request.len() as u64);
        self.link.send(request);
        let upload = running.scanner.begin_upload(header.sequence);
        self.begin(Task::Upload(running, upload))
    }

    /// Passes the file on as fast as the server takes it, and then waits for the answer as usually.
    /// Whatever ends the statement before ends the session, whose client is still sending.
    pub(super) async fn upload(
        &mut self,
        running: Box<RunningRequest>,
        mut upload: UploadScanner,
    ) -> Next {
        self.phase = Phase::Running(running);
        let mut kept = self.commands.kept.take();
        while let Phase::Running(running) = &mut self.phase {
            if let Err(error) = running.pass_file(&mut upload, &mut kept) {
                tracing::warn!(%error, client = %self.link.peer_addr(), "client broke the protocol within a file");
                return self.on_loss(LossCause::ClientGone);
            }
            if upload.is_done() {
                self.commands.kept = kept;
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
            let next = match event.await {
                SessionEvent::Server => self.on_early_answer(),
                event => self.on_event(event),
            };
            if next != Next::Wait {
                break;
            }
        }
        self.end()
    }

    /// The server speaks within a file only to say why it closes, as after `net_read_timeout`.
    fn on_early_answer(&mut self) -> Next {
        let Phase::Running(running) = &self.phase else {
            return Next::End;
        };
        let payload = running.kept.as_ref().and_then(|it| it.get(HEADER_LEN..));
        let cause = match payload.map(ErrPacket::decode) {
            Some(Ok(error)) => error.message,
            _ => "the server has answered before the end of the file".into(),
        };
        self.on_loss(LossCause::Server(cause))
    }
}

impl RunningRequest {
    /// Sends what `kept` has of the file.
    fn pass_file(
        &mut self,
        upload: &mut UploadScanner,
        kept: &mut Option<Chunk>,
    ) -> Result<(), WireError> {
        let Some(chunk) = kept else {
            return Ok(());
        };
        let count = upload.scan(chunk)?;
        self.scanner.follow_upload(upload);
        self.server.cells().bytes_sent.add(count as u64);
        self.server.link().send_bytes(&chunk[..count]);
        chunk.advance(count);
        kept.take_if(|chunk| chunk.is_empty());
        Ok(())
    }
}
