//! The order of a statement's steps. Only this module knows them all: each step returns a decision,
//! and the next step is chosen here. [`crate::session::parts`] describes the steps and their parts.
//!
//! [`events`] is where the event loop enters, and [`commands`] begins a client's next command.

mod commands;
mod events;

use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::workload::Entry;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_wire::mysql::upload::UploadScanner;

use super::acquire::pipelining::{self, judge_for_pipeline};
use super::acquire::{Acquired, Prepared, early};
use super::answer::announce;
use super::answer::relay::Relayed;
use super::answer::upload::{FileRequest, NOT_NAMED};
use super::answer::writer_proof::{self, WriterProof, await_proof};
use super::client::ClientSide;
use super::failure::retry::Remedy;
use super::obstacle::LossCause;
use super::phase::{Phase, Task};
use super::plan::cache::{self, timeout_error};
use super::plan::local::LocalOutcome;
use super::plan::sharing::{earlier_verdict_wait, lacks_earlier_verdict};
use super::plan::{NewStatement, admission, drain};
use super::request::Request;
use super::running::RunningRequest;
use super::send::{self, checks, nearest};
use super::session::MysqlSession;
use crate::frontend::drive::{Input, Needs, Next, Session as _, SessionEvent, poll_event};
use crate::session::parts::{CacheLookup, Loan, OpenLoan, Unproven, Wait};
use crate::worker::announce::Delivery;
use crate::worker::session::{Interruption, NoConnection, Signal};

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
                Break(match self.acquire(&mut request) {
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
            Ok(Ok(())) => {}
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
        self.phase = pipelining::await_answer(core, server, request, (scanner, sent.mark), loan);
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
