//! Takes a session's events to the steps, and performs the waits that the steps have asked for.

use std::pin::pin;
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_policy::cache::TimeoutKind;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::pool::pipelining::Answer;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;

use crate::frontend::drive::{Needs, Next, Session, SessionEvent};
use crate::frontend::pgsql::acquire::early::discard_early_answer;
use crate::frontend::pgsql::acquire::pipelining::QueuedRequest;
use crate::frontend::pgsql::answer::process_ids::kill_session;
use crate::frontend::pgsql::answer::writer_proof::{ProofOutcome, await_proof};
use crate::frontend::pgsql::attached::{AttachedServer, required};
use crate::frontend::pgsql::client::ClientSide;
use crate::frontend::pgsql::failure::failover::explain_stall;
use crate::frontend::pgsql::input::cancel::{CommitWaits, cancel_statement};
use crate::frontend::pgsql::input::deadline::Expiry;
use crate::frontend::pgsql::observe::log::log_close;
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::plan::admission::workload_error;
use crate::frontend::pgsql::plan::drain::follow_cutovers;
use crate::frontend::pgsql::request::{Prelude, Request};
use crate::frontend::pgsql::session::{End, PgsqlSession, shutdown};
use crate::session::parts::{Cache, UNACKNOWLEDGED, Wait, count_pipelined};
use crate::worker::WorkerContext;
use crate::worker::moves::{Departure, are_movable};
use crate::worker::session::{Interruption, Signal};

impl Session for PgsqlSession {
    type Dialect = Pgsql;

    fn needs(&mut self) -> Needs<'_, Pgsql> {
        let is_idle = |server: &AttachedServer| {
            server.conn.due.is_idle() && server.conn.status == TransactionStatus::Idle
        };
        let queued = self.phase.queued().map(QueuedRequest::place);
        let may_drain = self.client.input.is_empty()
            && queued.is_none()
            && !self.transaction.is_deferred()
            && self.server.as_deref().is_none_or(is_idle);
        let reads_ahead = self
            .server
            .as_ref()
            .is_some_and(|server| server.request.cache.is_recording());
        let input = self.client.input.wanted();
        let server = self
            .server
            .as_mut()
            .map(|server| (&mut *server.conn, &mut server.rest));
        Needs {
            entry: &self.entry,
            stats: self.core.stats(),
            client: &mut self.client.link,
            input,
            server,
            queued,
            reads_ahead,
            may_drain,
        }
    }

    fn on_event(&mut self, event: SessionEvent) -> Next {
        if self.phase.queued().is_some() {
            return self.on_queued_event(event);
        }
        let outcome = match event {
            SessionEvent::Client => {
                self.deadline.note_input();
                Ok(())
            }
            SessionEvent::Server => self.on_server(),
            SessionEvent::Sent | SessionEvent::Pipeline => Ok(()),
            // Messages before a Terminate still run, even if the client does not wait for them.
            SessionEvent::ClientClosed if self.client.input.has_said_goodbye() => {
                self.client.input.note_closed();
                Ok(())
            }
            SessionEvent::ClientClosed => {
                if !self.core.variables().kills_on_disconnect {
                    self.server.take_if(|server| !server.conn.due.is_idle());
                }
                Err(End::Quiet)
            }
            SessionEvent::ServerClosed(cause) => self.lose(cause),
            SessionEvent::Signal(signal) => self.on_signal(signal),
            SessionEvent::Deadline => self.on_deadline(),
        };
        self.go_on(outcome)
    }

    async fn dialogue(&mut self) -> Next {
        self.entry.activity.borrow_mut().0 = self.core.ctx.ticker().now();
        let delivery = (self.server.as_mut()).and_then(|server| server.delivery.take());
        let server = self.server.as_deref();
        let outcome = if let Some(delivery) = delivery {
            Box::pin(self.core.ctx.await_delivery(delivery)).await;
            Ok(())
        } else if self.client.input.take_scan_wait() {
            Box::pin(self.await_scan()).await
        } else if server.is_some_and(|server| server.answer.is_early()) {
            self.confirm_early().await
        } else if server.is_some_and(|server| server.answer.lacks_proof()) {
            Box::pin(self.prove()).await
        } else if server.is_some_and(|server| server.exchange.is_killing()) {
            // Boxed to keep this future small: each wait at a full pool copies it.
            Box::pin(self.kill()).await
        } else {
            self.await_request().await
        };
        self.go_on(outcome)
    }

    #[inline]
    fn context(&self) -> &Rc<WorkerContext> {
        &self.core.ctx
    }

    fn may_move(&self) -> bool {
        let statements = self.state.statements.values();
        self.server.is_none()
            && matches!(self.phase, Phase::Serving)
            && self.client.input.is_at_rest()
            && !self.client.has_output()
            && !self.transaction.exists()
            && self.state.portals.is_empty()
            && self.core.may_move()
            && are_movable(statements.map(|statement| statement.text.bytes()))
    }

    fn leave(self, departure: Departure<'_>) {
        self.move_to(departure);
    }
}

impl PgsqlSession {
    /// Handles the client's messages as far as possible without a wait, or ends the session.
    fn go_on(&mut self, outcome: Result<(), End>) -> Next {
        outcome
            .and_then(|()| self.advance())
            .unwrap_or_else(|end| self.end(end))
    }

    #[cold]
    fn end(&mut self, end: End) -> Next {
        log_close(
            self.log(),
            &self.client.link,
            &end,
            self.client.input.has_said_goodbye(),
        );
        // In the middle of a server's message, the client would read the error as part of it.
        let is_within = self
            .server
            .as_ref()
            .is_some_and(|server| server.conn.scanner.pending() > 0);
        if let End::Fatal(fields) = end
            && !is_within
        {
            self.client.encode(&self.core.ctx, |out| fields.encode(out));
            self.core.stats().aborted.add(1);
        }
        self.flush();
        // Cancel a running statement, which would keep running if the socket were only closed.
        let _ends_anyway = self.cancel(None);
        self.acquiring().give_up_connection();
        Next::End
    }

    #[cold]
    fn on_deadline(&mut self) -> Result<(), End> {
        let cache = self.server.as_ref().map(|server| &server.request.cache);
        let timed_out = Some(cache.map_or(TimeoutKind::Node, Cache::timeout_kind));
        match self
            .deadline
            .expire(&self.entry, self.server.as_deref_mut(), &self.phase)
        {
            Expiry::Nothing => Ok(()),
            Expiry::Ping => {
                self.fail(&ErrorFields::error(NodeError::QueryTimeout));
                Ok(())
            }
            Expiry::Statement => self.cancel(timed_out),
            Expiry::Cancel => {
                // Cancel again: a server ignores a cancel request that arrives before it has read
                // the statement, and closing the connection does not stop the statement.
                self.cancel(timed_out)?;
                if self.server.is_none() {
                    // The connection is lost already, as after a commit that waited for a standby.
                    return Ok(());
                }
                self.lose("the server did not answer a cancel request".into())
            }
            Expiry::Held => self.acquiring().on_held_tick(),
            Expiry::Session(error) => Err(End::Fatal(ErrorFields::fatal(error))),
        }
    }

    #[cold]
    fn on_signal(&mut self, signal: Signal) -> Result<(), End> {
        match signal {
            Signal::Kill if self.entry.is_overdue.get() => {
                return Err(End::Fatal(ErrorFields::fatal(
                    NodeError::TransactionTimeout,
                )));
            }
            Signal::Kill | Signal::Drain => return Err(End::Fatal(shutdown())),
            // The client's statement is over.
            Signal::KillQuery
                if self
                    .server
                    .as_deref()
                    .is_some_and(|server| server.conn.is_checking()) => {}
            Signal::KillQuery if self.phase.waiting().is_none() => self.cancel(None)?,
            // The statement is not sent yet, so fail it here. Only internal commands can be
            // running.
            Signal::KillQuery => self.fail(&ErrorFields::error(NodeError::Canceled)),
            Signal::Stalled => {
                if let Some(server) = &self.server {
                    explain_stall(&server.conn, &self.core);
                }
            }
            Signal::Review => {
                let hostgroup = self.core.default_hostgroup.get();
                follow_cutovers(&mut self.core, &self.entry, &mut self.server, hostgroup)?;
                // A pinned client that only listens would otherwise stay at its old place.
                let is_idle = self.server.as_deref().is_some_and(AttachedServer::is_idle);
                if is_idle && matches!(self.phase, Phase::Serving) {
                    self.follow_mapping(&self.core.ctx.config())?;
                }
                let (mut acquiring, _, phase) = self.split_for_acquire();
                acquiring.follow_verdict(phase);
            }
            // `advance` checks the connection after each event.
            Signal::ServerGone => {}
        }
        Ok(())
    }

    fn on_interruption(&mut self, interruption: Interruption) -> Result<(), End> {
        match interruption {
            Interruption::ClientGone => Err(End::Quiet),
            Interruption::Signal(signal) => self.on_signal(signal),
        }
    }

    /// Cancels the running statement, if there is one; `timeout` picks the error.
    fn cancel(&mut self, timeout: Option<TimeoutKind>) -> Result<(), End> {
        let Some(server) = &mut self.server else {
            return Ok(());
        };
        cancel_statement(server, &self.core, &self.entry, timeout)
            .or_else(|CommitWaits| self.lose(UNACKNOWLEDGED.into()))
    }

    /// Handles an event of a session whose read waits in a pipeline.
    #[inline(never)]
    fn on_queued_event(&mut self, event: SessionEvent) -> Next {
        if let SessionEvent::Client | SessionEvent::Sent | SessionEvent::Signal(Signal::Stalled) =
            event
        {
            return Next::Wait;
        }
        let Phase::Queued(queued) = std::mem::take(&mut self.phase) else {
            unreachable!("the read is queued");
        };
        let is_due = matches!(event, SessionEvent::Pipeline);
        if let Some(answer) = is_due.then(|| queued.place().take_answer()).flatten() {
            let outcome = self.relay_queued(*queued, answer);
            return self.go_on(outcome);
        }
        // The answer is given up, and the request waits for a connection of its own.
        let (mut request, replay) = queued.leave(&self.core);
        self.rewind_input(&mut request, replay);
        self.deadline.restart();
        self.phase.keep(request);
        match event {
            SessionEvent::Pipeline | SessionEvent::Deadline => self.go_on(Ok(())),
            // A cancel request, for example, now meets a request that is not sent yet.
            _ => self.on_event(event),
        }
    }

    fn relay_queued(&mut self, queued: QueuedRequest, answer: Answer<Pgsql>) -> Result<(), End> {
        let counted = queued.counted(&answer);
        self.server = Some(queued.resume(answer, &self.core));
        self.on_server()?;
        if self.server.as_deref().is_some_and(AttachedServer::is_idle) {
            counted.inspect(|facts| count_pipelined(facts));
        }
        self.acquiring()
            .end_loan()
            .or_else(|broken| self.lose_loan(broken))
    }

    /// Waits for the first thing that the waiting request lacks. The request then enters
    /// [`Self::run`] again, unless it has failed.
    async fn await_request(&mut self) -> Result<(), End> {
        if let Phase::Waiting(request) = &mut self.phase {
            if let Some(terminated) = request.terminated.take() {
                if let Some(error) = Box::pin(terminated.error_if_killed(&self.core)).await {
                    self.fail(&error);
                }
                return Ok(());
            }
            if let Some(wait) = request.wait.take() {
                let waited = {
                    let Request {
                        cache, admission, ..
                    } = &mut **request;
                    let finish = pin!(wait.finish(&self.core, &self.entry, cache, admission));
                    match self.client.watched() {
                        Some(link) => self.entry.watch(link, finish).await,
                        None => Ok(finish.await),
                    }
                };
                match waited {
                    Ok(Ok(()))
                        if matches!(wait, Wait::Verdict(_)) && self.core.hold.must_wait() =>
                    {
                        self.fail(&ErrorFields::error(NodeError::TriggersUnchecked));
                    }
                    Ok(Ok(())) => {}
                    Ok(Err(refusal)) => self.fail(&workload_error(&refusal)),
                    Err(interruption) => return self.on_interruption(interruption),
                }
                return Ok(());
            }
        }
        if let Some(server) = &mut self.server {
            // A cancel request that has not arrived yet would hit the next statement.
            server.conn.await_cancel().await;
            return Ok(());
        }
        let (mut acquiring, client, Phase::Waiting(request)) = self.split_for_acquire() else {
            return Ok(());
        };
        if let Some(error) = acquiring.await_connection(client, request).await? {
            self.fail(&error);
        }
        Ok(())
    }

    async fn await_scan(&mut self) -> Result<(), End> {
        let order = {
            let config = self.core.config_of(self.phase.waiting());
            let mode = self.planner(&config).scan_mode();
            self.core
                .scan_order(&config, mode, self.client.input.keeps_text())
        };
        let ClientSide { link, input, .. } = &mut self.client;
        let scanned = input
            .await_scan(&self.core.ctx, &self.entry, link, order)
            .await;
        scanned.or_else(|interruption| self.on_interruption(interruption))
    }

    /// Waits until the answer of an early read may be relayed, or else starts the request again.
    async fn confirm_early(&mut self) -> Result<(), End> {
        let early = required(self.server.as_deref_mut()).answer.take_early();
        if self.core.ctx.readers.confirm(Protocol::Pgsql, early).await {
            return Ok(());
        }
        let pins = required(self.server.as_deref()).pins;
        let repeatable = self
            .server
            .take_if(|server| server.exchange.is_repeatable());
        let Some((conn, mut request)) = repeatable.and_then(|server| self.rewind(*server)) else {
            return self.lose("the replica may have lacked a commit".into());
        };
        discard_early_answer(&self.core, conn, pins, request.verdict.basis);
        request.prelude = Prelude::RanEarly;
        self.phase.keep(request);
        Ok(())
    }

    /// Relays a held answer once the writer is proven.
    async fn prove(&mut self) -> Result<(), End> {
        let server = required(self.server.as_deref_mut());
        match await_proof(server, &self.core, &self.entry, self.client.watched()).await {
            ProofOutcome::Proven => self.on_server(),
            ProofOutcome::Lost(cause) => self.lose(cause),
            ProofOutcome::Interrupted(interruption) => self.on_interruption(interruption),
        }
    }

    /// Stops the session that a statement has named, and goes on with the server's answer.
    async fn kill(&mut self) -> Result<(), End> {
        let server = required(self.server.as_deref_mut());
        kill_session(&mut server.exchange, &self.core, &mut self.client).await;
        // A session that has ended itself gets no row.
        if let Some(signal) = self.entry.interrupt() {
            self.on_signal(signal)?;
        }
        match self.server {
            Some(_) => self.on_server(),
            // The signal has cost the connection, and the client has been told.
            None => Ok(()),
        }
    }
}
