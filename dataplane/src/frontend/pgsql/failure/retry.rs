//! Requests that run again on another connection: a plain read or a BEGIN whose server is lost, a
//! single write that a read-only server has refused, and any request that a reader refuses
//! ([`Refusal`]). A request runs again only outside a transaction, and only while the client has
//! received nothing of the answer.
//!
//! The client's messages are copied as they are sent, and put back in front of its input for the
//! retry. A server buffers the messages that precede an error, such as ParseComplete, so they
//! arrive in the same read as the error and are dropped with it. Only a notice flushes them, so the
//! session withholds an answer that has not got beyond its notices.

use std::pin::pin;
use std::time::Duration;

use quorumsql_config::{MAX_PACKET, Server};
use quorumsql_errors::{NodeError, Sender, ServerErrorKind, SqlstateClass};
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::LoginTarget;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::backend::pgsql::login::log_in;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::pool::{ConnectError, Dialect as _, Fault};
use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame;

use crate::frontend::pgsql::{AttachedServer, Exchange, PgsqlCore};

/// The time limit for the login that shows whether a server is alive.
const LOGIN_LIMIT: Duration = Duration::from_secs(3);

/// The most bytes of a request that are kept for a retry: the longest statement that the default of
/// `max_allowed_packet` admits, and the messages that run it.
const LIMIT: usize = MAX_PACKET as usize + (1 << 20);

/// The most bytes of an answer that are withheld for its notices.
const MAX_WITHHELD: usize = 64 * 1024;

/// A server's error 57P01, which it sends both for `pg_terminate_backend` and at a shutdown.
#[derive(Clone, Debug)]
pub(crate) struct Terminated {
    server: Server,
    message: String,
}

/// The data that is needed to run the request in flight again.
pub(crate) struct Replay {
    /// The bytes that were taken from the client's input.
    pub(crate) sent: Vec<u8>,
    /// The names of the statements that the request has prepared.
    pub(crate) prepared: Vec<Box<[u8]>>,
}

/// Tells the relay to abandon the request in flight and repeat it on the writer.
#[derive(Debug, thiserror::Error)]
#[error("a reader cannot answer it")]
pub(crate) struct RunOnWriter;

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

impl AttachedServer {
    /// The origin of an error that is relayed to the client. `is_refused_by_writer` is true if a
    /// writer has refused a write of a session whose transactions are not read-only by default.
    pub(crate) fn sender_of(
        &self,
        fields: &ErrorFields,
        body: &[u8],
        is_refused_by_writer: bool,
    ) -> Sender {
        let is_on = |name| self.conn.state.reported(name) == Some("on");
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

    /// Starts the exchange of a request, and keeps the request if it may run again.
    pub(crate) fn begin_exchange(&mut self) {
        (self.exchange, self.cancellation) = (Exchange::Plain, None);
        let may_repeat = self.request.retry_after.is_some();
        if (may_repeat || self.request.route.read().may_rerun) && self.has_nothing_to_lose() {
            self.exchange = Exchange::Repeatable(Replay {
                sent: Vec::with_capacity(256),
                prepared: Vec::new(),
            });
        }
    }

    /// Copies further bytes of the request for a retry.
    pub(crate) fn record(&mut self, bytes: &[u8]) {
        match &mut self.exchange {
            Exchange::Repeatable(replay) if replay.sent.len() + bytes.len() <= LIMIT => {
                replay.sent.extend_from_slice(bytes)
            }
            _ => self.end_replay(),
        }
    }

    /// Records what a retry would have to undo of a successful message's `effect`.
    #[inline]
    pub(crate) fn note_for_replay(&mut self, effect: &OnSuccess) {
        match (effect, &mut self.exchange) {
            (
                OnSuccess::Define {
                    name, number: 1.., ..
                },
                Exchange::Repeatable(replay),
            ) => {
                replay.prepared.push(name.clone());
            }
            (OnSuccess::Forget(_), _) => self.end_replay(),
            _ => {}
        }
    }

    /// Withholds the bytes for the client, which are `edited` and then `rest`, if a reader has sent
    /// notices and may yet refuse the request. Otherwise puts what was withheld in front of `edited`.
    #[inline]
    pub(crate) fn withhold_notices(&mut self, edited: &mut Vec<u8>, rest: &[u8]) -> bool {
        // Before its Sync, a client may wait for these very messages.
        let may_be_refused = !self.conn.due.is_empty()
            && !self.conn.due.awaits_sync()
            && matches!(self.exchange, Exchange::Repeatable(_))
            && self.request.route.read().may_rerun;
        let size = self.withheld.len() + edited.len() + rest.len();
        let withholds = may_be_refused
            && size <= MAX_WITHHELD
            && are_only_notices([&self.withheld, edited, rest]);
        if withholds {
            self.withheld.append(edited);
            self.withheld.extend_from_slice(rest);
        } else if !self.withheld.is_empty() {
            edited.splice(..0, std::mem::take(&mut self.withheld));
        }
        withholds
    }

    /// Rules out a retry of the request in flight.
    pub(crate) fn end_replay(&mut self) {
        if let Exchange::Repeatable(_) = self.exchange {
            self.exchange = Exchange::Plain;
        }
    }

    /// Whether the request in flight runs again after `failure`.
    pub(crate) fn may_retry(&self, failure: Failure) -> bool {
        matches!(self.exchange, Exchange::Repeatable(_))
            && self.request.retry_after == Some(failure)
            && self.request.has_retry(failure)
    }

    fn has_nothing_to_lose(&self) -> bool {
        self.conn.status == TransactionStatus::Idle && !self.pins.has_state()
    }

    /// Decides from the error with which the server ends the connection whether a retry stays
    /// possible.
    #[cold]
    pub(crate) fn note_fatal(&mut self, fields: &ErrorFields) {
        if !self.may_retry(Failure::Lost) || self.request.begins() {
            return;
        }
        match fields.kind() {
            ServerErrorKind::Terminated => {
                let server = self.conn.server();
                let message = fields.message.clone();
                self.request.terminated = Some(Box::new(Terminated { server, message }));
            }
            // Retry after a crash, a timeout before the statement, or a standby's recovery
            // conflict.
            ServerErrorKind::Crashed
            | ServerErrorKind::CannotConnectNow
            | ServerErrorKind::IdleSessionTimeout
            | ServerErrorKind::TransactionConflict => {}
            _ if fields.sqlstate_class() == SqlstateClass::Connection => {}
            _ => self.end_replay(),
        }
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

/// Whether these `parts` of an answer have a notice, and otherwise only what comes before the rows.
fn are_only_notices(parts: [&[u8]; 3]) -> bool {
    let mut has_notice = false;
    for mut rest in parts {
        while !rest.is_empty() {
            let Ok(Some(message)) = frame::decode(rest, MAX_WITHHELD) else {
                return false;
            };
            match message.tag {
                tag::NOTICE => has_notice = true,
                tag::PARSE_COMPLETE
                | tag::BIND_COMPLETE
                | tag::PARAMETER_DESCRIPTION
                | tag::ROW_DESCRIPTION
                | tag::NO_DATA => {}
                _ => return false,
            }
            rest = &rest[message.size()..];
        }
    }
    has_notice
}

/// The name of the server's function that has raised the error in `body`.
fn routine(body: &[u8]) -> &[u8] {
    let mut fields = body.split(|byte| *byte == 0);
    fields
        .find_map(|field| field.strip_prefix(b"R"))
        .unwrap_or_default()
}

/// Whether a RowDescription belongs to `SELECT * FROM` a sequence, which the statement's text does
/// not reveal. A standby's sequences are up to 32 numbers ahead of the writer's.
pub(crate) fn describes_sequence(body: &[u8]) -> bool {
    body.starts_with(b"\0\x03last_value\0") && body.windows(8).any(|name| name == b"log_cnt\0")
}
