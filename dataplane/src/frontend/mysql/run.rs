//! The order of the steps, and the dispatch of a session's events. Only this file knows all steps:
//! each returns a decision, and the next step is chosen here. [`crate::session::parts`] describes
//! the steps and their parts.
//!
//! The steps of a statement come first, then a client's commands, and then the events.

use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_observe::logs::EventError;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::workload::Entry;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::upload::UploadScanner;
use quorumsql_wire::mysql::{Command, ErrPacket, WireError};

use super::MysqlCore;
use super::acquire::pipelining::{self, QueuedAnswer, judge_for_pipeline};
use super::acquire::{Acquired, Prepared, early};
use super::answer::announce;
use super::answer::relay::Relayed;
use super::answer::upload::{FileRequest, NOT_NAMED};
use super::answer::writer_proof::{self, WriterProof, await_proof};
use super::failure::retry::Remedy;
use super::input::cancel::{self, Kill};
use super::input::commands::{Dispatched, max_packet};
use super::input::deadline::{idle_limit, log_timeout};
use super::input::long;
use super::input::packet::CommandPacket;
use super::obstacle::{ConnectionLost, LossCause};
use super::plan::cache::{self, timeout_error};
use super::plan::local::LocalOutcome;
use super::plan::mapping::{self, Mapped, runs_in_ending_session};
use super::plan::sharing::{earlier_verdict_wait, lacks_earlier_verdict};
use super::plan::show::show_processes;
use super::plan::{NewStatement, admission, drain};
use super::reply::NEXT_ANSWER;
use super::request::{Request, ServerCommand};
use super::running::RunningRequest;
use super::send::{self, checks, nearest};
use super::session::{ClientSide, MysqlSession, Phase, Task};
use super::state::SessionState;
use super::tunnel::fast_forward::{reason_to_end, tell_ending};
use crate::frontend::drive::{Input, Needs, Next, Session, SessionEvent, poll_event};
use crate::frontend::tunnel::ending::Ending;
use crate::session::parts::{
    CacheLookup, Idle, Loan, OpenLoan, SESSION_ENDED, Unproven, Wait, count_pipelined, must_leave,
};
use crate::worker::WorkerContext;
use crate::worker::announce::Delivery;
use crate::worker::moves::Departure;
use crate::worker::session::{Interruption, NoConnection, SessionGuard, Signal};

/// An event that advances a statement.
#[expect(
    clippy::large_enum_variant,
    reason = "only an argument; a box would allocate"
)]
enum Progress {
    /// The client has sent a statement, or the wait of a request is over.
    Request(Source),
    /// The server has sent more of its answer.
    Answer,
}

/// Where a request comes from.
#[expect(
    clippy::large_enum_variant,
    reason = "only an argument; a box would allocate"
)]
enum Source {
    New(NewStatement),
    Planned(Request),
}

/// The steps of a statement.
impl MysqlSession {
    /// Advances a statement as far as possible without waiting. Each step either continues, or
    /// breaks with the session's [`Next`]. After a wait the request starts again from the top and
    /// skips the steps that are done.
    fn run(&mut self, progress: Progress) -> ControlFlow<Next, !> {
        match progress {
            Progress::Request(source) => {
                let mut request = match source {
                    Source::New(statement) => match self.planner().plan(statement) {
                        Continue(request) => request,
                        Break(outcome) => return Break(self.on_local(outcome)),
                    },
                    Source::Planned(request) => request,
                };
                if request.packet.is_killed {
                    return Break(self.fail(request, NodeError::Canceled));
                }
                if let Some(saved) = self.state.warnings.saved_answer(&request) {
                    self.end_request(&request, RowCounts::default());
                    return Break(saved.send(self.reply(), request.packet.sequence));
                }
                if request.attempts.is_delayed() && request.command.runs() {
                    let delay = Wait::Delay(request.attempts.take_delay());
                    return Break(self.wait(request, delay));
                }
                if drain::cutovers(&self.core).is_holding()
                    && drain::must_await_turn(
                        &self.core,
                        &self.client.entry,
                        &self.state,
                        &mut request,
                    )
                {
                    return Break(self.wait(request, Wait::Turn));
                }
                if let Break(catalog) = self.judge().check(&mut request) {
                    return Break(self.wait(request, Wait::Catalog(catalog)));
                }
                if lacks_earlier_verdict(&self.core, self.state.affinity.pins, &request) {
                    let wait = earlier_verdict_wait(&self.core, &mut request);
                    return Break(self.wait(request, wait));
                }
                if request.route.read().lacks_proof {
                    request = self.pass_unproven_read(request)?;
                }
                if request.cache.is_used() {
                    request = self.pass_cache(request)?;
                }
                if request.admission.is_limited() {
                    request = self.admit(request)?;
                }
                if let Some(changes) = request.ignored_changes() {
                    // The session keeps the values for other hostgroups.
                    self.state.apply(changes);
                    self.end_request(&request, RowCounts::default());
                    return Break(self.reply().ok(request.packet.sequence, ""));
                }
                if request.read.is_some() {
                    judge_for_pipeline(
                        &self.client,
                        &self.core,
                        &self.state,
                        &self.held,
                        &mut request,
                    );
                }
                Break(match self.acquire(&request) {
                    Acquired::Ready(server) => self.send(server, request, None),
                    Acquired::Lent(loan) => self.send_on_loan(loan, request),
                    Acquired::Early(server, early) => self.send_early(server, request, early),
                    Acquired::Pending(server) => {
                        request.read.iter_mut().for_each(PlainRead::note_wait);
                        self.start_dialogue(Task::Acquire(request, server))
                    }
                })
            }
            Progress::Answer => {
                let answered = self.relay()?;
                Break(self.settle(answered))
            }
        }
    }

    /// Runs a request that has waited, or that needs no plan.
    fn resume(&mut self, request: Request) -> Next {
        self.run(Progress::Request(Source::Planned(request))).into()
    }

    /// Finishes a statement that needs no server.
    #[cold]
    fn on_local(&mut self, outcome: LocalOutcome) -> Next {
        match outcome {
            LocalOutcome::Done(next) => next,
            LocalOutcome::Kill(kill) => self.start_dialogue(Task::Kill(kill)),
            LocalOutcome::ShowProcesses { full, sequence } => {
                self.start_dialogue(Task::ShowProcesses { full, sequence })
            }
            LocalOutcome::Ended(ending, sequence) => self.end_fast_forward(&ending, sequence),
        }
    }

    #[cold]
    fn wait(&mut self, request: Request, wait: Wait) -> Next {
        self.start_dialogue(Task::Wait(request, wait))
    }

    /// Waits, and then resumes or fails the request.
    async fn await_request(&mut self, mut request: Request, wait: Wait) -> Next {
        let is_queued = matches!(wait, Wait::Slot | Wait::Turn);
        // A queued request holds no connection that only soft pins keep.
        if is_queued && !self.held.is_empty() && !self.state.affinity.pins.is_hard() {
            request.on_held = false;
            Box::pin(self.cleanup().give_back_held()).await;
        }
        let waited = {
            let ClientSide { link, entry, .. } = &mut self.client;
            let finish =
                pin!(wait.finish(&self.core, entry, &request.cache, &mut request.admission));
            entry.watch(link, finish).await
        };
        if is_queued && waited.is_err() {
            request.count_unsent(self.log());
        }
        match waited {
            Ok(Ok(())) if matches!(wait, Wait::Verdict(_)) && self.core.hold.must_wait() => {
                return self.fail(request, NodeError::TriggersUnchecked);
            }
            Ok(Ok(())) => {
                if let Wait::Catalog(wait) = &wait {
                    self.judge().check_after_wait(&mut request, &wait.view);
                }
            }
            Ok(Err(refusal)) => return self.refuse_limited(request, &refusal),
            // The later steps detect whether the server is still usable.
            Err(Interruption::Signal(Signal::ServerGone | Signal::Stalled)) => {
                request.verdict.reopen()
            }
            Err(other) => return self.on_no_connection(request, NoConnection::Interrupted(other)),
        }
        self.resume(request)
    }

    /// Continues if a `strong` read that was planned without proof has one now.
    #[cold]
    fn pass_unproven_read(&mut self, mut request: Request) -> ControlFlow<Next, Request> {
        match (request.proof).check_read(&self.core.ctx, Protocol::Mysql, &mut request.route) {
            None => Continue(request),
            Some(Unproven::Wait(wait)) => Break(self.wait(request, wait)),
            Some(Unproven::Refuse(error)) => Break(self.fail(request, error)),
        }
    }

    /// Answers a request from the cache, or continues on a miss.
    #[inline(never)]
    fn pass_cache(&mut self, mut request: Request) -> ControlFlow<Next, Request> {
        match cache::look_up(&self.core, &mut request) {
            CacheLookup::Miss => Continue(request),
            CacheLookup::Hit(result) => {
                cache::send_result(
                    &mut self.client,
                    &self.core,
                    &mut self.state,
                    &request,
                    &result,
                );
                Break(Next::Wait)
            }
            CacheLookup::Wait => Break(self.wait(request, Wait::CachedResult)),
            CacheLookup::TimedOut(kind) => Break(self.fail(request, timeout_error(kind))),
        }
    }

    /// Continues if the request has a slot or needs none. Otherwise queues or refuses it.
    #[inline(never)]
    fn admit(&mut self, mut request: Request) -> ControlFlow<Next, Request> {
        let entry = admission::enter(
            &self.state,
            &self.core,
            &mut self.transaction_slot,
            &mut request,
        );
        self.on_entry(request, entry)
    }

    fn on_entry(&mut self, mut request: Request, entry: Entry) -> ControlFlow<Next, Request> {
        match entry {
            Entry::Run => Continue(request),
            Entry::Divert(_) => {
                request.on_held = false;
                self.admit(request)
            }
            Entry::Wait => Break(self.wait(request, Wait::Slot)),
            Entry::Refuse(refusal) => Break(self.refuse_limited(request, &refusal)),
        }
    }

    /// Prepares the connection that is `at_hand`, or one of the pool, and sends the request there.
    async fn prepare_and_send(
        &mut self,
        mut request: Request,
        at_hand: Option<PooledConnection<Mysql>>,
    ) -> Next {
        let server = match self.prepare(&mut request, at_hand).await {
            Prepared::NeedsIndex(server) => server,
            Prepared::Ready(server) => return self.send(server, request, None),
            Prepared::Lent(loan) => return self.send_on_loan(loan, request),
            Prepared::Stopped(server, obstacle) => {
                return self.on_obstacle(server, request, obstacle);
            }
            Prepared::Fenced(server, text) => return self.refuse_fenced(request, server, text),
            Prepared::NoConnection(reason) => return self.on_no_connection(request, reason),
            Prepared::NotAdmitted(entry) => {
                return match self.on_entry(request, entry) {
                    Continue(request) => self.resume(request),
                    Break(next) => next,
                };
            }
        };
        Box::pin(self.send_nearest(server, request)).await
    }

    /// Sends a request on a connection that is ready for it, and that may be on `loan`.
    fn send(
        &mut self,
        mut server: PooledConnection<Mysql>,
        mut request: Request,
        loan: Option<&OpenLoan>,
    ) -> Next {
        debug_assert_eq!(loan.is_some(), server.is_pipelined());
        debug_assert!(
            !self.state.transaction.is_deferred(),
            "a deferred BEGIN goes before its first request"
        );
        let Self {
            client,
            core,
            state,
            ..
        } = self;
        if let Err(obstacle) = checks::check(core, &client.entry, state, &server, &mut request) {
            return self.on_obstacle(server, request, obstacle);
        }
        let sent = match send::write(core, &client.entry, state, &mut server, &mut request) {
            Ok(sent) => sent,
            Err(obstacle) => return self.on_obstacle(server, request, obstacle),
        };
        let scanner = sent.scanner(&server, &request, client.capabilities);
        let running = RunningRequest::new(server, request, scanner, sent.mark);
        self.phase = pipelining::await_answer(core, running, loan);
        Next::Wait
    }

    /// Sends a plain read behind other sessions' reads.
    #[inline]
    fn send_on_loan(&mut self, loan: Loan<Mysql>, request: Request) -> Next {
        let (server, loan) = loan.open();
        let next = self.send(server, request, Some(&loan));
        self.end_loan(loan, next)
    }

    /// Makes sure that the session has not kept the connection of a pipeline, whose next bytes may be
    /// another session's. The client has had its answer or its error.
    fn end_loan(&mut self, loan: OpenLoan, next: Next) -> Next {
        let is_in_phase = self
            .phase
            .connection()
            .is_some_and(|server| loan.is_for(server));
        let is_held = self.held.get().is_some_and(|server| loan.is_for(server));
        loan.close();
        if is_in_phase {
            self.phase = Phase::Idle;
        }
        if is_in_phase || is_held {
            self.lose_held()
        } else {
            next
        }
    }

    /// Sends a statement with `DISTANCE()`, rewritten if the index can answer it.
    async fn send_nearest(
        &mut self,
        mut server: PooledConnection<Mysql>,
        mut request: Request,
    ) -> Next {
        let Self {
            client,
            core,
            state,
            ..
        } = self;
        match nearest::rewrite(client, core, state, &mut server, &mut request).await {
            Ok(()) => self.send(server, request, None),
            Err(obstacle) => self.on_obstacle(server, request, obstacle),
        }
    }

    /// Sends a read, and starts the dialogue that confirms it.
    fn send_early(
        &mut self,
        server: PooledConnection<Mysql>,
        mut request: Request,
        early: EarlyRead,
    ) -> Next {
        // The read is timed, but must not enter a pipeline.
        let mut read = request.read.take();
        read.iter_mut().for_each(PlainRead::note_sent);
        let next = self.send(server, request, None);
        let Phase::Running(running) = &mut self.phase else {
            return next;
        };
        running.await_confirmation(early);
        running.request.read = read;
        self.begin_dialogue()
    }

    /// Waits until the answer of an early read may be relayed, or else starts the request again.
    async fn confirm_early(&mut self, early: EarlyRead) -> Next {
        if self.core.ctx.readers.confirm(Protocol::Mysql, early).await {
            return Next::Wait;
        }
        let Some(running) = self.phase.take_running() else {
            return Next::End;
        };
        let request = early::discard(&self.core, *running);
        self.start_dialogue(Task::Acquire(request, None))
    }

    /// Handles bytes from the server. The answer to DDL first waits until the other nodes know of
    /// it.
    #[inline]
    fn on_answer(&mut self) -> Next {
        if let Phase::Running(running) = &self.phase
            && announce::may_define(&running.request)
            && let Some(notice) = announce::notice(&mut self.state, running)
            && let Some(delivery) = self.core.ctx.announce(&notice)
        {
            return self.suspend(|running| Task::Announce(running, delivery));
        }
        self.run(Progress::Answer).into()
    }

    /// Relays the next part of the response, and continues if the response is complete.
    #[inline]
    fn relay(&mut self) -> ControlFlow<Next, Box<RunningRequest>> {
        let Phase::Running(running) = &mut self.phase else {
            return Break(Next::Wait);
        };
        if writer_proof::must_hold(&self.core.ctx, &self.state, running) {
            return Break(self.suspend(Task::Prove));
        }
        let part = match running.scan() {
            Ok(Some(part)) => part,
            Ok(None) => return Break(Next::Wait),
            Err(error) => return Break(self.on_loss(LossCause::Protocol(error))),
        };
        if running.needs_inspection(&self.state)
            && let Some(remedy) =
                running.inspect(&self.core, &self.client.entry, &self.state, part.is_start)
        {
            return Break(self.apply_remedy(remedy));
        }
        let client = &mut self.client.link;
        match running.forward(part, client, self.core.scope(), &mut self.transaction_slot) {
            Relayed::Whole => self
                .phase
                .take_running()
                .map_or(Break(Next::Wait), Continue),
            Relayed::Part => Break(Next::Wait),
            Relayed::FileRequest => Break(self.on_file_request()),
            Relayed::MustRepeat => Break(self.send_again()),
        }
    }

    /// Interrupts the relay for the dialogue that `task` makes of the running request.
    #[cold]
    fn suspend(&mut self, task: impl FnOnce(Box<RunningRequest>) -> Task) -> Next {
        match self.phase.take_running() {
            Some(running) => self.start_dialogue(task(running)),
            None => Next::End,
        }
    }

    #[cold]
    fn send_again(&mut self) -> Next {
        let Some(running) = self.phase.take_running() else {
            return Next::Wait;
        };
        let (server, request, _) = running.into_parts();
        self.send(server, request, None)
    }

    /// Relays a held answer once the writer is proven. Otherwise the outcome is unknown.
    async fn prove(&mut self, mut running: Box<RunningRequest>) -> Next {
        let proof = await_proof(&mut self.client, &self.core.ctx, &mut running.server).await;
        let is_start = running.is_untold();
        self.phase = Phase::Running(running);
        match proof {
            WriterProof::Given => self.run(Progress::Answer).into(),
            WriterProof::Missing(cause) => self.apply_remedy(Remedy::Unknown { cause, is_start }),
            WriterProof::ClientGone => self.on_loss(LossCause::ClientGone),
        }
    }

    async fn relay_announced(&mut self, running: Box<RunningRequest>, delivery: Delivery) -> Next {
        self.core.ctx.await_delivery(delivery).await;
        self.phase = Phase::Running(running);
        self.run(Progress::Answer).into()
    }

    #[cold]
    fn on_file_request(&mut self) -> Next {
        let Some(mut running) = self.phase.take_running() else {
            return Next::Wait;
        };
        let client = &mut self.client.link;
        match running.pass_file_request(client, self.core.stats(), self.state.texts()) {
            FileRequest::Passed(upload) => self.start_dialogue(Task::Upload(running, upload)),
            FileRequest::Refused(sequence) => {
                self.end_request(&running.request, RowCounts::default());
                let _told = self
                    .reply()
                    .error(sequence, NodeError::Forbidden.with(NOT_NAMED));
                Next::End
            }
            FileRequest::Broken => Next::End,
        }
    }

    /// Forwards the file as fast as the server accepts it, and then awaits the answer as usual. If
    /// the statement ends earlier, the session ends too, because its client is still sending.
    async fn upload(&mut self, running: Box<RunningRequest>, mut upload: UploadScanner) -> Next {
        self.phase = Phase::Running(running);
        let mut kept = self.input.buffer().take();
        while let Phase::Running(running) = &mut self.phase {
            if let Err(error) = running.pass_file(&mut upload, &mut kept) {
                tracing::warn!(%error, client = %self.client.link.peer_addr(), "client broke the protocol within a file");
                return self.on_loss(LossCause::ClientGone);
            }
            if upload.is_done() {
                *self.input.buffer() = kept;
                return Next::Wait;
            }
            let event = poll_fn(|cx| {
                let input = Input::More(&mut kept);
                let needs = Needs {
                    input,
                    ..self.needs()
                };
                poll_event(needs, &mut None, cx)
            });
            let next = match (event.await, &self.phase) {
                (SessionEvent::Server, Phase::Running(running)) => {
                    self.on_loss(running.early_answer())
                }
                (event, _) => self.on_event(event),
            };
            if next != Next::Wait {
                break;
            }
        }
        self.end()
    }
}

/// A client's commands.
impl MysqlSession {
    /// Runs the received commands until one has to wait or none is left.
    fn go_on(&mut self, mut next: Next) -> Next {
        while next == Next::Wait && self.is_idle() {
            if !self.state.affinity.pins.in_transaction() {
                self.transaction_slot.release();
            }
            if self.client.entry.log.is_tracing() {
                self.client.entry.log.rest();
            }
            let Some(after) = self.next_command() else {
                self.arm_timer();
                break;
            };
            self.idle_clock.on_command();
            next = after;
        }
        next
    }

    /// Begins the client's next command. Returns `None` if no complete command has arrived, or if
    /// the client is not reading its answers.
    fn next_command(&mut self) -> Option<Next> {
        if !self.input.may_have_command(&self.client.link) {
            return None;
        }
        if self.input.is_refusing() {
            return self.refuse_packet();
        }
        let config = self.core.ctx.config();
        let mut stuck = None;
        if self.core.default_hostgroup.is_behind(&config) {
            let Self {
                client,
                core,
                state,
                held,
                ..
            } = self;
            match mapping::follow(core, &client.entry, state, held, &config) {
                Mapped::MayGoOn => {}
                Mapped::GiveBack(server) => return Some(self.keep_or_release(server)),
                Mapped::Stuck(why) => stuck = Some(why),
            }
        }
        let limit = max_packet(&self.core.ctx, &config);
        let packet = match self.input.next(limit, self.core.ctx.chunks()) {
            Ok(packet) => packet?,
            Err(WireError::TooLong { .. }) => return self.refuse_packet(),
            Err(_) => return Some(self.end()),
        };
        Some(match &stuck {
            None if long::lacks_scan(&self.state, &packet, &config) => {
                self.start_dialogue(Task::Scan(packet))
            }
            Some(why) if !runs_in_ending_session(&packet) => {
                let error = NodeError::MustReconnect.with(why.to_string());
                self.end_with(packet.sequence, error)
            }
            _ => self.begin_command(packet, config),
        })
    }

    fn begin_command(&mut self, mut packet: CommandPacket, config: Rc<Snapshot>) -> Next {
        debug_assert!(self.is_idle(), "a session has one command at a time");
        self.client.entry.forget_kill_query();
        if self.core.hold.is_active() {
            if !runs_in_ending_session(&packet) && self.core.hold.has_lost_state() {
                return self.end_with(packet.sequence, NodeError::TriggerStateLost);
            }
            self.follow_verdict();
        }
        if self.held.get().is_some_and(PooledConnection::is_cut) && self.lose_held() == Next::End {
            return Next::End;
        }
        match self.dispatcher().dispatch(&mut packet, &config) {
            Dispatched::Statement(command, scanned) => self.on_statement(NewStatement {
                packet,
                command,
                scanned,
                config,
            }),
            Dispatched::Done(next) => next,
            Dispatched::WithoutText(command, facts) => {
                let request = self
                    .planner()
                    .plan_without_rules(packet, command, facts, config);
                self.resume(request)
            }
            Dispatched::MayRelease(server) => self.keep_or_release(server),
            Dispatched::Kill(kill) => self.start_dialogue(Task::Kill(kill)),
            Dispatched::ResetSession => self.start_dialogue(Task::ResetSession(packet.sequence)),
            Dispatched::ChangeUser => self.start_dialogue(Task::ChangeUser(packet)),
            Dispatched::Replicate => self.start_dialogue(Task::Replicate(packet)),
            Dispatched::TooLarge => self.refuse_packet().unwrap_or(Next::Wait),
            Dispatched::Quit => self.end(),
        }
    }

    #[inline]
    fn on_statement(&mut self, statement: NewStatement) -> Next {
        let ServerCommand::Execute { id, .. } = statement.command else {
            return self.run(Progress::Request(Source::New(statement))).into();
        };
        let next = self.run(Progress::Request(Source::New(statement))).into();
        // An execution that no server has seen uses up its long data too.
        if next == Next::Wait && self.is_idle() {
            self.state.long_data.forget(id);
        }
        next
    }

    /// Refuses a packet that is too large and, like a server, ends the session. Returns `None` while
    /// the client is still sending: it would see a broken connection, and not the error.
    #[cold]
    fn refuse_packet(&mut self) -> Option<Next> {
        let sequence = self.input.skip_refused()?;
        Some(self.end_with(sequence, NodeError::PacketTooLarge))
    }

    /// Waits for the scan of a long text. The command then begins anew.
    async fn await_scan(&mut self, mut packet: CommandPacket) -> Next {
        match long::await_scan(
            &mut self.client,
            &self.core,
            self.state.texts(),
            &mut packet,
        )
        .await
        {
            Ok(()) => {
                self.input.put_back(packet);
                Next::Wait
            }
            Err(Interruption::ClientGone) => self.on_event(SessionEvent::ClientClosed),
            Err(Interruption::Signal(signal)) => self.on_event(SessionEvent::Signal(signal)),
        }
    }

    async fn kill(&mut self, kill: Kill) -> Next {
        let user = &self.identity.user().name;
        match kill
            .run(&mut self.client, &self.core, &mut self.state, user)
            .await
        {
            Some(rest) => self.begin_command(rest, self.core.ctx.config()),
            None => Next::Wait,
        }
    }

    async fn reset_session(&mut self, sequence: u8) -> Next {
        self.cleanup().end_server_session().await;
        self.user_change().reset(sequence)
    }

    /// Handles COM_CHANGE_USER. A refusal closes the connection, as on a server.
    async fn change_user(&mut self, packet: &CommandPacket) -> Next {
        let Ok(Command::ChangeUser(body)) = Command::decode(packet.payload()) else {
            return Next::End;
        };
        // Bytes after the command belong to the authentication.
        self.input.return_to(&mut self.client.link);
        let limit = self.core.variables().connect_timeout_client;
        let ticker = self.core.ctx.ticker().clone();
        let config = self.core.ctx.config();
        let change = Box::pin(async {
            let Some(proven) = self
                .user_change()
                .authenticate(&config, body, packet.sequence)
                .await
            else {
                return Next::End;
            };
            self.cleanup().end_server_session().await;
            self.user_change().finish(&config, proven).await
        });
        ticker.guard(limit, change).await.unwrap_or(Next::End)
    }

    /// Ends the session. A held connection is cleaned and returned to the pool, or closed.
    #[cold]
    fn end(&mut self) -> Next {
        self.last_write.release_connection();
        if self.held.is_empty() {
            Next::End
        } else {
            self.start_dialogue(Task::End)
        }
    }

    #[cold]
    fn end_with(&mut self, sequence: u8, error: impl Into<ErrorMessage>) -> Next {
        let _told = self.reply().error(sequence, error);
        self.end()
    }
}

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

/// The rarer events.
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
    fn follow_verdict(&mut self) {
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
    fn end_fast_forward(&mut self, ending: &Ending, sequence: u8) -> Next {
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
