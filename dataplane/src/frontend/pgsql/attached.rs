//! The server connection that a session holds, with the features' state on it.
//!
//! A session has a connection in three stretches of code, which therefore use [`required`]:
//!
//! 1. From the end of the acquire step, or from any message of an open batch, until the client's
//!    message is handled. The send step cannot give the connection up.
//! 2. While the server's answer is relayed and settled. Only the failure step drops the connection,
//!    and nothing of the answer is handled after that.
//! 3. In a dialogue that the connection's state has asked for, until it handles a signal.
//!
//! Timers, signals and the end of a session come at any time, so their code takes both cases.

use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_io::Chunk;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::backend::pgsql::settings::Settings;
use quorumsql_servers::pins::{PinSet, PinTickets};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{Effects, StatementClass};

use super::acquire::check::Check;
use super::acquire::unread::Unread;
use super::answer::withheld::Withheld;
use super::changes::TransactionChanges;
use super::connection::Connection;
use super::exchange::{AnswerState, Exchange};
use super::input::cancel::Cancellation;
use super::observe::mirror::Mirroring;
use super::request::{Executed, Request};
use super::send::notifications::Listener;
use super::send::warnings::Warnings;
use super::session::PgsqlCore;
use super::state::SessionState;
use crate::session::parts::{Activity, Held, must_leave};
use crate::worker::announce::Delivery;

pub(crate) struct AttachedServer {
    pub(crate) conn: Connection,
    /// Bytes from the server that are not relayed yet.
    pub(crate) rest: Option<Chunk>,
    pub(crate) withheld: Withheld,
    /// The request in flight, or the last one.
    pub(crate) request: Request,
    pub(crate) exchange: Exchange,
    pub(crate) answer: AnswerState,
    pub(crate) cancellation: Option<Cancellation>,
    pub(crate) warnings: Warnings,
    pub(crate) pins: PinSet,
    /// The statements that have caused `pins`.
    pub(crate) tickets: PinTickets,
    pub(crate) unread: Unread,
    pub(crate) check: Check,
    pub(crate) mirroring: Mirroring,
    pub(crate) listener: Listener,
    /// The notice of committed DDL, until the other nodes have it. The client gets nothing meanwhile.
    pub(crate) delivery: Option<Delivery>,
    pub(crate) transaction: TransactionChanges,
}

/// The session's connection, in code that cannot be reached without one.
#[inline]
#[track_caller]
pub(crate) fn required<T>(server: Option<T>) -> T {
    server.expect("the session holds a server connection")
}

/// Whether a server has received part of a batch, but not its Sync.
#[inline]
pub(crate) fn is_in_batch(server: Option<&AttachedServer>) -> bool {
    server.is_some_and(|server| server.conn.due.awaits_sync())
}

/// Whether no server has a transaction or a batch of the session.
pub(crate) fn is_between_transactions(server: Option<&AttachedServer>) -> bool {
    server.is_none_or(|server| !server.is_open())
}

impl AttachedServer {
    /// A connection on which the session has done nothing yet.
    #[inline]
    pub(crate) fn new(conn: PooledConnection<Pgsql>, core: &PgsqlCore) -> Self {
        Self {
            conn: Connection::new(conn, core.ctx.chunks()),
            rest: None,
            withheld: Withheld::default(),
            request: Request::default(),
            exchange: Exchange::Plain,
            answer: AnswerState::default(),
            cancellation: None,
            warnings: Warnings::default(),
            pins: PinSet::default(),
            tickets: PinTickets::default(),
            unread: Unread::default(),
            check: Check::default(),
            mirroring: Mirroring::default(),
            listener: Listener::default(),
            delivery: None,
            transaction: TransactionChanges::default(),
        }
    }

    /// Whether the server has a transaction or a batch of the session.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.conn.status != TransactionStatus::Idle || self.conn.due.awaits_sync()
    }

    /// Whether nothing is on its way to or from the server.
    #[inline]
    fn is_quiet(&self) -> bool {
        self.conn.due.is_idle() && !self.conn.has_output() && self.rest.is_none()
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

    /// The connection as routing sees it.
    #[inline]
    pub(crate) fn held(&self) -> Held {
        Held {
            protocol: Protocol::Pgsql,
            hostgroup: self.conn.hostgroup(),
            pins: self.pins,
            activity: match self.conn.status {
                TransactionStatus::Idle if self.conn.due.is_idle() => Activity::Idle,
                TransactionStatus::Idle => Activity::InRequest,
                _ => Activity::InTransaction,
            },
        }
    }

    /// Whether the open batch has executed a statement that may have changed a setting.
    pub(crate) fn may_have_unreported_mode(&self) -> bool {
        self.conn.due.awaits_sync()
            && matches!(self.request.executed, Executed::FromBegin | Executed::Other)
    }

    /// The time limit of the request's latest statement.
    pub(crate) fn time_limit(&self, config: &Snapshot) -> Duration {
        self.request
            .attempts
            .time_limit(&config.pgsql, self.conn.hostgroup())
    }

    /// Whether the request in flight runs again after `failure`.
    pub(crate) fn may_retry(&self, failure: Failure) -> bool {
        self.exchange.is_repeatable()
            && self.request.retry_after == Some(failure)
            && self.request.has_retry(failure)
    }

    /// Sends the deferred commands in front of the client's messages, which must follow.
    #[inline]
    pub(crate) fn send_deferred(&mut self) {
        self.transaction.deferred.send(&mut self.conn);
    }

    /// Whether the server may commit something while the request runs.
    pub(crate) fn may_commit(&self) -> bool {
        let commits = self.request.commits(self.exchange.is_copying());
        let in_transaction = self.conn.status != TransactionStatus::Idle;
        commits.is_possible(in_transaction || self.runs_in_new_transaction())
    }

    /// Whether the request in flight is a BEGIN with statements that leave its transaction open, as
    /// pgjdbc sends them. Such a request commits nothing: within a transaction block, not even a
    /// procedure can commit (PostgreSQL's manual, "CALL").
    pub(crate) fn runs_in_new_transaction(&self) -> bool {
        let has_statement = !matches!(self.request.class, StatementClass::Transaction(_));
        let runs_begin_first = matches!(
            self.request.executed,
            Executed::OnlyBegin | Executed::FromBegin
        );
        runs_begin_first && has_statement && !self.request.ends
    }

    /// Whether the connection must be given up now.
    #[inline(always)]
    pub(crate) fn is_cut(&self) -> bool {
        must_leave(&self.conn, || {
            self.conn.status == TransactionStatus::Idle
                && !self.pins.has_state()
                && !self.conn.due.is_empty()
                && !self.conn.due.awaits_sync()
                && !self.conn.is_pinging()
        })
    }

    /// Notes that the request has ended or failed.
    pub(crate) fn end_write(&mut self, is_storage_full: bool) {
        self.answer.end_write();
        self.conn.end_write(is_storage_full);
    }

    /// Notes that the open transaction's past and future settings may be undone or committed
    /// unnoticed.
    pub(crate) fn doubt_transaction(&mut self, settings: &Settings) {
        for name in self.transaction.settings.become_opaque() {
            self.unread.doubt(&mut self.pins, &name, settings);
        }
    }
}
