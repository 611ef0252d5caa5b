//! The compressed protocol: after the login, packets travel in frames.
//!
//! ```text
//! int<3> length of the body | int<1> frame number | int<3> plain length, 0 = the body is stored as it is | body
//! ```
//! A frame may hold several packets, or a part of one. [`Frames`] takes and gives the bytes of an
//! uncompressed connection, sequence ids included, so the layers above know nothing of compression.

mod algorithm;
mod numbering;

pub use algorithm::Algorithm;

use super::packet::{HEADER_LEN, Header, MAX_PART, PacketWriter};
use super::reader::WireError;
use super::response::ErrPacket;
use numbering::{Numbering, PacketHead};
use quorumsql_errors::NodeError;

const FRAME_HEADER_LEN: usize = 7;
/// The plain bytes after which a node ends a frame. The protocol allows 16 MiB.
const FRAME_SIZE: usize = 64 << 10;
/// Shorter bodies are sent uncompressed, as servers do.
const MIN_COMPRESSED: usize = 50;

/// The default of `mysql-protocol_compression_level`.
pub const DEFAULT_LEVEL: u32 = 3;

/// The node's role on the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The node sends requests.
    Client,
    /// The node answers requests.
    Server,
}

/// Both directions of one compressed connection. An idle connection owns no buffer.
#[derive(Debug)]
pub struct Frames {
    role: Role,
    algorithm: Algorithm,
    level: u32,
    numbering: Numbering,
    sent: Position,
    received: Position,
}

/// The position of one direction in its stream of packets.
#[derive(Debug, Default)]
struct Position {
    /// Payload bytes of the current packet that have not passed yet.
    left: usize,
    /// The current packet is full, so the next packet continues it.
    continues: bool,
    /// The first bytes of a packet that is held back: too few to tell its kind or, in the node's
    /// responses, an incomplete packet.
    held: Vec<u8>,
}

impl Position {
    /// Skips the bytes of the current packet in `bytes`. Returns whether its last part has ended.
    fn pass(&mut self, bytes: &[u8], at: &mut usize) -> bool {
        let step = self.left.min(bytes.len() - *at);
        *at += step;
        self.left -= step;
        self.left == 0 && !self.continues
    }

    /// Enters the packet with which `bytes` begins.
    fn enter(&mut self, bytes: &[u8]) -> Option<PacketHead> {
        let head = PacketHead::read(bytes, self.continues).filter(|_| self.left == 0)?;
        self.left = HEADER_LEN + head.header.length;
        self.continues = head.header.continues();
        Some(head)
    }

    fn is_between_packets(&self) -> bool {
        self.left == 0 && !self.continues && self.held.is_empty()
    }
}

impl Frames {
    /// Starts right after the OK of a login. `level` is 1 to 9, or 0 to send everything
    /// uncompressed.
    #[must_use]
    pub fn new(role: Role, algorithm: Algorithm, level: u32) -> Self {
        Self {
            role,
            algorithm,
            level,
            numbering: Numbering::default(),
            sent: Position::default(),
            received: Position::default(),
        }
    }

    /// Appends the frames for the next bytes to send, which may end anywhere.
    pub fn encode(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        for piece in plain.chunks(FRAME_SIZE) {
            let mut bytes = std::mem::take(&mut self.sent.held);
            bytes.extend_from_slice(piece);
            let end = match self.role {
                Role::Client => self.encode_requests(&bytes, out),
                Role::Server => self.encode_answers(&mut bytes, out),
            };
            self.sent.held = if end == 0 {
                bytes
            } else {
                bytes[end..].to_vec()
            };
        }
    }

    /// Frames requests, and returns how many bytes it has framed. Each request ends its frame,
    /// because a server's response overwrites whatever the server has read after the request.
    fn encode_requests(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> usize {
        let mut start = 0;
        let mut at = 0;
        loop {
            if self.sent.left > 0 && self.sent.pass(bytes, &mut at) && self.numbering.ends_request()
            {
                self.put_frame(&bytes[start..at], out);
                self.numbering.end_request();
                start = at;
            }
            let Some(head) = self.sent.enter(&bytes[at..]) else {
                self.put_frame(&bytes[start..at], out);
                return at;
            };
            self.numbering.on_request(&head, None);
        }
    }

    /// Like [`Self::encode_requests`], for responses, each of which begins a frame. Only whole
    /// packets are framed: servers spread no packet over more than two frames, and Connector/Python
    /// relies on that.
    fn encode_answers(&mut self, bytes: &mut [u8], out: &mut Vec<u8>) -> usize {
        let mut start = 0;
        let mut at = 0;
        while Header::read(&bytes[at..])
            .is_some_and(|it| at + HEADER_LEN + it.length <= bytes.len())
            && let Some(head) = self.sent.enter(&bytes[at..])
        {
            if let Some(turn) = self.numbering.turn_of_packet(head.header.sequence) {
                self.put_frame(&bytes[start..at], out);
                self.numbering.begin_answer(turn);
                start = at;
            }
            let leads_frame = at == start && self.sent.left <= MAX_PART;
            bytes[at + 3] = self.numbering.framed_sequence(leads_frame);
            self.numbering.on_answer(&head);
            self.sent.pass(bytes, &mut at);
            if at - start >= FRAME_SIZE {
                for piece in bytes[start..at].chunks(MAX_PART) {
                    self.put_frame(piece, out);
                }
                start = at;
            }
        }
        self.put_frame(&bytes[start..at], out);
        at
    }

    fn put_frame(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        if plain.is_empty() {
            return;
        }
        let start = out.len();
        let body = start + FRAME_HEADER_LEN;
        out.resize(body + plain.len(), 0);
        let compressed = (plain.len() >= MIN_COMPRESSED && self.level > 0)
            .then(|| self.algorithm.compress(self.level, plain, &mut out[body..]))
            .flatten();
        let (length, declared) = match compressed {
            Some(length) => (length, plain.len()),
            None => {
                out[body..].copy_from_slice(plain);
                (plain.len(), 0)
            }
        };
        out.truncate(body + length);
        let sequence = self.numbering.take_frame(self.role);
        out[start..start + HEADER_LEN].copy_from_slice(&Header { length, sequence }.bytes());
        out[start + HEADER_LEN..body].copy_from_slice(&declared.to_le_bytes()[..3]);
    }

    /// Appends the plain bytes of the first frame in `arrived`, and returns the frame's length; 0
    /// if the frame is incomplete.
    ///
    /// # Errors
    ///
    /// The body does not have the declared length. Nothing is appended then.
    pub fn decode(&mut self, arrived: &[u8], plain: &mut Vec<u8>) -> Result<usize, WireError> {
        let (Some(header), Some(&[a, b, c])) = (
            Header::read(arrived),
            arrived.get(HEADER_LEN..FRAME_HEADER_LEN),
        ) else {
            return Ok(0);
        };
        let Some(body) = arrived.get(FRAME_HEADER_LEN..FRAME_HEADER_LEN + header.length) else {
            return Ok(0);
        };
        let start = plain.len();
        plain.extend_from_slice(&self.received.held);
        match usize::from(a) | usize::from(b) << 8 | usize::from(c) << 16 {
            0 => plain.extend_from_slice(body),
            declared if self.algorithm.decompress(body, declared, plain) => {}
            _ => {
                plain.truncate(start);
                self.numbering.on_refused_frame(header.sequence);
                return Err(WireError::Malformed(
                    "a compressed packet does not hold the bytes that it declares",
                ));
            }
        }
        let end = start + self.renumber(header.sequence, &mut plain[start..]);
        self.received.held = plain[end..].to_vec();
        plain.truncate(end);
        Ok(FRAME_HEADER_LEN + header.length)
    }

    /// Gives the packets of a received frame the ids of an uncompressed connection. Returns how
    /// many bytes it has handled.
    fn renumber(&mut self, frame: u8, bytes: &mut [u8]) -> usize {
        match self.role {
            Role::Client => {
                let may_begin = self.received.is_between_packets();
                self.numbering.on_answer_frame(frame, may_begin);
            }
            Role::Server => self.numbering.on_request_frame(frame),
        }
        let mut at = 0;
        loop {
            let has_ended = self.received.left > 0 && self.received.pass(bytes, &mut at);
            if has_ended && self.role == Role::Server && self.numbering.ends_request() {
                self.numbering.end_request();
            }
            let Some(head) = self.received.enter(&bytes[at..]) else {
                return at;
            };
            bytes[at + 3] = match self.role {
                Role::Client => self.numbering.on_answer(&head),
                Role::Server => self.numbering.on_request(&head, Some(frame)),
            };
        }
    }

    /// Appends the error for a client whose frame [`Self::decode`] has refused, unless half a
    /// packet has been sent.
    pub fn refuse(&mut self, error: WireError, out: &mut Vec<u8>) {
        if self.role == Role::Server && self.sent.is_between_packets() {
            let text = format!("Couldn't uncompress communication packet: {error}");
            let mut packet = Vec::new();
            PacketWriter::new(&mut packet, self.numbering.framed_sequence(true))
                .packet(|out| ErrPacket::new(NodeError::BadCompression.with(text)).encode(out));
            self.put_frame(&packet, out);
        }
    }
}

#[cfg(test)]
mod tests;
