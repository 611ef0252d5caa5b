//! Strong reads that are sent before the writer's position is known ([`EarlyRead`]). The session
//! enters [`MysqlSession::confirm_early`] right after the send, so it reads nothing of an
//! unconfirmed answer.

use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_servers::backend::mysql::{Backend, Mysql, SessionChanges};
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_wire::mysql::ResponseScanner;

use super::Acquired;
use crate::frontend::drive::Next;
use crate::frontend::mysql::answer::relay::RunningRequest;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::side_connection::KillTarget;
use crate::frontend::mysql::{MysqlSession, Phase, Task};
use crate::session::parts::EARLY_DISCARD_LIMIT;
use crate::worker::inspect::Inspect as _;

impl Request {
    /// Whether the request can run twice and leaves nothing on its connection. The cache, mirrors
    /// and workload limits each expect one execution.
    fn may_run_early(&self) -> bool {
        let is_plain = self.command.runs() && self.is_plain_read() && !self.may_need_index();
        let may_pin =
            self.may_leave_state() || self.may_pin || self.command.asks_for_cursor(&self.packet);
        let is_observed =
            self.cache.is_used() || self.mirrored.is_some() || self.admission.is_limited();
        is_plain && !may_pin && !is_observed && !self.route.read().is_confined()
    }
}

impl MysqlSession {
    /// Takes a connection for a read that must wait for the writer's position, if the read can be
    /// sent on it at once.
    #[inline(never)]
    pub(crate) fn acquire_early(&self, request: &Request) -> Option<Acquired> {
        // With autocommit off, a read begins a transaction.
        let is_free =
            self.held.is_none() && self.state.settings.autocommit && !self.entry.is_fast_forward();
        // An unconfirmed answer would hold up the reads behind it.
        let may_be_pipelined = request.read.is_some() && self.core.account.pool.is_pipelining();
        if !is_free || may_be_pipelined || !request.may_run_early() {
            return None;
        }
        let plan = (&request.route, &request.attempts);
        let (mut server, early) =
            (self.core).acquire_early(&self.entry, &request.config, plan, request.basis)?;
        let is_fit = self.finds_ready(&mut server, request);
        match (early, is_fit) {
            (Some(early), true) => Some(Acquired::Early(server, early)),
            (None, true) => Some(Acquired::Ready(server)),
            (None, false) => Some(Acquired::Pending(Some(server))),
            (Some(_), false) => {
                server.release();
                None
            }
        }
    }

    /// Sends a read, and starts the dialogue that confirms it.
    pub(crate) fn send_early(
        &mut self,
        server: PooledConnection<Mysql>,
        mut request: Request,
        early: EarlyRead,
    ) -> Next {
        // The read is timed, but must not enter a pipeline.
        let mut read = request.read.take();
        read.iter_mut().for_each(PlainRead::note_sent);
        let next = self.send(server, request);
        let Phase::Running(running) = &mut self.phase else {
            return next;
        };
        running.early = Some(early);
        running.request.read = read;
        (self.entry.view.ids_before_dialogue).replace(self.server_ids());
        Next::Dialogue
    }

    /// Waits until the answer of an early read may be relayed, or else starts the request again.
    pub(crate) async fn confirm_early(&mut self, early: EarlyRead) -> Next {
        if self.core.ctx.readers.confirm(Protocol::Mysql, early).await {
            return Next::Wait;
        }
        let Phase::Running(running) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return Next::End;
        };
        let RunningRequest {
            server,
            request,
            scanner,
            ..
        } = *running;
        let ctx = Rc::clone(&self.core.ctx);
        let account = self.core.account.clone();
        let stop = move |server: &PooledConnection<Mysql>| {
            drop(account.kill(&ctx, server, KillTarget::Connection, None));
        };
        let skip = async move |server: &mut PooledConnection<Mysql>| {
            skip_answer(server, scanner).await.is_some()
        };
        let terms = (request.basis, EARLY_DISCARD_LIMIT);
        self.core.discard_answers(server, terms, skip, stop);
        self.start_dialogue(Task::Acquire(request, None))
    }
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
