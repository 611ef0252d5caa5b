//! Reads the binary log of a MySQL or MariaDB server, as a replica does. Events are not decoded.

use quorumsql_io::Link;
use quorumsql_wire::mysql::PacketWriter;
use quorumsql_wire::mysql::packet::{HEADER_LEN, MAX_PART};

use super::ProbeConnection;
use crate::backend::mysql::login::refuse;
use crate::pool::ConnectError;

const COM_BINLOG_DUMP: u8 = 0x12;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;
const THROUGH_GTID: u16 = 4;
/// The offset of a file's first event.
const FIRST_EVENT: u32 = 4;
/// The largest event that is read whole.
const MAX_EVENT_BYTES: usize = 8 << 20;
/// How much of a larger event is kept: enough to identify its type and table.
const HEAD_BYTES: usize = 4 << 10;

/// Where a dump begins.
#[derive(Clone, Copy, Debug)]
pub enum DumpStart<'a> {
    /// MariaDB: after the position in the session's `@slave_connect_state`.
    ConnectState,
    /// MySQL: with the transactions that are missing from this encoded GTID set.
    GtidSet(&'a [u8]),
}

/// A connection on which a server sends its binary log.
#[derive(Debug)]
pub struct Dump {
    link: Link,
    packet: PacketAssembler,
}

impl ProbeConnection {
    /// Requests the binary log. The server ends the dump of any other replica with the same
    /// `server_id`.
    ///
    /// # Errors
    /// The connection has ended. If the server refuses the request, [`Dump::read`] reports that.
    pub async fn dump(
        mut self,
        server_id: u32,
        start: DumpStart<'_>,
    ) -> Result<Dump, ConnectError> {
        let mut link = self.link.take().ok_or_else(closed)?;
        let mut bytes = Vec::new();
        PacketWriter::new(&mut bytes, 0).payload(&command(server_id, start));
        link.send_bytes(&bytes).await?;
        Ok(Dump {
            link,
            packet: PacketAssembler::default(),
        })
    }
}

impl Dump {
    /// Waits for at least one event, and returns all that have arrived. An event above 8 MiB is
    /// truncated.
    ///
    /// # Errors
    /// The server refused the dump, or the connection ended.
    pub async fn read(&mut self) -> Result<Vec<Vec<u8>>, ConnectError> {
        let mut events = Vec::new();
        while events.is_empty() {
            let chunk = self.link.recv().await?;
            if chunk.is_empty() {
                return Err(closed());
            }
            let mut bytes = &chunk[..];
            while let Some(mut payload) = self.packet.take(&mut bytes) {
                refuse(&payload)?;
                if payload.first() != Some(&0) {
                    return Err(closed());
                }
                payload.remove(0);
                events.push(payload);
            }
        }
        Ok(events)
    }
}

fn closed() -> ConnectError {
    ConnectError::Protocol("the server has ended the connection".into())
}

fn command(server_id: u32, start: DumpStart<'_>) -> Vec<u8> {
    let server_id = server_id.to_le_bytes();
    match start {
        DumpStart::ConnectState => {
            let offset = FIRST_EVENT.to_le_bytes();
            let flags = [0; 2];
            [&[COM_BINLOG_DUMP][..], &offset, &flags, &server_id].concat()
        }
        DumpStart::GtidSet(set) => {
            let name_length = [0; 4];
            let offset = u64::from(FIRST_EVENT).to_le_bytes();
            let length = u32::try_from(set.len()).unwrap_or(u32::MAX).to_le_bytes();
            let head = [&[COM_BINLOG_DUMP_GTID][..], &THROUGH_GTID.to_le_bytes()].concat();
            [&head[..], &server_id, &name_length, &offset, &length, set].concat()
        }
    }
}

/// Reassembles packets from received bytes. A packet can be a gigabyte long, so a large one is
/// truncated.
#[derive(Debug, Default)]
struct PacketAssembler {
    header: Vec<u8>,
    /// The bytes still missing from the part that `header` announces.
    missing: usize,
    /// The total length of the packet's parts so far.
    length: usize,
    payload: Vec<u8>,
}

impl PacketAssembler {
    /// Consumes `bytes` up to the end of a packet, and returns its payload.
    fn take(&mut self, bytes: &mut &[u8]) -> Option<Vec<u8>> {
        loop {
            if self.header.len() < HEADER_LEN {
                let wanted = HEADER_LEN - self.header.len();
                self.header.extend_from_slice(advance(bytes, wanted));
                self.missing = self.part_length()?;
                self.length = self.length.saturating_add(self.missing);
            }
            let mut piece = advance(bytes, self.missing);
            self.missing -= piece.len();
            if self.length > MAX_EVENT_BYTES {
                piece = advance(&mut piece, HEAD_BYTES.saturating_sub(self.payload.len()));
            }
            self.payload.extend_from_slice(piece);
            if self.missing > 0 {
                return None;
            }
            let is_last = self.part_length()? < MAX_PART;
            self.header.clear();
            if is_last {
                self.length = 0;
                return Some(std::mem::take(&mut self.payload));
            }
        }
    }

    fn part_length(&self) -> Option<usize> {
        let [low, middle, high, _sequence] = self.header[..] else {
            return None;
        };
        Some(u32::from_le_bytes([low, middle, high, 0]) as usize)
    }
}

fn advance<'a>(bytes: &mut &'a [u8], at_most: usize) -> &'a [u8] {
    let (head, rest) = bytes.split_at(at_most.min(bytes.len()));
    *bytes = rest;
    head
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_large_packet_only_the_beginning_is_kept() {
        let lengths = [5, MAX_EVENT_BYTES + 1, 0, MAX_PART, 70_000, MAX_PART + 9, 1];
        let mut stream = Vec::new();
        for length in lengths {
            PacketWriter::new(&mut stream, 0).payload(&vec![7; length]);
        }
        // The single-byte pieces split a header.
        let (head, rest) = stream.split_at(12);
        let mut assembler = PacketAssembler::default();
        let mut kept = Vec::new();
        for mut piece in head.chunks(1).chain(rest.chunks(16_381)) {
            while let Some(payload) = assembler.take(&mut piece) {
                assert!(payload.iter().all(|byte| *byte == 7));
                kept.push(payload.len());
            }
        }
        assert_eq!(kept, [5, HEAD_BYTES, 0, HEAD_BYTES, 70_000, HEAD_BYTES, 1]);
    }
}
