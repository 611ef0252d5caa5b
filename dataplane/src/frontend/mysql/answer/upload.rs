//! `LOAD DATA LOCAL`: the server's request for a file, and the file on its way from the client.
//!
//! A driver sends whatever file a server asks for. So a request reaches the client only if the
//! client's own text names that file. The relay stops while the file passes. The node never opens a
//! file.

use quorumsql_io::{Chunk, Link};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::ProtocolCells;
use quorumsql_wire::mysql::packet::{HEADER_LEN, Header};
use quorumsql_wire::mysql::upload::UploadScanner;
use quorumsql_wire::mysql::{ErrPacket, WireError};
use quorumsql_wire::sql::{Effects, ScanOptions, local_files};

use crate::frontend::mysql::obstacle::LossCause;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::state::Texts;

pub(crate) const REWRITTEN: &str =
    "A query rule has rewritten the statement to read a file that the client has not named";
pub(crate) const NOT_NAMED: &str = "The server asks for a file that the statement does not name";

fn files_of(texts: Texts<'_>, sql: &[u8]) -> Vec<Vec<u8>> {
    let mut options = ScanOptions::MYSQL;
    let encoding = texts.mode(sql, &mut options);
    local_files(sql, &options, encoding)
}

/// Whether the rewritten text `sent`, whose scan is `facts`, names a file that the client's
/// text does not.
#[cold]
pub(crate) fn adds_file(
    texts: Texts<'_>,
    written: &[u8],
    sent: &[u8],
    facts: &KnownStatement,
) -> bool {
    facts.effects.contains(Effects::READS_CLIENT) && {
        let mut named = files_of(texts, written);
        named.sort_unstable();
        let is_named = |file| named.binary_search(file).is_ok();
        !files_of(texts, sent).iter().all(is_named)
    }
}

fn names_file(texts: Texts<'_>, request: &Request, file: &[u8]) -> bool {
    let sql = match (
        &request.facts.written,
        request.command.statement(texts.statements),
    ) {
        (Some(written), _) => &written.sql,
        (None, Some(prepared)) => &prepared.text.sql,
        (None, None) => &request.packet.payload()[1..],
    };
    request.facts.effects.contains(Effects::READS_CLIENT)
        && files_of(texts, sql).iter().any(|named| named == file)
}

/// A server's request for a file.
pub(crate) enum FileRequest {
    /// The client has the request, and its file is to pass this scanner.
    Passed(UploadScanner),
    /// The statement does not name the file. The client's error has this sequence id.
    Refused(u8),
    /// The request is incomplete.
    Broken,
}

impl RunningRequest {
    /// Passes on the server's request for a file, at which the scan of the answer has stopped.
    #[cold]
    pub(crate) fn pass_file_request(
        &mut self,
        client: &mut Link,
        stats: &ProtocolCells,
        texts: Texts<'_>,
    ) -> FileRequest {
        /// The most bytes of a refused request that the log shows.
        const LOGGED: usize = 260;
        let Some(packet) = self.rest.take() else {
            return FileRequest::Broken;
        };
        let Some(header) = Header::read(&packet) else {
            return FileRequest::Broken;
        };
        // A server sends nothing after its request until it has the file.
        let is_alone = packet.len() == HEADER_LEN + header.length;
        if !is_alone || !names_file(texts, &self.request, &packet[HEADER_LEN + 1..]) {
            let file = String::from_utf8_lossy(&packet[HEADER_LEN + 1..packet.len().min(LOGGED)]);
            tracing::error!(?file, server = %self.server.address(), "{NOT_NAMED}");
            return FileRequest::Refused(header.sequence);
        }
        stats.bytes_sent.add(packet.len() as u64);
        client.send(packet);
        FileRequest::Passed(self.scanner.begin_upload(header.sequence))
    }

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
