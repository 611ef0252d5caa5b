//! A MySQL read in a [pipeline](quorumsql_servers::pool::pipelining).
//!
//! The request is sent and relayed as any other. In between, the session has no connection.

use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_servers::backend::mysql::{Backend, Mysql};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::pipelining::{Answer, MAX_REQUEST, PlainRead, QueuedRead};
use quorumsql_servers::sharing::CodeEffects;
use quorumsql_wire::mysql::ResponseScanner;
use quorumsql_wire::sql::FoundRows;

use crate::frontend::drive::{Next, SessionEvent};
use crate::frontend::mysql::answer::relay::RunningRequest;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::run::Progress;
use crate::frontend::mysql::side_connection::KillTarget;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlSession, Phase};
use crate::session::parts::{PIPELINE_DISCARD_LIMIT, count_pipelined};
use crate::worker::session::Signal;

/// A request that waits for its answer in a pipeline.
pub(crate) struct QueuedRequest {
    pub(crate) place: QueuedRead<Mysql>,
    pub(crate) request: Request,
    scanner: ResponseScanner,
}

impl SessionState {
    /// [`Self::is_ready`] for a plain read, which depends on nothing but settings and its statement.
    pub(crate) fn may_follow_on(&self, server: &Backend, command: &ServerCommand) -> bool {
        server.state.settings == self.settings
            && (command.statement(&self.statements))
                .is_none_or(|statement| server.state.prepared.has(statement))
            && !self.first_autocommit.differs_on(&self.settings, server)
    }
}

impl MysqlSession {
    /// Takes `request` out of pipelining, unless it is proven to have no effect, and the session has
    /// no state.
    ///
    /// `FOUND_ROWS()` belongs to the last read of a connection, so the session must be able to tell it
    /// from the answer.
    #[inline]
    pub(crate) fn judge_for_pipeline(&self, request: &mut Request) {
        let has_long_data = |id| self.state.long_data.of(id).next().is_some();
        let is_whole = match request.command {
            ServerCommand::Query => true,
            ServerCommand::Execute { id, .. } => {
                !has_long_data(id) && !request.command.asks_for_cursor(&request.packet)
            }
            _ => false,
        };
        let is_plain = is_whole
            && request.is_plain_read()
            && request.traits.effects.is_empty()
            && request.code == CodeEffects::default()
            && !request.may_leave_state()
            && !request.may_pin
            && !request.may_need_index()
            && request.facts.found_rows == FoundRows::Returned
            && request.packet.raw().len() <= MAX_REQUEST;
        let is_stateless = self.held.is_none()
            && self.state.affinity.pins.is_empty()
            && self.state.settings.autocommit
            && !self.state.transaction.is_deferred()
            && !self.entry.is_fast_forward();
        if is_plain && is_stateless {
            let plan = (&*request.config, &request.attempts);
            (self.core).confirm_plain(&mut request.read, plan, request.basis, &self.link);
        } else {
            request.read = None;
        }
    }

    /// Lets a request that has just been sent wait for its answer: in a pipeline if one is wanted.
    #[inline]
    pub(crate) fn await_answer(&mut self, mut running: RunningRequest) {
        let server = &running.server;
        let is_pipelining = self.core.account.pool.is_pipelining();
        // The read may have waited for its connection since it was judged.
        let may_lead = |read: &PlainRead| {
            self.core.lookup.outdated_view(read.basis).is_none() && server.may_enqueue(read)
        };
        let is_wanted = |read: &mut _| server.is_pipelined() || is_pipelining && may_lead(read);
        let Some(read) = running.request.read.take_if(is_wanted) else {
            assert!(!server.is_pipelined(), "only a plain read follows others");
            self.phase = Phase::Running(Box::new(running));
            return;
        };
        running.server.state.due -= 1;
        let bytes = running.request.packet.raw().len();
        self.phase = Phase::Queued(Box::new(QueuedRequest {
            place: running.server.enqueue(read, bytes, 1),
            request: running.request,
            scanner: running.scanner,
        }));
    }

    /// Handles an event of a session whose read waits in a pipeline.
    #[inline(never)]
    pub(crate) fn on_queued_event(&mut self, event: &SessionEvent) -> Next {
        if let SessionEvent::Client
        | SessionEvent::Sent
        | SessionEvent::Signal(Signal::Stalled | Signal::Review) = event
        {
            return Next::Wait;
        }
        let Phase::Queued(queued) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            unreachable!("the read is queued");
        };
        let is_due = matches!(event, SessionEvent::Pipeline);
        if let Some(answer) = is_due.then(|| queued.place.take_answer()).flatten() {
            return self.relay_queued(*queued, answer);
        }
        let QueuedRequest { place, request, .. } = *queued;
        self.leave_pipeline(place);
        match event {
            SessionEvent::Signal(Signal::KillQuery) => self.fail(request, NodeError::Canceled),
            SessionEvent::Signal(Signal::Kill) | SessionEvent::ClientClosed => Next::End,
            _ => self.resume(request),
        }
    }

    fn relay_queued(&mut self, queued: QueuedRequest, answer: Answer<Mysql>) -> Next {
        let request = queued.request;
        let is_counted = request.started.is_some() && request.config.mysql.variables.query_digests;
        let counted = (answer.has_followed && is_counted).then(|| Rc::clone(&request.facts));
        let mut server = answer.connection;
        server.state.due += 1;
        self.phase = Phase::Running(Box::new(RunningRequest {
            rest: Some(answer.bytes),
            ..RunningRequest::new(server, request, queued.scanner)
        }));
        let next = self.run(Progress::Answer).into();
        if self.is_idle() {
            counted.inspect(|facts| count_pipelined(facts));
        }
        self.end_loan(next)
    }

    /// Makes sure that the session has not kept the connection of a pipeline, whose next bytes may be
    /// another session's. The client has had its answer or its error.
    pub(crate) fn end_loan(&mut self, next: Next) -> Next {
        let is_borrowed = PooledConnection::is_pipelined;
        if self.phase.connection().is_some_and(is_borrowed) {
            self.phase = Phase::Idle;
        } else if !self.held.as_ref().is_some_and(is_borrowed) {
            return next;
        }
        self.lose_held()
    }

    #[cold]
    fn leave_pipeline(&self, place: QueuedRead<Mysql>) {
        let Some((mut server, unanswered)) = place.leave() else {
            return;
        };
        // The count keeps the connection from being reused unless all answers are skipped.
        server.state.due += 1;
        let terms = (unanswered.basis, PIPELINE_DISCARD_LIMIT);
        let ctx = Rc::clone(&self.core.ctx);
        let account = self.core.account.clone();
        let stop = move |server: &PooledConnection<Mysql>| {
            drop(account.kill(&ctx, server, KillTarget::Connection, None));
        };
        let skip = async |server: &mut PooledConnection<Mysql>| {
            let is_clean = unanswered.skip(server).await;
            server.state.due -= u32::from(is_clean);
            server.state.row_count = -1;
            is_clean
        };
        self.core.discard_answers(server, terms, skip, stop);
    }
}
