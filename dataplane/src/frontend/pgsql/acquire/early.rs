//! Strong reads that are sent before the writer's position is known
//! ([`EarlyRead`](quorumsql_servers::consistency::EarlyRead)). The session enters
//! [`PgsqlSession::confirm_early`] right after the send, so it reads nothing of an unconfirmed
//! answer.

use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_config::rules::Multiplex;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::backend::pgsql::{Pgsql, send_cancel};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::CatalogSource;
use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::scanner::MessagePart;
use quorumsql_wire::sql::StatementClass;

use crate::frontend::pgsql::request::{Prelude, Request};
use crate::frontend::pgsql::run::Source;
use crate::frontend::pgsql::{AttachedServer, End, Exchange, PgsqlSession, SMALL_MESSAGE};
use crate::session::parts::EARLY_DISCARD_LIMIT;

impl Request {
    /// Whether the request can run twice and leaves nothing on its connection. The cache, mirrors
    /// and workload limits each expect one execution.
    fn may_run_early(&self, source: Source<'_>) -> bool {
        let is_short = match source {
            Source::Query(bytes) | Source::Batch(bytes) => bytes.len() <= SMALL_MESSAGE,
            Source::FunctionCall(_) => false,
        };
        let is_plain =
            self.class == StatementClass::Read && self.retry_after == Some(Failure::Lost);
        let may_pin = self.verdict.may_leave_state() || self.multiplex == Some(Multiplex::Pin);
        let is_observed =
            self.cache.is_used() || self.mirror.is_some() || self.admission.is_limited();
        is_short && is_plain && !may_pin && !is_observed && self.prelude != Prelude::RanEarly
    }
}

impl PgsqlSession {
    /// Attaches a connection for a read that must wait for the writer's position, if the read can
    /// be sent on it at once.
    #[inline(never)]
    pub(crate) fn acquire_early(
        &mut self,
        config: &Snapshot,
        request: &Request,
        source: Source<'_>,
    ) {
        // An unconfirmed answer would hold up the reads behind it.
        let may_be_pipelined = request.read.is_some() && self.core.account.pool.is_pipelining();
        let is_free = self.server.is_none() && self.begin.is_none();
        if !is_free || may_be_pipelined || !request.may_run_early(source) {
            return;
        }
        let plan = (&request.route, &request.attempts);
        let basis = request.verdict.basis;
        let Some((conn, early)) = self.core.acquire_early(&self.entry, config, plan, basis) else {
            return;
        };
        self.attach(conn, request.effects);
        let is_unfit = |server: &mut Box<AttachedServer>| {
            let may_pin = server.conn.state.has_login_trigger
                && request.verdict.source != CatalogSource::Read;
            let is_ready = server.is_ready(&self.state, request)
                && !server.conn.state.residue.is_foreign_to(&self.core.owner)
                && server.conn.has_no_pending_cancel();
            early.is_some() && (may_pin || !is_ready)
        };
        if let Some(server) = self.server.take_if(is_unfit) {
            server.conn.release();
        } else if let Some(server) = &mut self.server {
            // `attach` may have declined the connection.
            server.early = early;
        }
    }

    /// Whether the request in flight has been sent early, and is not confirmed yet.
    #[inline]
    pub(crate) fn is_unconfirmed(&self) -> bool {
        (self.server.as_ref()).is_some_and(|server| server.early.is_some())
    }

    /// Waits until the answer of an early read may be relayed, or else starts the request again.
    pub(crate) async fn confirm_early(&mut self) -> Result<(), End> {
        let early = self
            .attached()
            .server
            .early
            .take()
            .expect("the read is unconfirmed");
        if self.core.ctx.readers.confirm(Protocol::Pgsql, early).await {
            return Ok(());
        }
        let is_repeatable =
            |server: &mut Box<AttachedServer>| matches!(server.exchange, Exchange::Repeatable(_));
        let server = self.server.take_if(is_repeatable);
        let has_pins = server.as_ref().is_some_and(|it| !it.pins.is_empty());
        let Some((conn, mut request)) = server.and_then(|server| self.rewind(*server)) else {
            return self.lose("the replica may have lacked a commit".into());
        };
        // The server would never finish the answer to a request that it has only in part.
        if !has_pins && !conn.due.awaits_sync() && conn.link.unsent() == 0 {
            let ctx = Rc::clone(&self.core.ctx);
            let stop = move |conn: &PooledConnection<Pgsql>| {
                if let Some(key) = conn.state.key.clone() {
                    drop(send_cancel(&ctx, key, async { true }));
                }
            };
            let skip = async |conn: &mut PooledConnection<Pgsql>| skip_answer(conn).await.is_some();
            let terms = (request.verdict.basis, EARLY_DISCARD_LIMIT);
            self.core.discard_answers(conn, terms, skip, stop);
        }
        request.prelude = Prelude::RanEarly;
        self.phase.keep(request);
        Ok(())
    }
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
