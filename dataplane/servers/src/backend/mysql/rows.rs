//! A result set of our own that may be long. The wait for it can be left and taken up again.

use std::future::poll_fn;

use quorumsql_wire::mysql::packet::{MAX_PART, decode_packet};
use quorumsql_wire::mysql::reader::Reader;
use quorumsql_wire::mysql::scanner::{ResponseKind, ResponseScanner};
use quorumsql_wire::mysql::{Capabilities, PacketWriter, WireError, command::byte};

use super::Backend;
use super::call::BrokenBackend;

/// The types of a result's columns, and the values of one of them.
#[derive(Debug, Default)]
pub struct Selected {
    pub types: Vec<u8>,
    /// Without NULLs.
    pub values: Vec<Vec<u8>>,
    /// There were more values than may be kept.
    pub is_cut: bool,
}

/// An answer as far as it has come.
pub struct Selection {
    scanner: ResponseScanner,
    unread: Vec<u8>,
    /// The column that is kept.
    column: usize,
    /// Bytes of it that may still be kept.
    room: usize,
    /// How many columns there are, once that is known.
    width: Option<u64>,
    /// An EOF stands between the definitions and the rows, and has not come yet.
    awaits_eof: bool,
    selected: Selected,
}

impl Backend {
    /// Sends a statement, of whose result up to `room` bytes of one `column` are wanted.
    pub fn select(&mut self, sql: &[u8], column: usize, room: usize) -> Selection {
        let mut bytes = Vec::new();
        PacketWriter::new(&mut bytes, 0).payload(&[&[byte::QUERY], sql].concat());
        self.send(&bytes);
        let capabilities = self.state.capabilities;
        Selection {
            scanner: ResponseScanner::new(ResponseKind::Results, capabilities, capabilities),
            unread: Vec::new(),
            column,
            room,
            width: None,
            awaits_eof: !capabilities.contains(Capabilities::DEPRECATE_EOF),
            selected: Selected::default(),
        }
    }

    /// Reads the answer to its end. The inner error is the payload of the server's.
    pub async fn selected(
        &mut self,
        selection: &mut Selection,
    ) -> Result<Result<Selected, Vec<u8>>, BrokenBackend> {
        poll_fn(|cx| self.link.poll_sent(cx)).await?;
        loop {
            let chunk = self.link.recv().await?;
            if chunk.is_empty() {
                return Err(BrokenBackend::Closed);
            }
            if let Some(last) = selection.take(&chunk)? {
                let answer = selection.scanner.answer();
                self.state.due -= 1;
                self.state.on_answer(answer);
                return Ok(match answer.error {
                    Some(_) => Err(last),
                    None => Ok(std::mem::take(&mut selection.selected)),
                });
            }
        }
    }
}

impl Selection {
    /// Takes more bytes. At the answer's end it returns the payload of the last packet.
    fn take(&mut self, bytes: &[u8]) -> Result<Option<Vec<u8>>, WireError> {
        self.unread.extend_from_slice(bytes);
        let mut at = 0;
        while let Some(packet) = decode_packet(&self.unread[at..], MAX_PART - 1)? {
            let (payload, end) = (packet.payload.into_owned(), at + packet.consumed);
            self.scanner.scan(&mut self.unread[at..end])?;
            at = end;
            if !self.scanner.is_done() {
                self.on_packet(&payload)?;
            } else if at == self.unread.len() {
                return Ok(Some(payload));
            } else {
                return Err(WireError::Malformed("bytes after the end of an answer"));
            }
        }
        self.unread.drain(..at);
        Ok(None)
    }

    fn on_packet(&mut self, payload: &[u8]) -> Result<(), WireError> {
        let (mut reader, selected) = (Reader::new(payload), &mut self.selected);
        match self.width {
            None => self.width = Some(reader.lenenc("column count")?),
            Some(width) if (selected.types.len() as u64) < width => {
                // Behind the type come the flags, the decimals and two unused bytes.
                let column_type = payload.iter().nth_back(5);
                let column_type = column_type.ok_or(WireError::Malformed("column definition"))?;
                selected.types.push(*column_type);
            }
            Some(_) if self.awaits_eof => self.awaits_eof = false,
            Some(_) => {
                for _ in 0..self.column {
                    reader.nullable_bytes("value")?;
                }
                if let Some(value) = reader.nullable_bytes("value")? {
                    selected.is_cut |= value.len() > self.room;
                    if !selected.is_cut {
                        self.room -= value.len();
                        selected.values.push(value.to_vec());
                    }
                }
            }
        }
        Ok(())
    }
}
