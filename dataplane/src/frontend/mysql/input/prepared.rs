//! The commands for prepared statements. The client knows a statement by an id that the proxy
//! assigns, and each server connection by an id of its own.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::rewrite;
use quorumsql_policy::pipeline::scan::scan;
use quorumsql_servers::backend::mysql::prepared::StatementText;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::Command;
use quorumsql_wire::mysql::bulk::BulkBody;
use quorumsql_wire::mysql::column::kind;
use quorumsql_wire::mysql::params::ExecuteBody;
use quorumsql_wire::sql::StatementFacts;

use super::commands::{Dispatched, Dispatcher, max_packet};
use super::long;
use super::packet::CommandPacket;
use crate::frontend::drive::Next;
use crate::frontend::mysql::request::ServerCommand;
use crate::frontend::mysql::send::statements::{ClientStatement, LongData, LongValue};
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlCore, MysqlWorker};
use crate::worker::session::SessionEntry;

impl MysqlWorker {
    fn intern(&self, text: StatementText) -> Arc<StatementText> {
        (self.texts.borrow_mut()).intern_sized(text, StatementText::memory)
    }
}

impl Dispatcher<'_> {
    /// Handles COM_STMT_PREPARE, which runs in the hostgroup that the rules choose.
    #[cold]
    pub(super) fn prepare(&mut self, packet: &mut CommandPacket, config: &Snapshot) -> Dispatched {
        self.core.stats().prepares.add(1);
        let facts = scan_prepared(self.state, self.core, &self.client.entry, config, packet);
        let sql = &packet.payload()[1..];
        let bytes = sql.len() + facts.original_len();
        let limit = max_packet(&self.core.ctx, config);
        let Some(id) = self.state.statements.next_id(bytes, limit) else {
            return self.refuse(packet.sequence, NodeError::TooManyStatements);
        };
        let settings = &self.state.settings;
        let variables = settings.of_prepared(facts.effects);
        let text = self
            .worker
            .intern(StatementText::new(sql, &settings.schema, &variables));
        Dispatched::Statement(ServerCommand::Prepare { id, text }, Some(facts))
    }

    /// Handles COM_STMT_EXECUTE and COM_STMT_BULK_EXECUTE. Each execution is routed separately.
    pub(super) fn execute(
        &mut self,
        packet: &CommandPacket,
        id: u32,
        config: &Snapshot,
    ) -> Dispatched {
        self.core.stats().executes.add(1);
        let Some(statement) = self.state.statements.get_mut(id) else {
            return Dispatched::Done(self.reply().unknown_statement(id, packet.sequence));
        };
        let checked = check_execute(packet, statement, &self.state.long_data);
        let facts = Rc::clone(&statement.scanned);
        let text = &statement.bound.text;
        let variables = (self.state.settings).of_executed(facts.effects, &text.variables);
        if text.variables != *variables {
            // With different settings the text counts as a different statement. It keeps the schema
            // in which it was prepared, and its meaning.
            let text =
                (self.worker).intern(StatementText::new(&text.sql, &text.schema, &variables));
            let limit = max_packet(&self.core.ctx, config);
            if !self.state.statements.replace_text(id, text, limit) {
                self.state.long_data.forget(id);
                return self.refuse(packet.sequence, NodeError::TooManyStatements);
            }
        }
        let Some(types_follow) = checked else {
            self.state.long_data.forget(id);
            return self.refuse(packet.sequence, NodeError::WrongArguments);
        };
        Dispatched::Statement(ServerCommand::Execute { id, types_follow }, Some(facts))
    }

    /// Handles COM_STMT_SEND_LONG_DATA, which has no answer, not even for an unknown statement.
    pub(super) fn add_long_data(
        &mut self,
        statement: u32,
        parameter: u16,
        data: &[u8],
        config: &Snapshot,
    ) -> Dispatched {
        let limit = max_packet(&self.core.ctx, config);
        let id = self.state.statements.resolve(statement);
        let is_known = self.state.statements.get(id).is_some();
        if is_known && !self.state.long_data.add(id, parameter, data, limit) {
            return Dispatched::TooLarge;
        }
        Dispatched::Done(Next::Wait)
    }

    /// Handles COM_STMT_FETCH on the connection that has the open cursor.
    pub(super) fn fetch(&mut self, packet: &mut CommandPacket, id: u32) -> Dispatched {
        if self.state.statements.get(id).is_none() {
            return Dispatched::Done(self.reply().unknown_statement(id, packet.sequence));
        }
        let Some(cursor) = self.cursor(id) else {
            let text = format!("The statement ({id}) has no open cursor.");
            return self.refuse(packet.sequence, NodeError::NoOpenCursor.with(text));
        };
        packet.set_statement(cursor);
        Dispatched::without_text(ServerCommand::Fetch { id }, StatementFacts::new())
    }

    /// Handles COM_STMT_RESET. Long data is dropped locally; only an open cursor needs the server.
    pub(super) fn reset_statement(&mut self, packet: &mut CommandPacket, id: u32) -> Dispatched {
        if self.state.statements.get(id).is_none() {
            return Dispatched::Done(self.reply().unknown_statement(id, packet.sequence));
        }
        self.state.long_data.forget(id);
        let Some(cursor) = self.cursor(id) else {
            return Dispatched::Done(self.reply().ok(packet.sequence, ""));
        };
        packet.set_statement(cursor);
        Dispatched::without_text(ServerCommand::CloseCursor { id }, StatementFacts::new())
    }

    /// Handles COM_STMT_CLOSE. The statement stays on each server connection until a client
    /// prepares another there, unless it has an open cursor.
    pub(super) fn close_statement(&mut self, id: u32) -> Dispatched {
        self.core.stats().closes.add(1);
        self.state.statements.close(id);
        self.state.long_data.forget(id);
        self.state.affinity.note_cursor(id, false);
        let Some(mut held) = self.held.take() else {
            return Dispatched::Done(Next::Wait);
        };
        let closed = held.state.prepared.take_cursor(id);
        held.close_statements(closed);
        Dispatched::MayRelease(held)
    }

    /// The server's id of the client's statement `id`, if that has an open cursor.
    fn cursor(&self, id: u32) -> Option<u32> {
        self.held.get()?.state.prepared.cursor(id)
    }
}

/// Applies the rules' rewrite to a COM_STMT_PREPARE, and scans the resulting text.
fn scan_prepared(
    state: &SessionState,
    core: &MysqlCore,
    entry: &SessionEntry,
    config: &Snapshot,
    packet: &mut CommandPacket,
) -> Rc<KnownStatement> {
    let scan_text = |sql: &[u8]| {
        scan(&*core.ctx, Protocol::Mysql, &config.mysql, sql, |options| {
            state.texts().mode(sql, options)
        })
    };
    let written = &packet.payload()[1..];
    let long = packet
        .scan
        .as_ref()
        .and_then(|scan| scan.facts_of(written, long::scan_mode(state.texts(), config)));
    let facts = long.unwrap_or_else(|| scan_text(written).kept());
    let start = (entry.id(), state.flag);
    let Some(sql) = core.rewrite_prepared(&config.mysql, start, written, &facts) else {
        return facts;
    };
    let facts = rewrite::remember(&scan_text(&sql), written, facts);
    packet.set_text(&sql);
    facts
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
