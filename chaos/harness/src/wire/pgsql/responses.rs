//! The messages that a server sends (PostgreSQL manual, "Message Formats").

use std::io;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The tag and the body of a message.
pub type Message = (u8, Vec<u8>);

/// The bytes of a message before its body: the tag and the length.
pub const HEADER_SIZE: usize = 5;

/// Returns the tag and the body of the first message in `bytes`, once that message is whole.
pub fn first_message(bytes: &[u8]) -> Result<Option<(u8, &[u8])>> {
    let Some((&[tag, length @ ..], rest)) = bytes.split_first_chunk::<HEADER_SIZE>() else {
        return Ok(None);
    };
    // The length counts its own four bytes.
    let length = u32::from_be_bytes(length) as usize;
    ensure!(length >= 4, "a message with the length {length}");
    Ok(rest.get(..length - 4).map(|body| (tag, body)))
}

/// Reads the next message. `received` keeps the bytes that have arrived early, so dropping the
/// future loses nothing.
pub async fn read_message(
    stream: &mut (impl AsyncRead + Unpin),
    received: &mut BytesMut,
) -> Result<Message> {
    loop {
        if let Some((tag, body)) = first_message(received)? {
            let body = body.to_vec();
            received.advance(HEADER_SIZE + body.len());
            return Ok((tag, body));
        }
        received.reserve(8 << 10);
        if stream.read_buf(received).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
}

/// The content of BackendKeyData, which names a session in a cancel request.
#[derive(Clone, Default)]
pub struct CancelKey {
    /// The id of a server's process, or of a node's session.
    pub id: u32,
    /// The proof that the sender may cancel.
    pub secret: Vec<u8>,
}

/// The fields of an ErrorResponse or NoticeResponse. A field that is absent is empty.
pub struct ErrorFields {
    /// The SQLSTATE.
    pub code: String,
    /// The primary message.
    pub message: String,
    /// The secondary message.
    pub detail: String,
}

impl ErrorFields {
    /// Decodes the body of the message.
    pub fn decode(body: &[u8]) -> Result<Self> {
        let fields = body.strip_suffix(b"\0\0").context("unterminated fields")?;
        let field = |kind: u8| {
            let mut fields = fields.split(|byte| *byte == 0);
            let text = fields.find_map(|field| field.strip_prefix(&[kind]));
            String::from_utf8_lossy(text.unwrap_or_default()).into_owned()
        };
        Ok(Self {
            code: field(b'C'),
            message: field(b'M'),
            detail: field(b'D'),
        })
    }
}
