//! Reads and writes whole packets, one at a time, for logins and probes. Sessions relay responses
//! instead.

use quorumsql_io::{Chunk, Link};
use quorumsql_wire::mysql::{PacketWriter, decode_packet};

use super::login::protocol;
use crate::pool::ConnectError;

/// Reads and writes the packets of one exchange, and numbers them.
pub(crate) struct Packets<'a> {
    pub(crate) link: &'a mut Link,
    /// Bytes received after the last packet that was read.
    unread: Option<Chunk>,
    sequence: u8,
    /// How many more bytes the server may send.
    limit: usize,
}

impl<'a> Packets<'a> {
    pub(crate) fn new(link: &'a mut Link, limit: usize) -> Self {
        Self {
            link,
            unread: None,
            sequence: 0,
            limit,
        }
    }

    /// The payload of the next packet.
    pub(crate) async fn read(&mut self) -> Result<Vec<u8>, ConnectError> {
        self.read_with(|payload| Ok(payload.to_vec())).await
    }

    /// Decodes the payload of the next packet without copying it.
    pub(crate) async fn read_with<T>(
        &mut self,
        decode: impl FnOnce(&[u8]) -> Result<T, ConnectError>,
    ) -> Result<T, ConnectError> {
        let closed = || ConnectError::Protocol("server closed the connection".into());
        let mut chunk = match self.unread.take() {
            Some(unread) => unread,
            None => self.link.recv().await?,
        };
        loop {
            if chunk.is_empty() {
                return Err(closed());
            }
            if let Some(packet) = decode_packet(&chunk, self.limit).map_err(protocol)? {
                let decoded = decode(&packet.payload);
                let consumed = packet.consumed;
                self.sequence = packet.sequence.wrapping_add(1);
                chunk.advance(consumed);
                self.limit = self.limit.saturating_sub(consumed);
                self.unread = (!chunk.is_empty()).then_some(chunk);
                return decoded;
            }
            if self.link.recv_more(&mut chunk).await? == 0 {
                return Err(closed());
            }
        }
    }

    /// Whether the server has sent bytes that are not read yet.
    pub(crate) fn has_unread(&self) -> bool {
        self.unread.is_some()
    }

    /// Sends a payload as the next packet of the exchange.
    pub(crate) async fn write(&mut self, payload: &[u8]) -> Result<(), ConnectError> {
        self.queue(payload);
        self.link.send_bytes(&[]).await?;
        Ok(())
    }

    /// Like [`Self::write`], for a short payload that may leave with the thread's other writes. The
    /// next read reports a failure.
    pub(crate) fn queue(&mut self, payload: &[u8]) {
        let mut bytes = Vec::with_capacity(payload.len() + 4);
        let mut packets = PacketWriter::new(&mut bytes, self.sequence);
        packets.payload(payload);
        self.sequence = packets.sequence();
        self.link.send_bytes(&bytes);
    }

    /// Ends the exchange. Fails if the server has sent more than was read.
    pub(crate) fn end(self) -> Result<(), ConnectError> {
        if self.has_unread() {
            Err(ConnectError::Protocol(
                "the server said more than was asked".into(),
            ))
        } else {
            Ok(())
        }
    }
}
