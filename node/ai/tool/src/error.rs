//! The errors of tools. An MCP client gets an error as a result with `isError`, which a model can
//! read and act on.

use std::time::Duration;

use quorumsql_errors::ServerErrorKind;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The kinds of failure. Their names are part of the interface.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ErrorCode {
    /// An argument does not fit the tool's schema.
    InvalidArgument,
    /// The target does not exist, or the caller may not use it.
    UnknownTarget,
    /// A schema, table, run or other object does not exist.
    NotFound,
    /// The target's settings forbid the call.
    Forbidden,
    /// An MCP query rule refuses the call.
    BlockedByRule,
    /// The SQL text cannot be read.
    ParseError,
    /// The SQL text could change something.
    NotReadOnly,
    /// The call asks for more than a cap allows.
    LimitExceeded,
    /// The planner's estimate is above `max_cost`.
    CostExceeded,
    /// The time limit has passed.
    Timeout,
    /// The client has disconnected, or an admin has killed the call.
    Cancelled,
    /// Too many calls run at once, or the cluster has no quorum.
    Busy,
    /// No server of the target can be used.
    BackendUnavailable,
    /// The database server has answered with an error.
    BackendError,
    /// The embedding model has failed.
    UpstreamError,
    /// The catalog is missing or out of date.
    StaleCatalog,
    /// Another writer has changed the catalog entry.
    Conflict,
    /// A bug or fault in the worker. The caller gets the call's id, and the log gets the message.
    Internal,
}

impl ErrorCode {
    /// The name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Self::InvalidArgument => "INVALID_ARGUMENT",
            Self::UnknownTarget => "UNKNOWN_TARGET",
            Self::NotFound => "NOT_FOUND",
            Self::Forbidden => "FORBIDDEN",
            Self::BlockedByRule => "BLOCKED_BY_RULE",
            Self::ParseError => "PARSE_ERROR",
            Self::NotReadOnly => "NOT_READ_ONLY",
            Self::LimitExceeded => "LIMIT_EXCEEDED",
            Self::CostExceeded => "COST_EXCEEDED",
            Self::Timeout => "TIMEOUT",
            Self::Cancelled => "CANCELLED",
            Self::Busy => "BUSY",
            Self::BackendUnavailable => "BACKEND_UNAVAILABLE",
            Self::BackendError => "BACKEND_ERROR",
            Self::UpstreamError => "UPSTREAM_ERROR",
            Self::StaleCatalog => "STALE_CATALOG",
            Self::Conflict => "CONFLICT",
            Self::Internal => "INTERNAL",
        }
    }

    fn is_retryable(self) -> bool {
        matches!(
            self,
            Self::Timeout
                | Self::Cancelled
                | Self::Busy
                | Self::BackendUnavailable
                | Self::UpstreamError
                | Self::StaleCatalog
                | Self::Conflict
        )
    }
}

/// The error of a tool call, or of a statement on a target.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
#[error("{}: {message}", code.name())]
pub struct ToolError {
    /// The kind of failure.
    pub code: ErrorCode,
    /// A description of the failure, for the caller.
    pub message: String,
    /// Advice on what the caller can do next.
    pub hint: Option<&'static str>,
    /// Whether the same call may succeed later.
    pub retryable: bool,
    /// Facts for programs, such as `errno` or `rule_id`.
    pub details: Map<String, Value>,
}

/// A detail of a [`ToolError`] by which this process decides what to do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Marker {
    /// The error arose while a connection was being opened.
    WhileConnecting,
    /// A statement has broken out of its read-only transaction.
    Security,
    /// The error lists names from a database, which are untrusted text.
    Candidates,
}

impl Marker {
    const fn key(self) -> &'static str {
        match self {
            Self::WhileConnecting => "while_connecting",
            Self::Security => "security",
            Self::Candidates => "candidates",
        }
    }
}

impl ToolError {
    /// An error without hint and details.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            hint: None,
            retryable: code.is_retryable(),
            details: Map::new(),
        }
    }

    /// The argument `name` is wrong; `expected` continues the sentence "`name` must be …".
    pub fn argument(name: &str, expected: impl Into<String>) -> Self {
        let expected = expected.into();
        Self::new(
            ErrorCode::InvalidArgument,
            format!("{name} must be {expected}"),
        )
        .detail("pointer", format!("/{name}"))
        .detail("expected", expected)
    }

    /// A fixed cap is exceeded; `which` names what is counted, such as "columns".
    pub fn limit_exceeded(which: &str, allowed: usize) -> Self {
        Self::new(
            ErrorCode::LimitExceeded,
            format!("more than {allowed} {which}"),
        )
        .detail("which", which)
        .detail("allowed", allowed)
    }

    /// The error for a call that has run longer than `limit`.
    pub fn timeout(limit: Duration) -> Self {
        let ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        Self::new(
            ErrorCode::Timeout,
            format!("the call took longer than {ms} ms"),
        )
        .detail("ms", ms)
    }

    /// The error for a bug or fault in the worker.
    pub fn internal(cause: impl std::fmt::Display) -> Self {
        Self::new(ErrorCode::Internal, cause.to_string())
    }

    /// Sets the hint.
    pub fn hint(mut self, hint: &'static str) -> Self {
        self.hint = Some(hint);
        self
    }

    /// Adds an entry to the details.
    pub fn detail(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.details.insert(key.into(), value.into());
        self
    }

    /// Adds `marker` to the details.
    pub fn mark(self, marker: Marker, value: impl Into<Value>) -> Self {
        self.detail(marker.key(), value)
    }

    /// Whether the details hold `marker`.
    pub fn has(&self, marker: Marker) -> bool {
        self.details.contains_key(marker.key())
    }

    /// The error number, if a MySQL server has reported this error.
    pub fn errno(&self) -> Option<u64> {
        self.details.get("errno")?.as_u64()
    }

    /// The kind of the error, if a database server has reported it.
    pub fn server_kind(&self) -> Option<ServerErrorKind> {
        let number = self.errno().unwrap_or(0).try_into().ok()?;
        Some(ServerErrorKind::of(number, self.sqlstate()?.as_bytes()))
    }

    /// The SQLSTATE, if a database server has reported this error.
    pub fn sqlstate(&self) -> Option<&str> {
        self.details.get("sqlstate")?.as_str()
    }

    /// The `structuredContent` of the result.
    pub fn to_json(&self) -> Value {
        let mut error = json!({
            "code": self.code.name(),
            "message": self.message,
            "retryable": self.retryable,
        });
        if let Some(hint) = self.hint {
            error["hint"] = hint.into();
        }
        if self.code == ErrorCode::Busy {
            let told = self.details.get("retry_after_ms").cloned();
            error["retry_after_ms"] = told.unwrap_or(RETRY_AFTER_MS.into());
        }
        if !self.details.is_empty() {
            error["details"] = self.details.clone().into();
        }
        json!({ "error": error })
    }
}

/// The default `retry_after_ms` of a `BUSY` error.
const RETRY_AFTER_MS: u32 = 250;

/// Converts the node's refusal of one of the worker's gRPC requests.
impl From<tonic::Status> for ToolError {
    fn from(status: tonic::Status) -> Self {
        use tonic::Code;
        let code = match status.code() {
            Code::InvalidArgument | Code::FailedPrecondition | Code::AlreadyExists => {
                ErrorCode::InvalidArgument
            }
            Code::NotFound => ErrorCode::NotFound,
            Code::PermissionDenied => ErrorCode::Forbidden,
            Code::ResourceExhausted | Code::OutOfRange => ErrorCode::LimitExceeded,
            Code::DeadlineExceeded => ErrorCode::Timeout,
            Code::Aborted => ErrorCode::Conflict,
            Code::Unavailable => ErrorCode::Busy,
            _ => ErrorCode::Internal,
        };
        Self::new(code, status.message())
    }
}
