//! Writes the proxy's own answers to a client. Writes never wait; the event loop takes no further
//! command while unsent answers pile up.

use quorumsql_errors::{ErrorMessage, NodeError, Sender};
use quorumsql_io::Link;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_wire::mysql::column::{
    Column, End, flag, write_binary_row, write_columns, write_text_row,
};
use quorumsql_wire::mysql::command::refusal;
use quorumsql_wire::mysql::params::Value;
use quorumsql_wire::mysql::{ErrPacket, OkPacket, PacketWriter, Status};

use super::MysqlCore;
use super::client::ClientSide;
use super::input::packet::CommandPacket;
use super::login::users::locked;
use super::observe::log::log_error;
use super::obstacle::ClientError;
use super::state::SessionState;
use crate::frontend::drive::Next;

/// The sequence id of the answer to a command that the client has yet to send.
pub(crate) const NEXT_ANSWER: u8 = 1;

/// How rows are written: for COM_QUERY, or for COM_STMT_EXECUTE.
#[derive(Clone, Copy)]
pub(crate) enum RowFormat {
    Text,
    Binary,
}

/// Sends the packets that `fill` writes, the first with `sequence`, and returns their size in
/// bytes. A broken connection shows at the next receive.
pub(crate) fn send_packets(
    link: &mut Link,
    sequence: u8,
    fill: impl FnOnce(&mut PacketWriter<'_>),
) -> usize {
    let mut bytes = Vec::new();
    fill(&mut PacketWriter::new(&mut bytes, sequence));
    link.send_bytes(&bytes);
    bytes.len()
}

/// The column of a function that returns an integer.
pub(crate) fn number_column(name: &str) -> Column {
    Column {
        flags: flag::NOT_NULL | flag::BINARY,
        ..Column::integer(name)
    }
}

/// The status flags for the proxy's own answers.
fn status_of(state: &SessionState) -> Status {
    let mut status = Status(state.quoting.modes().0 & Status::QUOTING_MODES.0);
    if state.settings.autocommit {
        status = status.with(Status::AUTOCOMMIT);
    }
    // A driver that sees no open transaction may skip the COMMIT or ROLLBACK that ends a lost one.
    if state.is_in_transaction() || state.transaction.is_lost() {
        status = status.with(Status::IN_TRANS);
    }
    status
}

/// Writes the answers that a session gives itself, and updates the session's counts and logs.
pub(crate) struct Reply<'a> {
    client: &'a mut ClientSide,
    core: &'a MysqlCore,
    state: &'a mut SessionState,
}

impl<'a> Reply<'a> {
    pub(crate) fn new(
        client: &'a mut ClientSide,
        core: &'a MysqlCore,
        state: &'a mut SessionState,
    ) -> Self {
        Self {
            client,
            core,
            state,
        }
    }

    fn send(&mut self, sequence: u8, fill: impl FnOnce(&mut PacketWriter<'_>)) -> Next {
        let sent = send_packets(&mut self.client.link, sequence, fill);
        self.core.stats().bytes_sent.add(sent as u64);
        Next::Wait
    }

    /// Sends OK with an optional text. `sequence` is the sequence id after the request's last
    /// packet.
    #[cold]
    pub(crate) fn ok(&mut self, sequence: u8, info: &str) -> Next {
        self.state.counts.note_ok();
        let ok = OkPacket {
            status: status_of(self.state),
            info: info.as_bytes(),
            ..OkPacket::default()
        };
        self.send(sequence, |packets| packets.packet(|out| ok.encode(0, out)))
    }

    /// Sends EOF, or OK with 0xFE to a client with DEPRECATE_EOF.
    pub(crate) fn eof(&mut self, sequence: u8) -> Next {
        self.state.counts.note_no_count();
        let capabilities = self.client.capabilities;
        let status = status_of(self.state);
        self.send(sequence, |packets| {
            End {
                status,
                warnings: 0,
            }
            .write(capabilities, packets)
        })
    }

    /// Sends, counts and logs an error.
    #[cold]
    pub(crate) fn error(&mut self, sequence: u8, error: impl Into<ErrorMessage>) -> Next {
        self.state.counts.note_no_count();
        self.core.stats().own_errors.add(1);
        let message = error.into();
        let sender = Sender::Node(message.error);
        let err = ErrPacket::new(message);
        self.core
            .log(&self.client.entry)
            .note_client_error(sender, &err.code, &err.message);
        log_error(&self.client.entry.log, || Some(err.clone()));
        self.send(sequence, |packets| packets.packet(|out| err.encode(out)))
    }

    #[cold]
    pub(crate) fn refusal(&mut self, sequence: u8, error: ClientError) -> Next {
        match error {
            ClientError::Node(error) => self.error(sequence, error),
            ClientError::Server(payload) => self.payload(sequence, &payload),
            ClientError::ServerLogin(payload) => {
                self.payload_of(Sender::ServerLogin, sequence, &payload)
            }
        }
    }

    /// Sends a payload unchanged, such as a server's error.
    pub(crate) fn payload(&mut self, sequence: u8, payload: &[u8]) -> Next {
        self.payload_of(Sender::Server, sequence, payload)
    }

    /// Sends a payload unchanged. If it is an error, it counts as one of `sender`.
    fn payload_of(&mut self, sender: Sender, sequence: u8, payload: &[u8]) -> Next {
        if let Ok(err) = ErrPacket::decode(payload) {
            self.state.counts.note_no_count();
            self.core
                .log(&self.client.entry)
                .note_client_error(sender, &err.code, &err.message);
            log_error(&self.client.entry.log, || Some(err));
        }
        self.send(sequence, |packets| packets.payload(payload))
    }

    /// Sends OK for a statement that is not the last of its text.
    pub(crate) fn ok_before_more(&mut self, sequence: u8) {
        self.state.counts.note_ok();
        let ok = OkPacket {
            status: status_of(self.state).with(Status::MORE_RESULTS),
            ..OkPacket::default()
        };
        let _ = self.send(sequence, |packets| packets.packet(|out| ok.encode(0, out)));
    }

    /// Sends a result set.
    pub(crate) fn rows<const N: usize>(
        &mut self,
        sequence: u8,
        format: RowFormat,
        columns: &[Column; N],
        rows: &[[Option<String>; N]],
    ) -> Next {
        let capabilities = self.client.capabilities;
        let status = status_of(self.state);
        self.state.counts.note_no_count();
        let counts = RowCounts {
            affected: 0,
            sent: rows.len() as u64,
        };
        self.client.entry.log.with(|trace| trace.stop(counts));
        self.send(sequence, |packets| {
            write_columns(columns, capabilities, status, packets);
            for row in rows {
                let texts = row
                    .each_ref()
                    .map(|text| text.as_deref().map(str::as_bytes));
                match format {
                    RowFormat::Text => write_text_row(texts, packets),
                    RowFormat::Binary => write_binary_row(
                        columns,
                        &texts.map(|text| text.map_or(Value::Null, Value::Bytes)),
                        packets,
                    ),
                }
            }
            End {
                status,
                warnings: 0,
            }
            .write(capabilities, packets);
        })
    }

    /// Sends a server's result set from its `payloads`, which lack the packet that ends it.
    #[cold]
    pub(crate) fn saved_rows(&mut self, sequence: u8, payloads: &[Vec<u8>]) -> Next {
        self.state.counts.note_no_count();
        let capabilities = self.client.capabilities;
        let end = End {
            status: status_of(self.state),
            warnings: 0,
        };
        self.send(sequence, |packets| {
            payloads.iter().for_each(|payload| packets.payload(payload));
            end.write(capabilities, packets);
        })
    }

    /// Sends the only row of a SELECT.
    pub(crate) fn row<const N: usize>(
        &mut self,
        sequence: u8,
        format: RowFormat,
        columns: &[Column; N],
        row: [Option<String>; N],
    ) -> Next {
        self.state
            .counts
            .note_local_select(&mut self.state.affinity.count);
        self.rows(sequence, format, columns, &[row])
    }

    #[cold]
    pub(crate) fn refuse_schema(&mut self, sequence: u8, schema: &str) -> Next {
        let text = locked(&self.core.origin.user, schema);
        self.error(sequence, NodeError::SchemaLocked.with(text))
    }

    pub(crate) fn unknown_statement(&mut self, id: u32, sequence: u8) -> Next {
        let text =
            format!("Unknown prepared statement handler ({id}) given to mysql_stmt_precheck");
        self.error(sequence, NodeError::UnknownStatement.with(text))
    }

    #[cold]
    pub(crate) fn refuse_command(&mut self, packet: &CommandPacket) -> Next {
        self.core.stats().unexpected_packets.add(1);
        let text = refusal(packet.payload()[0]);
        self.error(packet.sequence, NodeError::UnknownCommand.with(text))
    }

    /// Ends a session whose text has left the locked schema in a way that the scan could not see.
    /// Either schema would be wrong for the next statement.
    #[cold]
    pub(crate) fn end_outside_schema(&mut self, schema: &str) -> Next {
        let text = locked(&self.core.origin.user, schema);
        tracing::warn!(client = %self.client.link.peer_addr(), "session ends: {text}");
        let _told = self.refuse_schema(NEXT_ANSWER, schema);
        Next::End
    }
}
