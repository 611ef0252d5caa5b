//! A MySQL session in process lists and gauges.

use quorumsql_observe::stats::inventory::{
    PreparedHandles, PreparedRow, SessionRow, SessionSummary,
};
use quorumsql_observe::stats::recent::excerpt;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::held::{HOLDS, VARIABLE_HOLDS};
use quorumsql_servers::pins::mysql::InsertId;
use quorumsql_servers::pool::PooledConnection;

use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::{MysqlSession, Phase, Task};
use crate::session::parts::{Wait, describe_held};
use crate::worker::inspect::{Inspect, OpenTransaction, ServerIds};

impl Phase {
    /// The request that a server is answering.
    fn request(&self) -> Option<&Request> {
        match self {
            Self::Running(running) => Some(&running.request),
            Self::Queued(queued) => Some(&queued.request),
            Self::Idle | Self::Dialogue(_) => None,
        }
    }

    /// The connection of the running request, or on which the next dialogue finishes one.
    pub(crate) fn connection(&self) -> Option<&PooledConnection<Mysql>> {
        let Self::Dialogue(task) = self else {
            return self.server();
        };
        match &**task {
            Task::QuerySessionState(running, _)
            | Task::Announce(running, _)
            | Task::Upload(running, _)
            | Task::Prove(running) => Some(&running.server),
            Task::Check(server) | Task::GiveWay(server) | Task::GiveBack(server) => Some(server),
            _ => None,
        }
    }

    /// The connection of the running request.
    fn server(&self) -> Option<&PooledConnection<Mysql>> {
        if let Self::Running(running) = self {
            Some(&running.server)
        } else {
            None
        }
    }
}

impl Inspect for MysqlSession {
    fn summary(&self) -> SessionSummary {
        let hostgroup = if let Phase::Dialogue(task) = &self.phase
            && let Task::Acquire(request, _) | Task::Wait(request, Wait::Slot | Wait::Turn) =
                &**task
        {
            Some(request.route.hostgroup())
        } else {
            self.phase
                .server()
                .or(self.held.as_ref())
                .map(PooledConnection::hostgroup)
                .or(self
                    .phase
                    .request()
                    .map(|request| request.route.hostgroup()))
        };
        let affinity = &self.state.affinity;
        let statements = self.state.statements.iter().len() as u32;
        SessionSummary {
            hostgroup,
            running: (self
                .phase
                .request()
                .filter(|request| request.command.runs()))
            .map(|request| request.admission.class()),
            in_transaction: affinity.pins.in_transaction(),
            is_pinned: affinity.pins.without(HOLDS).has_state() || self.core.parking.is_used(),
            statements,
        }
    }

    fn has_work(&self) -> bool {
        let affinity = &self.state.affinity;
        if !self.is_idle() || affinity.pins.in_transaction() || affinity.pins.has(Pin::Uncommitted)
        {
            return true;
        }
        if affinity.pins.has(Pin::FoundRows) {
            return self.entry.was_just_active(self.core.ctx.ticker());
        }
        // The session asks for its state and its insert id within a tick. Losing the connection
        // before that would end the session, or lose the id.
        self.state.has_question()
            || self.state.may_give_way() && affinity.pins.intersects(VARIABLE_HOLDS)
            || affinity.insert_id != InsertId::Unchanged && !affinity.pins.is_hard()
    }

    fn transaction(&self) -> Option<OpenTransaction> {
        self.open_transaction()
    }

    fn server_ids(&self) -> ServerIds {
        let in_hand = self.connection_in_hand();
        let is_kept = |server: &&PooledConnection<Mysql>| {
            self.state.affinity.pins.is_hard() || server.is_reserved()
        };
        let reserved = || {
            let hostgroup = || self.core.default_hostgroup.get();
            self.core
                .account
                .pool
                .reserved_id(self.entry.holder(), hostgroup)
        };
        let id = |server: &PooledConnection<Mysql>| server.state.thread_id;
        ServerIds {
            kept: in_hand.filter(is_kept).map(id).or_else(reserved),
            in_hand: in_hand.map(id),
            parked: self
                .core
                .parking
                .iter()
                .map(|parked| id(&parked.server))
                .collect(),
            taken_over_at: (self.core.parking.iter().map(|parked| &parked.server))
                .chain(in_hand)
                .filter_map(|server| server.state.tenure.taken_over_by(self.entry.id()))
                .max(),
        }
    }

    fn describe(&self, row: &mut SessionRow) {
        row.command = match self.phase.request().map(|request| &request.command) {
            Some(ServerCommand::Prepare { .. }) => "Prepare",
            Some(ServerCommand::Execute { .. }) => "Execute",
            Some(_) => "Query",
            None => "Sleep",
        };
        if let Phase::Queued(queued) = &self.phase {
            let tickets = &self.state.affinity.tickets;
            (queued.place).with_connection(|server| describe_held(server, tickets, &[], row));
        }
        if self.entry.is_fast_forward() {
            row.command = crate::frontend::tunnel::FAST_FORWARD;
        }
        let (Some(server), affinity) = (
            self.phase.server().or(self.held.as_ref()),
            &self.state.affinity,
        ) else {
            return;
        };

        if row.command == "Sleep" {
            let last = self.entry.last_statement.borrow();
            row.last_statement = last.as_ref().map(|facts| excerpt(&facts.digest_text));
        }

        let flags = [
            (affinity.pins.has(Pin::TableLock), 0x10),
            (affinity.pins.has(Pin::NamedLock), 0x40),
            (
                affinity.has_untracked_state()
                    || affinity.pins.has(Pin::Rule)
                    || affinity.pins.has_hidden_state(),
                0x80,
            ),
            (affinity.pins.has(Pin::FoundRows), 0x200),
            (affinity.pins.has(Pin::Warnings), 0x1000),
        ];
        describe_held(server, &affinity.tickets, &flags, row);
    }

    fn add_prepared(&self, handles: &mut PreparedHandles) {
        for statement in self.state.statements.iter() {
            handles.add_client(
                self.core.account.key.hash(),
                statement.bound.text.hash,
                || PreparedRow {
                    user: self.identity.user.name.clone(),
                    schema: statement.bound.text.schema.to_string(),
                    digest: statement.scanned.digest,
                    text: excerpt(&statement.scanned.digest_text),
                    columns: statement.columns,
                    parameters: statement.parameters.into(),
                    ..PreparedRow::default()
                },
            );
        }
        handles.add_server(
            self.core.account.key.hash(),
            self.phase
                .server()
                .or(self.held.as_ref())
                .into_iter()
                .flat_map(|server| server.state.prepared.keys()),
        );
    }
}

impl MysqlSession {
    /// The connection that the session uses or holds, unless the next dialogue may give it to
    /// another client.
    fn connection_in_hand(&self) -> Option<&PooledConnection<Mysql>> {
        match &self.phase {
            Phase::Idle => self.held.as_ref(),
            Phase::Running(running) => Some(&running.server),
            Phase::Queued(_) => None,
            Phase::Dialogue(task) => match &**task {
                Task::Acquire(request, server) => server.as_ref().filter(|_| request.on_held),
                Task::ChangeUser(_) | Task::Replicate(_) => None,
                _ => (self.phase.connection()).or(self
                    .held
                    .as_ref()
                    .filter(|_| self.state.affinity.pins.is_hard())),
            },
        }
    }
}
