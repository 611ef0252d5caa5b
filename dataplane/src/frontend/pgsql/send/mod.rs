//! The send step: a request becomes the one in flight on its connection. [`checks`] has the last
//! reasons to refuse it. [`query`] and [`execute`] then forward its messages.

mod begin;
pub(crate) mod checks;
mod effects;
mod execute;
pub(crate) mod notifications;
mod query;
mod quoting;
mod reuse;
mod statements;
mod unnamed;
pub(crate) mod warnings;

use std::rc::Rc;

use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;

use self::effects::begin_stored_code;
use self::statements::close_old_statements;
use super::attached::AttachedServer;
use super::client::ClientSide;
use super::exchange::Exchange;
use super::input::deadline::Deadline;
use super::login::identity::PgsqlIdentity;
use super::phase::Phase;
use super::plan::sender::Planner;
use super::request::{Opening, Request};
use super::session::PgsqlCore;
use super::state::SessionState;
use super::transaction::LocalTransaction;
use crate::worker::session::SessionGuard;

/// The parts of a session that sending may change. The connection cannot be given up, and nothing
/// is written to the client.
pub(crate) struct Sending<'a> {
    pub(crate) server: &'a mut AttachedServer,
    pub(crate) state: &'a mut SessionState,
    pub(crate) core: &'a mut PgsqlCore,
    pub(crate) deadline: &'a mut Deadline,
    pub(crate) identity: &'a PgsqlIdentity,
    pub(crate) entry: &'a SessionGuard,
    pub(crate) client: &'a ClientSide,
    pub(crate) phase: &'a Phase,
    pub(crate) transaction: &'a LocalTransaction,
}

impl Sending<'_> {
    #[inline]
    fn planner<'a>(&'a self, config: &'a Snapshot) -> Planner<'a> {
        Planner {
            config,
            client: self.client,
            entry: self.entry,
            core: self.core,
            identity: self.identity,
            state: self.state,
            transaction: self.transaction,
            server: Some(self.server),
        }
    }

    /// The configuration under which the latest statement was planned.
    #[inline]
    fn config(&self) -> Rc<Snapshot> {
        self.phase.config(self.core, Some(self.server))
    }

    /// Whether the server waits for the Sync of a batch.
    #[inline]
    pub(crate) fn has_open_batch(&self) -> bool {
        self.server.conn.due.awaits_sync()
    }

    /// Makes `request`, which has come in place of a Sync, the end of the open batch.
    #[cold]
    pub(crate) fn send_in_batch(&mut self, mut request: Request) {
        let server = &mut *self.server;
        self.state.sequences.continue_with_query(
            &mut server.conn,
            &mut server.request,
            &mut request,
        );
        self.end_batch_with(request);
    }

    /// Makes `request` the request in flight, on a connection that has no open batch. Its messages
    /// are forwarded to the server from here on.
    #[inline]
    pub(crate) fn send(&mut self, config: &Snapshot, mut request: Request) {
        self.deadline.restart();
        self.core.stats().forwarded.add(1);
        let server = &mut *self.server;
        server.check.giving_way.resume_hold();
        server
            .conn
            .mark_if(request.verdict.needs_reset, &self.core.owner);
        begin_stored_code(
            &mut server.conn,
            &mut server.pins,
            self.entry.id(),
            &request.verdict,
        );
        close_old_statements(&mut server.conn, self.state, &request);
        self.state.sequences.begin_request(
            server,
            config,
            (&self.identity.worker.writes, self.core.account.key.hash()),
            &mut request,
            self.transaction.is_deferred(),
        );
        (request.cache).on_sent(self.core.scope(), &config.pgsql, &server.conn);
        server.conn.cells().queries.add(1);
        server.conn.traffic().queries.add(1);
        server.pins.follow_rule(request.multiplex);
        server.answer.expect_write(request.is_write());
        request.read.iter_mut().for_each(PlainRead::note_sent);
        server.request = request;
        let local = &server.transaction.settings;
        server.warnings.show(
            &mut server.conn,
            &server.request,
            server.pins,
            local,
            config,
        );
        server.exchange = first_exchange(server);
        server.cancellation = None;
        // Code can run before its statement is executed, while the server plans it.
        if !server.request.verdict.suspects.is_empty() {
            let verdict = &server.request.verdict;
            let suspects = verdict.suspects.clone();
            let text = verdict.texts().next().cloned();
            server.suspect(self.core, &suspects, text.as_ref());
        }
        if server.request.may_notify() {
            server.listener.begin_request(
                &mut server.conn,
                server.request.effects,
                &self.core.ctx.shared().notifiers,
                self.entry.id(),
            );
        }
    }

    /// Sends a Query or FunctionCall inside an open batch. The message ends the batch and belongs
    /// to its transaction. node-postgres does this after a cursor.
    fn end_batch_with(&mut self, mut request: Request) {
        let server = &mut *self.server;
        request.is_harmless = request.has_harmless_class() && server.request.has_harmless_class();
        request.class = request.class.join(server.request.class);
        request.effects |= server.request.effects;
        request.ends |= server.request.ends;
        request.executed = server.request.executed.then(request.executed);
        if !request.begins() {
            let is_in_block =
                server.conn.status != TransactionStatus::Idle || server.request.begins();
            request.opening = if is_in_block {
                Opening::Nothing
            } else {
                Opening::EndsPipeline
            };
        }
        server.pins.follow_rule(request.multiplex);
        server.answer.expect_write(request.is_write());
        server.request = request;
    }
}

/// The exchange of the request that `server` has just got. The request is kept if it may run again.
#[inline]
fn first_exchange(server: &AttachedServer) -> Exchange {
    let request = &server.request;
    let may_repeat = request.retry_after.is_some() || request.route.read().may_rerun;
    let has_nothing_to_lose =
        server.conn.status == TransactionStatus::Idle && !server.pins.has_state();
    let may_begin_again = || {
        server.transaction.deferred.may_begin_again()
            && request.retry_after == Some(Failure::Lost)
            && !server.pins.has_state()
    };
    if may_repeat && has_nothing_to_lose || may_begin_again() {
        Exchange::repeatable()
    } else {
        Exchange::Plain
    }
}
