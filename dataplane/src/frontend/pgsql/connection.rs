//! How a session gets a server connection, and gives it back.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_io::driver;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::backend::pgsql::{PgBackend, Pgsql};
use quorumsql_servers::pins::pgsql::{Pin, PinSet};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{AcquireError, ConnectionRequest, Dialect as _, PooledConnection};
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::{frontend, sqlstate};
use quorumsql_wire::sql::{Effects, exclusive_database};

use super::deadline::CANCELLED;
use super::messages::{LONGEST, MessageStep};
use super::run::Unit;
use super::{
    AttachedServer, End, Exchange, PgsqlIdentity, PgsqlSession, Phase, TransactionChanges, shutdown,
};
use crate::frontend::waits;
use crate::worker::session::{Interruption, NoConnection, SessionGuard, Signal};
use crate::worker::vacate::Vacating;

/// Time for the good-bye of a client's state on its server connection.
const RESET_LIMIT: Duration = Duration::from_secs(5);

impl PgsqlIdentity {
    fn request<'a>(
        &'a self,
        session: &'a SessionGuard,
        unit: &Unit,
    ) -> ConnectionRequest<'a, Pgsql> {
        ConnectionRequest {
            holder: session.holder(),
            key: &self.key,
            login: &self.login,
            hostgroup: unit.hostgroup,
            avoid: unit.avoid,
            since: unit.read.since,
            log: Some(&session.log),
        }
    }
}

impl PgsqlSession {
    /// Takes an idle connection, if there is one.
    pub(super) fn take_idle_connection(&mut self, config: &Snapshot, unit: &Unit) {
        if let Some(conn) = self
            .identity
            .pool
            .acquire_now(config, &self.identity.request(&self.guard, unit))
        {
            self.attach(conn, unit.effects);
        }
    }

    fn attach(&mut self, mut conn: PooledConnection<Pgsql>, effects: Effects) {
        if let Phase::Waiting(unit) = &mut self.phase {
            if unit.read.writer == Some(conn.hostgroup()) {
                unit.move_to_writer(conn.hostgroup());
            } else if unit.read.fallback == Some(conn.hostgroup()) {
                (unit.hostgroup, unit.read.fallback) = (conn.hostgroup(), None);
            }
        }
        let (sequences, login) = (self.state.sequences, &self.identity.login);
        if effects.contains(Effects::LAST_INSERT_ID) && !sequences.are_at(conn.state.sequences) {
            conn.prefer(|other| {
                sequences.are_at(other.state.sequences) && Pgsql::fits(other, login)
            });
        }
        // A connection that learns its names would fit fewer clients afterwards.
        let has_names = |other: &PgBackend| login.names.is_within(&other.state.names);
        if !has_names(&conn) && !effects.contains(Effects::LAST_INSERT_ID) {
            conn.prefer(|other| has_names(other) && Pgsql::fits(other, login));
        }
        self.server = Some(Box::new(AttachedServer {
            conn,
            rest: None,
            hides_rest: false,
            output: None,
            unit: Unit::default(),
            exchange: Exchange::Plain,
            cancellation: None,
            awaits_write: false,
            pins: PinSet::default(),
            tickets: Default::default(),
            unread: Default::default(),
            is_doubtful: false,
            has_mirrored: false,
            listens: None,
            transaction: TransactionChanges::default(),
        }));
    }

    /// Gets a connection for the unit at the front, or waits until a cancel request cannot hit it any more. A failure is the unit's answer.
    pub(super) async fn acquire(&mut self) -> Result<(), End> {
        if let Phase::Waiting(unit) = &mut self.phase {
            if let Some(terminated) = unit.terminated.take() {
                Box::pin(self.fail_if_ended_on_purpose(*terminated)).await;
                return Ok(());
            }
            if unit.delay > 0 {
                let delay = Duration::from_millis(std::mem::take(&mut unit.delay).into());
                return self.wait_for(driver::sleep(delay)).await;
            }
            if std::mem::take(&mut unit.awaits_resume) {
                return Box::pin(self.await_resume()).await;
            }
            if let Some(view) = unit.catalog.clone() {
                return self
                    .wait_for(view.ready(&Rc::clone(&self.ctx.catalogs)))
                    .await;
            }
            if let Some(wait) = unit
                .cache
                .as_ref()
                .and_then(|cached| cached.read.wait(self.ctx.ticker()))
            {
                return self.wait_for(wait).await;
            }
            if let Some(ticket) = unit.ticket.take_if(|ticket| ticket.is_waiting()) {
                return self.await_turn(ticket).await;
            }
        }
        if let Some(server) = &mut self.server {
            if let Some(request) = server.conn.cancel.take() {
                let _is_over = request.await;
            }
            return Ok(());
        }
        let (config, has_said_goodbye) = (self.config(), self.has_said_goodbye());
        let Phase::Waiting(unit) = &mut self.phase else {
            return Ok(());
        };
        let (pool, request) = (
            &self.identity.pool,
            self.identity.request(&self.guard, unit),
        );
        let (is_new, effects) = (unit.needs_new_connection(), unit.effects);
        let acquired = {
            let acquire = pin!(
                self.ctx
                    .readers
                    .acquire_for(pool, &config, request, unit.read, is_new)
            );
            let has_spare = || pool.has_spare(unit.hostgroup);
            let acquire = waits::for_connection(unit.ticket.as_deref_mut(), has_spare, acquire);
            // What stands before a Terminate is run though the client may be gone.
            if has_said_goodbye {
                Ok(acquire.await)
            } else {
                self.guard.watch(&mut self.link, pin!(acquire)).await
            }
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
                if let NoConnection::Unavailable(error) = &mut error {
                    self.ctx.shared().pins.explain(Protocol::Pgsql, error);
                }
                self.ctx.stats(Protocol::Pgsql).acquire_failed.add(1);
                self.fail_front(&acquire_error(&error));
            }
        }
        Ok(())
    }

    /// The unit at the front waits for its delay, the catalog by which it is judged, an equal unit,
    /// or admission.
    pub(super) async fn wait_for(&mut self, ready: impl Future<Output = ()>) -> Result<(), End> {
        let ready = pin!(ready);
        if self.has_said_goodbye() {
            ready.await;
            return Ok(());
        }
        match self.guard.watch(&mut self.link, ready).await {
            Ok(()) => Ok(()),
            Err(Interruption::ClientGone) => Err(End::Quiet),
            Err(Interruption::Signal(signal)) => self.on_signal(signal),
        }
    }

    /// The message at the front is the one that cannot be answered: its error, and the way on from there.
    #[cold]
    pub(super) fn fail_front(&mut self, fields: &ErrorFields) {
        let unit = self.phase.take_waiting();
        if let Some(unit) = unit
            .as_ref()
            .filter(|_| fields.code == sqlstate::QUERY_CANCELED)
        {
            self.fail_transaction(unit, fields);
        }
        if unit.is_some_and(|unit| unit.sets_context) && self.status() == TransactionStatus::Idle {
            self.phase = Phase::Ending(Box::new(fields.clone()));
            return;
        }
        self.server
            .as_deref_mut()
            .into_iter()
            .for_each(AttachedServer::end_replay);
        if let Some(input) = &self.input.bytes
            && let Ok(Some(header)) = Header::decode(input, LONGEST)
            && let MessageStep::Pass(passing) = self.refuse(fields, header)
        {
            self.input.passing = passing;
        }
    }

    /// DDL is sent: if it needs a database to itself, pooled connections to that are closed.
    #[cold]
    pub(super) fn vacate_for(&mut self, sql: &[u8]) {
        if let (Some(server), Some(database)) = (&mut self.server, exclusive_database(sql)) {
            server.exchange = Exchange::Vacating {
                _guard: Vacating::start(&self.ctx, database, self.guard.id()),
            };
        }
    }

    /// Gives the connection back if nothing ties the session to it.
    pub(super) fn keep_or_release(&mut self) {
        let (Some(server), None) = (&mut self.server, self.phase.waiting()) else {
            return;
        };
        if !server.conn.due.is_idle()
            || server.output.is_some()
            || server.conn.status != TransactionStatus::Idle
        {
            return;
        }
        if server.pins.has(Pin::Unread)
            && let Some(question) = server.question_of_settings()
        {
            return self.send_internal_command(OnSuccess::ReadSettings, |out| {
                frontend::query(out, question.as_bytes())
            });
        }
        if !server.pins.is_empty() {
            server.tickets.retain(server.pins.names());
            // Only the server knows: a lock is given back as often as it was taken, a dropped table was not the temporary one, a transaction with all
            // that it made was rolled back.
            if std::mem::take(&mut server.is_doubtful)
                && let Some(question) = server.pins.question()
            {
                self.send_internal_command(OnSuccess::Unpin, |out| {
                    frontend::query(out, question.as_bytes())
                });
            }
        } else if let Some(AttachedServer {
            conn, rest: None, ..
        }) = self.server.take().map(|server| *server)
        {
            conn.release();
        }
    }

    /// Puts the connection away when the session ends: nobody sees what this client left on it.
    #[cold]
    pub(super) fn give_up_connection(&mut self) {
        // What runs is stopped: closing the socket alone lets it run on.
        let _ends_anyway = self.cancel_statement(CANCELLED);
        let Some(AttachedServer {
            mut conn,
            rest,
            pins,
            ..
        }) = self.server.take().map(|server| *server)
        else {
            return;
        };
        let ctx = Rc::clone(&self.ctx);
        if !conn.due.is_idle()
            || rest.is_some()
            || conn.link.unsent() > 0
            || conn.tainted
            || !conn.is_spared()
        {
            return;
        }
        // Which no reset surely ends.
        if pins.outlive_reset() {
            return;
        }
        driver::spawn(async move {
            match ctx
                .ticker()
                .guard(RESET_LIMIT, Box::pin(conn.reset()))
                .await
            {
                Ok(Ok(())) => conn.release(),
                failed => tracing::debug!(?failed, "connection is closed: it cannot be reset"),
            }
        });
    }
}

/// The client's text for a unit that gets no connection. What stands behind it is in the detail.
fn acquire_error(reason: &NoConnection) -> ErrorFields {
    match reason {
        NoConnection::Unavailable(AcquireError::Refused(refusal)) => {
            let code =
                std::str::from_utf8(&refusal.sqlstate).unwrap_or(sqlstate::CONNECTION_FAILURE);
            ErrorFields::error(code, format!("server login failed: {}", refusal.message))
        }
        NoConnection::Unavailable(error) => {
            ErrorFields::error(sqlstate::UNABLE_TO_CONNECT, error.to_string()).detail(error.cause())
        }
        NoConnection::Interrupted(_) => ErrorFields::error(sqlstate::QUERY_CANCELED, CANCELLED),
    }
}
