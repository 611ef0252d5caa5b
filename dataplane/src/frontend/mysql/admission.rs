//! A command under workload limits: it runs, waits without a connection, or is refused.

use std::pin::pin;

use quorumsql_wire::mysql::error_code;
use quorumsql_wire::sql::Effects;

use super::lost::LOST;
use super::run::Request;
use super::{MysqlSession, Task};
use crate::config::Protocol;
use crate::frontend::drive::Next;
use crate::logs;
use crate::workload::{Entry, Refusal, Standing};

/// What only the connection of the statement before can answer.
const READS_PREVIOUS_RESULT: Effects = Effects::SHOW_WARNINGS
    .with(Effects::LAST_INSERT_ID)
    .with(Effects::FOUND_ROWS);

impl MysqlSession {
    fn standing(&self, request: &Request) -> Standing {
        let affinity = &self.state.affinity;
        let has_locks = affinity.needs_commit
            || affinity.locks
            || affinity.tables
            || !affinity.cursors.is_empty();
        let asks = request.on_held && request.traits.effects.intersects(READS_PREVIOUS_RESULT);
        if self
            .transaction_slot
            .as_ref()
            .is_some_and(|slot| slot.covers(request.workload))
        {
            Standing::Admitted
        } else if affinity.transaction || has_locks || asks {
            Standing::Holding
        } else {
            Standing::Free
        }
    }

    /// Shows a command's ticket, and sends it on its way if that is admitted.
    #[inline(never)]
    pub(super) fn admit(&mut self, mut request: Request) -> Next {
        let entry = self.enter(&mut request);
        self.on_entry(request, entry)
    }

    /// Asks the limits for a place, unless the command has one or needs none.
    pub(super) fn enter(&mut self, request: &mut Request) -> Entry {
        let standing = self.standing(request);
        let needs_place = request.command.runs() || self.state.begin.is_some();
        let Some(ticket) = request.ticket.as_mut().filter(|_| needs_place) else {
            request.ticket = None;
            return Entry::Run;
        };
        ticket.take_over(&mut self.transaction_slot);
        ticket.may_divert &= request.pin.is_none() && !self.state.affinity.hard();
        let gate = (&self.ctx, Protocol::Mysql);
        ticket.enter(gate, &self.state.origin, request.hostgroup, standing)
    }

    pub(super) fn on_entry(&mut self, mut request: Request, entry: Entry) -> Next {
        match entry {
            Entry::Run => self.dispatch_admitted(request),
            Entry::Divert(hostgroup) => {
                request.read = request
                    .read
                    .diverted(&request.config.mysql, request.hostgroup);
                (request.hostgroup, request.on_held) = (hostgroup, false);
                self.admit(request)
            }
            Entry::Wait => self.begin(Task::AwaitTurn(request)),
            Entry::Refuse(refusal) => self.refuse_limited(request, &refusal),
        }
    }

    /// Waits for admission. A connection that was kept for a few statements only goes back first.
    pub(super) async fn await_turn(&mut self, mut request: Request) -> Next {
        if let Some(held) = self.held.take_if(|_| !self.state.affinity.hard()) {
            self.state.affinity.drop_soft();
            request.on_held = false;
            if self.give_back(held).await == Next::End {
                let _ = self.fail(request, |client, sequence| {
                    client.send_error(sequence, error_code::SERVER_LOST, LOST)
                });
                return Next::End;
            }
        }
        self.session.log.enter(logs::Phase::Queue);
        let turn = match &mut request.ticket {
            Some(ticket) => {
                self.session
                    .watch(&mut self.link, pin!(ticket.turn()))
                    .await
            }
            None => Ok(Ok(())),
        };
        match turn {
            Ok(Ok(())) => self.admit(request),
            Ok(Err(refusal)) => self.refuse_limited(request, &refusal),
            Err(interruption) => {
                // It has not run, so its time is none of its class.
                let (class, started) = (request.workload, request.started.take());
                self.count_unsent(&request.config, &request.facts, class, started);
                self.on_interrupted_wait(request, interruption)
            }
        }
    }

    #[cold]
    fn refuse_limited(&mut self, mut request: Request, refusal: &Refusal) -> Next {
        let code = if refusal.is_final() {
            error_code::NOT_ALLOWED
        } else {
            error_code::WORKLOAD_LIMITED
        };
        let (class, started) = (request.workload, request.started.take());
        self.count_unsent(&request.config, &request.facts, class, started);
        self.fail(request, |client, sequence| {
            client.send_error(sequence, code, refusal.to_string())
        })
    }
}
