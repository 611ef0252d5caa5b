//! Splits a client's bytes into command packets.

use std::borrow::Cow;
use std::rc::Rc;

use quorumsql_io::driver::SLICE;
use quorumsql_io::{Chunk, ChunkPool, Link};
use quorumsql_policy::pipeline::long::{LongScan, ScanOrder};
use quorumsql_servers::backend::mysql::Backend;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::packet::{CommandSkipper, HEADER_LEN, Header, decode_packet};
use quorumsql_wire::mysql::{PacketWriter, WireError};

use crate::frontend::drive::BACKLOG;
use crate::worker::scanner::LongMessage;

/// A client's command as it was received, including the packet headers.
pub(crate) struct CommandPacket {
    /// All packets of the command, ready to be forwarded.
    raw: Chunk,
    /// Replaces `raw` once a long command has been sent. The server's link reads from it too.
    shared: Option<Rc<Chunk>>,
    /// The joined payload, if the command came in several packets.
    joined: Option<Box<Chunk>>,
    /// The scan of a long text.
    pub(crate) scan: Option<Box<LongScan>>,
    /// A KILL QUERY came during that scan.
    pub(crate) is_killed: bool,
    /// Sequence id of the answer's first packet.
    pub(crate) sequence: u8,
    /// The sequence id with which the server's answer begins. It differs from `sequence` after a
    /// rewrite.
    pub(crate) server_sequence: u8,
}

impl CommandPacket {
    /// A COM_QUERY for the rest of a text, whose answer continues with `sequence`.
    pub(crate) fn rest(sql: &[u8], sequence: u8) -> Self {
        let mut raw = Vec::new();
        PacketWriter::new(&mut raw, 0).payload(&[&[byte::QUERY], sql].concat());
        Self {
            raw: Chunk::from_vec(raw),
            joined: None,
            shared: None,
            scan: None,
            is_killed: false,
            sequence,
            server_sequence: 1,
        }
    }

    /// Replaces the text of a COM_QUERY or COM_STMT_PREPARE with `sql`.
    #[cold]
    pub(crate) fn set_text(&mut self, sql: &[u8]) {
        let payload = [&self.payload()[..1], sql].concat();
        let mut raw = Vec::new();
        let mut packets = PacketWriter::new(&mut raw, 0);
        packets.payload(&payload);
        self.server_sequence = packets.sequence();
        self.joined =
            (raw.len() > HEADER_LEN + payload.len()).then(|| Box::new(Chunk::from_vec(payload)));
        (self.shared, self.scan) = (None, None);
        self.raw = Chunk::from_vec(raw);
    }

    /// The command without its packet headers.
    pub(crate) fn payload(&self) -> &[u8] {
        match &self.joined {
            Some(joined) => joined,
            None => &self.raw()[HEADER_LEN..],
        }
    }

    /// All packets of the command.
    pub(crate) fn raw(&self) -> &[u8] {
        self.shared.as_deref().unwrap_or(&self.raw)
    }

    /// Lends a COM_QUERY or COM_STMT_PREPARE that has not been sent to the scanner.
    pub(crate) fn long_message(&mut self, order: ScanOrder) -> LongMessage<'_> {
        match &mut self.joined {
            Some(bytes) => LongMessage {
                bytes,
                text: |payload| &payload[1..],
                order,
            },
            None => LongMessage {
                bytes: &mut self.raw,
                text: |raw| &raw[HEADER_LEN + 1..],
                order,
            },
        }
    }

    /// Sends the command. The session's event loop writes most of a long one.
    #[inline]
    pub(crate) fn send_to(&mut self, server: &mut Backend) {
        if self.raw().len() <= SLICE {
            return server.send(&self.raw);
        }
        let share = || {
            Rc::new(std::mem::replace(
                &mut self.raw,
                Chunk::from_vec(Vec::new()),
            ))
        };
        server.send_in_slices(Rc::clone(self.shared.get_or_insert_with(share)));
    }

    /// Replaces the client's statement id with the server's. Returns `false`, and changes nothing,
    /// if the command came in several packets, or is long and has been sent before.
    pub(crate) fn set_statement(&mut self, id: u32) -> bool {
        let is_whole = self.joined.is_none() && self.shared.is_none();
        if is_whole {
            self.raw[HEADER_LEN + 1..HEADER_LEN + 5].copy_from_slice(&id.to_le_bytes());
        }
        is_whole
    }
}

/// The client's input that is not handled yet.
#[derive(Default)]
pub(crate) struct ClientInput {
    bytes: Option<Chunk>,
    front: Front,
}

/// The command at the front of the input.
#[derive(Default)]
enum Front {
    /// The next command begins with the first byte.
    #[default]
    Unread,
    /// The command precedes the bytes, and its long text has just been scanned.
    Scanned(Box<CommandPacket>),
    /// The command is too large, and its bytes are dropped until the client awaits an answer.
    Refused(Box<CommandSkipper>),
}

impl ClientInput {
    /// The buffer to which the client's bytes are appended.
    #[inline]
    pub(crate) fn buffer(&mut self) -> &mut Option<Chunk> {
        &mut self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_none() && matches!(self.front, Front::Unread)
    }

    /// Whether a command may be ready. None is begun while the `client` does not read its answers.
    #[inline]
    pub(crate) fn may_have_command(&self, client: &Link) -> bool {
        let may_read = self.bytes.is_some() && client.unsent() <= BACKLOG;
        may_read || matches!(self.front, Front::Scanned(_))
    }

    #[inline]
    pub(crate) fn is_refusing(&self) -> bool {
        matches!(self.front, Front::Refused(_))
    }

    /// Makes `packet`, whose text has been scanned, the next command again.
    pub(crate) fn put_back(&mut self, packet: CommandPacket) {
        debug_assert!(matches!(self.front, Front::Unread));
        self.front = Front::Scanned(Box::new(packet));
    }

    /// Returns the unread bytes to the `client`'s link, for a dialogue that reads the link itself.
    pub(crate) fn return_to(&mut self, client: &mut Link) {
        if let Some(chunk) = self.bytes.take() {
            client.unread(chunk);
        }
    }

    /// The next command, if it is complete. `limit` bounds its payload.
    pub(crate) fn next(
        &mut self,
        limit: usize,
        chunks: &ChunkPool,
    ) -> Result<Option<CommandPacket>, WireError> {
        debug_assert!(!self.is_refusing(), "a refused command is the last");
        if matches!(self.front, Front::Scanned(_))
            && let Front::Scanned(packet) = std::mem::take(&mut self.front)
        {
            return Ok(Some(*packet));
        }
        let Some(mut chunk) = self.bytes.take() else {
            return Ok(None);
        };
        let packet = match decode_packet(&chunk, limit) {
            Ok(packet) => packet,
            Err(error) => {
                self.bytes = Some(chunk);
                return Err(error);
            }
        };
        let Some(packet) = packet else {
            if let Some(header) = Header::read(&chunk) {
                chunk.grow_towards(HEADER_LEN + header.length);
            }
            self.bytes = Some(chunk);
            return Ok(None);
        };
        let consumed = packet.consumed;
        let sequence = packet.sequence.wrapping_add(1);
        let joined = if let Cow::Owned(payload) = packet.payload {
            Some(Box::new(Chunk::from_vec(payload)))
        } else {
            None
        };
        Ok(Some(CommandPacket {
            raw: self.split(chunk, consumed, chunks),
            joined,
            shared: None,
            scan: None,
            is_killed: false,
            sequence,
            server_sequence: sequence,
        }))
    }

    /// Drops what has arrived of a refused command. Returns the sequence id of its answer once the
    /// client awaits that.
    pub(crate) fn skip_refused(&mut self) -> Option<u8> {
        if !self.is_refusing() {
            self.front = Front::Refused(Box::default());
        }
        let Front::Refused(skipper) = &mut self.front else {
            return None;
        };
        let mut chunk = self.bytes.take()?;
        let (skipped, answer) = skipper.skip(&chunk);
        chunk.advance(skipped);
        self.bytes = (!chunk.is_empty()).then_some(chunk);
        answer
    }

    /// Splits off the first `length` bytes. Only the shorter part is copied, so that many small
    /// commands in one read cost linear time.
    fn split(&mut self, mut chunk: Chunk, length: usize, chunks: &ChunkPool) -> Chunk {
        if length == chunk.len() {
            return chunk;
        }
        if length < chunk.len() / 2 {
            let first = chunks.copy_of(&chunk[..length]);
            chunk.advance(length);
            self.bytes = Some(chunk);
            return first;
        }
        self.bytes = Some(chunks.copy_of(&chunk[length..]));
        chunk.truncate(length);
        chunk
    }
}
