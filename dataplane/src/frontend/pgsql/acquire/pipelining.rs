//! A PostgreSQL read in a [pipeline](quorumsql_servers::pool::pipelining).
//!
//! The request is sent and relayed as any other. In between, the session has no connection, and keeps
//! its own responses that are due.

use std::rc::Rc;
use std::time::Duration;

use quorumsql_io::{Link, driver};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::pending::{
    Expects, OnSuccess, PendingResponse, PendingResponses,
};
use quorumsql_servers::backend::pgsql::{PgBackend, Pgsql, send_cancel};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::pipelining::{Answer, MAX_REQUEST, QueuedRead};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::CatalogSource;

use super::Acquiring;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::connection::Tenure;
use crate::frontend::pgsql::exchange::{Exchange, Replay};
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::plan::cache::WholeBatch;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::pgsql::state::SessionState;
use crate::session::parts::PIPELINE_DISCARD_LIMIT;
use crate::worker::WorkerContext;

/// The time in which a server ends a cancelled read, and begins the next.
const CANCEL_PAUSE: Duration = Duration::from_millis(20);

/// A request that waits for its answer in a pipeline.
pub(crate) struct QueuedRequest {
    place: QueuedRead<Pgsql>,
    request: Request,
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

/// A lent connection was not idle at the end of its loan. Its next bytes may be another session's,
/// so it counts as lost.
#[must_use]
pub(crate) struct BrokenLoan;

/// The prerequisite of `request`, with which `input` begins if it is a batch. `None` if the
/// request cannot follow others.
#[inline]
pub(crate) fn prerequisite(
    core: &PgsqlCore,
    state: &SessionState,
    request: &Request,
    input: &[u8],
) -> Option<Prerequisite> {
    if request.read.is_none() || !core.account.pool.is_pipelining() {
        return None;
    }
    if request.text.is_some() {
        let length = request.rewritten.as_ref().map_or(0, |sql| sql.len());
        return (length.max(input.len()) <= MAX_REQUEST).then_some(Prerequisite::Nothing);
    }
    let batch = WholeBatch::read(input).filter(|batch| batch.length <= MAX_REQUEST)?;
    // The check of a quote is a statement of its own.
    (request.evaluated.as_ref()).filter(|text| !text.has_escaped_quote)?;
    if batch.parses {
        return Some(Prerequisite::Nothing);
    }
    let parsed = state.statements.get(batch.statement)?.parsed.as_ref()?;
    let is_shared = !parsed.is_private && state.settings.reads_literals_as(&parsed.settings);
    is_shared.then_some(Prerequisite::Statement(parsed.id))
}

impl Acquiring<'_> {
    /// Takes `request` out of pipelining, unless it is a lone, repeatable read that is
    /// [stateless](Request::is_stateless) outside a transaction.
    #[inline]
    pub(crate) fn judge_for_pipeline(
        &self,
        config: &Snapshot,
        client: &Link,
        request: &mut Request,
    ) {
        let server = self.server.as_deref();
        let verdict = &request.verdict;
        let is_lone_read = verdict.texts().count() == 1
            && request.retry_after == Some(Failure::Lost)
            && !request.only_prepares();
        let is_judged = verdict.source == CatalogSource::Read && !self.identity.told.is_guessed();
        let is_alone =
            server.is_none_or(AttachedServer::is_idle) && !self.transaction.is_deferred();
        if is_lone_read && is_judged && is_alone && request.is_stateless(server) {
            let plan = (config, &request.attempts);
            self.core
                .confirm_plain(&mut request.read, plan, verdict.basis, client);
        } else {
            request.read = None;
        }
    }

    /// Whether [`Self::enter_pipeline`] must follow the handling of the client's next messages.
    #[inline]
    pub(crate) fn may_enter_pipeline(&self) -> bool {
        let is_pipelining = self.core.account.pool.is_pipelining();
        self.server.as_ref().map_or(is_pipelining, |server| {
            server.conn.tenure() == Tenure::Lent || is_pipelining && server.conn.due.is_idle()
        })
    }

    /// Moves a read that has just been sent into a pipeline, if one is wanted. A loan ends either way.
    #[inline(never)]
    pub(crate) fn enter_pipeline(&mut self, phase: &mut Phase) -> Result<(), BrokenLoan> {
        let Some(server) = self.server.as_deref() else {
            // The proxy has answered the messages itself, or their request still waits.
            return Ok(());
        };
        let is_wanted = (server.request.read).is_some_and(|read| server.conn.may_enqueue(&read));
        let is_short = match &server.exchange {
            Exchange::Repeatable(replay) => replay.sent.len() <= 2 * MAX_REQUEST,
            _ => false,
        };
        let is_alone = !server.answer.is_early() && server.pins.is_empty();
        let parts = (is_wanted && is_short && is_alone).then(|| server.conn.due.plain_parts());
        let (Some(Some(parts)), Phase::Serving) = (parts, &*phase) else {
            return self.end_loan();
        };
        let Some(AttachedServer {
            conn,
            mut request,
            exchange: Exchange::Repeatable(replay),
            ..
        }) = self.server.take().map(|server| *server)
        else {
            unreachable!("the request is repeatable");
        };
        let mut conn = conn.into_pooled();
        let read = request.read.take().expect("the read is wanted");
        let due = std::mem::take(&mut conn.due);
        *phase = Phase::Queued(Box::new(QueuedRequest {
            place: conn.enqueue(read, replay.sent.len(), parts),
            request,
            replay,
            due,
        }));
        Ok(())
    }

    /// Gives a lent connection back to its pipeline. After an error, the session still holds it.
    pub(crate) fn end_loan(&mut self) -> Result<(), BrokenLoan> {
        let Some(mut server) = self
            .server
            .take_if(|server| server.conn.tenure() == Tenure::Lent)
        else {
            return Ok(());
        };
        if server.is_idle() && !server.is_kept() {
            // Other sessions' reads may have replaced the unnamed statement since.
            server.conn.state.prepared.unnamed = 0;
            self.core.release(server.conn.into_pooled());
            return Ok(());
        }
        server.request.read = None;
        *self.server = Some(server);
        Err(BrokenLoan)
    }
}

impl QueuedRequest {
    #[inline]
    pub(crate) fn place(&self) -> &QueuedRead<Pgsql> {
        &self.place
    }

    pub(crate) fn request(&self) -> &Request {
        &self.request
    }

    /// The statement, if its digest is to count it as pipelined.
    pub(crate) fn counted(&self, answer: &Answer<Pgsql>) -> Option<Rc<KnownStatement>> {
        let config = self.request.config.as_ref()?;
        let is_counted = answer.has_followed && config.pgsql.variables.query_digests;
        self.due.running().filter(|_| is_counted).map(Rc::clone)
    }

    /// The lent connection as if the request had been sent there alone, and `answer` had just arrived.
    pub(crate) fn resume(self, answer: Answer<Pgsql>, core: &PgsqlCore) -> Box<AttachedServer> {
        let mut conn = answer.connection;
        conn.due = self.due;
        Box::new(AttachedServer {
            rest: Some(answer.bytes),
            request: self.request,
            exchange: Exchange::Repeatable(self.replay),
            ..AttachedServer::new(conn, core)
        })
    }

    /// Gives up the answer, and returns what the request needs to run again.
    #[cold]
    pub(crate) fn leave(self, core: &PgsqlCore) -> (Request, Replay) {
        let Self {
            place,
            mut request,
            replay,
            ..
        } = self;
        request.waited += place.age();
        if let Some((mut conn, unanswered)) = place.leave() {
            // The entry keeps the connection from being reused unless all answers are skipped.
            (conn.due).push(PendingResponse::own(
                Expects::OwnCommands,
                OnSuccess::Nothing,
            ));
            let terms = (unanswered.basis, PIPELINE_DISCARD_LIMIT);
            let stop = cancel_reads(Rc::clone(&core.ctx), unanswered.count());
            let skip = async |conn: &mut PooledConnection<Pgsql>| {
                let is_clean = unanswered.skip(conn).await;
                if is_clean {
                    conn.due = PendingResponses::default();
                    conn.forget_discarded();
                }
                is_clean
            };
            core.discard_answers(conn, terms, skip, stop);
        }
        (request, replay)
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
