//! A MySQL session in process lists and gauges.

use quorumsql_observe::stats::inventory::{
    ConnectionEnds, PreparedHandles, PreparedRow, SessionRow, SessionSummary, shown,
};
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pool::PooledConnection;

use super::run::ServerCommand;
use super::{MysqlSession, Phase, Task};
use crate::worker::inspect::{Inspect, ServerIds};

impl MysqlSession {
    fn connection(&self) -> Option<&PooledConnection<Mysql>> {
        if let Phase::Running(running) = &self.phase {
            Some(&running.server)
        } else {
            self.held.as_ref()
        }
    }
}

impl Inspect for MysqlSession {
    fn summary(&self) -> SessionSummary {
        let hostgroup = if let Phase::Dialogue(task) = &self.phase
            && let Task::Run(unit, _) | Task::AwaitTurn(unit) = &**task
        {
            Some(unit.hostgroup)
        } else {
            self.connection().map(PooledConnection::hostgroup)
        };
        let (affinity, statements) = (
            &self.state.affinity,
            self.state.statements.iter().len() as u32,
        );
        SessionSummary {
            hostgroup,
            running: match &self.phase {
                Phase::Running(running) if running.unit.command.runs() => {
                    Some(running.unit.workload)
                }
                _ => None,
            },
            in_transaction: affinity.transaction,
            is_pinned: affinity.beyond_transaction(),
            statements,
        }
    }

    fn server_ids(&self) -> ServerIds {
        self.ids_on_servers()
    }

    fn describe(&self, row: &mut SessionRow) {
        row.command = match &self.phase {
            Phase::Running(running) => match running.unit.command {
                ServerCommand::Prepare { .. } => "Prepare",
                ServerCommand::Execute { .. } => "Execute",
                _ => "Query",
            },
            _ => "Sleep",
        };
        if self.is_fast_forward() {
            row.command = crate::frontend::tunnel::FAST_FORWARD;
        }
        let (Some(server), ties) = (self.connection(), &self.state.affinity) else {
            return;
        };
        row.server = Some(ConnectionEnds {
            address: server.address().clone(),
            local: *server.link.local_addr(),
            id: Some(server.state.thread_id),
        });
        row.held = server.held_for();
        row.pins = ties.tickets.causes().collect();
        let flags = [
            (ties.tables, 0x10),
            (ties.locks, 0x40),
            (ties.state || ties.by_rule || ties.hidden.is_some(), 0x80),
            (ties.found_rows, 0x200),
            (ties.warnings, 0x1000),
        ];
        row.status_flags = Some(
            flags
                .iter()
                .filter(|(is_set, _)| *is_set)
                .map(|(_, bit)| bit)
                .sum(),
        );
    }

    fn add_prepared(&self, handles: &mut PreparedHandles) {
        for statement in self.state.statements.iter() {
            handles.add_client(self.key.hash(), statement.bound.text.hash, || PreparedRow {
                user: self.identity.user.name.clone(),
                schema: statement.bound.text.schema.to_string(),
                digest: statement.scan.digest,
                text: shown(&statement.scan.digest_text),
                columns: statement.columns,
                parameters: statement.parameters.into(),
                ..PreparedRow::default()
            });
        }
        handles.add_server(
            self.key.hash(),
            self.connection()
                .into_iter()
                .flat_map(|server| server.state.prepared.keys()),
        );
    }
}
