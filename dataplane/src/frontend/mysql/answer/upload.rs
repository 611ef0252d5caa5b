//! `LOAD DATA LOCAL`: the server's request for a file, and the file on its way from the client.
//!
//! A driver sends whatever file a server asks for. So a request reaches the client only if the
//! client's own text names that file. The relay stops while the file passes. The node never opens a
//! file.

use quorumsql_io::Chunk;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_wire::mysql::packet::HEADER_LEN;
use quorumsql_wire::mysql::upload::UploadScanner;
use quorumsql_wire::mysql::{ErrPacket, WireError};
use quorumsql_wire::sql::{Effects, ScanOptions, local_files};

use super::relay::RunningRequest;
use crate::frontend::mysql::failure::lost::LossCause;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;

pub(crate) const REWRITTEN: &str =
    "A query rule has rewritten the statement to read a file that the client has not named";
pub(crate) const NOT_NAMED: &str = "The server asks for a file that the statement does not name";

impl SessionState {
    fn files_of(&self, sql: &[u8]) -> Vec<Vec<u8>> {
        let mut options = ScanOptions::MYSQL;
        let encoding = self.texts().mode(sql, &mut options);
        local_files(sql, &options, encoding)
    }

    /// Whether the rewritten text `sent`, whose scan is `facts`, names a file that the client's
    /// text does not.
    #[cold]
    pub(crate) fn adds_file(&self, written: &[u8], sent: &[u8], facts: &KnownStatement) -> bool {
        facts.effects.contains(Effects::READS_CLIENT) && {
            let mut named = self.files_of(written);
            named.sort_unstable();
            let is_named = |file| named.binary_search(file).is_ok();
            !self.files_of(sent).iter().all(is_named)
        }
    }

    pub(crate) fn names_file(&self, request: &Request, file: &[u8]) -> bool {
        let sql = match (
            &request.facts.written,
            request.command.statement(&self.statements),
        ) {
            (Some(written), _) => &written.sql,
            (None, Some(prepared)) => &prepared.text.sql,
            (None, None) => &request.packet.payload()[1..],
        };
        request.facts.effects.contains(Effects::READS_CLIENT)
            && self.files_of(sql).iter().any(|named| named == file)
    }
}

impl RunningRequest {
    /// Sends the file's bytes that are in `kept`.
    pub(crate) fn pass_file(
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

    /// The cause of an answer in the middle of a file. A server then only says why it closes, as
    /// after `net_read_timeout`.
    pub(crate) fn early_answer(&self) -> LossCause {
        let payload = self.rest.as_ref().and_then(|it| it.get(HEADER_LEN..));
        LossCause::Server(match payload.map(ErrPacket::decode) {
            Some(Ok(error)) => error.message,
            _ => "the server has answered before the end of the file".into(),
        })
    }
}
