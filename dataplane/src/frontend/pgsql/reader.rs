//! Recognizes the errors with which a PostgreSQL reader refuses a statement that the writer would
//! answer.

use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::sqlstate;

use super::{Exchange, PgsqlSession, Phase};

/// Tells the relay to abandon the request in flight and repeat it on the writer.
#[derive(Debug, thiserror::Error)]
#[error("a reader cannot answer it")]
pub(super) struct RunOnWriter;

/// Why a reader refuses a statement that the writer would answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    /// The statement writes, or reads what only the writer has.
    Statement,
    /// The account's transactions are serializable by default.
    Isolation,
    /// A recovery conflict has cancelled the statement. The next execution may succeed.
    Conflict,
}

impl Refusal {
    /// Classifies an error by its SQLSTATE and the routine named in `body`. The message text is not
    /// used, because servers may translate it.
    fn of(code: &str, body: &[u8], is_standby: bool) -> Option<Self> {
        let mut fields = body.split(|byte| *byte == 0);
        let routine = fields.find_map(|field| field.strip_prefix(b"R"));
        match (code, routine.unwrap_or_default()) {
            (sqlstate::READ_ONLY_SQL_TRANSACTION, _) => Some(Self::Statement),
            _ if !is_standby => None,
            (sqlstate::SERIALIZATION_FAILURE, _) => Some(Self::Conflict),
            (sqlstate::FEATURE_NOT_SUPPORTED, b"GetSerializableTransactionSnapshot") => {
                Some(Self::Isolation)
            }
            // A materialized view that is not populated, which the writer refuses as well.
            ("55000", b"ExecOpenScanRelation") => None,
            // "recovery is in progress", an unlogged table, or a statement that needs a new
            // transaction id or OID, or writes WAL.
            ("55000", _)
            | (sqlstate::FEATURE_NOT_SUPPORTED, b"get_relation_info")
            | ("XX000", b"GetNewTransactionId" | b"GetNewObjectId" | b"XLogBeginInsert") => {
                Some(Self::Statement)
            }
            _ => None,
        }
    }
}

/// Whether a RowDescription belongs to `SELECT * FROM` a sequence, which the statement's text does
/// not reveal. A standby's sequences are up to 32 numbers ahead of the writer's.
pub(super) fn describes_sequence(body: &[u8]) -> bool {
    body.starts_with(b"\0\x03last_value\0") && body.windows(8).any(|name| name == b"log_cnt\0")
}

impl PgsqlSession {
    /// Handles a server's error. Returns true if the request is to run on the writer instead.
    #[cold]
    pub(super) fn on_reader_error(&mut self, fields: &ErrorFields, body: &[u8]) -> bool {
        let role = self.server.as_ref();
        let role = role.and_then(|server| server.conn.state.reported("in_hot_standby"));
        // Servers before PostgreSQL 14 do not report `in_hot_standby`.
        Refusal::of(&fields.code, body, role != Some("off"))
            .is_some_and(|refusal| self.on_refusal(refusal))
    }

    /// Records a reader's refusal, and returns true if the request is to run on the writer instead.
    /// An unsent request then drops its connection here; the caller must repeat a request in
    /// flight.
    #[cold]
    pub(super) fn on_refusal(&mut self, refusal: Refusal) -> bool {
        let Some(server) = self.server.as_deref_mut() else {
            return false;
        };
        let running = server.conn.due.running().map(|facts| facts.digest);
        let (request, is_sent) = match &mut self.phase {
            Phase::Waiting(request) => (&mut **request, false),
            _ => (&mut server.request, true),
        };
        let Some(writer) = request.route.read().after_refusal() else {
            return false;
        };
        let scope = self.identity.scope(&self.ctx);
        let (refusals, origin) = (scope.refusals(), scope.origin);
        match refusal {
            Refusal::Statement if !is_sent => return false,
            Refusal::Statement => refusals.add_statement(origin, running.unwrap_or(request.digest)),
            Refusal::Isolation => refusals.add_account(origin),
            Refusal::Conflict => {}
        }
        if is_sent && !matches!(server.exchange, Exchange::Repeatable(_)) {
            return false;
        }
        request.route.on_refusal(scope, writer);
        if refusal == Refusal::Statement {
            request.assume_write();
        }
        if !is_sent {
            self.server = None;
        }
        true
    }
}
