//! Dispatches a session's events and dialogues to the steps.

use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_observe::logs::EventError;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_wire::mysql::ErrPacket;

use super::Progress;
use crate::frontend::drive::{Input, Needs, Next, Session, SessionEvent};
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::acquire::pipelining::QueuedAnswer;
use crate::frontend::mysql::input::cancel;
use crate::frontend::mysql::input::deadline::{idle_limit, log_timeout};
use crate::frontend::mysql::obstacle::{ConnectionLost, LossCause};
use crate::frontend::mysql::phase::{Phase, Task};
use crate::frontend::mysql::plan::show::show_processes;
use crate::frontend::mysql::reply::NEXT_ANSWER;
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::session::MysqlSession;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::tunnel::fast_forward::{reason_to_end, tell_ending};
use crate::frontend::tunnel::ending::Ending;
use crate::session::parts::{Idle, SESSION_ENDED, count_pipelined, must_leave};
use crate::worker::WorkerContext;
use crate::worker::moves::Departure;
use crate::worker::session::{SessionGuard, Signal};

impl Session for MysqlSession {
    type Dialect = Mysql;

    fn needs(&mut self) -> Needs<'_, Mysql> {
        let may_drain = !self.state.is_in_transaction();
        let reads_ahead =
            matches!(&self.phase, Phase::Running(running) if running.request.cache.is_recording());
        let (input, server, queued) = match &mut self.phase {
            Phase::Running(running) => (
                Input::Closing,
                Some((&mut running.server, &mut running.rest)),
                None,
            ),
            Phase::Queued(queued) => (Input::Closing, None, Some(queued.place())),
            Phase::Idle | Phase::Dialogue(_) => (Input::More(self.input.buffer()), None, None),
        };
        let stats = self.core.stats();
        let may_drain = may_drain && server.is_none() && queued.is_none();
        Needs {
            entry: &self.client.entry,
            stats,
            client: &mut self.client.link,
            input,
            server,
            queued,
            reads_ahead,
            may_drain,
        }
    }

    fn on_event(&mut self, event: SessionEvent) -> Next {
        let is_running = || matches!(self.phase, Phase::Running(_));
        let next = match event {
            _ if matches!(self.phase, Phase::Queued(_)) => self.on_queued_event(&event),
            SessionEvent::Server => self.on_answer(),
            SessionEvent::ServerClosed(cause) => self.on_loss(LossCause::Server(cause)),
            SessionEvent::Client | SessionEvent::Sent | SessionEvent::Pipeline => Next::Wait,
            SessionEvent::Signal(Signal::KillQuery) => self.stop_running(cancel::cancel_statement),
            SessionEvent::Signal(Signal::ServerGone) => self.on_server_gone(),
            SessionEvent::Signal(Signal::Stalled) => {
                if let Some(server) = self.phase.server() {
                    self.core.account.explain_stall(&self.core.ctx, server);
                }
                return Next::Wait;
            }
            SessionEvent::Signal(Signal::Review) => return self.on_review(),
            SessionEvent::Deadline if is_running() => self.stop_running(cancel::stop_overdue),
            _ if is_running() => self.on_loss(LossCause::ClientGone),
            SessionEvent::Signal(Signal::Drain) => self.end_for_shutdown(),
            SessionEvent::Signal(Signal::Kill) if self.client.entry.is_draining() => {
                self.end_for_shutdown()
            }
            SessionEvent::Deadline => return self.on_idle_deadline(),
            SessionEvent::Signal(Signal::Kill) | SessionEvent::ClientClosed => self.end(),
        };
        self.go_on(next)
    }

    async fn dialogue(&mut self) -> Next {
        if let Phase::Running(running) = &mut self.phase
            && let Some(early) = running.take_unconfirmed()
        {
            let next = self.confirm_early(early).await;
            return self.go_on(next);
        }
        let Phase::Dialogue(task) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return self.go_on(Next::Wait);
        };
        // Large and rare tasks are boxed: each wait at a full pool copies this future.
        let next = match *task {
            Task::Scan(packet) => Box::pin(self.await_scan(packet)).await,
            Task::Acquire(request, server) => self.prepare_and_send(request, server).await,
            Task::RunUnlessKilled(request, server) => {
                Box::pin(self.run_unless_killed(request, &server)).await
            }
            Task::Wait(request, wait) => self.await_request(request, wait).await,
            Task::Prove(running) => Box::pin(self.prove(running)).await,
            Task::QuerySessionState(running, changed) => {
                let asked = Box::pin(self.query_session_state(running, changed)).await;
                asked.unwrap_or_else(|ConnectionLost| self.lose_held())
            }
            Task::Announce(running, delivery) => {
                Box::pin(self.relay_announced(running, delivery)).await
            }
            Task::Upload(running, upload) => Box::pin(self.upload(running, upload)).await,
            Task::Check(server) => {
                let checked = Box::pin(self.check(server)).await;
                checked.unwrap_or_else(|ConnectionLost| self.lose_held())
            }
            Task::GiveWay(server) => {
                let given = Box::pin(self.give_way(server)).await;
                given.unwrap_or_else(|ConnectionLost| self.lose_held())
            }
            Task::GiveBack(server) => {
                let given = self.give_back(server).await;
                given.unwrap_or_else(|ConnectionLost| self.lose_held())
            }
            Task::Kill(kill) => self.kill(kill).await,
            Task::ShowProcesses { full, sequence } => {
                show_processes(
                    &mut self.client,
                    &self.core,
                    &mut self.state,
                    full,
                    sequence,
                )
                .await
            }
            Task::ChangeUser(packet) => Box::pin(self.change_user(&packet)).await,
            Task::ResetSession(sequence) => Box::pin(self.reset_session(sequence)).await,
            Task::Replicate(packet) => Box::pin(self.replication().serve(packet)).await,
            Task::End => {
                self.cleanup().give_up_connection().await;
                return Next::End;
            }
        };
        self.go_on(next)
    }

    fn on_end(&self) {
        let error = || {
            EventError::from(&ErrPacket::new(
                NodeError::ConnectionLost.with(SESSION_ENDED),
            ))
        };
        self.log().close(&self.client.link, error, "");
        self.core.reset_marked();
        let pool = &self.core.account.pool;
        if self.client.entry.view.told_id.get().is_some() {
            pool.close_reserved_of(self.client.entry.holder());
        } else {
            pool.recycle_reserved_of(self.client.entry.holder());
        }
    }

    #[inline]
    fn context(&self) -> &Rc<WorkerContext> {
        &self.core.ctx
    }

    fn may_move(&self) -> bool {
        self.is_movable()
    }

    fn leave(self, departure: Departure<'_>) {
        self.depart(departure);
    }
}

impl MysqlSession {
    /// Handles an event of a session whose read waits in a pipeline.
    #[inline(never)]
    fn on_queued_event(&mut self, event: &SessionEvent) -> Next {
        if let SessionEvent::Client
        | SessionEvent::Sent
        | SessionEvent::Signal(Signal::Stalled | Signal::Review) = event
        {
            return Next::Wait;
        }
        let Phase::Queued(queued) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            unreachable!("the read is queued");
        };
        if matches!(event, SessionEvent::Pipeline)
            && let Some(answer) = queued.place().take_answer()
        {
            return self.relay_queued(queued.into_running(answer));
        }
        let request = queued.leave(&self.core);
        match event {
            SessionEvent::Signal(Signal::KillQuery) => self.fail(request, NodeError::Canceled),
            SessionEvent::Signal(Signal::Kill) | SessionEvent::ClientClosed => Next::End,
            _ => self.resume(request),
        }
    }

    fn relay_queued(&mut self, answer: QueuedAnswer) -> Next {
        self.phase = Phase::Running(answer.running);
        let next = self.run(Progress::Answer).into();
        if let Some(facts) = answer.followed.filter(|_| self.is_idle()) {
            count_pipelined(&facts);
        }
        match answer.loan {
            Some(loan) => self.end_loan(loan, next),
            None => next,
        }
    }

    /// Applies one of [`cancel`]'s functions to the running request, if there is one.
    #[cold]
    fn stop_running(
        &mut self,
        stop: impl FnOnce(
            &mut RunningRequest,
            &SessionState,
            &MysqlCore,
            &SessionGuard,
        ) -> Result<(), LossCause>,
    ) -> Next {
        if let Phase::Running(running) = &mut self.phase
            && let Err(cause) = stop(running, &self.state, &self.core, &self.client.entry)
        {
            return self.on_loss(cause);
        }
        Next::Wait
    }

    /// Handles the signal that the session's server is out of service. After a planned switchover,
    /// a single running statement may still finish.
    #[cold]
    fn on_server_gone(&mut self) -> Next {
        let runs_alone = || !self.state.affinity.pins.is_hard();
        match self.phase.server() {
            Some(server) if must_leave(server, runs_alone) => {
                self.on_loss(LossCause::out_of_service())
            }
            Some(_) => Next::Wait,
            None => (self.review_fast_forward()).unwrap_or_else(|| self.lose_held()),
        }
    }

    /// Handles the signal of a new verdict on stored code, or of a new configuration.
    #[cold]
    fn on_review(&mut self) -> Next {
        if self.is_idle() && self.held.is_empty() && self.core.hold.is_active() {
            self.follow_verdict();
            if !self.held.is_empty() {
                self.idle_clock.keep_running();
                self.arm_timer();
            }
        }
        self.review_fast_forward().unwrap_or(Next::Wait)
    }

    #[cold]
    pub(super) fn follow_verdict(&mut self) {
        let Self {
            client,
            core,
            state,
            held,
            ..
        } = self;
        self.suspicion
            .follow_verdict(state, core, &client.entry, held);
    }

    /// Ends an idle `fast_forward` session that cannot keep its connection.
    #[cold]
    fn review_fast_forward(&mut self) -> Option<Next> {
        let pins = self.state.affinity.pins;
        let ending = reason_to_end(&self.core, &self.client.entry, &self.held, pins)?;
        Some(self.end_fast_forward(&ending, NEXT_ANSWER))
    }

    #[cold]
    pub(super) fn end_fast_forward(&mut self, ending: &Ending, sequence: u8) -> Next {
        tell_ending(
            &mut self.client,
            &self.core,
            &mut self.state,
            ending,
            sequence,
        );
        self.end()
    }

    /// Handles the idle deadline: frees a workload slot or a connection that is no longer needed,
    /// or ends the session.
    #[cold]
    fn on_idle_deadline(&mut self) -> Next {
        let idle = self.idleness();
        if idle == Idle::WithSlot {
            self.transaction_slot.release();
            self.arm_idle_deadline();
            return Next::Wait;
        }
        if self.watches_pool() && self.idle_time_left().is_some() {
            return self.review_held();
        }
        log_timeout(
            &self.client.link,
            idle,
            idle_limit(&self.core, &self.state, idle),
        );
        self.end()
    }

    /// Ends an idle session with error 1053, as the answer to the client's next command. Drivers
    /// report any other sequence id as a lost connection, which leaves the application unsure
    /// whether its write has committed.
    #[cold]
    fn end_for_shutdown(&mut self) -> Next {
        self.end_with(NEXT_ANSWER, NodeError::Shutdown)
    }
}
