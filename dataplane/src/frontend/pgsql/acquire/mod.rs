//! The acquire step: gets a server connection for a request, and applies the session's settings to
//! it.

pub(crate) mod check;
pub(crate) mod connection;
pub(crate) mod early;
pub(crate) mod giving_way;
pub(crate) mod ping;
pub(crate) mod pipelining;
pub(crate) mod sequences;
pub(crate) mod unread;

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;

use quorumsql_errors::{NodeError, Sender};
use quorumsql_observe::logs;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::backend::pgsql::settings::affects_literals;
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::pipelining::IsReady;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{AcquireError, Dialect as _, PooledConnection};
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};
use quorumsql_wire::sql::{Effects, StatementClass};

use self::check::Check;
use super::input::messages::MessageStep;
use super::plan::names::prefer_named;
use super::request::{Prelude, Request};
use super::run::Source;
use super::send::warnings::Hiding;
use super::{
    AttachedServer, End, Exchange, PgsqlCore, PgsqlSession, Phase, SessionState,
    TransactionChanges, shutdown,
};
use crate::session::parts::may_take_idle;
use crate::worker::session::{Interruption, NoConnection, Signal};

impl PgsqlSession {
    /// Continues if the session has a connection that is ready for `request`. Otherwise the request
    /// waits for a connection, or for the commands that prepare the one already held.
    #[inline]
    pub(crate) fn acquire(
        &mut self,
        config: &Snapshot,
        request: &mut Request,
        source: Source<'_>,
    ) -> ControlFlow<MessageStep> {
        if self.is_in_batch() {
            return Continue(());
        }
        if (self.server.as_ref()).is_some_and(|server| server.pins.has(Pin::Sequence)) {
            self.leave_former_writer(request);
        }
        if request.prelude == Prelude::Pinged {
            self.resume_after_ping(request);
        }
        self.end_wait_for_question(request);
        let needed = self.prerequisite(request, source.bytes());
        let is_ready: IsReady<'_, Pgsql> = &|server| self.state.may_follow_on(server, needed);
        // The connection may have been borrowed for a request that has failed, or was planned anew.
        if let Some(unfit) =
            (self.server).take_if(|server| server.conn.is_pipelined() && !is_ready(&server.conn))
        {
            unfit.conn.release();
        }
        let account = &self.core.account;
        let route = &request.route;
        let attempts = &request.attempts;
        let follower = (self.core).follower(needed.and(request.read.as_ref()), is_ready);
        if self.server.is_none()
            && may_take_idle(route, attempts)
            && let wanted = account
                .wanted(&self.entry, route, attempts)
                .or_behind(follower)
            && let Some(mut conn) =
                (self.core.hold.take(&wanted)).or_else(|| account.pool.acquire_now(config, &wanted))
        {
            // The connection of the session's last write spares the server a DISCARD SEQUENCES.
            let stamp = conn.state.sequences;
            if (self.state.sequences).would_discard(stamp, request, self.begin.is_some()) {
                self.prefer_own_numbers(&mut conn);
            }
            self.attach(conn, request.effects);
        }
        let Some(server) = &mut self.server else {
            return Break(MessageStep::Dialogue);
        };
        if !server.conn.has_no_pending_cancel() {
            return Break(MessageStep::Dialogue);
        }
        // A deferred BEGIN does the work of a ping: it goes alone, and can run again.
        if server.needs_ping(config, request) && self.begin.is_none() {
            self.entry.log.enter(logs::Phase::Connect);
            self.send_ping(request);
            return Break(MessageStep::Hold);
        }
        server.reset_if_foreign(&self.core);
        if !server.is_ready(&self.state, request) {
            self.entry.log.enter(logs::Phase::Connect);
            server.align(&self.state);
        } else if self.begin.is_some() {
            self.send_begin(config, request);
        } else if !server.begin_without_foreign_numbers(self.state.sequences, request) {
            return Continue(());
        }
        Break(MessageStep::Hold)
    }

    /// Waits for a connection from the pool. If none comes, the waiting request fails with the
    /// cause.
    pub(crate) async fn await_connection(&mut self) -> Result<(), End> {
        let config = self.config();
        let has_said_goodbye = self.input.has_said_goodbye();
        let input = self.input.bytes.as_deref().unwrap_or_default();
        let needed = (self.phase.waiting()).and_then(|request| self.prerequisite(request, input));
        let Phase::Waiting(request) = &mut self.phase else {
            return Ok(());
        };
        let effects = request.effects;
        let acquired = {
            let is_ready: IsReady<'_, Pgsql> = &|server| self.state.may_follow_on(server, needed);
            let follower = (self.core).follower(needed.and(request.read.as_ref()), is_ready);
            let acquire = pin!(self.core.account.acquire(
                (&self.core.ctx, &self.entry),
                &config,
                (&request.route, &request.attempts, follower),
                &mut request.admission,
                None,
            ));
            let acquire = self.core.unless_outdated(&config, acquire);
            // Requests before a Terminate run even if the client is gone.
            if has_said_goodbye {
                Ok(acquire.await)
            } else {
                self.entry.watch(&mut self.link, acquire).await
            }
        };
        // An outdated request is planned again when its message is read next.
        let Some(acquired) = acquired.transpose() else {
            return Ok(());
        };
        match acquired
            .map_err(NoConnection::from)
            .and_then(|conn| Ok(conn?))
        {
            Ok(conn) => self.attach(conn, effects),
            Err(NoConnection::Interrupted(Interruption::ClientGone)) => return Err(End::Quiet),
            Err(NoConnection::Interrupted(Interruption::Signal(Signal::Kill))) => {
                return Err(End::Fatal(shutdown()));
            }
            Err(mut error) => {
                let cure = self.core.on_no_connection(&mut error);
                if matches!(&error, NoConnection::Unavailable(error) if error.is_denial()) {
                    return Err(End::Fatal(ErrorFields {
                        severity: Severity::Fatal,
                        ..acquire_error(&error)
                    }));
                }
                self.fail(&ErrorFields {
                    hint: cure,
                    ..acquire_error(&error)
                });
            }
        }
        Ok(())
    }

    /// Takes back the connection that waits for a question about its sequences, if `request` is one.
    /// Any other request releases it.
    #[inline]
    fn end_wait_for_question(&mut self, request: &Request) {
        if self.server.is_some() || !request.effects.contains(Effects::LAST_INSERT_ID) {
            return self.last_id.release();
        }
        let wanted = (self.core.account).wanted(&self.entry, &request.route, &request.attempts);
        if let Some(conn) = self.last_id.take(&wanted) {
            self.attach(conn, request.effects);
        }
    }

    /// Swaps `conn` for the idle connection that has the session's sequence state, if there is one.
    fn prefer_own_numbers(&self, conn: &mut PooledConnection<Pgsql>) {
        let sequences = self.state.sequences;
        let login = &self.core.account.login;
        conn.prefer(|other| sequences.are_at(other.state.sequences) && Pgsql::fits(other, login));
    }

    /// Makes `conn` the session's connection, unless it has another default encoding than the client
    /// was told. The session then needs a connection of another pool.
    pub(crate) fn attach(&mut self, mut conn: PooledConnection<Pgsql>, effects: Effects) {
        if let Phase::Waiting(request) = &mut self.phase {
            request.route.follow_connection(conn.hostgroup());
        }
        let sequences = self.state.sequences;
        let login = &self.core.account.login;
        if effects.contains(Effects::LAST_INSERT_ID) && !sequences.are_at(conn.state.sequences) {
            self.prefer_own_numbers(&mut conn);
        }
        let has_names = !login.names.is_empty() || !login.upcoming.is_empty();
        let owner = &self.core.owner;
        if !effects.contains(Effects::LAST_INSERT_ID) {
            conn.prefer_own(owner, login);
            if has_names && !conn.state.residue.is_of(owner) {
                prefer_named(&mut conn, login);
            }
        }
        // `init_connect` must follow the reset, and may fail, so no statement can travel with it.
        if conn.state.residue.is_foreign_to(owner) && conn.state.init_connect().is_some() {
            return conn.reset_for_others();
        }
        if let Some(told) = self.identity.default_encoding
            && conn.state.login_encoding != Some(told)
        {
            // A reserved connection is closed, because the session would never ask for it again.
            if !conn.is_reserved() {
                conn.release();
            }
            return self.keep_encoding(told);
        }
        if self.expects_other_strings(&conn.state) {
            self.identity.is_welcome_guessed = true;
        }
        conn.traffic().assignments.add(1);
        self.server = Some(Box::new(AttachedServer::new(conn, &self.core)));
    }
}

impl AttachedServer {
    /// A connection on which the session has done nothing yet.
    #[inline]
    pub(crate) fn new(conn: PooledConnection<Pgsql>, core: &PgsqlCore) -> Self {
        Self {
            conn,
            rest: None,
            hides_rest: false,
            withheld: Vec::new(),
            output: None,
            chunks: core.ctx.chunks().clone(),
            request: Request::default(),
            exchange: Exchange::Plain,
            early: None,
            cancellation: None,
            awaits_write: false,
            lacks_proof: false,
            has_lowered_level: false,
            hiding: Hiding::No,
            is_confirming: false,
            pins: PinSet::default(),
            tickets: Default::default(),
            unread: Default::default(),
            check: Check::default(),
            has_mirrored: false,
            listens: None,
            delivery: None,
            transaction: TransactionChanges::default(),
        }
    }

    /// Whether `request` can be sent without internal commands before it. A failed transaction
    /// counts as ready, because it runs neither the proxy's commands nor the client's.
    pub(crate) fn is_ready(&self, state: &SessionState, request: &Request) -> bool {
        // SET TRANSACTION must come before any query of the transaction, the proxy's included.
        let sets_transaction = || {
            self.conn.status == TransactionStatus::InTransaction
                && request.class == StatementClass::Set
                && request.effects == Effects::TRANSACTION_SETTING
        };
        state.settings == self.conn.state.settings
            && state.made_names.is_within(&self.conn.state.names)
            || self.conn.status == TransactionStatus::Failed
            || sets_transaction()
    }

    /// Sends the commands that give the connection the session's settings and custom setting names.
    #[cold]
    fn align(&mut self, session: &SessionState) {
        let settings = session.settings.clone();
        let state = &mut self.conn.state;
        let unknown = session
            .made_names
            .iter()
            .filter(|name| !state.names.has(name));
        let mut steps: Vec<_> = unknown.map(|name| (name, None)).collect();
        steps.extend(state.steps_to(&settings));
        let mut commands = Vec::with_capacity(256);
        state.encode_steps(&mut commands, &steps);
        state.has_other_literals |= steps.iter().any(|(name, _)| affects_literals(name));
        state.names.add_all(&session.made_names);
        settings.names().for_each(|name| state.names.add(name));
        self.send_internal_command(OnSuccess::Align(settings), |out| {
            out.extend_from_slice(&commands)
        });
    }
}

/// The error for a request that gets no connection. The detail has the cause.
fn acquire_error(reason: &NoConnection) -> ErrorFields {
    match reason {
        NoConnection::Unavailable(AcquireError::Refused(refusal)) => {
            let code = String::from_utf8_lossy(&refusal.sqlstate);
            let text = format!("server login failed: {}", refusal.message);
            ErrorFields {
                sender: Sender::ServerLogin,
                ..ErrorFields::with_code(Severity::Error, &code, text)
            }
        }
        NoConnection::Unavailable(error) => {
            ErrorFields::error(error.node_error().with(error.to_string())).detail(error.cause())
        }
        NoConnection::Interrupted(_) => ErrorFields::error(NodeError::Canceled),
    }
}
