//! Keeps a client from reading a commit's success that a failover may undo.
//!
//! If a request may have hidden the server's warnings, its commit is *confirmed*: the session commits
//! one more WAL record with warnings on, and only then passes the request's ReadyForQuery. A standby
//! that has this record has all earlier ones.

use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::frontend;

use super::Trouble;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::input::cancel::Cancellation;
use crate::frontend::pgsql::request::Writes;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::session::parts::{UNACKNOWLEDGED, doubt};

/// Commits a WAL record where commits wait for a standby, and returns no row. Every role may write
/// such a message, which changes no table.
const CONFIRM: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
    SET LOCAL client_min_messages = warning; SELECT WHERE CASE WHEN pg_catalog.pg_is_in_recovery() \
    OR pg_catalog.current_setting('synchronous_standby_names') OPERATOR(pg_catalog.=) '' THEN false \
    ELSE pg_catalog.pg_logical_emit_message(true, 'quorumsql', '') IS NULL END";

/// Why the outcome of a request is unknown if its confirmation fails.
const UNCONFIRMED: &str = "it may have set client_min_messages = error, and this node could not \
    confirm that a standby has its commit";

/// Handles the ReadyForQuery of a write, or a message that answers its confirmation. Returns
/// whether the client does not get the message. An error says why the outcome is unknown.
#[inline]
pub(crate) fn confirm_commit(
    server: &mut AttachedServer,
    core: &PgsqlCore,
    message: u8,
    body: &[u8],
) -> Result<bool, Trouble> {
    if server.answer.is_confirming() {
        return on_confirmation(server, message, body);
    }
    if !server.warnings.may_be_hidden(&server.conn, &server.request) {
        return Ok(false);
    }
    begin_confirmation(server, core, TransactionStatus::decode(body)?)
}

/// The request's own entry stays due, and the confirmation's ReadyForQuery completes it.
#[cold]
fn begin_confirmation(
    server: &mut AttachedServer,
    core: &PgsqlCore,
    status: TransactionStatus,
) -> Result<bool, Trouble> {
    let due = &server.conn.due;
    let is_synchronous = server.conn.state.is_synchronous();
    let may_wait = is_synchronous || core.ctx.config().pgsql.is_writer(server.conn.hostgroup());
    let only_sets = server.request.writes == Writes::Settings;
    if !may_wait || due.is_own_next() || only_sets || !server.may_commit() {
        return Ok(false);
    }
    let is_last = (due.head().zip(due.last())).is_some_and(|(head, last)| std::ptr::eq(head, last));
    if status == TransactionStatus::Idle && is_last {
        server.exchange.end_replay();
        server
            .conn
            .write(|out| frontend::query(out, CONFIRM.as_bytes()));
        // A Query destroys the server's unnamed statement.
        server.conn.state.prepared.unnamed = 0;
        server.answer.begin_confirmation();
        return Ok(true);
    }
    // The next transaction has begun, so the connection can commit nothing of its own.
    let has_committed = server.request.ends || status == TransactionStatus::Idle;
    if has_committed && is_synchronous && server.conn.state.is_direct {
        return Err(unknown_commit(server, UNCONFIRMED));
    }
    Ok(false)
}

#[cold]
fn on_confirmation(server: &mut AttachedServer, message: u8, body: &[u8]) -> Result<bool, Trouble> {
    match message {
        tag::NOTICE if ends_ack_wait(body) => Err(unknown_commit(server, UNACKNOWLEDGED)),
        // A server that only speaks the protocol rejects the question, as it did at the login.
        tag::ERROR if server.conn.state.is_direct => Err(unknown_commit(server, UNCONFIRMED)),
        tag::NOTIFICATION | tag::PARAMETER_STATUS => Ok(false),
        tag::READY => {
            server.answer.end_confirmation();
            Ok(false)
        }
        _ => Ok(true),
    }
}

/// Checks a success before it is relayed. An error says why the client must not read it.
pub(crate) fn check_success(server: &AttachedServer) -> Result<(), &'static str> {
    if !server.may_commit() {
        return Ok(());
    }
    let cancelled = server.cancellation.as_ref();
    doubt(&server.conn, cancelled.map(Cancellation::commit)).map_or(Ok(()), Err)
}

/// Gives up a request whose commit no standby may have, for this `cause`. The request has committed,
/// whatever its text looks like, so it must not run again.
pub(crate) fn unknown_commit(server: &mut AttachedServer, cause: &'static str) -> Trouble {
    server.request.ends = true;
    server.exchange.end_replay();
    cause.into()
}

/// Whether a notice says that the wait for a standby was interrupted. Checks the routine's name,
/// because the text may be translated.
pub(crate) fn ends_ack_wait(notice: &[u8]) -> bool {
    notice
        .split(|byte| *byte == 0)
        .any(|field| field == b"RSyncRepWaitForLSN")
}
