//! Takes the client's messages to the steps, one after the other.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_policy::pipeline::long::LONG_TEXT;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::{HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::frontend::{self, FrontendMessage};

use crate::frontend::drive::Next;
use crate::frontend::pgsql::acquire::pipelining::BrokenLoan;
use crate::frontend::pgsql::attached::{AttachedServer, is_in_batch, required};
use crate::frontend::pgsql::connection::Tenure;
use crate::frontend::pgsql::failure::lost_transaction::AfterLoss;
use crate::frontend::pgsql::input::Passing;
use crate::frontend::pgsql::input::messages::{
    Dispatched, Handled, LONGEST, MessageStep, decode, dispatch, drop_message, refuse, violation,
};
use crate::frontend::pgsql::observe::log::log_rest;
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::plan::admission::{admit, late_search};
use crate::frontend::pgsql::plan::local::LocalBatch;
use crate::frontend::pgsql::plan::mapping::has_outdated_plan;
use crate::frontend::pgsql::request::Source;
use crate::frontend::pgsql::send::checks::{pass_fence_again, pass_query_in_batch};
use crate::frontend::pgsql::session::{End, PgsqlSession, failed_context};

impl PgsqlSession {
    /// Handles the client's messages as far as possible without a wait, and releases the connection
    /// if it is free.
    pub(super) fn advance(&mut self) -> Result<Next, End> {
        if (self.server.as_deref()).is_some_and(|server| server.delivery.is_some()) {
            return Ok(Next::Dialogue);
        }
        if self.must_wait_first() {
            // The client need not wait for the cancel request's end to read its error.
            self.flush();
            return Ok(Next::Dialogue);
        }
        self.keep_or_release();
        let may_enqueue = self.acquiring().may_enter_pipeline();
        let step = self.read_messages()?;
        self.keep_or_release();
        if let Some(server) = &mut self.server {
            server.release_config();
            if self.phase.waiting().is_none() {
                (server.transaction.deferred).send_if_overdue(&mut server.conn);
            }
        }
        self.flush();
        if self.entry.log.is_tracing() {
            log_rest(
                &self.entry.log,
                &self.client.input,
                self.server.as_deref(),
                &self.phase,
            );
        }
        if may_enqueue && let Err(broken) = self.finish_pipelining() {
            self.lose_loan(broken)?;
            return self.advance();
        }
        self.next_after(&step)
    }

    /// Whether a kill or a cancel request must end before the client's next message is handled.
    #[inline]
    fn must_wait_first(&self) -> bool {
        (self.server.as_deref())
            .is_some_and(|server| server.exchange.is_killing() || server.awaits_cancel())
    }

    /// Lets the request just sent enter its connection's pipeline, which ends any loan.
    #[inline]
    fn finish_pipelining(&mut self) -> Result<(), BrokenLoan> {
        let (mut acquiring, _, phase) = self.split_for_acquire();
        acquiring.enter_pipeline(phase)?;
        let is_own = |server: &AttachedServer| server.conn.tenure() == Tenure::Own;
        debug_assert!(
            self.server.as_deref().is_none_or(is_own),
            "a loan lasts one poll"
        );
        Ok(())
    }

    /// Prepares the session's next wait, after its messages have stopped at `step`.
    #[inline]
    fn next_after(&mut self, step: &MessageStep) -> Result<Next, End> {
        let is_quiet =
            |server: &AttachedServer| server.conn.due.is_empty() && server.conn.link.unsent() == 0;
        match step {
            MessageStep::Dialogue => return Ok(Next::Dialogue),
            MessageStep::Leave
                if self.client.link.unsent() == 0
                    && self.server.as_deref().is_none_or(is_quiet)
                    && self.phase.queued().is_none() =>
            {
                return Err(End::Quiet);
            }
            step => self.client.input.await_step(step),
        }
        self.arm_timer();
        let is_held = self
            .server
            .as_ref()
            .is_some_and(|server| !server.answer.is_readable());
        Ok(if is_held { Next::Dialogue } else { Next::Wait })
    }

    /// Handles messages until one must wait, and returns that message's step.
    fn read_messages(&mut self) -> Result<MessageStep, End> {
        loop {
            if self.server.as_deref().is_some_and(AttachedServer::is_cut) {
                self.lose("the server was taken out of service".into())?;
            }
            let Some(chunk) = self.client.input.take() else {
                return Ok(MessageStep::Hold);
            };
            if self.client.input.is_passing() {
                self.client.input.pass(chunk, self.server.as_deref_mut());
                continue;
            }
            if let Some(server) = &mut self.server
                && server.conn.due.is_full()
            {
                // The server may buffer its answers until it gets a Flush.
                server.conn.write(frontend::flush);
                self.client.input.put_back(chunk);
                return Ok(MessageStep::Hold);
            }
            // Like PostgreSQL, close without an error if a length is below its minimum.
            let header = Header::decode(&chunk, LONGEST).map_err(|_| End::Quiet)?;
            let Some(header) = header else {
                self.client.input.put_back(chunk);
                return Ok(MessageStep::More(HEADER_LENGTH));
            };
            let Break(step) = self.on_message(header, &chunk);
            self.client.input.put_back(chunk);
            let passing = match step {
                MessageStep::Pass(passing) => passing,
                MessageStep::Refuse(fields) => self.refuse(&fields, header),
                MessageStep::End(end) => return Err(end),
                wait => return Ok(wait),
            };
            // Drop a waiting request: it belonged to this message, which may have been handled in
            // another way.
            self.phase.take_waiting();
            self.client.input.begin_passing(passing);
        }
    }

    fn on_message(&mut self, header: Header, input: &[u8]) -> Handled {
        let may_commit = matches!(header.tag, b'E' | b'S' | b'c');
        if may_commit
            && let Some(server) = &self.server
            && (server.conn.due.awaits_sync() || server.exchange.is_copying())
        {
            pass_fence_again(server, &self.core, &self.phase)?;
        }
        match dispatch(self.server.as_deref_mut(), &mut self.phase, header, input)? {
            Dispatched::LoneSync => {
                self.write_ready();
                Break(drop_message(header))
            }
            Dispatched::Statement => self.on_statement_message(header, input),
        }
    }

    /// Handles a message about a statement. All decisions about the message use one configuration,
    /// however long it waits for a connection. After a pause, they may all be made again.
    fn on_statement_message(&mut self, header: Header, input: &[u8]) -> Handled {
        if has_outdated_plan(&self.core, &self.phase, self.server.as_deref()) {
            self.drop_plan();
            return Break(MessageStep::Pass(Passing::default()));
        }
        if self.core.hold.is_active() {
            if self.server.is_none() {
                self.core.note_no_connection();
            }
            // Ending the session within a request would leave the request's outcome unknown.
            let is_idle = (self.server.as_ref()).is_none_or(|server| server.conn.due.is_idle());
            if is_idle && self.core.hold.has_lost_state() {
                let fields = ErrorFields::fatal(NodeError::TriggerStateLost);
                return Break(MessageStep::End(End::Fatal(fields)));
            }
            let (mut acquiring, _, phase) = self.split_for_acquire();
            acquiring.follow_verdict(phase);
            // The message is read again, after the loss of the connection has been handled.
            if self.server.as_deref().is_some_and(AttachedServer::is_cut) {
                return Break(MessageStep::Pass(Passing::default()));
            }
        }
        let config = &self.core.config_of(self.phase.waiting());
        let limit = config.variables(Protocol::Pgsql).max_allowed_packet as usize;
        if header.body > limit && matches!(header.tag, b'Q' | b'P' | b'F') {
            self.core.stats().queries.add(1);

            let fields = ErrorFields::error(NodeError::PacketTooLarge);
            return Break(refuse(fields));
        }
        if header.body > LONG_TEXT {
            let mode = self.planner(config).scan_mode();
            let is_planned = self.phase.waiting().is_some();
            self.client
                .input
                .require_scan(mode, is_planned, header, input)?;
        }
        match &self.phase {
            Phase::Ending(fields) => Break(MessageStep::End(failed_context(fields))),
            Phase::Local(_) => self.on_local_message(config, header, input),
            _ if self.transaction.is_lost() => self.on_lost_message(config, header, input),
            _ if header.tag == b'Q' => self.on_query(config, header, input),
            _ if header.tag == b'F' => self.on_function_call(config, header, input),
            _ => self.on_batch_message(config, header, input),
        }
    }

    fn on_query(&mut self, config: &Rc<Snapshot>, header: Header, input: &[u8]) -> Handled {
        let FrontendMessage::Query(sql) = decode(header, input)? else {
            return Break(MessageStep::Hold);
        };
        pass_query_in_batch(self.server.as_deref(), sql)?;
        self.run(config, header, Source::Query(sql))?;
        self.sending().send_query(config, header, sql)
    }

    #[cold]
    fn on_function_call(&mut self, config: &Rc<Snapshot>, header: Header, input: &[u8]) -> Handled {
        if header.body < 4 {
            return Break(violation("invalid message format"));
        }
        let Some(number) = input
            .get(HEADER_LENGTH..)
            .and_then(|body| body.first_chunk())
        else {
            return Break(MessageStep::More(HEADER_LENGTH + 4));
        };
        let number = u32::from_be_bytes(*number);
        self.run(config, header, Source::FunctionCall(number))?;
        self.sending().send_function_call(header, number)
    }

    /// Handles Parse, Bind, Describe, Execute and Close.
    fn on_batch_message(&mut self, config: &Rc<Snapshot>, header: Header, input: &[u8]) -> Handled {
        if !is_in_batch(self.server.as_deref()) {
            if self.phase.waiting().is_none() {
                self.state.flags.begin_request();
            }
            if self.server.is_none() && matches!(header.tag, b'C' | b'P') {
                self.planning(config).answer_alone(header, input)?;
            }
            self.run(config, header, Source::Batch(input))?;
        } else if config.pgsql.workload.is_some() && header.tag == b'E' {
            self.admit_late_search(config, header, input)?;
        }
        self.sending().send_message(config, header, input)
    }

    /// Continues once an Execute in an open batch may be sent. A pipeline's searches can arrive long
    /// after the batch was admitted.
    #[inline(never)]
    fn admit_late_search(
        &mut self,
        config: &Snapshot,
        header: Header,
        input: &[u8],
    ) -> ControlFlow<MessageStep> {
        let FrontendMessage::Execute { portal, .. } = decode(header, input)? else {
            return Continue(());
        };
        let server = required(self.server.as_deref_mut());
        let waiting = self.phase.take_waiting().map(|request| *request);
        let new_search = || late_search(server, config, self.state.portals.named(portal)?);
        let Some(mut search) = waiting.or_else(new_search) else {
            return Continue(());
        };
        let transaction = &mut self.transaction;
        let admitted = admit(
            &self.core,
            &self.entry,
            Some(server),
            transaction,
            config,
            &mut search,
        );
        if let Break(stop) = admitted {
            return Break(self.stop(config, search, stop));
        }
        server.request.admission.continue_with(search.admission);
        Continue(())
    }

    /// Answers a message of a local batch. A message about another statement ends that batch, and is
    /// handled as usual.
    #[cold]
    fn on_local_message(&mut self, config: &Snapshot, header: Header, input: &[u8]) -> Handled {
        let message = decode(header, input)?;
        let Some(mut batch) = self.phase.take_local() else {
            return Break(MessageStep::Hold);
        };
        if batch.is_ended_by(&message, header, &self.planner(config)) {
            self.phase = Phase::Serving;
            return self.on_message(header, input);
        }
        let step = self
            .planning(config)
            .answer_message(&mut batch, message, header);
        self.phase = Phase::Local(batch);
        Break(step)
    }

    #[cold]
    fn on_lost_message(&mut self, config: &Rc<Snapshot>, header: Header, input: &[u8]) -> Handled {
        match self.planning(config).on_lost_message(header, input)? {
            AfterLoss::Message => self.on_message(header, input),
            AfterLoss::Query => self.on_query(config, header, input),
            AfterLoss::Rollback(text) => {
                self.phase = text
                    .map(LocalBatch::of_rollback)
                    .map_or(Phase::Serving, Phase::Local);
                self.on_local_message(config, header, input)
            }
        }
    }

    /// Sends the bytes that one event has collected for the client and the server.
    pub(super) fn flush(&mut self) {
        self.client.flush(&self.core);
        if let Some(server) = &mut self.server {
            server.conn.flush();
        }
    }

    pub(super) fn lose_loan(&mut self, _: BrokenLoan) -> Result<(), End> {
        self.lose("the statement cannot go on behind other sessions' reads".into())
    }
}
