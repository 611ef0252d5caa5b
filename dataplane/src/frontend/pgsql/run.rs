//! The steps of a PostgreSQL request, in order. [`crate::session::parts`] describes the steps and
//! their parts.
//!
//! Only this module knows all steps. [`events`] takes the session's events and waits to them, and
//! [`messages`] the client's messages.

mod defer;
mod events;
mod messages;

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_observe::logs;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::sql::Suspect;

use super::acquire::giving_way::{learn_settings, pass_held_connection, pass_read_settings};
use super::answer::relay::{Forwarded, Relay, Relayed};
use super::answer::writer_proof::must_hold_answer;
use super::attached::{is_between_transactions, required};
use super::deferred::command::Deferrable;
use super::input::Passing;
use super::input::messages::MessageStep;
use super::phase::{Phase, Stop};
use super::plan::PlanStop;
use super::plan::admission::admit;
use super::plan::drain::follow_cutovers;
use super::plan::mapping::follow_mapping;
use super::plan::sharing::Judge;
use super::request::{Request, Source};
use super::send::checks::{pass_fence, pass_string_mode, pass_unproven_read};
use super::session::{End, PgsqlSession};
use crate::session::parts::{CannotFollow, Wait};
use crate::worker::session::Signal;

impl PgsqlSession {
    /// Takes the request that `source` begins as far as it can go without a wait. Continues once it
    /// is the request in flight. After a wait the request starts again from the top, and passes
    /// through the steps that it has completed.
    fn run(
        &mut self,
        config: &Rc<Snapshot>,
        header: Header,
        source: Source<'_>,
    ) -> ControlFlow<MessageStep> {
        let mut request = match self.phase.take_waiting() {
            Some(request) => *request,
            None => {
                if self.core.default_hostgroup.is_behind(config)
                    && let Err(why) = self.follow_mapping(config)
                {
                    return Break(MessageStep::End(why.into()));
                }
                match self.planning(config).plan(header, source) {
                    Continue(request) => request,
                    Break(stop) => return Break(self.stop_plan(stop)),
                }
            }
        };
        request.config = Some(Rc::clone(config));
        if let Break(stop) = self.pass_steps(config, &mut request, source) {
            return Break(self.stop(config, request, stop));
        }
        self.correct_welcome();
        if self.transaction.is_deferred() {
            self.attach_begin(config, &request);
        }
        let mut sending = self.sending();
        if sending.has_open_batch() {
            sending.send_in_batch(request);
            return Continue(());
        }
        let deferrable = Deferrable::find(sending.server, &request, source);
        sending.send(config, request);
        if let Some(deferrable) = deferrable {
            return Break(self.defer(config, deferrable, header));
        }
        sending.server.send_deferred();
        Continue(())
    }

    /// The steps between the plan and the send. A step that seldom applies costs one branch.
    #[inline(always)]
    fn pass_steps(
        &mut self,
        config: &Snapshot,
        request: &mut Request,
        source: Source<'_>,
    ) -> ControlFlow<Stop> {
        let side = &config.pgsql;
        // A cancel request that came during the scan is the session's next event.
        if self.client.input.scan().is_some() && self.entry.has_signal(Signal::KillQuery) {
            return Break(Stop::Hold);
        }
        if request.terminated.is_some() {
            return Break(Stop::Dialogue);
        }
        if request.attempts.is_delayed() {
            return Break(Stop::Wait(Wait::Delay(request.attempts.take_delay())));
        }
        if self.core.cutovers().may_concern(self.entry.log.opened()) {
            self.pass_cutover(request)?;
        }
        if let Some(server) = &mut self.server
            && server.pins.may_give_way()
        {
            pass_held_connection(server, side, request)?;
        }
        if request
            .verdict
            .texts()
            .any(|text| !text.read_settings.is_empty())
        {
            pass_read_settings(&mut self.core, &self.state.settings, side, request)?;
        }

        let mut judge = Judge {
            core: &mut self.core,
            server: &mut self.server,
            entry: &self.entry,
            transaction: &self.transaction,
        };
        judge.judge(config, request).map_break(Stop::Wait)?;
        if request.verdict.suspects.has(&Suspect::Anything) {
            learn_settings(judge.core, side, request, source.bytes());
        }
        if judge.core.hold.is_active() {
            judge.pass_hold(config, request).map_break(Stop::Wait)?;
        }
        if request.route.read().lacks_proof {
            pass_unproven_read(&self.core, request)?;
        }
        if request.cache.is_used() {
            self.planning(config).pass_cache(request)?;
        }
        if request.admission.is_limited() {
            let server = self.server.as_deref_mut();
            admit(
                &self.core,
                &self.entry,
                server,
                &mut self.transaction,
                config,
                request,
            )?;
        }
        pass_fence(
            &self.core,
            self.server.as_deref(),
            &self.transaction,
            request,
        )?;

        let (mut acquiring, client, _) = self.split_for_acquire();
        if request.read.is_some() {
            acquiring.judge_for_pipeline(config, &client.link, request);
        }
        if request.route.read().must_wait {
            acquiring.acquire_early(config, request, source);
        }
        if let Break(stop) = acquiring.acquire(config, request, source) {
            request.read.iter_mut().for_each(PlainRead::note_wait);
            return Break(stop);
        }
        if self.identity.told.is_guessed() {
            let conn = &required(self.server.as_deref()).conn;
            pass_string_mode(&self.identity.told, &self.state.settings, conn, source)?;
        }
        Continue(())
    }

    /// Carries out the plan's decision to make no request, and returns the step for the message.
    #[inline(never)]
    fn stop_plan(&mut self, stop: PlanStop) -> MessageStep {
        match stop {
            PlanStop::Over(step) => step,
            PlanStop::Local(batch) => {
                self.phase = Phase::Local(batch);
                // The message stays in the input, and is handled again at once.
                MessageStep::Pass(Passing::default())
            }
        }
    }

    /// Carries out a step's decision to stop `request`, and returns the step for its message.
    #[inline(never)]
    fn stop(&mut self, config: &Snapshot, mut request: Request, stop: Stop) -> MessageStep {
        // The message stays in the input, and is handled again at once.
        let read_again = MessageStep::Pass(Passing::default());
        match stop {
            Stop::Over(step) => step,
            Stop::Hold => {
                self.phase.keep(request);
                MessageStep::Hold
            }
            Stop::Dialogue => {
                self.phase.keep(request);
                MessageStep::Dialogue
            }
            Stop::Wait(wait) => {
                request.wait = Some(wait);
                self.stop(config, request, Stop::Dialogue)
            }
            Stop::Queue => {
                // The request may have just got a connection from the pool.
                self.keep_or_release();
                self.stop(config, request, Stop::Wait(Wait::Slot))
            }
            Stop::Drain => {
                // Open transactions may need the request's workload slot.
                request.admission.withdraw();
                self.keep_or_release();
                self.entry.log.enter(logs::Phase::Queue);
                self.phase.hold(request);
                MessageStep::Hold
            }
            Stop::Begin => {
                self.correct_welcome();
                self.sending().send_begin(config, &request);
                self.stop(config, request, Stop::Hold)
            }
            Stop::GiveWay => {
                self.drop_plan();
                if self.server.is_some() {
                    MessageStep::Hold
                } else {
                    read_again
                }
            }
            Stop::Fenced(text) => {
                let error = ErrorFields::error(NodeError::Fenced.with(text.as_str()));
                if let Err(end) = self.lose(text) {
                    return MessageStep::End(end);
                }
                self.transaction.explain_loss(error);
                read_again
            }
        }
    }

    /// Relays and settles the bytes that the server has sent, including the remainder of the previous
    /// read.
    fn on_server(&mut self) -> Result<(), End> {
        let server = required(self.server.as_deref_mut());
        if must_hold_answer(server, &self.core) {
            return Ok(());
        }
        let Some(chunk) = server.rest.take() else {
            return Ok(());
        };
        let mut relay = Relay::default();
        // An error may drop the connection, and with it the rest of the answer.
        while self.server.is_some() {
            let mut answering = self.answering();
            match answering.relay(&chunk, &mut relay) {
                Relayed::Request => answering.settle(),
                Relayed::All => break,
                Relayed::Trouble(trouble, message) => match self.on_trouble(trouble, message) {
                    Ok(replacement) => relay.apply(
                        &chunk,
                        message.raw.len(),
                        replacement,
                        self.server.as_deref_mut(),
                    ),
                    Err(cause) => {
                        relay.lose(cause);
                        break;
                    }
                },
            }
        }
        match relay.forward(
            chunk,
            self.server.as_deref_mut(),
            &self.core,
            &mut self.client,
        ) {
            Forwarded::Done => Ok(()),
            Forwarded::Lost(cause) => self.lose(cause),
            Forwarded::RunAgain(cause) => {
                let server = required(self.server.take());
                self.run_again(*server, &cause);
                Ok(())
            }
        }
    }

    /// Continues unless a cutover holds `request`, or ends the session. Open transactions finish.
    #[cold]
    fn pass_cutover(&mut self, request: &mut Request) -> ControlFlow<Stop> {
        let must_await_turn = self.work().must_await_turn(request);
        if !is_between_transactions(self.server.as_deref()) {
            return Continue(());
        }
        let hostgroup = request.route.hostgroup();
        if let Err(why) = follow_cutovers(&mut self.core, &self.entry, &mut self.server, hostgroup)
        {
            return Break(Stop::end(why.into()));
        }
        if self.work().may_pass(request, must_await_turn) {
            Continue(())
        } else {
            Break(Stop::Drain)
        }
    }

    /// Adopts the mapping of `config`, unless a transaction must finish first.
    #[cold]
    fn follow_mapping(&mut self, config: &Snapshot) -> Result<(), CannotFollow> {
        if !is_between_transactions(self.server.as_deref()) {
            return Ok(());
        }
        let told = &mut self.identity.told;
        follow_mapping(
            &mut self.core,
            &self.entry,
            &mut self.server,
            &self.state,
            told,
            config,
        )?;
        self.planning(config).reroute_begin()
    }

    /// Tells the client the parameters that its login has guessed, before a request begins on a
    /// connection with the session's settings.
    #[inline(always)]
    fn correct_welcome(&mut self) {
        if self.identity.told.is_guessed()
            && let Some(server) = &self.server
            && !server.conn.due.awaits_sync()
            && server.conn.state.settings == self.state.settings
        {
            let corrections = self.identity.correct_welcome(&server.conn.state);
            self.client.write(&self.core.ctx, &corrections);
        }
    }

    /// Drops the waiting request, with any connection that it has got. Its message is still in the
    /// input.
    #[cold]
    fn drop_plan(&mut self) {
        self.phase = Phase::Serving;
        self.state.flags.rewind();
        self.keep_or_release();
    }

    #[inline]
    fn keep_or_release(&mut self) {
        if self.server.is_some() {
            let (mut acquiring, _, phase) = self.split_for_acquire();
            acquiring.keep_or_release(phase);
        }
    }
}
