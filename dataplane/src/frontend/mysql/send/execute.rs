//! Prepared statements: maps the client's statement ids to each server's, and prepares a statement
//! again on a connection that lacks it.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_errors::{NodeError, ServerErrorKind};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::rewrite;
use quorumsql_servers::backend::mysql::Backend;
use quorumsql_servers::backend::mysql::align::AlignError;
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::prepared::StatementText;
use quorumsql_servers::backend::mysql::settings::Settings;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::bulk::{self, BulkBody};
use quorumsql_wire::mysql::column::kind;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::packet::Header;
use quorumsql_wire::mysql::params::ExecuteBody;
use quorumsql_wire::mysql::scanner::ResponseKind;
use quorumsql_wire::mysql::{Command, ErrPacket, PacketWriter, WireError};
use quorumsql_wire::sql::StatementFacts;

use super::statements::{ClientStatement, LongData, LongValue};
use crate::frontend::drive::Next;
use crate::frontend::mysql::input::commands::max_packet;
use crate::frontend::mysql::input::packet::CommandPacket;
use crate::frontend::mysql::request::ServerCommand;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlCore, MysqlSession, MysqlWorker};
use crate::worker::session::SessionEntry;

/// A shorter piece of long data is copied, so that it shares a write with the packets around it.
const MIN_SHARED_PIECE: usize = 16 << 10;

impl MysqlWorker {
    fn intern(&self, text: StatementText) -> Arc<StatementText> {
        (self.texts.borrow_mut()).intern_sized(text, StatementText::memory)
    }
}

impl MysqlSession {
    /// Handles COM_STMT_PREPARE in the hostgroup that the rules choose. The client gets a statement
    /// id that the proxy assigns.
    #[cold]
    pub(crate) fn prepare(&mut self, mut packet: CommandPacket, config: Rc<Snapshot>) -> Next {
        self.core.stats().prepares.add(1);
        let facts = self
            .state
            .scan_prepared(&self.core, &self.entry, &config, &mut packet);
        let sql = &packet.payload()[1..];
        let Some(id) = self.state.statements.next_id(
            sql.len() + facts.original_len(),
            max_packet(&self.core.ctx, &config),
        ) else {
            return self
                .reply()
                .error(packet.sequence, NodeError::TooManyStatements);
        };
        let settings = &self.state.settings;
        let text = self.worker.intern(StatementText::new(
            sql,
            &settings.schema,
            &settings.of_prepared(facts.effects),
        ));
        self.on_statement(
            packet,
            ServerCommand::Prepare { id, text },
            Some(facts),
            config,
        )
    }

    /// Handles COM_STMT_EXECUTE and COM_STMT_BULK_EXECUTE. Each execution is routed separately.
    pub(crate) fn execute(&mut self, packet: CommandPacket, id: u32, config: Rc<Snapshot>) -> Next {
        self.core.stats().executes.add(1);
        let Some(statement) = self.state.statements.get_mut(id) else {
            return self.reply().unknown_statement(id, packet.sequence);
        };
        let checked = check_execute(&packet, statement, &self.state.long_data);
        let facts = Rc::clone(&statement.scanned);
        let text = &statement.bound.text;
        let variables = (self.state.settings).of_executed(facts.effects, &text.variables);
        if text.variables != *variables {
            // With different settings the text counts as a different statement. It keeps the schema
            // in which it was prepared, and its meaning.
            let text =
                (self.worker).intern(StatementText::new(&text.sql, &text.schema, &variables));
            let limit = max_packet(&self.core.ctx, &config);
            if !self.state.statements.replace_text(id, text, limit) {
                self.state.long_data.forget(id);
                return (self.reply()).error(packet.sequence, NodeError::TooManyStatements);
            }
        }
        let next = match checked {
            Some(types_follow) => self.on_statement(
                packet,
                ServerCommand::Execute { id, types_follow },
                Some(facts),
                config,
            ),
            None => self
                .reply()
                .error(packet.sequence, NodeError::WrongArguments),
        };
        if next == Next::Wait && self.is_idle() {
            self.state.long_data.forget(id);
        }
        next
    }

    /// Handles COM_STMT_FETCH on the connection that has the open cursor.
    pub(crate) fn fetch(&mut self, mut packet: CommandPacket, id: u32) -> Next {
        if self.state.statements.get(id).is_none() {
            return self.reply().unknown_statement(id, packet.sequence);
        }
        let Some(cursor) = self
            .held
            .as_ref()
            .and_then(|held| held.state.prepared.cursor(id))
        else {
            return self.reply().error(
                packet.sequence,
                NodeError::NoOpenCursor.with(format!("The statement ({id}) has no open cursor.")),
            );
        };
        packet.set_statement(cursor);
        self.run_without_rules(packet, ServerCommand::Fetch { id }, StatementFacts::new())
    }

    /// Handles COM_STMT_RESET. Long data is dropped locally; only an open cursor needs the server.
    pub(crate) fn reset_statement(&mut self, mut packet: CommandPacket, id: u32) -> Next {
        if self.state.statements.get(id).is_none() {
            return self.reply().unknown_statement(id, packet.sequence);
        }
        self.state.long_data.forget(id);
        let Some(cursor) = self
            .held
            .as_ref()
            .and_then(|held| held.state.prepared.cursor(id))
        else {
            return self.reply().ok(packet.sequence, "");
        };
        packet.set_statement(cursor);
        self.run_without_rules(
            packet,
            ServerCommand::CloseCursor { id },
            StatementFacts::new(),
        )
    }

    /// Handles COM_STMT_CLOSE. The statement stays on each server connection until a client
    /// prepares another there, unless it has an open cursor.
    pub(crate) fn close_statement(&mut self, id: u32) -> Next {
        self.core.stats().closes.add(1);
        self.state.statements.close(id);
        self.state.long_data.forget(id);
        self.state.affinity.note_cursor(id, false);
        let Some(mut held) = self.held.take() else {
            return Next::Wait;
        };
        let closed = held.state.prepared.take_cursor(id);
        held.close_statements(closed);
        self.keep_or_release(held)
    }
}

/// Sends an execution with the server's statement id, preceded by its long data. Adds the parameter
/// types if the client omitted them. Returns the sequence id with which the server's response
/// starts.
pub(crate) fn send_execute(
    server: &mut Backend,
    server_id: u32,
    packet: &mut CommandPacket,
    statement: &ClientStatement,
    long_data: &LongData,
    types_follow: bool,
) -> u8 {
    if types_follow
        && long_data.of(statement.bound.id).next().is_none()
        && packet.set_statement(server_id)
    {
        packet.send_to(server);
        return packet.sequence;
    }
    send_execute_copy(
        server,
        server_id,
        packet.payload(),
        statement,
        long_data,
        types_follow,
    )
}

/// Like [`send_execute`], with new packets that are made from the client's `payload`.
pub(crate) fn send_execute_copy(
    server: &mut Backend,
    server_id: u32,
    payload: &[u8],
    statement: &ClientStatement,
    long_data: &LongData,
    types_follow: bool,
) -> u8 {
    let mut bytes = Vec::with_capacity(payload.len() + statement.types.len() + 16);
    for (parameter, data) in long_data.of(statement.bound.id) {
        for piece in data.pieces() {
            let header = Header {
                length: 1 + size_of_val(&server_id) + size_of_val(&parameter) + piece.len(),
                sequence: 0,
            };
            bytes.extend_from_slice(&header.bytes());
            bytes.push(byte::STMT_SEND_LONG_DATA);
            bytes.extend_from_slice(&server_id.to_le_bytes());
            bytes.extend_from_slice(&parameter.to_le_bytes());
            if piece.len() < MIN_SHARED_PIECE {
                bytes.extend_from_slice(piece);
            } else {
                server.link.send_bytes(&bytes);
                server.link.send_shared(Arc::clone(piece));
                bytes.clear();
            }
        }
    }
    if !bytes.is_empty() {
        // COM_STMT_SEND_LONG_DATA has no response.
        server.link.send_bytes(&std::mem::take(&mut bytes));
    }
    let mut packets = PacketWriter::new(&mut bytes, 0);
    packets.packet(|out| put_execute(payload, server_id, statement, types_follow, out));
    let answer_sequence = packets.sequence();
    server.send(&bytes);
    answer_sequence
}

/// Prepares a statement on a connection that lacks it, with the schema, `sql_mode` and character
/// sets of the client's prepare. Returns the server's id of the statement.
pub(crate) async fn prepare_again(
    server: &mut Backend,
    settings: &Settings,
    text: &Arc<StatementText>,
) -> Result<u32, AlignError> {
    let of_prepare = settings.for_prepare(text, server.state.default_sql_mode());
    server.align(&of_prepare, false).await?;
    let prepared = prepare_here(server, text).await?;
    let closed = server.state.prepared.add(Arc::clone(text), prepared);
    server.close_statements(closed);
    server.align(settings, false).await?;
    Ok(prepared)
}

/// Prepares `text` and returns the server's statement id. If the server has reached
/// `max_prepared_stmt_count`, closes this connection's statements and tries once more.
async fn prepare_here(server: &mut Backend, text: &StatementText) -> Result<u32, AlignError> {
    let payload = [&[byte::STMT_PREPARE], &*text.sql].concat();
    let mut answered = server.call(ResponseKind::Prepare, &payload).await?;
    if let Err(error) = &answered
        && ErrPacket::decode(error)
            .is_ok_and(|error| error.kind() == ServerErrorKind::TooManyStatements)
    {
        let spare = server.state.prepared.take_all();
        server.close_statements(spare);
        answered = server.call(ResponseKind::Prepare, &payload).await?;
    }
    let prepared = answered.map_err(AlignError::Refused)?.prepared;
    Ok(prepared
        .ok_or(BrokenBackend::Wire(WireError::Malformed(
            "no answer to COM_STMT_PREPARE",
        )))?
        .statement)
}

/// Validates an execution before anything is sent, and remembers its parameter types. Returns
/// whether the packet can be forwarded without adding types, or `None` if it is malformed.
fn check_execute(
    packet: &CommandPacket,
    statement: &mut ClientStatement,
    long_data: &LongData,
) -> Option<bool> {
    let Ok(Command::Execute { body, .. }) = Command::decode(packet.payload()) else {
        return check_bulk(packet, statement, long_data);
    };
    let body = ExecuteBody::decode(body, statement.parameters).ok()?;
    if let Some(types) = body.types {
        statement.types.clear();
        statement.types.extend_from_slice(types);
    }
    if statement.types.len() != 2 * usize::from(statement.parameters) {
        // The types may be missing if all parameters are NULL, as Connector/J sends them.
        if !(0..usize::from(statement.parameters)).all(|index| body.is_null(index)) {
            return None;
        }
        statement.types = [kind::NULL, 0].repeat(usize::from(statement.parameters));
    }
    let id = statement.bound.id;
    body.check_values(
        &statement.types,
        // A value that is a number up to the end of its first piece counts as one.
        |index| long_data.get(id, index).map(LongValue::start),
        &mut statement.bound.kinds,
    )
    .ok()?;
    Some(statement.parameters == 0 || body.types.is_some())
}

/// Like [`check_execute`], for a bulk execution, which allows no long data.
#[cold]
fn check_bulk(
    packet: &CommandPacket,
    statement: &mut ClientStatement,
    long_data: &LongData,
) -> Option<bool> {
    let Ok(Command::BulkExecute { body, .. }) = Command::decode(packet.payload()) else {
        return None;
    };
    let body = BulkBody::decode(body, statement.parameters).ok()?;
    if let Some(types) = body.types {
        types.clone_into(&mut statement.types);
    }
    body.check_rows(&statement.types).ok()?;
    let has_types = statement.types.len() == 2 * usize::from(statement.parameters);
    (has_types && long_data.of(statement.bound.id).next().is_none()).then_some(body.types.is_some())
}

/// Appends the payload of an execution to `out`, with the server's statement id and with parameter
/// types. `payload` must have passed [`check_execute`].
pub(crate) fn put_execute(
    payload: &[u8],
    server_id: u32,
    statement: &ClientStatement,
    types_follow: bool,
    out: &mut Vec<u8>,
) {
    out.push(payload[0]);
    out.extend_from_slice(&server_id.to_le_bytes());
    let rest = &payload[5..];
    if types_follow {
        out.extend_from_slice(rest);
        return;
    }
    if payload[0] == byte::STMT_BULK_EXECUTE {
        return bulk::put_with_types(rest, &statement.types, out);
    }
    // Flags and iteration count (5 bytes), NULL bitmap; then the types flag, which was 0.
    let split = 5 + usize::from(statement.parameters).div_ceil(8);
    let (head, tail) = rest.split_at(split.min(rest.len()));
    out.extend_from_slice(head);
    out.push(1);
    out.extend_from_slice(&statement.types);
    out.extend_from_slice(tail.get(1..).unwrap_or_default());
}

impl SessionState {
    /// Applies the rules' rewrite to a COM_STMT_PREPARE, and scans the resulting text.
    fn scan_prepared(
        &self,
        core: &MysqlCore,
        entry: &SessionEntry,
        config: &Snapshot,
        packet: &mut CommandPacket,
    ) -> Rc<KnownStatement> {
        let written = &packet.payload()[1..];
        let long = packet
            .scan
            .as_ref()
            .and_then(|scan| scan.facts_of(written, self.scan_mode(config)));
        let facts = long.unwrap_or_else(|| self.scan(core, config, written).kept());
        let start = (entry.id(), self.flag);
        let Some(sql) = core.rewrite_prepared(&config.mysql, start, written, &facts) else {
            return facts;
        };
        let facts = rewrite::remember(&self.scan(core, config, &sql), written, facts);
        packet.set_text(&sql);
        facts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_put_in_where_the_client_left_them_out() {
        let mut statement =
            ClientStatement::new(1, StatementText::of(b"SELECT ?, ?"), Rc::default(), 2);
        statement.types = vec![3, 0, 253, 0];
        let payload = [0x17, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0b10, 0, 7, 0, 0, 0];
        let mut out = Vec::new();
        put_execute(&payload, 9, &statement, false, &mut out);
        assert_eq!(
            out,
            [
                0x17, 9, 0, 0, 0, 0, 1, 0, 0, 0, 0b10, 1, 3, 0, 253, 0, 7, 0, 0, 0
            ]
        );
    }
}
