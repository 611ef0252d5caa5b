//! Reads one column of a possibly long result set for an internal query. The caller may stop
//! waiting and resume later.

use std::future::poll_fn;

use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::packet::{MAX_PART, decode_packet};
use quorumsql_wire::mysql::reader::Reader;
use quorumsql_wire::mysql::scanner::{ResponseKind, ResponseScanner};
use quorumsql_wire::mysql::{Capabilities, PacketWriter, WireError};

use super::Backend;
use super::call::BrokenBackend;

/// The column types of a result set, and the values of one column.
#[derive(Debug, Default)]
pub struct Selected {
    /// The type code of each column.
    pub types: Vec<u8>,
    /// The values of the chosen column, without NULLs.
    pub values: Vec<Vec<u8>>,
    /// The values exceeded the size limit, and the rest was dropped.
    pub is_cut: bool,
}

/// A partly read response to [`Backend::select`].
pub struct Selection {
    scanner: ResponseScanner,
    unread: Vec<u8>,
    /// The index of the column to keep.
    column: usize,
    /// How many more bytes of values may be kept.
    room: usize,
    /// The number of columns, once it is known.
    width: Option<u64>,
    /// The EOF between the column definitions and the rows is still to come.
    awaits_eof: bool,
    /// The rows have the binary format, and one string column.
    is_binary: bool,
    selected: Selected,
}

impl Backend {
    /// Sends a query. [`Self::selected`] then collects up to `room` bytes of values from `column`.
    pub fn select(&mut self, sql: &[u8], column: usize, room: usize) -> Selection {
        let mut bytes = Vec::new();
        PacketWriter::new(&mut bytes, 0).payload(&[&[byte::QUERY], sql].concat());
        self.send(&bytes);
        self.selection(column, room)
    }

    /// Like [`Self::select`], for an execution that has been sent. Its result must have one column,
    /// a string.
    pub fn select_executed(&self, room: usize) -> Selection {
        Selection {
            is_binary: true,
            ..self.selection(0, room)
        }
    }

    fn selection(&self, column: usize, room: usize) -> Selection {
        let capabilities = self.state.capabilities;
        Selection {
            scanner: ResponseScanner::new(ResponseKind::Results, capabilities, capabilities),
            unread: Vec::new(),
            column,
            room,
            width: None,
            is_binary: false,
            awaits_eof: !capabilities.contains(Capabilities::DEPRECATE_EOF),
            selected: Selected::default(),
        }
    }

    /// Reads the response to its end. The inner error is the payload of the server's ERR packet.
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
    /// Consumes received bytes. Returns the payload of the last packet once the response is
    /// complete.
    fn take(&mut self, bytes: &[u8]) -> Result<Option<Vec<u8>>, WireError> {
        self.unread.extend_from_slice(bytes);
        let mut at = 0;
        while let Some(packet) = decode_packet(&self.unread[at..], MAX_PART - 1)? {
            let payload = packet.payload.into_owned();
            let end = at + packet.consumed;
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
        let mut reader = Reader::new(payload);
        let selected = &mut self.selected;
        match self.width {
            None => self.width = Some(reader.lenenc("column count")?),
            Some(width) if (selected.types.len() as u64) < width => {
                // After the type come the flags, the decimals and two unused bytes.
                let column_type = payload.iter().nth_back(5);
                let column_type = column_type.ok_or(WireError::Malformed("column definition"))?;
                selected.types.push(*column_type);
            }
            Some(_) if self.awaits_eof => self.awaits_eof = false,
            Some(_) => {
                // A binary row begins with a zero and the bitmap of its NULLs.
                if self.is_binary && reader.u16("row header")? != 0 {
                    return Ok(());
                }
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
