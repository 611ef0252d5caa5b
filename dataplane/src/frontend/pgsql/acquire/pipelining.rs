//! A PostgreSQL read in a [pipeline](quorumsql_servers::pool::pipelining).
//!
//! The request is sent and relayed as any other. In between, the session has no connection, and keeps
//! its own responses that are due.

use std::rc::Rc;
use std::time::Duration;

use quorumsql_io::driver;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::pending::{
    Expects, OnSuccess, PendingResponse, PendingResponses,
};
use quorumsql_servers::backend::pgsql::{PgBackend, Pgsql, send_cancel};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::pipelining::{Answer, MAX_REQUEST, QueuedRead};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::CatalogSource;

use crate::frontend::drive::{Next, Session as _, SessionEvent};
use crate::frontend::pgsql::failure::retry::Replay;
use crate::frontend::pgsql::input::deadline::Deadline;
use crate::frontend::pgsql::plan::cache::Execution;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::{AttachedServer, End, Exchange, PgsqlSession, Phase, SessionState};
use crate::session::parts::{PIPELINE_DISCARD_LIMIT, count_pipelined};
use crate::worker::WorkerContext;
use crate::worker::session::Signal;

/// The time in which a server ends a cancelled read, and begins the next.
const CANCEL_PAUSE: Duration = Duration::from_millis(20);

/// A request that waits for its answer in a pipeline.
pub(crate) struct QueuedRequest {
    pub(crate) place: QueuedRead<Pgsql>,
    pub(crate) request: Request,
    replay: Replay,
    due: PendingResponses,
}

/// What a connection must have, besides the session's settings, for a request to follow others.
#[derive(Clone, Copy)]
pub(crate) enum Prerequisite {
    /// The request has its text.
    Nothing,
    /// The prepared statement with this key.
    Statement(u64),
}

impl SessionState {
    /// Whether a request can be sent to `server` whole, without waiting for any answer.
    pub(crate) fn may_follow_on(&self, server: &PgBackend, needed: Option<Prerequisite>) -> bool {
        let has_statement = match needed {
            None => false,
            Some(Prerequisite::Nothing) => true,
            Some(Prerequisite::Statement(key)) => server.state.prepared.find(key).is_some(),
        };
        has_statement
            && self.settings == server.state.settings
            && self.made_names.is_within(&server.state.names)
    }
}

impl PgsqlSession {
    /// The prerequisite of `request`, with which `input` begins if it is a batch. `None` if the
    /// request cannot follow others.
    #[inline]
    pub(crate) fn prerequisite(&self, request: &Request, input: &[u8]) -> Option<Prerequisite> {
        if request.read.is_none() || !self.core.account.pool.is_pipelining() {
            return None;
        }
        if request.text.is_some() {
            let length = request.rewritten.as_ref().map_or(0, |sql| sql.len());
            return (length.max(input.len()) <= MAX_REQUEST).then_some(Prerequisite::Nothing);
        }
        let batch = Execution::read(input).filter(|batch| batch.length <= MAX_REQUEST)?;
        // The check of a quote is a statement of its own.
        (request.evaluated.as_ref()).filter(|text| !text.has_escaped_quote)?;
        if batch.parses {
            return Some(Prerequisite::Nothing);
        }
        let parsed = self
            .state
            .statements
            .get(batch.statement)?
            .parsed
            .as_ref()?;
        let is_shared =
            !parsed.is_private && self.state.settings.reads_literals_as(&parsed.settings);
        is_shared.then_some(Prerequisite::Statement(parsed.id))
    }

    /// Takes `request` out of pipelining, unless it is a lone read that is proven to have no effect,
    /// and the session has no state.
    #[inline]
    pub(crate) fn judge_for_pipeline(&self, config: &Snapshot, request: &mut Request) {
        let verdict = &request.verdict;
        let is_plain = verdict.texts().count() == 1
            && request.effects.is_empty()
            && request.retry_after == Some(Failure::Lost)
            && !request.only_prepares()
            && verdict.source == CatalogSource::Read
            && !verdict.may_leave_state()
            && !verdict.needs_reset;
        let is_free = |server: &AttachedServer| server.is_idle() && !server.is_kept();
        let is_stateless = self.server.as_deref().is_none_or(is_free)
            && self.begin.is_none()
            && !self.identity.is_welcome_guessed;
        if is_plain && is_stateless {
            let plan = (config, &request.attempts);
            (self.core).confirm_plain(&mut request.read, plan, verdict.basis, &self.link);
        } else {
            request.read = None;
        }
    }

    /// Whether [`Self::enter_pipeline`] must follow the handling of the client's next messages.
    #[inline]
    pub(crate) fn may_enter_pipeline(&self) -> bool {
        let is_pipelining = self.core.account.pool.is_pipelining();
        self.server.as_ref().map_or(is_pipelining, |server| {
            server.conn.is_pipelined() || is_pipelining && server.conn.due.is_idle()
        })
    }

    /// Moves a read that has just been sent into a pipeline, if one is wanted. Returns `false` if a
    /// borrowed connection had to be given up, and the session must go on without it.
    #[inline(never)]
    pub(crate) fn enter_pipeline(&mut self) -> Result<bool, End> {
        let Some(server) = self.server.as_deref() else {
            // The proxy has answered the messages itself, or their request still waits.
            return Ok(true);
        };
        let is_wanted = (server.request.read).is_some_and(|read| server.conn.may_enqueue(&read));
        let is_short = matches!(&server.exchange, Exchange::Repeatable(replay) if replay.sent.len() <= 2 * MAX_REQUEST);
        let is_alone = server.early.is_none() && server.pins.is_empty();
        let parts = (is_wanted && is_short && is_alone).then(|| server.conn.due.plain_parts());
        let (Some(Some(parts)), Phase::Serving) = (parts, &self.phase) else {
            return self.return_borrowed();
        };
        let Some(AttachedServer {
            mut conn,
            mut request,
            exchange: Exchange::Repeatable(replay),
            ..
        }) = self.server.take().map(|server| *server)
        else {
            unreachable!("the request is repeatable");
        };
        let read = request.read.take().expect("the read is wanted");
        let due = std::mem::take(&mut conn.due);
        self.phase = Phase::Queued(Box::new(QueuedRequest {
            place: conn.enqueue(read, replay.sent.len(), parts),
            request,
            replay,
            due,
        }));
        Ok(true)
    }

    /// Ends the loan of a pipeline's connection. Returns `false` if the connection was not idle: its
    /// next bytes may then be another session's, so it counts as lost.
    fn return_borrowed(&mut self) -> Result<bool, End> {
        let Some(mut server) = self.server.take_if(|server| server.conn.is_pipelined()) else {
            return Ok(true);
        };
        if server.is_idle() && !server.is_kept() {
            // Other sessions' reads may have replaced the unnamed statement since.
            server.conn.state.prepared.unnamed = 0;
            self.core.release(server.conn);
            return Ok(true);
        }
        server.request.read = None;
        self.server = Some(server);
        self.lose("the statement cannot go on behind other sessions' reads".into())?;
        Ok(false)
    }

    /// Handles an event of a session whose read waits in a pipeline.
    #[inline(never)]
    pub(crate) fn on_queued_event(&mut self, event: SessionEvent) -> Next {
        if let SessionEvent::Client | SessionEvent::Sent | SessionEvent::Signal(Signal::Stalled) =
            event
        {
            return Next::Wait;
        }
        let Phase::Queued(queued) = std::mem::take(&mut self.phase) else {
            unreachable!("the read is queued");
        };
        let is_due = matches!(event, SessionEvent::Pipeline);
        if let Some(answer) = is_due.then(|| queued.place.take_answer()).flatten() {
            let outcome = self.relay_queued(*queued, answer);
            return self.go_on(outcome);
        }
        self.leave_pipeline(*queued);
        match event {
            SessionEvent::Pipeline | SessionEvent::Deadline => self.go_on(Ok(())),
            // A cancel request, for example, now meets a request that is not sent yet.
            _ => self.on_event(event),
        }
    }

    fn relay_queued(&mut self, queued: QueuedRequest, answer: Answer<Pgsql>) -> Result<(), End> {
        let is_counted = (queued.request.config.as_ref())
            .is_some_and(|config| config.pgsql.variables.query_digests);
        let counted = (queued.due.running()).filter(|_| answer.has_followed && is_counted);
        let counted = counted.map(Rc::clone);
        let mut conn = answer.connection;
        conn.due = queued.due;
        self.server = Some(Box::new(AttachedServer {
            rest: Some(answer.bytes),
            request: queued.request,
            exchange: Exchange::Repeatable(queued.replay),
            ..AttachedServer::new(conn, &self.core)
        }));
        self.on_server()?;
        if self.server.as_deref().is_some_and(AttachedServer::is_idle) {
            counted.inspect(|facts| count_pipelined(facts));
        }
        self.return_borrowed().map(drop)
    }

    /// Gives up the answer, and lets the request wait for a connection of its own.
    #[cold]
    fn leave_pipeline(&mut self, queued: QueuedRequest) {
        let QueuedRequest {
            place,
            mut request,
            replay,
            ..
        } = queued;
        request.waited += place.age();
        if let Some((mut conn, unanswered)) = place.leave() {
            // The entry keeps the connection from being reused unless all answers are skipped.
            (conn.due).push(PendingResponse::own(
                Expects::OwnCommands,
                OnSuccess::Nothing,
            ));
            let terms = (unanswered.basis, PIPELINE_DISCARD_LIMIT);
            let stop = cancel_reads(Rc::clone(&self.core.ctx), unanswered.count());
            let skip = async |conn: &mut PooledConnection<Pgsql>| {
                let is_clean = unanswered.skip(conn).await;
                if is_clean {
                    conn.due = PendingResponses::default();
                    conn.forget_discarded();
                }
                is_clean
            };
            self.core.discard_answers(conn, terms, skip, stop);
        }
        self.rewind_input(&mut request, replay);
        self.deadline = Deadline::New;
        self.phase.keep(request);
    }
}

/// Cancels up to `count` reads of a connection that is being closed. The server runs all that it
/// has received, and each may wait for the same lock.
fn cancel_reads(ctx: Rc<WorkerContext>, count: usize) -> impl FnOnce(&PooledConnection<Pgsql>) {
    move |conn| {
        let Some(key) = conn.state.key.clone() else {
            return;
        };
        driver::spawn(async move {
            for _ in 0..count {
                if send_cancel(&ctx, key.clone(), async { true })
                    .await
                    .is_err()
                {
                    return;
                }
                driver::sleep(CANCEL_PAUSE).await;
            }
        });
    }
}
