//! A command under workload limits: it runs, waits without a connection, or is refused.

use std::pin::pin;

use quorumsql_config::Protocol;
use quorumsql_observe::logs;
use quorumsql_policy::pipeline::workload::diverted;
use quorumsql_policy::workload::{Entry, Refusal, Standing};
use quorumsql_wire::mysql::error_code;
use quorumsql_wire::sql::Effects;

use super::lost::LOST;
use super::run::PendingCommand;
use super::{MysqlSession, Task};
use crate::frontend::drive::Next;

/// What only the connection of the statement before can answer.
const ASKS: Effects = Effects::SHOW_WARNINGS
    .with(Effects::LAST_INSERT_ID)
    .with(Effects::FOUND_ROWS);

impl MysqlSession {
    fn standing(&self, unit: &PendingCommand) -> Standing {
        let ties = &self.state.affinity;
        let has_locks = ties.needs_commit || ties.locks || ties.tables || !ties.cursors.is_empty();
        let asks = unit.on_held && unit.traits.effects.intersects(ASKS);
        if self
            .transaction_slot
            .as_ref()
            .is_some_and(|slot| slot.covers(unit.workload))
        {
            Standing::Admitted
        } else if ties.transaction || has_locks || asks {
            Standing::Holding
        } else {
            Standing::Free
        }
    }

    /// Shows a command's ticket, and sends it on its way if that is admitted.
    #[inline(never)]
    pub(super) fn admit(&mut self, mut unit: PendingCommand) -> Next {
        let entry = self.enter(&mut unit);
        self.on_entry(unit, entry)
    }

    /// Asks the limits for a place, unless the command has one or needs none.
    pub(super) fn enter(&mut self, unit: &mut PendingCommand) -> Entry {
        let standing = self.standing(unit);
        let needs_place = unit.command.runs() || self.state.begin.is_some();
        let Some(ticket) = unit.ticket.as_mut().filter(|_| needs_place) else {
            unit.ticket = None;
            return Entry::Run;
        };
        ticket.take_over(&mut self.transaction_slot);
        ticket.may_divert &= unit.pin.is_none() && !self.state.affinity.hard();
        let gate = (&self.ctx.workload, Protocol::Mysql);
        ticket.enter(gate, &self.state.origin, unit.hostgroup, standing)
    }

    pub(super) fn on_entry(&mut self, mut unit: PendingCommand, entry: Entry) -> Next {
        match entry {
            Entry::Run => self.dispatch_admitted(unit),
            Entry::Divert(hostgroup) => {
                unit.read = diverted(unit.read, &unit.config.mysql, unit.hostgroup);
                (unit.hostgroup, unit.on_held) = (hostgroup, false);
                self.admit(unit)
            }
            Entry::Wait => self.begin(Task::AwaitTurn(unit)),
            Entry::Refuse(refusal) => self.refuse_limited(unit, &refusal),
        }
    }

    /// Waits for admission. A connection that was kept for a few statements only goes back first.
    pub(super) async fn await_turn(&mut self, mut unit: PendingCommand) -> Next {
        if let Some(held) = self.held.take_if(|_| !self.state.affinity.hard()) {
            self.state.affinity.drop_soft();
            unit.on_held = false;
            if self.give_back(held).await == Next::End {
                let _ = self.fail(unit, |client, sequence| {
                    client.send_error(sequence, error_code::SERVER_LOST, LOST)
                });
                return Next::End;
            }
        }
        self.session.log.enter(logs::Phase::Queue);
        let turn = match &mut unit.ticket {
            Some(ticket) => {
                self.session
                    .watch(&mut self.link, pin!(ticket.turn()))
                    .await
            }
            None => Ok(Ok(())),
        };
        match turn {
            Ok(Ok(())) => self.admit(unit),
            Ok(Err(refusal)) => self.refuse_limited(unit, &refusal),
            Err(interruption) => {
                // It has not run, so its time is none of its class.
                let (class, started) = (unit.workload, unit.started.take());
                self.count_unsent(&unit.config, &unit.facts, class, started);
                self.on_interrupted_wait(unit, interruption)
            }
        }
    }

    #[cold]
    fn refuse_limited(&mut self, mut unit: PendingCommand, refusal: &Refusal) -> Next {
        let code = if refusal.is_final() {
            error_code::NOT_ALLOWED
        } else {
            error_code::WORKLOAD_LIMITED
        };
        let (class, started) = (unit.workload, unit.started.take());
        self.count_unsent(&unit.config, &unit.facts, class, started);
        self.fail(unit, |client, sequence| {
            client.send_error(sequence, code, refusal.to_string())
        })
    }
}
