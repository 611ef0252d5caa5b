//! A session and the readers: what a reader refuses, and the session's own writes.

use quorumsql_config::{HostgroupId, Protocol, ReplicationPair};
use quorumsql_policy::pipeline::reader::ReaderFacts;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::sql::{ISOLATION, StatementClass};

use super::packet::Request;
use super::run::{PendingCommand, ServerCommand};
use super::{MysqlSession, Task};
use crate::frontend::drive::Next;

impl PendingCommand {
    /// It goes to `writer` after all.
    pub(super) fn move_to_writer(&mut self, writer: HostgroupId) {
        (self.hostgroup, self.read) = (writer, self.read.on_writer());
    }

    /// A reader has refused it, so it may write whatever its text says.
    pub(super) fn assume_write(&mut self) {
        (self.traits.class, self.cache) = (StatementClass::Other, None);
    }
}

/// Whether a command asks for a cursor, which keeps its connection until the last row is fetched.
fn opens_cursor(command: &ServerCommand, request: &Request) -> bool {
    /// The flags of COM_STMT_EXECUTE stand behind the command and the statement's id.
    const FLAGS: usize = 5;
    const CURSOR_TYPES: u8 = 0b111;
    let asks = |flags: &u8| flags & CURSOR_TYPES != 0;
    matches!(command, ServerCommand::Execute { .. })
        && request.payload().get(FLAGS).is_some_and(asks)
}

impl MysqlSession {
    pub(super) fn reader_facts(&self, command: &ServerCommand, request: &Request) -> ReaderFacts {
        let isolation = self.state.settings.variables.get(ISOLATION);
        ReaderFacts {
            is_serializable: isolation.is_some_and(|level| level == "SERIALIZABLE"),
            keeps_connection: opens_cursor(command, request),
            consistency: self.default_hostgroup.read_consistency(),
            wrote: self.last_write.time(),
            wrote_in: self.last_write.hostgroup(),
        }
    }

    /// A reader has refused the command: it goes to `writer`, as its digest does from now on.
    pub(super) fn on_refusal(&self, unit: &mut PendingCommand, writer: HostgroupId) {
        let refusals = &self.ctx.shared().refusals[Protocol::Mysql.index()];
        // A prepared statement is routed by the schema in which it was prepared.
        let origin = match unit.command.statement(&self.state) {
            Some(statement) => self
                .ctx
                .origin_in(&self.state.origin, &statement.text.schema),
            None => self.state.origin.clone(),
        };
        refusals.add_statement(&origin, unit.facts.digest);
        self.ctx.stats(Protocol::Mysql).refused_reads.add(1);
        unit.on_held = false;
        unit.move_to_writer(writer);
        unit.assume_write();
    }

    /// A reader's connection cannot be prepared for the command, which goes to the writer.
    #[cold]
    pub(super) fn prepare_on_writer(
        &mut self,
        server: PooledConnection<Mysql>,
        mut unit: PendingCommand,
    ) -> Next {
        self.ctx.stats(Protocol::Mysql).refused_reads.add(1);
        unit.move_to_writer(unit.read.writer.unwrap_or(unit.hostgroup));
        // It is given back from there.
        (self.held, unit.on_held) = (Some(server), false);
        self.begin(Task::Run(unit, None))
    }

    /// The command is answered, and may have written.
    pub(super) fn note_write(&mut self, unit: &PendingCommand) {
        let (affinity, sent) = (&mut self.state.affinity, unit.traits);
        if unit.command.runs() {
            affinity.has_written &= !sent.ends_transaction();
            affinity.has_written |= unit.facts.writes || sent.class == StatementClass::Call;
            affinity.has_written &= affinity.transaction;
        }
        // A routed read that calls a function must not keep the next one from its route.
        let (is_routed, reader) = (
            !unit.config.mysql.is_in_domain(unit.hostgroup),
            unit.hostgroup,
        );
        if let Some(writer) = unit.read.writer.filter(|_| is_routed)
            && self
                .ctx
                .readers
                .has_only_replicas(Protocol::Mysql, ReplicationPair { writer, reader })
        {
            return;
        }
        let side = (Protocol::Mysql, &*unit.config.mysql);
        let own = self.default_hostgroup.read_consistency();
        self.last_write
            .note(&self.ctx.shared().domains, side, unit.hostgroup, own);
    }
}
