//! A MySQL session in process lists and gauges.

use quorumsql_observe::stats::inventory::{
    PreparedHandles, PreparedRow, SessionRow, SessionSummary,
};
use quorumsql_observe::stats::recent::excerpt;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::held::{HOLDS, VARIABLE_HOLDS};
use quorumsql_servers::pins::mysql::InsertId;
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::PooledConnection;

use crate::frontend::mysql::acquire::connection::HeldServer;
use crate::frontend::mysql::acquire::giving_way::may_give_way;
use crate::frontend::mysql::answer::{check, process_ids};
use crate::frontend::mysql::phase::{Phase, Task};
use crate::frontend::mysql::plan::drain;
use crate::frontend::mysql::request::ServerCommand;
use crate::frontend::mysql::session::MysqlSession;
use crate::session::parts::{Wait, describe_held};
use crate::worker::inspect::{Inspect, OpenTransaction, ServerIds};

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
                .or(self.held.get())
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
            return self.client.entry.was_just_active(self.core.ctx.ticker());
        }
        // The session asks for its state and its insert id within a tick. Losing the connection
        // before that would end the session, or lose the id.
        check::has_question(affinity)
            || may_give_way(&self.state) && affinity.pins.intersects(VARIABLE_HOLDS)
            || affinity.insert_id != InsertId::Unchanged && !affinity.pins.is_hard()
    }

    fn transaction(&self) -> Option<OpenTransaction> {
        let is_open = drain::has_transaction(&self.state);
        match &self.phase {
            // A client that works through a result row by row sets the pace itself.
            Phase::Running(_) if is_open && self.client.link.unsent() > 0 => {
                Some(OpenTransaction::Idle)
            }
            Phase::Running(running) => (is_open || drain::may_begin(&self.state, &running.request))
                .then_some(OpenTransaction::Busy),
            Phase::Idle | Phase::Queued(_) | Phase::Dialogue(_) => {
                is_open.then_some(OpenTransaction::Idle)
            }
        }
    }

    fn server_ids(&self) -> ServerIds {
        let in_hand = connection_in_hand(&self.phase, &self.held, self.state.affinity.pins);
        let id = |server: &PooledConnection<Mysql>| server.state.thread_id;
        ServerIds {
            kept: process_ids::kept_id(
                &self.core,
                &self.client.entry,
                in_hand,
                self.state.affinity.pins,
            ),
            in_hand: in_hand.map(id),
            parked: self
                .core
                .parking
                .iter()
                .map(|parked| id(&parked.server))
                .collect(),
            taken_over_at: (self.core.parking.iter().map(|parked| &parked.server))
                .chain(in_hand)
                .filter_map(|server| server.state.tenure.taken_over_by(self.client.entry.id()))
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
            queued
                .place()
                .with_connection(|server| describe_held(server, tickets, &[], row));
        }
        if self.client.entry.is_fast_forward() {
            row.command = crate::frontend::tunnel::FAST_FORWARD;
        }
        let (Some(server), affinity) = (
            self.phase.server().or(self.held.get()),
            &self.state.affinity,
        ) else {
            return;
        };

        if row.command == "Sleep" {
            let last = self.client.entry.last_statement.borrow();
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
                    user: self.identity.user().name.clone(),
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
                .or(self.held.get())
                .into_iter()
                .flat_map(|server| server.state.prepared.keys()),
        );
    }
}

/// The connection that the session uses or holds, unless the next dialogue may give it to
/// another client.
fn connection_in_hand<'a>(
    phase: &'a Phase,
    held: &'a HeldServer,
    pins: PinSet,
) -> Option<&'a PooledConnection<Mysql>> {
    match phase {
        Phase::Idle => held.get(),
        Phase::Running(running) => Some(&running.server),
        Phase::Queued(_) => None,
        Phase::Dialogue(task) => match &**task {
            Task::Acquire(request, server) => server.as_ref().filter(|_| request.on_held),
            Task::ChangeUser(_) | Task::Replicate(_) => None,
            _ => phase.connection().or(held.get().filter(|_| pins.is_hard())),
        },
    }
}
