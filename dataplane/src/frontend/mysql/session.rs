//! The session of a logged-in client: the features that it is composed of.
//!
//! A step borrows only the features that it needs, as arguments or as a struct such as [`Planner`].

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_io::{TICK, driver};
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::pins::mysql::Writes;

use super::acquire::cleanup::Cleanup;
use super::acquire::connection::HeldServer;
use super::acquire::last_write::LastWrite;
use super::answer::stored_code::Suspicion;
use super::client::ClientSide;
use super::input::commands::Dispatcher;
use super::input::deadline::{IdleClock, idle_limit};
use super::input::packet::ClientInput;
use super::login::MysqlIdentity;
use super::login::users::UserChange;
use super::phase::{Phase, Task};
use super::plan::Planner;
use super::plan::sharing::Judge;
use super::reply::Reply;
use super::request::{Request, ServerCommand};
use super::send::statements::ClientStatement;
use super::state::SessionState;
use super::tunnel::binlog::Replication;
use super::{MysqlCore, MysqlWorker};
use crate::frontend::drive::{Next, drive};
use crate::session::parts::{Idle, Log, TransactionSlot};
use crate::worker::inspect::Inspect as _;
use crate::worker::moves::{Departure, Resume, are_movable};

/// The session of a logged-in client.
pub(crate) struct MysqlSession {
    pub(crate) client: ClientSide,
    pub(crate) core: MysqlCore,
    pub(crate) worker: Rc<MysqlWorker>,
    pub(crate) identity: MysqlIdentity,
    pub(crate) state: SessionState,
    pub(crate) input: ClientInput,
    pub(crate) held: HeldServer,
    pub(crate) idle_clock: IdleClock,
    pub(crate) suspicion: Suspicion,
    pub(crate) last_write: LastWrite,
    pub(crate) transaction_slot: TransactionSlot,
    pub(crate) phase: Phase,
}

impl MysqlSession {
    pub(crate) fn new(
        client: ClientSide,
        core: MysqlCore,
        worker: Rc<MysqlWorker>,
        identity: MysqlIdentity,
        state: SessionState,
    ) -> Self {
        Self {
            client,
            core,
            worker,
            identity,
            state,
            input: ClientInput::default(),
            held: HeldServer::default(),
            idle_clock: IdleClock::default(),
            suspicion: Suspicion::default(),
            last_write: LastWrite::default(),
            transaction_slot: TransactionSlot::default(),
            phase: Phase::Idle,
        }
    }

    /// The writer of the session's own answers.
    pub(crate) fn reply(&mut self) -> Reply<'_> {
        Reply::new(&mut self.client, &self.core, &mut self.state)
    }

    #[inline]
    pub(crate) fn log(&self) -> Log<'_> {
        self.core.log(&self.client.entry)
    }

    pub(crate) fn user_change(&mut self) -> UserChange<'_> {
        UserChange {
            client: &mut self.client,
            core: &mut self.core,
            state: &mut self.state,
            identity: &mut self.identity,
        }
    }

    #[inline]
    pub(crate) fn dispatcher(&mut self) -> Dispatcher<'_> {
        Dispatcher {
            client: &mut self.client,
            core: &self.core,
            state: &mut self.state,
            held: &mut self.held,
            identity: &self.identity,
            worker: &self.worker,
        }
    }

    #[inline]
    pub(crate) fn planner(&mut self) -> Planner<'_> {
        Planner {
            client: &mut self.client,
            core: &self.core,
            state: &mut self.state,
            held: &mut self.held,
            identity: &self.identity,
            worker: &self.worker,
        }
    }

    #[inline]
    pub(crate) fn judge(&mut self) -> Judge<'_> {
        Judge {
            core: &mut self.core,
            state: &mut self.state,
            held: &mut self.held,
        }
    }

    pub(crate) fn cleanup(&mut self) -> Cleanup<'_> {
        Cleanup {
            core: &mut self.core,
            entry: &self.client.entry,
            state: &mut self.state,
            held: &mut self.held,
        }
    }

    pub(crate) fn replication(&mut self) -> Replication<'_> {
        Replication {
            client: &mut self.client,
            core: &mut self.core,
            state: &mut self.state,
            held: &mut self.held,
            input: &mut self.input,
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    /// Asks the event loop to run `task`.
    #[cold]
    pub(crate) fn start_dialogue(&mut self, task: Task) -> Next {
        self.phase = Phase::Dialogue(Box::new(task));
        self.begin_dialogue()
    }

    /// Leaves the session's ids with its worker, which cannot inspect a session in a dialogue.
    pub(crate) fn begin_dialogue(&self) -> Next {
        (self.client.entry.view.ids_before_dialogue).replace(self.server_ids());
        Next::Dialogue
    }

    /// Ends a request: counts its time, notes its write, and drops its long data. Returns the time
    /// of its end, by `micros`, if the request is timed.
    pub(crate) fn end_request(&mut self, request: &Request, rows: RowCounts) -> Option<u64> {
        self.client.entry.log.with(|trace| trace.stop(rows));
        if let ServerCommand::Execute { id, .. } = request.command {
            self.state.long_data.forget(id);
        }
        if self.state.affinity.writes != Writes::No {
            request.note_write(&mut self.state.affinity);
            // A read that a rule sends to replicas is not noted as a write, even if it calls a
            // function. Otherwise the next read would be kept from those replicas.
            let side = &request.config.mysql;
            if !self.core.scope().has_only_replicas(side, &request.route) {
                self.core.note_write(side, request.route.hostgroup());
            }
        }
        let started = request.started?;
        let taken = self.log().count(
            &request.config,
            Some(request.route.hostgroup()),
            (&request.facts, request.admission.class()),
            started,
            rows,
        );
        Some(started + taken)
    }

    /// Marks the session idle, and arms the timer for the next command or the rest of an incomplete
    /// one.
    pub(crate) fn arm_timer(&mut self) {
        let now = self.core.ctx.ticker().now();
        self.idle_clock
            .on_idle(&self.client.entry, now, !self.held.is_empty());
        self.arm_idle_deadline();
    }

    /// Arms the timer for the end of the wait for a command, or for the next check whether the
    /// session can release its connection.
    pub(crate) fn arm_idle_deadline(&self) {
        let time = if self.watches_pool() {
            TICK
        } else {
            self.idle_time_left().unwrap_or(TICK)
        };
        self.client.entry.timer.arm(time);
    }

    #[inline]
    pub(crate) fn idleness(&self) -> Idle {
        Idle::of(&self.transaction_slot, self.state.is_in_transaction())
    }

    #[inline]
    pub(crate) fn idle_time_left(&self) -> Option<Duration> {
        let limit = idle_limit(&self.core, &self.state, self.idleness());
        self.client
            .entry
            .idle_time_left(self.core.ctx.ticker(), limit)
    }

    /// Whether the session has no state but what [`Self::depart`] takes along.
    pub(crate) fn is_movable(&self) -> bool {
        let statements = self.state.statements.iter();
        self.is_idle()
            && self.held.is_empty()
            && self.input.is_empty()
            && !self.state.is_in_transaction()
            && self.core.may_move()
            && self.transaction_slot.is_empty()
            && are_movable(statements.map(ClientStatement::text_bytes))
    }

    /// Sends the session to another worker.
    pub(crate) fn depart(self, departure: Departure<'_>) {
        debug_assert!(self.is_idle() && self.held.is_empty());
        // The pattern names every field, so that a new field cannot be left behind unnoticed.
        let Self {
            client:
                ClientSide {
                    link,
                    entry,
                    capabilities,
                },
            core,
            identity,
            state,
            worker: _,
            input: _,
            held: _,
            idle_clock: _,
            suspicion: _,
            last_write: _,
            transaction_slot: _,
            phase: _,
        } = self;
        let core = core.detach();
        let state = state.detach();
        let resume: Resume = Box::new(move |link, entry, ctx, worker| {
            let worker: Rc<MysqlWorker> = worker.downcast().expect("the handler is MySQL's");
            let state = state(&ctx, &mut worker.texts.borrow_mut());
            let core = core.attach(ctx, &entry);
            let client = ClientSide {
                link,
                entry,
                capabilities,
            };
            let mut session = Self::new(client, core, worker, identity, state);
            session.arm_timer();
            driver::spawn(drive(Rc::new(RefCell::new(session)), None));
        });
        departure.send(link, entry, resume);
    }
}
