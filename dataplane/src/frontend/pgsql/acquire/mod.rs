//! The acquire step: gets a server connection for a request, and applies the session's settings to
//! it. [`connection`] decides how long the session keeps that connection. [`check`], [`unread`],
//! [`giving_way`] and [`sequences`] own the state that keeps it longer than a request.

pub(crate) mod check;
pub(crate) mod connection;
pub(crate) mod early;
pub(crate) mod giving_way;
mod ping;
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
use quorumsql_servers::pool::{AcquireError, BriefClaim, Dialect as _, PooledConnection};
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};
use quorumsql_wire::sql::{Effects, Suspect};

use self::ping::{must_begin_first, needs_ping};
use self::pipelining::prerequisite;
use super::attached::{AttachedServer, is_in_batch};
use super::client::ClientSide;
use super::connection::{Connection, Tenure};
use super::deferred::command::takes_begin;
use super::input::deadline::Deadline;
use super::login::identity::PgsqlIdentity;
use super::phase::{Phase, Stop};
use super::plan::names::prefer_named;
use super::request::{Prelude, Request, Source};
use super::session::{End, PgsqlCore, shutdown};
use super::state::SessionState;
use super::transaction::LocalTransaction;
use crate::session::parts::may_take_idle;
use crate::worker::session::{Interruption, NoConnection, SessionGuard, Signal};

/// The parts of a session that may change when it gets or gives back a connection.
pub(crate) struct Acquiring<'a> {
    pub(crate) server: &'a mut Option<Box<AttachedServer>>,
    pub(crate) last_id: &'a mut BriefClaim<Pgsql>,
    pub(crate) core: &'a mut PgsqlCore,
    pub(crate) identity: &'a mut PgsqlIdentity,
    pub(crate) state: &'a mut SessionState,
    pub(crate) deadline: &'a mut Deadline,
    pub(crate) entry: &'a SessionGuard,
    pub(crate) transaction: &'a LocalTransaction,
}

impl Acquiring<'_> {
    /// Continues if the session has a connection that is ready for `request`. Otherwise the request
    /// waits for a connection, or for the commands that prepare the one already held.
    #[inline]
    pub(crate) fn acquire(
        &mut self,
        config: &Snapshot,
        request: &mut Request,
        source: Source<'_>,
    ) -> ControlFlow<Stop> {
        if is_in_batch(self.server.as_deref()) {
            return Continue(());
        }
        if (self.server.as_ref()).is_some_and(|server| server.pins.has(Pin::Sequence)) {
            self.leave_sequence_state(request);
        }
        if request.prelude == Prelude::Pinged {
            self.resume_after_ping(request);
        }
        self.end_wait_for_question(request);
        let needed = prerequisite(self.core, self.state, request, source.bytes());
        let is_ready: IsReady<'_, Pgsql> = &|server| self.state.may_follow_on(server, needed);
        // The connection may have been borrowed for a request that has failed, or was planned anew.
        if let Some(unfit) = (self.server)
            .take_if(|server| server.conn.tenure() == Tenure::Lent && !is_ready(&server.conn))
        {
            unfit.conn.into_pooled().release();
        }
        let account = &self.core.account;
        let route = &request.route;
        let attempts = &request.attempts;
        let follower = (self.core).follower(needed.and(request.read.as_ref()), is_ready);
        if self.server.is_none()
            && may_take_idle(route, attempts)
            && let wanted = account
                .wanted(self.entry, route, attempts)
                .or_behind(follower)
            && let Some(mut conn) =
                (self.core.hold.take(&wanted)).or_else(|| account.pool.acquire_now(config, &wanted))
        {
            let stamp = conn.state.sequences;
            if (self.state.sequences).prefers_own(stamp, request, self.transaction.is_deferred()) {
                self.prefer_own_numbers(&mut conn);
            }
            self.attach(conn, request.effects);
        }
        let Some(server) = self.server.as_deref_mut() else {
            return Break(Stop::Dialogue);
        };
        if !server.conn.has_no_pending_cancel() {
            return Break(Stop::Dialogue);
        }
        // A deferred BEGIN is the ping, if one is needed (`must_begin_first`).
        if needs_ping(server, config, request) && !self.transaction.is_deferred() {
            self.entry.log.enter(logs::Phase::Connect);
            self.send_ping(request);
            return Break(Stop::Hold);
        }
        server.conn.reset_if_foreign(&self.core.owner);
        let is_ready = server.is_ready(self.state, request);
        let deferred = &mut server.transaction.deferred;
        if deferred.has_unsent() && !is_ready
            || deferred.has_unsent_begin() && must_begin_first(&server.conn, config, request)
        {
            deferred.send_alone(&mut server.conn);
            return Break(Stop::Hold);
        }
        if !is_ready {
            self.entry.log.enter(logs::Phase::Connect);
            align(&mut server.conn, self.state);
            return Break(Stop::Hold);
        }
        if let Some(begin) = self.transaction.deferred() {
            let goes_alone = begin.has_failed()
                || !takes_begin(&server.conn, begin.sql())
                || must_begin_first(&server.conn, config, request);
            return if goes_alone {
                Break(Stop::Begin)
            } else {
                Continue(())
            };
        }
        if self.state.sequences.begin_anew(server, request) {
            return Break(Stop::Hold);
        }
        Continue(())
    }

    /// Waits for a connection from the pool. If none comes, returns the error with which the waiting
    /// request fails.
    pub(crate) async fn await_connection(
        &mut self,
        client: &mut ClientSide,
        request: &mut Request,
    ) -> Result<Option<ErrorFields>, End> {
        let config = self.core.config_of(Some(request));
        let needed = prerequisite(self.core, self.state, request, client.input.bytes());
        let acquired = {
            let is_ready: IsReady<'_, Pgsql> = &|server| self.state.may_follow_on(server, needed);
            let follower = self
                .core
                .follower(needed.and(request.read.as_ref()), is_ready);
            let acquire = pin!(self.core.account.acquire(
                (&self.core.ctx, self.entry),
                &config,
                (&request.route, &request.attempts, follower),
                &mut request.admission,
                None
            ));
            let acquire = self.core.unless_outdated(&config, acquire);
            match client.watched() {
                Some(link) => self.entry.watch(link, acquire).await,
                None => Ok(acquire.await),
            }
        };
        // An outdated request is planned again when its message is read next.
        let Some(acquired) = acquired.transpose() else {
            return Ok(None);
        };
        match acquired
            .map_err(NoConnection::from)
            .and_then(|conn| Ok(conn?))
        {
            Ok(conn) => {
                request.route.follow_connection(conn.hostgroup());
                self.attach(conn, request.effects);
                Ok(None)
            }
            Err(NoConnection::Interrupted(Interruption::ClientGone)) => Err(End::Quiet),
            Err(NoConnection::Interrupted(Interruption::Signal(Signal::Kill))) => {
                Err(End::Fatal(shutdown()))
            }
            Err(mut error) => {
                let cure = self.core.on_no_connection(&mut error);
                let fields = acquire_error(&error);
                if matches!(&error, NoConnection::Unavailable(error) if error.is_denial()) {
                    return Err(End::Fatal(ErrorFields {
                        severity: Severity::Fatal,
                        ..fields
                    }));
                }
                Ok(Some(ErrorFields {
                    hint: cure,
                    ..fields
                }))
            }
        }
    }

    /// Takes back the connection that waits for a question about its sequences, if `request` is one.
    /// Any other request releases it.
    #[inline]
    fn end_wait_for_question(&mut self, request: &Request) {
        if self.server.is_some() || !request.effects.contains(Effects::LAST_INSERT_ID) {
            return self.last_id.release();
        }
        let wanted = (self.core.account).wanted(self.entry, &request.route, &request.attempts);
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
    fn attach(&mut self, mut conn: PooledConnection<Pgsql>, effects: Effects) {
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
        if let Some(told) = self.identity.told.default_encoding()
            && conn.state.login_encoding != Some(told)
        {
            // A reserved connection is closed, because the session would never ask for it again.
            if !conn.is_reserved() {
                conn.release();
            }
            return self.identity.keep_encoding(
                &mut self.core.account,
                &mut self.state.settings,
                told,
            );
        }
        if self
            .identity
            .told
            .expects_other_strings(&self.state.settings, &conn.state)
        {
            self.identity.told.doubt();
        }
        conn.traffic().assignments.add(1);
        *self.server = Some(Box::new(AttachedServer::new(conn, self.core)));
    }

    /// Follows a new verdict that has found that one of the session's statements may leave state.
    #[cold]
    pub(crate) fn follow_verdict(&mut self, phase: &Phase) {
        let is_between_requests =
            self.server.is_none() && !self.transaction.exists() && matches!(phase, Phase::Serving);
        if !is_between_requests {
            return;
        }
        self.core.note_no_connection();
        if let Some((mut connection, mut finding)) =
            self.core.hold.take_suspected(self.entry.holder())
        {
            // With `init_connect`, dynamic SQL pins for life, and any DROP would fill the pool.
            if finding.is_incomplete && connection.state.init_connect().is_some() {
                connection.tainted = true;
            } else if finding.is_incomplete {
                finding.code.suspects.add(Suspect::Anything);
            }
            self.attach(connection, Effects::NONE);
            if let Some(server) = self.server.as_deref_mut() {
                server.conn.mark_if(true, &self.core.owner);
                server.suspect(self.core, &finding.code.suspects, Some(&finding.statement));
                (server.pins).join(PinSet::of(Pin::of_code(&finding.code).as_slice()));
                server.note_found_pins(self.core);
            }
        }
    }
}

/// Sends the commands that give the connection the session's settings and custom setting names.
#[cold]
fn align(conn: &mut Connection, session: &SessionState) {
    let settings = session.settings.clone();
    let state = &mut conn.state;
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
    conn.send_internal_command(OnSuccess::Align(settings), |out| {
        out.extend_from_slice(&commands)
    });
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
