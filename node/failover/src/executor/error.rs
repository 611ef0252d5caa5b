//! The failures of the executor's work on a server.

use std::time::Duration;

use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::pool::ConnectError;
use quorumsql_topology::cutover::Failure;

/// A failed inspection or operation. The text is a clause about the server for the operator, and
/// never shows the password.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExecutorError {
    #[error(transparent)]
    Connection(#[from] ConnectError),
    /// A statement has failed. `message` is a text because it may have been redacted.
    #[error("{statement}: {message}")]
    Statement {
        statement: String,
        message: String,
        /// `None` if the server has not answered.
        kind: Option<ServerErrorKind>,
    },
    #[error("no answer within {} ms", .0.as_millis())]
    Timeout(Duration),
    #[error("the server answered with no row")]
    NoRow,
    #[error("the server does not show {0}")]
    MissingValue(String),
    #[error("ALTER SYSTEM has no effect on {0}")]
    IneffectiveSetting(String),
    #[error("another cluster manages it")]
    Claimed,
    #[error("a global read lock holds up its commits")]
    GlobalReadLock,
    #[error("its SQL thread waits for a lock")]
    ApplierBlocked,
    #[error("an earlier STOP REPLICA still waits for its SQL thread")]
    PendingStop,
    /// `met_lock`: setting the server read-only has also failed on a lock.
    #[error("a commit still waits for a replica")]
    CommitWaits { met_lock: bool },
    /// A takeover has failed for the given reason, and is undone.
    #[error("it did not stream, and has its own replication settings back: {0}")]
    PutBack(String),
    #[error("{0} is a superuser's session, which the failover user cannot end")]
    Superuser(String),
    /// A check of a cutover has found an obstacle.
    #[error(transparent)]
    Finding(#[from] Failure),
    #[error("in database {database}: {error}")]
    InDatabase { database: String, error: Box<Self> },
    /// The server's state or the configuration rules the step out, for the given reason.
    #[error("{0}")]
    Precondition(String),
}

impl ExecutorError {
    pub(super) fn precondition(reason: impl Into<String>) -> Self {
        Self::Precondition(reason.into())
    }

    pub(super) fn in_database(self, database: &str) -> Self {
        let database = database.into();
        let error = Box::new(self);
        Self::InDatabase { database, error }
    }

    /// Whether the connection has broken.
    pub(super) fn is_disconnection(&self) -> bool {
        match self {
            Self::Connection(error) => {
                matches!(error, ConnectError::Io(_) | ConnectError::Protocol(_))
            }
            Self::Statement { kind, .. } => kind.is_none(),
            Self::InDatabase { error, .. } => error.is_disconnection(),
            _ => false,
        }
    }

    /// Whether another session's lock has caused the failure (MySQL and MariaDB only). The
    /// executor then keeps its session, and the next inspection lists the possible blockers.
    pub(super) fn is_lock_conflict(&self) -> bool {
        use ServerErrorKind::{LockWaitTimeout, LockedForBackup};
        let is_lock = |kind| matches!(kind, Some(LockWaitTimeout | LockedForBackup));
        match self {
            Self::Connection(error) => is_lock(error.server_kind()),
            Self::Statement { kind, .. } => is_lock(*kind),
            Self::CommitWaits { met_lock } => *met_lock,
            Self::GlobalReadLock | Self::ApplierBlocked | Self::PendingStop => true,
            _ => false,
        }
    }
}
