//! A server's answer to the client: bounded memory, one write per read, rows unseen.

use quorumsql_config::Protocol;
use quorumsql_io::Chunk;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::mysql::{ErrPacket, PacketWriter, ResponseScanner, error_code};

use super::kill::KillTarget;
use super::lost::{LossCause, TIMED_OUT};
use super::run::{PendingCommand, ServerCommand};
use super::{MysqlSession, Phase};
use crate::frontend::commit::{CANCEL_LIMIT, CommitWatch, UNACKNOWLEDGED};
use crate::frontend::drive::Next;

/// KILL QUERYs that are sent for one statement: the first may fail, and each needs a connection of its own.
pub(super) const KILLS: usize = 3;

/// A command that a server is answering.
pub(super) struct RunningCommand {
    pub(super) server: PooledConnection<Mysql>,
    pub(super) unit: PendingCommand,
    pub(super) scanner: ResponseScanner,
    /// Bytes of the server that are not scanned yet, or must be read together with those behind them.
    pub(super) kept: Option<Chunk>,
    /// It may commit, and is being stopped.
    pub(super) commit: Option<CommitWatch>,
    /// It is being stopped because its time is over.
    pub(super) is_overdue: bool,
}

impl MysqlSession {
    /// More of the answer. The usual one is one receive and one send.
    pub(super) fn on_server(&mut self) -> Next {
        let Phase::Running(running) = &mut self.phase else {
            return Next::Wait;
        };
        let Some(mut chunk) = running.kept.take() else {
            return Next::Wait;
        };
        let is_start = running.scanner.last_sequence().is_none();
        let scanned = match running.scanner.scan(&mut chunk) {
            Ok(scanned) => scanned,
            Err(error) => return self.on_loss(LossCause::Protocol(error)),
        };
        if let Some(error) = &running.scanner.answer().error {
            self.ctx.note_error(
                running.server.row(),
                &self.state.origin,
                &error.code,
                &error.message,
            );
            let (class, hostgroup) = (running.unit.workload, running.unit.hostgroup);
            if running.unit.started.is_some() {
                let cells = self
                    .ctx
                    .workload
                    .class_cells(Protocol::Mysql, class, hostgroup);
                cells.errors.add(1);
            }
        }
        if (running.scanner.answer().error.is_some() || self.state.affinity.writes)
            && let Some(remedy) = running.remedy(&self.state, is_start)
        {
            return self.apply_remedy(remedy);
        }
        let rest = (scanned.forward < scanned.end).then(|| {
            self.ctx
                .chunks()
                .copy_of(&chunk[scanned.forward..scanned.end])
        });
        chunk.truncate(scanned.forward);
        if running.is_overdue {
            running.report_timeout(&mut chunk);
        }
        if let Some(mirrored) = &mut running.unit.mirrored {
            mirrored.on_bytes(&chunk);
        }
        if let Some(read) = &mut running.unit.cache {
            read.record(self.ctx.stats(Protocol::Mysql), &chunk);
        }
        let is_done = running.scanner.is_done();
        let spare = if is_done {
            running.spare_statements()
        } else {
            Vec::new()
        };
        // The slot is free before the client can send its next statement by another session.
        if running.unit.ticket.is_some() && is_done {
            let for_transaction = (running.unit.ticket.take()).filter(|it| it.outlasts_statement());
            self.transaction_slot = self.transaction_slot.take().or(for_transaction);
        }
        if spare.is_empty() && !chunk.is_empty() {
            self.ctx
                .stats(Protocol::Mysql)
                .bytes_sent
                .add(chunk.len() as u64);
            self.link.send(chunk);
        }
        if !is_done {
            running.kept = rest;
            if running.scanner.asks_for_file() {
                return self.on_file_request();
            }
            return Next::Wait;
        }
        let Phase::Running(mut running) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return Next::Wait;
        };
        running.server.end_write(false);
        match rest {
            None => running.server.state.due -= 1,
            // It says why it closes. The answer holds, the connection does not: it never becomes clean, and is found dead if it was to be kept.
            Some(rest) => running.server.link().unread(rest),
        }
        if spare.is_empty() {
            return self.on_answer(running);
        }
        let RunningCommand {
            mut server,
            mut unit,
            ..
        } = *running;
        server.close_statements(spare);
        unit.repeats += 1;
        self.send_to_server(server, unit)
    }

    /// KILL QUERY: the server is asked to end the statement, and its 1317 is relayed. Without a statement it means nothing.
    #[cold]
    pub(super) fn cancel_statement(&mut self) -> Next {
        let Phase::Running(running) = &mut self.phase else {
            return Next::Wait;
        };
        if let Some(read) = &mut running.unit.cache {
            read.abandon();
        }
        if running.unit.may_commit(&self.state)
            && running.commit.get_or_insert_default().is_waiting()
        {
            return self.on_loss(LossCause::Server(UNACKNOWLEDGED.into()));
        }
        let Phase::Running(running) = &self.phase else {
            return Next::Wait;
        };
        if running.server.state.kills.len() < KILLS {
            let kill = self.kill_on_server(
                &running.server,
                KillTarget::Statement,
                running.commit.as_ref(),
            );
            if let Phase::Running(running) = &mut self.phase {
                running.server.state.kills.push(kill);
            }
        }
        Next::Wait
    }

    /// The statement's time is over. One that may commit is called interrupted only when its server says so.
    #[cold]
    pub(super) fn on_overdue(&mut self) -> Next {
        let Phase::Running(running) = &mut self.phase else {
            return Next::Wait;
        };
        if !running.unit.may_commit(&self.state) {
            return self.on_loss(LossCause::TimedOut);
        }
        if std::mem::replace(&mut running.is_overdue, true) {
            return self.on_loss(LossCause::Server(
                "the statement's time is over, and KILL QUERY has not ended it".into(),
            ));
        }
        self.session.timer.arm(CANCEL_LIMIT);
        self.cancel_statement()
    }
}

impl RunningCommand {
    /// Replaces the server's 1317 at the end of `chunk` by the error of a timeout. In a text of
    /// several statements, it follows results that the client has to get.
    #[cold]
    fn report_timeout(&self, chunk: &mut Chunk) {
        let (Some(error), Some(sequence)) =
            (&self.scanner.answer().error, self.scanner.last_sequence())
        else {
            return;
        };
        let [interrupted, timed_out] =
            [error, &ErrPacket::new(error_code::QUERY_TIMEOUT, TIMED_OUT)].map(|error| {
                let mut bytes = Vec::new();
                PacketWriter::new(&mut bytes, sequence).packet(|out| error.encode(out));
                bytes
            });
        if error.code == error_code::INTERRUPTED.code && chunk.ends_with(&interrupted) {
            chunk.truncate(chunk.len() - interrupted.len());
            chunk.extend_from_slice(&timed_out);
        }
    }

    /// The server refuses to prepare one statement more: those of this connection that nobody needs, to be closed for it.
    fn spare_statements(&mut self) -> Vec<u32> {
        let error = self.scanner.answer().error.as_ref();
        let is_full = matches!(self.unit.command, ServerCommand::Prepare { .. })
            && error.is_some_and(|error| error.code == error_code::MAX_PREPARED.code);
        if is_full && self.unit.repeats == 0 {
            self.server.state.prepared.take_all()
        } else {
            Vec::new()
        }
    }
}
