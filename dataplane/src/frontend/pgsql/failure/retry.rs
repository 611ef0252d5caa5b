//! Requests that run again on another connection: a plain read or a BEGIN whose server is lost, a
//! single write that a read-only server has refused, and any request that a reader refuses
//! ([`Refusal`]). A request runs again only outside a transaction, or as a read behind a BEGIN that the
//! server has not answered, and only while the client has received nothing of the answer.
//!
//! The client's messages are copied as they are sent, and put back in front of its input for the
//! retry. A server buffers the messages that precede an error, such as ParseComplete, so they
//! arrive in the same read as the error and are dropped with it. Only a notice flushes them, so the
//! session withholds an answer that has not got beyond its notices.

use std::pin::pin;
use std::time::Duration;

use quorumsql_config::Server;
use quorumsql_errors::{NodeError, Sender, ServerErrorKind, SqlstateClass};
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::LoginTarget;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::backend::pgsql::login::log_in;
use quorumsql_servers::pool::{ConnectError, Dialect as _, Fault};
use quorumsql_wire::pgsql::error_fields::ErrorFields;

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::session::PgsqlCore;

/// The time limit for the login that shows whether a server is alive.
const LOGIN_LIMIT: Duration = Duration::from_secs(3);

/// A server's error 57P01, which it sends both for `pg_terminate_backend` and at a shutdown.
#[derive(Clone, Debug)]
pub(crate) struct Terminated {
    server: Server,
    message: String,
}

/// Why a reader refuses a statement that the writer would answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    /// The statement writes, or reads what only the writer has.
    Statement,
    /// The account's transactions are serializable by default.
    Isolation,
    /// A recovery conflict has cancelled the statement. The next execution may succeed.
    Conflict,
}

/// The origin of an error that is relayed to the client. `is_refused_by_writer` is true if a
/// writer has refused a write of a session whose transactions are not read-only by default.
pub(crate) fn sender_of(
    conn: &Connection,
    fields: &ErrorFields,
    body: &[u8],
    is_refused_by_writer: bool,
) -> Sender {
    let is_on = |name| conn.state.reported(name) == Some("on");
    let is_standby = is_on("in_hot_standby");
    if routine(body) == b"exec_stmt_raise" {
        Sender::Application
    } else if is_refused_by_writer && (is_standby || is_on("default_transaction_read_only")) {
        Sender::ReadOnlyWriter
    } else if fields.kind() == ServerErrorKind::ReadOnlyTransaction && !is_standby {
        Sender::Application
    } else {
        Sender::Server
    }
}

/// Decides from the error with which the server ends the connection whether a retry stays
/// possible.
#[cold]
pub(crate) fn note_fatal(server: &mut AttachedServer, fields: &ErrorFields) {
    if !server.may_retry(Failure::Lost) || server.request.begins() {
        return;
    }
    match fields.kind() {
        ServerErrorKind::Terminated => {
            let row = server.conn.server();
            let message = fields.message.clone();
            server.request.terminated = Some(Box::new(Terminated {
                server: row,
                message,
            }));
        }
        // Retry after a crash, a timeout before the statement, or a standby's recovery
        // conflict.
        ServerErrorKind::Crashed
        | ServerErrorKind::CannotConnectNow
        | ServerErrorKind::IdleSessionTimeout
        | ServerErrorKind::TransactionConflict => {}
        _ if fields.sqlstate_class() == SqlstateClass::Connection => {}
        _ => server.exchange.end_replay(),
    }
}

impl Terminated {
    /// The error for the request if its server still accepts logins, which shows that someone has
    /// killed it on purpose.
    pub(crate) async fn error_if_killed(self, core: &PgsqlCore) -> Option<ErrorFields> {
        let credentials = core.account.credentials();
        let target = LoginTarget::of_worker(&core.ctx, &self.server);
        let lives = match core
            .ctx
            .ticker()
            .guard(LOGIN_LIMIT, pin!(log_in(target, credentials)))
            .await
        {
            Ok(Ok(mut login)) => {
                login.link.send_bytes(Pgsql::quit_message());
                true
            }
            Ok(Err(error)) => matches!(
                ConnectError::from(error).fault(),
                Fault::Client | Fault::Full
            ),
            Err(_) => false,
        };

        lives.then(|| ErrorFields::error(NodeError::ConnectionLost).detail(self.message))
    }
}

impl Refusal {
    /// Classifies an error by its SQLSTATE and the routine named in `body`. The message text is not
    /// used, because servers may translate it.
    pub(crate) fn of(kind: ServerErrorKind, body: &[u8], is_standby: bool) -> Option<Self> {
        use ServerErrorKind::*;
        match (kind, routine(body)) {
            (ReadOnlyTransaction, _) => Some(Self::Statement),
            _ if !is_standby => None,
            (TransactionConflict, _) => Some(Self::Conflict),
            (NotSupported, b"GetSerializableTransactionSnapshot") => Some(Self::Isolation),
            // A materialized view that is not populated, which the writer refuses as well.
            (WrongObjectState, b"ExecOpenScanRelation") => None,
            // "recovery is in progress", an unlogged table, or a statement that needs a new
            // transaction id or OID, or writes WAL.
            (WrongObjectState, _)
            | (NotSupported, b"get_relation_info")
            | (InternalError, b"GetNewTransactionId" | b"GetNewObjectId" | b"XLogBeginInsert") => {
                Some(Self::Statement)
            }
            _ => None,
        }
    }
}

/// The name of the server's function that has raised the error in `body`.
fn routine(body: &[u8]) -> &[u8] {
    let mut fields = body.split(|byte| *byte == 0);
    fields
        .find_map(|field| field.strip_prefix(b"R"))
        .unwrap_or_default()
}
