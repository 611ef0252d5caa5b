//! The ping before a request to a silent writer. `session::parts::ping` has the rule.
//!
//! The ping is a lone Sync. An empty Query would destroy the client's unnamed statement
//! (PostgreSQL's manual, "Extended Query").

use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::frontend;
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use super::Acquiring;
use crate::frontend::pgsql::attached::{AttachedServer, required};
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::request::{Prelude, Request};
use crate::session::parts::is_silent_writer;

/// Whether `request` must wait for the answer to a ping.
#[inline]
pub(crate) fn needs_ping(server: &AttachedServer, config: &Snapshot, request: &Request) -> bool {
    let needs_this_connection = || {
        let reads_sequence =
            server.pins.has(Pin::Sequence) && request.effects.contains(Effects::LAST_INSERT_ID);
        server.conn.status != TransactionStatus::Idle || server.pins.has_state() || reads_sequence
    };
    request.retry_after != Some(Failure::Lost)
        && request.prelude != Prelude::Pinged
        && !needs_this_connection()
        && is_silent_writer(&config.pgsql, &server.conn)
}

/// Whether a deferred BEGIN must succeed before the transaction's `first` request is sent. The BEGIN
/// is then the ping for a request that could not run again. And what `Warnings::show` sends before a
/// commit must run in its transaction.
#[inline]
pub(crate) fn must_begin_first(conn: &Connection, config: &Snapshot, first: &Request) -> bool {
    use Transaction::{Commit, Rollback};
    let only_ends = matches!(first.class, StatementClass::Transaction(Commit | Rollback));
    let needs_ping =
        || first.retry_after != Some(Failure::Lost) && is_silent_writer(&config.pgsql, conn);
    !only_ends && (first.ends || needs_ping())
}

impl Acquiring<'_> {
    /// Pings the session's connection for `request`.
    #[cold]
    pub(crate) fn send_ping(&mut self, request: &mut Request) {
        let server = required(self.server.as_deref_mut());
        request.prelude = Prelude::Pinged;
        self.core.stats().pinged.add(1);
        // The session's timer takes its limit from the connection's request.
        (server.request.attempts).set_timeout(request.attempts.timeout());
        self.deadline.restart();
        server
            .conn
            .send_internal_command(OnSuccess::Ping, frontend::sync);
    }

    /// Resumes a request that has pinged. Gives the connection back if the request may no longer
    /// use it. The next connection needs a ping of its own.
    #[cold]
    pub(crate) fn resume_after_ping(&mut self, request: &mut Request) {
        let must_move = |server: &mut Box<AttachedServer>| {
            server.is_idle() && !server.is_kept() && self.core.must_move_after_ping(&server.conn)
        };
        if let Some(server) = self.server.take_if(must_move) {
            self.core.release(server.conn.into_pooled());
        }
        if self.server.is_none() {
            request.prelude = Prelude::Nothing;
        }
    }

    /// Closes the connection whose ping a failed request has left unanswered, so that the client's
    /// next message does not wait for the ping. In session mode the connection stays, because it
    /// may have state that no pin shows.
    pub(crate) fn abandon_ping(&mut self) {
        self.server
            .take_if(|server| server.conn.is_pinging() && !server.conn.is_reserved());
    }
}
