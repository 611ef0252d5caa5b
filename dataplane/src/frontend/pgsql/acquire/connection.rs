//! Decides when a session keeps its server connection between requests, and releases it.

use std::rc::Rc;
use std::time::Duration;

use quorumsql_errors::ServerErrorKind;
use quorumsql_io::driver;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::sql::{Effects, exclusive_database};

use crate::frontend::pgsql::input::deadline::Deadline;
use crate::frontend::pgsql::input::messages::{LONGEST, MessageStep};
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::{AttachedServer, Exchange, PgsqlCore, PgsqlSession, Phase};
use crate::session::parts::last_id::QUESTION_WAIT;
use crate::worker::WorkerContext;
use crate::worker::session::Signal;
use crate::worker::vacate::Vacating;

/// How long the reset of a connection may take after its session has ended.
const RESET_LIMIT: Duration = Duration::from_secs(5);

impl PgsqlSession {
    /// Fails the client's next message with `fields`, together with the request that the message
    /// begins.
    #[cold]
    pub(crate) fn fail(&mut self, fields: &ErrorFields) {
        self.abandon_ping();
        let request = self.phase.take_waiting();
        if let Some(request) = &request {
            self.planner(&self.config()).count_unsent(request, fields);
            if fields.kind() == ServerErrorKind::QueryCanceled {
                self.fail_transaction(request, fields);
            }
        }
        if request.is_some_and(|request| request.sets_context)
            && self.status() == TransactionStatus::Idle
        {
            self.phase = Phase::Ending(Box::new(fields.clone()));
            return;
        }
        if let Some(server) = &mut self.server {
            server.end_replay();
        }
        if let Some(input) = &self.input.bytes
            && let Ok(Some(header)) = Header::decode(input, LONGEST)
            && let MessageStep::Pass(passing) = self.refuse(fields, header)
        {
            self.input.passing = passing;
        }
    }

    /// Releases the connection if the server is idle and no pin is left. First queries the server
    /// if only the server knows whether a pin has ended, what value a setting has, or what stored
    /// code has left.
    pub(crate) fn keep_or_release(&mut self) {
        let (Some(server), None) = (&mut self.server, self.phase.waiting()) else {
            // The session has nothing to release, or its waiting request needs the connection.
            return;
        };
        if !server.conn.due.is_idle()
            || server.output.is_some()
            || server.conn.status != TransactionStatus::Idle
        {
            return;
        }
        if server.pins.may_give_way() {
            server.review_hold(&self.core);
        }
        if server.pins.has(Pin::Unread)
            && let Some(question) = server.question_of_settings()
        {
            server.send_question(OnSuccess::ReadSettings, &question);
        } else if !server.pins.is_empty() {
            server.tickets.retain(server.pins);
            if server.send_check(&self.core) {
                self.deadline = Deadline::New;
            }
        } else if let Some(server) = self.server.take().filter(|server| server.rest.is_none()) {
            // A hold keeps the connection anyway, and stored code's residue needs its owner's end.
            let is_plain = !self.core.hold.is_active()
                && !server.conn.is_reserved()
                && !server.conn.state.residue.exists();
            if server.request.awaits_question && is_plain {
                return self.last_id.keep(server.conn, QUESTION_WAIT);
            }
            self.core.release(server.conn);
            (self.core.hold).wake_for_check(|| self.entry.signaller(Signal::Review));
        }
    }

    /// Resets or closes the connection when the session ends, so that no other client sees its
    /// state.
    #[cold]
    pub(crate) fn give_up_connection(&mut self) {
        // Cancel a running statement, which would keep running if the socket were only closed.
        let _ends_anyway = self.cancel_statement(None);
        self.core
            .account
            .pool
            .recycle_reserved_of(self.entry.holder());
        self.core.reset_marked();
        self.last_id.release();
        if let Some(server) = self.server.take() {
            self.reset_or_close(*server);
        }
    }

    fn reset_or_close(&mut self, mut server: AttachedServer) {
        server.end_reading();
        let is_usable = server.conn.due.is_idle()
            && server.rest.is_none()
            && server.conn.link.unsent() == 0
            && !server.conn.may_be_cancelled()
            && !server.conn.is_pipelined();
        // A reset may not clear hidden state, so the connection is closed.
        if !is_usable || server.conn.tainted || server.pins.has_hidden_state() {
            return;
        }
        let may_have_origin = server.check.suspects_anything();
        let mut conn = server.conn;
        let ctx = Rc::clone(&self.core.ctx);
        let mut hold = std::mem::take(&mut self.core.hold);
        driver::spawn(async move {
            let reset = Box::pin(conn.reset());
            let outcome = ctx.ticker().guard(RESET_LIMIT, reset).await;
            // No reset ends a replication origin.
            if matches!(outcome, Ok(Ok(())))
                && may_have_origin
                && conn.shows_state().await != Some(false)
            {
                return;
            }
            match outcome {
                Ok(Ok(())) if conn.is_reserved() => conn.release_to_others(),
                Ok(Ok(())) => hold.release(conn, false),
                failed => tracing::debug!(?failed, "connection is closed: it cannot be reset"),
            }
        });
    }

    /// The configuration of the waiting or running request, or the newest if there is no request.
    pub(crate) fn config(&self) -> Rc<Snapshot> {
        let in_flight = || self.server.as_ref().map(|server| &server.request);
        self.core.config_of(self.phase.waiting().or_else(in_flight))
    }

    /// Whether the server has received part of a batch, but not its Sync.
    pub(crate) fn is_in_batch(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.conn.due.awaits_sync())
    }

    /// Gives up a connection to a former writer that is kept only for `lastval()`, unless `request`
    /// asks for that. Each write renews the pin, so the session would otherwise write there until
    /// a statement is cut off.
    #[inline(never)]
    pub(crate) fn leave_former_writer(&mut self, request: &Request) {
        let may_leave = |server: &mut Box<AttachedServer>| {
            !server.conn.is_current()
                && server.conn.row().is_demoted()
                && server.is_idle()
                && !server.pins.is_hard()
                && !request.effects.contains(Effects::LAST_INSERT_ID)
        };
        if let Some(server) = self.server.take_if(may_leave) {
            self.core.release(server.conn);
        }
    }
}

impl AttachedServer {
    /// Whether the server accepts COPY data from the client.
    pub(crate) fn is_copying(&self) -> bool {
        matches!(self.exchange, Exchange::Copying { .. })
    }

    /// Whether nothing is on its way to or from the server.
    #[inline]
    fn is_quiet(&self) -> bool {
        self.conn.due.is_idle() && self.output.is_none() && self.rest.is_none()
    }

    /// Whether the connection is quiet, and has no transaction.
    pub(crate) fn is_idle(&self) -> bool {
        self.conn.status == TransactionStatus::Idle && self.is_quiet()
    }

    /// Whether the statement is over, but its cancel request is still in flight.
    ///
    /// The server usually ends the statement before it closes the request's socket. Until then the
    /// request could hit the next statement, so a release would have to close the connection.
    /// PgBouncer waits in the same way (`SV_BEING_CANCELED` in `release_server`).
    #[inline]
    pub(crate) fn awaits_cancel(&self) -> bool {
        self.conn.cancel.is_some() && self.is_quiet()
    }

    /// Whether the session keeps the connection, whatever its next statement is.
    pub(crate) fn is_kept(&self) -> bool {
        !self.pins.is_empty() || self.conn.status != TransactionStatus::Idle
    }

    /// Whether a new connection may succeed where this one fails: the cause may be settings that
    /// another client has left here.
    pub(crate) fn is_replaceable(&self) -> bool {
        !self.is_kept() && self.conn.state.settings != self.conn.state.opened
    }

    /// Closes the pooled connections to a database if the DDL in `sql` needs exclusive use of that
    /// database.
    #[cold]
    pub(crate) fn vacate_for(&mut self, ctx: &Rc<WorkerContext>, session: u32, sql: &[u8]) {
        if let Some(database) = exclusive_database(sql) {
            self.exchange = Exchange::Vacating {
                _guard: Vacating::start(ctx, database, session),
            };
        }
    }

    /// Frees the last request's configuration, cache fill and workload slot once everything is
    /// answered.
    pub(crate) fn release_config(&mut self) {
        if self.conn.due.is_empty() {
            self.request.config = None;
            self.request.cache.leave();
            let is_open = self.conn.status != TransactionStatus::Idle;
            self.request
                .admission
                .finish(&mut self.transaction.slot, is_open);
        }
    }
}

impl PgsqlCore {
    /// The configuration of `request`, or the newest if the request has none.
    pub(crate) fn config_of(&self, request: Option<&Request>) -> Rc<Snapshot> {
        request
            .and_then(|request| request.config.clone())
            .unwrap_or_else(|| self.ctx.config())
    }
}
