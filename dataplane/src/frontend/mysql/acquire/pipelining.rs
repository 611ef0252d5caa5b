//! A MySQL read in a [pipeline](quorumsql_servers::pool::pipelining).
//!
//! The request is sent and relayed as any other. In between, the session has no connection.

use std::rc::Rc;

use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::mysql::{Backend, Mysql};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::pipelining::{Answer, MAX_REQUEST, PlainRead, QueuedRead};
use quorumsql_wire::mysql::ResponseScanner;
use quorumsql_wire::sql::{CodeEffects, FoundRows};

use super::connection::HeldServer;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::phase::Phase;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::send::residue::Mark;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::{Checkout, OpenLoan, PIPELINE_DISCARD_LIMIT};

/// A request that waits for its answer in a pipeline.
pub(crate) struct QueuedRequest {
    place: QueuedRead<Mysql>,
    request: Request,
    scanner: ResponseScanner,
}

/// The answer that a pipeline has handed to a queued request.
pub(crate) struct QueuedAnswer {
    pub(crate) running: Box<RunningRequest>,
    /// The pipeline's connection is lent for this poll.
    pub(crate) loan: Option<OpenLoan>,
    /// The statement whose digest is to count that the read has followed another.
    pub(crate) followed: Option<Rc<KnownStatement>>,
}

impl QueuedRequest {
    #[inline]
    pub(crate) fn place(&self) -> &QueuedRead<Mysql> {
        &self.place
    }

    pub(crate) fn request(&self) -> &Request {
        &self.request
    }

    /// Makes the request a running one, with the `answer` from its place.
    #[inline]
    pub(crate) fn into_running(self, answer: Answer<Mysql>) -> QueuedAnswer {
        let request = self.request;
        let is_counted = request.started.is_some() && request.config.mysql.variables.query_digests;
        let followed = (answer.has_followed && is_counted).then(|| Rc::clone(&request.facts));
        let (mut server, loan) = match Checkout::of(answer.connection) {
            Checkout::Own(server) => (server, None),
            Checkout::Lent(loan) => {
                let (server, loan) = loan.open();
                (server, Some(loan))
            }
        };
        server.state.due += 1;
        let mut running = Box::new(RunningRequest::new(
            server,
            request,
            self.scanner,
            Mark::Final,
        ));
        running.rest = Some(answer.bytes);
        QueuedAnswer {
            running,
            loan,
            followed,
        }
    }

    /// Gives up the answer, which breaks the pipeline, and returns the request.
    #[cold]
    pub(crate) fn leave(self, core: &MysqlCore) -> Request {
        let Some((mut server, unanswered)) = self.place.leave() else {
            return self.request;
        };
        // The count keeps the connection from being reused unless all answers are skipped.
        server.state.due += 1;
        let terms = (unanswered.basis, PIPELINE_DISCARD_LIMIT);
        let skip = async |server: &mut PooledConnection<Mysql>| {
            let is_clean = unanswered.skip(server).await;
            if is_clean {
                server.state.due -= 1;
            }
            server.state.row_count = -1;
            is_clean
        };
        core.discard_answers(server, terms, skip, core.account.killer(&core.ctx));
        self.request
    }
}

/// [`is_ready`](super::align::is_ready) for a plain read, which depends on nothing but settings and
/// its statement.
pub(crate) fn may_follow_on(
    state: &SessionState,
    server: &Backend,
    command: &ServerCommand,
) -> bool {
    server.state.settings == state.settings
        && (command.statement(&state.statements))
            .is_none_or(|statement| server.state.prepared.has(statement))
        && !state.first_autocommit.differs_on(&state.settings, server)
}

/// Takes `request` out of pipelining, unless it is proven to have no effect, and the session has
/// no state.
///
/// `FOUND_ROWS()` belongs to the last read of a connection, so the session must be able to tell it
/// from the answer.
#[inline]
pub(crate) fn judge_for_pipeline(
    client: &ClientSide,
    core: &MysqlCore,
    state: &SessionState,
    held: &HeldServer,
    request: &mut Request,
) {
    let has_long_data = |id| state.long_data.of(id).next().is_some();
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
        && request.verdict.code == CodeEffects::default()
        && !request.may_leave_state()
        && !request.verdict.may_pin
        && !request.may_need_index()
        && request.facts.found_rows == FoundRows::Returned
        && request.packet.raw().len() <= MAX_REQUEST;
    let is_stateless = held.is_empty()
        && state.affinity.pins.is_empty()
        && state.settings.autocommit
        && !state.transaction.is_deferred()
        && !client.entry.is_fast_forward();
    if is_plain && is_stateless {
        let plan = (&*request.config, &request.attempts);
        core.confirm_plain(&mut request.read, plan, request.verdict.basis, &client.link);
    } else {
        request.read = None;
    }
}

/// The phase in which a request that has just been sent waits for its answer: in a pipeline if its
/// connection is on `loan` from one, or if one is wanted.
// Inlined, because each call would copy the large request.
#[inline(always)]
pub(crate) fn await_answer(
    core: &MysqlCore,
    mut server: PooledConnection<Mysql>,
    mut request: Request,
    (scanner, mark): (ResponseScanner, Mark),
    loan: Option<&OpenLoan>,
) -> Phase {
    let is_pipelining = core.account.pool.is_pipelining();
    // The read may have waited for its connection since it was judged.
    let may_lead = |read: &PlainRead| {
        core.lookup.outdated_view(read.basis).is_none() && server.may_enqueue(read)
    };
    let is_wanted = |read: &mut _| loan.is_some() || is_pipelining && may_lead(read);
    let Some(read) = request.read.take_if(is_wanted) else {
        assert!(loan.is_none(), "only a plain read follows others");
        return Phase::Running(Box::new(RunningRequest::new(
            server, request, scanner, mark,
        )));
    };
    server.state.due -= 1;
    let bytes = request.packet.raw().len();
    Phase::Queued(Box::new(QueuedRequest {
        place: server.enqueue(read, bytes, 1),
        request,
        scanner,
    }))
}
