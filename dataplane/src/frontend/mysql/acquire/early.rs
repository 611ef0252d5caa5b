//! Strong reads that are sent before the writer's position is known
//! ([`EarlyRead`](quorumsql_servers::consistency::EarlyRead)). The session confirms such a read
//! right after the send, so it reads nothing of an unconfirmed answer.

use quorumsql_servers::backend::mysql::{Backend, Mysql, SessionChanges};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::mysql::ResponseScanner;

use super::Acquired;
use super::align::finds_ready;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::EARLY_DISCARD_LIMIT;
use crate::worker::session::SessionEntry;

/// Whether the request can run twice and leaves nothing on its connection.
fn may_run_early(request: &Request) -> bool {
    let is_plain = request.command.runs() && request.is_plain_read() && !request.may_need_index();
    let may_pin = request.may_leave_state()
        || request.verdict.may_pin
        || request.command.asks_for_cursor(&request.packet);
    is_plain && !may_pin && !request.route.read().is_confined()
}

/// Takes a connection for a read that must wait for the writer's position, if the read can be sent
/// on it at once. The session holds no connection.
#[inline(never)]
pub(super) fn acquire(
    core: &MysqlCore,
    entry: &SessionEntry,
    state: &SessionState,
    request: &Request,
) -> Acquired {
    // With autocommit off, a read begins a transaction.
    let is_free = state.settings.autocommit && !entry.is_fast_forward();
    let is_mirrored = request.mirrored.is_some();
    let is_allowed = core.allows_early(
        request.read.as_ref(),
        &request.cache,
        &request.admission,
        is_mirrored,
    );
    if !is_free || !is_allowed || !may_run_early(request) {
        return Acquired::Pending(None);
    }
    let plan = (&request.route, &request.attempts);
    let found = core.acquire_early(entry, &request.config, plan, request.verdict.basis);
    let Some((mut server, early)) = found else {
        return Acquired::Pending(None);
    };
    let is_fit = finds_ready(state, core, &mut server, request);
    match (early, is_fit) {
        (Some(early), true) => Acquired::Early(server, early),
        (None, true) => Acquired::Ready(server),
        (None, false) => Acquired::Pending(Some(server)),
        (Some(_), false) => {
            server.release();
            Acquired::Pending(None)
        }
    }
}

/// Drops the answer of a read that was not confirmed, and returns the request for its second run.
pub(crate) fn discard(core: &MysqlCore, running: RunningRequest) -> Request {
    let (server, request, scanner) = running.into_parts();
    let skip = async move |server: &mut PooledConnection<Mysql>| {
        skip_answer(server, scanner).await.is_some()
    };
    let terms = (request.verdict.basis, EARLY_DISCARD_LIMIT);
    core.discard_answers(server, terms, skip, core.account.killer(&core.ctx));
    request
}

/// Reads and drops the response that is due. `None` if the connection must be closed.
async fn skip_answer(server: &mut Backend, mut scanner: ResponseScanner) -> Option<()> {
    // The server would never answer a command that it has only in part.
    if server.link.unsent() > 0 {
        return None;
    }
    let mut unread = Vec::new();
    while !scanner.is_done() {
        let more = server.link.recv().await.ok()?;
        unread.extend_from_slice(Some(&more[..]).filter(|more| !more.is_empty())?);
        let scanned = scanner.scan(&mut unread).ok()?;
        unread.truncate(scanned.end);
        unread.drain(..scanned.forward);
    }
    server.state.due -= 1;
    let changes = server.state.on_answer(scanner.answer());
    (unread.is_empty() && changes == SessionChanges::default()).then_some(())
}
