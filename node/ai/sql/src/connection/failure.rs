//! The failures of an exchange with the data plane, and their conversion to a tool's error.

use std::io;
use std::time::Duration;

use quorumsql_ai_tool::{ErrorCode, Marker, ToolError};
use quorumsql_errors::{ServerErrorKind, SqlstateClass};

/// The most characters that are kept of a server's message, which may quote a whole value.
const MAX_MESSAGE_CHARS: usize = 400;

/// An error from the database server, or from the data plane itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ServerError {
    /// MySQL's error number.
    pub(super) errno: Option<u16>,
    pub(super) sqlstate: String,
    pub(super) message: String,
    /// Whether a workload limit or circuit breaker of the data plane has refused the statement.
    pub(super) is_limited: bool,
}

/// A failed exchange.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{}", .0.message)]
    Server(ServerError),
    #[error("the connection was lost: {0}")]
    Io(#[from] io::Error),
    #[error("the server's answer was not understood: {0}")]
    Protocol(String),
    /// The statement has changed the session in a way that no read does, so its result is withheld.
    #[error("the statement {0}")]
    Escaped(&'static str),
    #[error(transparent)]
    Tool(#[from] ToolError),
}

impl Failure {
    pub(super) fn protocol(cause: impl ToString) -> Self {
        Self::Protocol(cause.to_string())
    }

    /// Converts the failure of a statement whose time limit was `limit`.
    pub(super) fn into_error(self, limit: Duration) -> ToolError {
        match self {
            Self::Server(error) => error.into_error(limit),
            Self::Tool(error) => error,
            Self::Escaped(what) => {
                tracing::warn!("a statement of an MCP call {what}");
                ToolError::new(ErrorCode::NotReadOnly, self.to_string())
                    .mark(Marker::Security, what)
            }
            Self::Io(_) | Self::Protocol(_) => {
                ToolError::new(ErrorCode::BackendUnavailable, self.to_string())
            }
        }
    }
}

impl From<quorumsql_wire::mysql::WireError> for Failure {
    fn from(error: quorumsql_wire::mysql::WireError) -> Self {
        Self::protocol(error)
    }
}

impl From<quorumsql_wire::pgsql::WireError> for Failure {
    fn from(error: quorumsql_wire::pgsql::WireError) -> Self {
        Self::protocol(error)
    }
}

impl ServerError {
    /// The pause that a workload refusal suggests. It is parsed from the message, because MySQL's
    /// error packet has no other place for a number.
    fn retry_after_ms(&self) -> Option<u64> {
        let (_, rest) = self.message.rsplit_once("; retry after ")?;
        rest.split_once("ms")?.0.parse().ok()
    }

    fn kind(&self) -> ServerErrorKind {
        ServerErrorKind::of(self.errno.unwrap_or(0), self.sqlstate.as_bytes())
    }

    fn code(&self) -> ErrorCode {
        use ServerErrorKind::*;
        match self.kind() {
            QueryTimeout | MaxExecutionTime | MaxStatementTime => ErrorCode::Timeout,
            Interrupted | QueryCanceled => ErrorCode::Cancelled,
            ReadOnlyTransaction => ErrorCode::NotReadOnly,
            ConnectionFailure => ErrorCode::BackendUnavailable,
            kind if kind.is_unavailable()
                || kind.is_connection_limit()
                || kind.is_login_denied() =>
            {
                ErrorCode::BackendUnavailable
            }
            _ => ErrorCode::BackendError,
        }
    }

    fn into_error(self, limit: Duration) -> ToolError {
        if self.is_limited {
            let error = ToolError::new(ErrorCode::Busy, shortened(&self.message))
                .detail("admission", "workload");
            return match self.retry_after_ms() {
                Some(millis) => error.detail("retry_after_ms", millis),
                None => error,
            };
        }
        let code = self.code();
        if code == ErrorCode::Timeout {
            return ToolError::timeout(limit);
        }
        let mut error = ToolError::new(code, shortened(&self.message));
        // A deadlock, a conflict with recovery, or a transaction that a failover has ended.
        error.retryable |= SqlstateClass::of(self.sqlstate.as_bytes()) == SqlstateClass::Rollback;
        // The server says that a table does not exist when it is merely in another schema.
        if let ServerErrorKind::UnknownTable | ServerErrorKind::NoDatabaseSelected = self.kind() {
            error = error.hint(
                "a table in another schema is written schema.table; describe_table finds it by name",
            );
        }
        if let Some(errno) = self.errno {
            error = error.detail("errno", errno);
        }
        error.detail("sqlstate", self.sqlstate)
    }
}

/// The beginning of a server's message.
pub(super) fn shortened(message: &str) -> String {
    match message.char_indices().nth(MAX_MESSAGE_CHARS) {
        Some((end, _)) => format!("{}…", &message[..end]),
        None => message.to_owned(),
    }
}
