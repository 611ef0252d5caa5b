//! Strong reads that are sent before the writer's position is known
//! ([`EarlyRead`](quorumsql_servers::consistency::EarlyRead)). The session waits for that position
//! right after the send, so it reads nothing of an unconfirmed answer.

use std::rc::Rc;

use quorumsql_config::rules::Multiplex;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::backend::pgsql::{Pgsql, send_cancel};
use quorumsql_servers::pins::PinSet;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::{Basis, CatalogSource};
use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::scanner::MessagePart;
use quorumsql_wire::sql::StatementClass;

use super::Acquiring;
use crate::frontend::pgsql::SMALL_MESSAGE;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::request::{Prelude, Request, Source};
use crate::frontend::pgsql::session::PgsqlCore;
use crate::session::parts::EARLY_DISCARD_LIMIT;

impl Request {
    /// Whether the request can run twice and leaves nothing on its connection.
    fn may_run_early(&self, source: Source<'_>) -> bool {
        let is_short = match source {
            Source::Query(bytes) | Source::Batch(bytes) => bytes.len() <= SMALL_MESSAGE,
            Source::FunctionCall(_) => false,
        };
        let is_plain =
            self.class == StatementClass::Read && self.retry_after == Some(Failure::Lost);
        let may_pin = self.verdict.may_leave_state() || self.multiplex == Some(Multiplex::Pin);

        is_short && is_plain && !may_pin && self.prelude != Prelude::RanEarly
    }
}

impl Acquiring<'_> {
    /// Attaches a connection for a read that must wait for the writer's position, if the read can
    /// be sent on it at once.
    #[inline(never)]
    pub(crate) fn acquire_early(
        &mut self,
        config: &Snapshot,
        request: &Request,
        source: Source<'_>,
    ) {
        let is_mirrored = request.mirror.is_some();
        let is_allowed = self.core.allows_early(
            request.read.as_ref(),
            &request.cache,
            &request.admission,
            is_mirrored,
        );
        let is_free = self.server.is_none() && !self.transaction.is_deferred();
        if !is_free || !is_allowed || !request.may_run_early(source) {
            return;
        }
        let plan = (&request.route, &request.attempts);
        let basis = request.verdict.basis;
        let Some((conn, early)) = self.core.acquire_early(self.entry, config, plan, basis) else {
            return;
        };
        self.attach(conn, request.effects);
        let is_unfit = |server: &mut Box<AttachedServer>| {
            let may_pin = server.conn.state.has_login_trigger
                && request.verdict.source != CatalogSource::Read;
            let is_ready = server.is_ready(self.state, request)
                && !server.conn.state.residue.is_foreign_to(&self.core.owner)
                && server.conn.has_no_pending_cancel();
            early.is_some() && (may_pin || !is_ready)
        };
        if let Some(server) = self.server.take_if(is_unfit) {
            server.conn.into_pooled().release();
        } else if let Some(server) = self.server
            && let Some(early) = early
        {
            // `attach` may have declined the connection.
            server.answer.await_position(early);
        }
    }
}

/// Discards the answer to an early read that has to run again. `basis` is that of its verdict.
pub(crate) fn discard_early_answer(
    core: &PgsqlCore,
    conn: PooledConnection<Pgsql>,
    pins: PinSet,
    basis: Basis,
) {
    // The server would never finish the answer to a request that it has only in part.
    let is_sent_whole = !conn.due.awaits_sync() && conn.link.unsent() == 0;
    if !pins.is_empty() || !is_sent_whole {
        return;
    }
    let ctx = Rc::clone(&core.ctx);
    let stop = move |conn: &PooledConnection<Pgsql>| {
        if let Some(key) = conn.state.key.clone() {
            drop(send_cancel(&ctx, key, async { true }));
        }
    };
    let skip = async |conn: &mut PooledConnection<Pgsql>| skip_answer(conn).await.is_some();
    core.discard_answers(conn, (basis, EARLY_DISCARD_LIMIT), skip, stop);
}

/// Reads and drops all responses that are due. `None` if the connection must be closed.
async fn skip_answer(conn: &mut PooledConnection<Pgsql>) -> Option<()> {
    let mut unread = Vec::new();
    let mut at = 0;
    conn.state.prepared.unnamed = 0;
    while !conn.due.is_empty() {
        let (message, body, size) = match conn.scanner.next(&unread[at..]).ok()? {
            MessagePart::Whole { tag, body, size } | MessagePart::Start { tag, body, size } => {
                (tag, body, size)
            }
            MessagePart::Rest { size } => {
                at += size;
                continue;
            }
            MessagePart::Need => {
                let more = conn.link.recv().await.ok()?;
                unread.drain(..std::mem::take(&mut at));
                unread.extend_from_slice(Some(&more[..]).filter(|more| !more.is_empty())?);
                continue;
            }
        };
        at += size;
        match message {
            tag::NOTICE => continue,
            tag::ERROR | tag::PARAMETER_STATUS => return None,
            tag::READY => conn.status = TransactionStatus::decode(body).ok()?,
            _ => {}
        }
        match conn.due.take(message).ok()?.map(|done| done.on_success) {
            None
            | Some(
                OnSuccess::Nothing
                | OnSuccess::DefineAgain
                | OnSuccess::Describe { .. }
                | OnSuccess::Define { number: 0, .. },
            ) => {}
            // The client's next attempt defines the statement anew, so this copy is to be closed.
            Some(OnSuccess::Define {
                statement, number, ..
            }) => {
                conn.state.prepared.add(statement.key(), number);
                conn.state.prepared.retire(statement.key());
            }
            Some(_) => return None,
        }
    }
    (at == unread.len()).then_some(())
}
