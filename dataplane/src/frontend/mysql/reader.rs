//! A session and the readers: what a reader refuses, and the session's own writes.

use quorumsql_wire::sql::{ISOLATION, StatementClass};

use super::packet::CommandPacket;
use super::run::{Request, ServerCommand};
use super::{MysqlSession, Task};
use crate::backend::mysql::Mysql;
use crate::config::{HostgroupId, Protocol, ReplicationPair};
use crate::consistency;
use crate::frontend::drive::Next;
use crate::pipeline::reader::ReaderFacts;
use crate::pool::PooledConnection;

impl Request {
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
fn opens_cursor(command: &ServerCommand, packet: &CommandPacket) -> bool {
    /// The flags of COM_STMT_EXECUTE stand behind the command and the statement's id.
    const FLAGS: usize = 5;
    const CURSOR_TYPES: u8 = 0b111;
    let asks = |flags: &u8| flags & CURSOR_TYPES != 0;
    matches!(command, ServerCommand::Execute { .. })
        && packet.payload().get(FLAGS).is_some_and(asks)
}

impl MysqlSession {
    pub(super) fn reader_facts(
        &self,
        command: &ServerCommand,
        packet: &CommandPacket,
    ) -> ReaderFacts {
        let isolation = self.state.settings.variables.get(ISOLATION);
        ReaderFacts {
            is_serializable: isolation.is_some_and(|level| level == "SERIALIZABLE"),
            keeps_connection: opens_cursor(command, packet),
            consistency: self.default_hostgroup.read_consistency(),
            wrote: self.last_write.time(),
            wrote_in: self.last_write.hostgroup(),
        }
    }

    /// A reader has refused the command: it goes to `writer`, as its digest does from now on.
    pub(super) fn on_refusal(&self, request: &mut Request, writer: HostgroupId) {
        let refusals = &self.ctx.shared().refusals[Protocol::Mysql.index()];
        // A prepared statement is routed by the schema in which it was prepared.
        let origin = match request.command.statement(&self.state) {
            Some(statement) => self
                .ctx
                .origin_in(&self.state.origin, &statement.text.schema),
            None => self.state.origin.clone(),
        };
        refusals.add_statement(&origin, request.facts.digest);
        self.ctx.stats(Protocol::Mysql).refused_reads.add(1);
        request.on_held = false;
        request.move_to_writer(writer);
        request.assume_write();
    }

    /// A reader's connection cannot be prepared for the command, which goes to the writer.
    #[cold]
    pub(super) fn prepare_on_writer(
        &mut self,
        server: PooledConnection<Mysql>,
        mut request: Request,
    ) -> Next {
        self.ctx.stats(Protocol::Mysql).refused_reads.add(1);
        request.move_to_writer(request.read.writer.unwrap_or(request.hostgroup));
        // It is given back from there.
        (self.held, request.on_held) = (Some(server), false);
        self.begin(Task::Run(request, None))
    }

    /// The command is answered, and may have written.
    pub(super) fn note_write(&mut self, request: &Request) {
        let (affinity, sent) = (&mut self.state.affinity, request.traits);
        if request.command.runs() {
            affinity.has_written &= !sent.ends_transaction();
            affinity.has_written |= request.facts.writes || sent.class == StatementClass::Call;
            affinity.has_written &= affinity.transaction;
        }
        // A routed read that calls a function must not keep the next one from its route.
        let (is_routed, reader) = (
            !request.config.mysql.is_in_domain(request.hostgroup),
            request.hostgroup,
        );
        if let Some(writer) = request.read.writer.filter(|_| is_routed)
            && consistency::has_only_replicas(
                &self.ctx,
                Protocol::Mysql,
                ReplicationPair { writer, reader },
            )
        {
            return;
        }
        let side = (Protocol::Mysql, &*request.config.mysql);
        let own = self.default_hostgroup.read_consistency();
        self.last_write
            .note(&self.ctx, side, request.hostgroup, own);
    }
}
