//! The failures of the executor's work on a server.

use std::time::Duration;

use quorumsql_config::ServerAddress;
use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::pool::ConnectError;
use quorumsql_topology::cutover::Failure;
use quorumsql_topology::status::gtids::GtidError;

use crate::refusal::Refusal;

/// A failed inspection or operation. The text is a clause about the server for the operator, and
/// never shows the password.
#[derive(Debug, thiserror::Error)]
pub enum ExecutorError {
    /// The login or a query has failed.
    #[error(transparent)]
    Connection(#[from] ConnectError),
    /// A statement has failed. `message` is a text because it may have been redacted.
    #[error("{statement}: {message}")]
    Statement {
        /// The statement, or its title if it holds a password.
        statement: String,
        /// The server's message.
        message: String,
        /// `None` if the server has not answered.
        kind: Option<ServerErrorKind>,
    },
    /// The work has outlasted this limit.
    #[error("no answer within {} ms", .0.as_millis())]
    Timeout(Duration),
    /// The server answers, but a condition has not come about.
    #[error("after {} ms, {obstacle}", .limit.as_millis())]
    WaitExpired {
        /// The time that was waited.
        limit: Duration,
        /// The last obstacle, as a clause.
        obstacle: String,
    },
    /// A value has an unexpected form.
    #[error("the server shows {name} as {text}, not as a number")]
    NotANumber {
        /// The column's name.
        name: String,
        /// The column's value.
        text: String,
    },
    /// MariaDB's GTID variables give no position.
    #[error(transparent)]
    Gtid(#[from] GtidError),
    /// `failover_domains.replication_options` has this mistake.
    #[error("{0}")]
    InvalidOptions(String),
    /// A query that always has a row has none.
    #[error("the server answered with no row")]
    NoRow,
    /// This column is NULL or absent.
    #[error("the server does not show {0}")]
    MissingValue(String),
    /// The command line or a later file overrides this setting.
    #[error("ALTER SYSTEM has no effect on {0}")]
    IneffectiveSetting(String),
    /// No account is configured for this protocol.
    #[error("{0}-executor_username is empty")]
    NoAccount(&'static str),
    /// This node may no longer be the leader.
    #[error("no quorum confirms this node's lock")]
    LockUnconfirmed,
    /// The session that brought the last inspection of this server is closed.
    #[error("the connection to {0} has ended")]
    SessionEnded(ServerAddress),
    /// Only a new session has the new privileges.
    #[error("its grants have changed")]
    GrantsChanged,
    /// The sessions on one server do not agree on its start.
    #[error("it has restarted, or its name leads to several servers")]
    Restarted,
    /// A session of another cluster claims the server.
    #[error("another cluster manages it")]
    Claimed,
    /// `FLUSH TABLES WITH READ LOCK`, or a backup's lock, is in force.
    #[error("a global read lock holds up its commits")]
    GlobalReadLock,
    /// A client's lock holds up a replica's applier.
    #[error("its SQL thread waits for a lock")]
    ApplierBlocked,
    /// The statement of an ended session could still undo the operation.
    #[error("an earlier STOP REPLICA still waits for its SQL thread")]
    PendingStop,
    /// A commit waits for its confirmation.
    #[error("a commit still waits for a replica")]
    CommitWaits {
        /// Setting the server read-only has also failed on a lock.
        met_lock: bool,
    },
    /// A takeover has failed for the given reason, and is undone.
    #[error("it did not stream, and has its own replication settings back: {0}")]
    PutBack(String),
    /// The described session keeps a cutover from closing its database.
    #[error("{0} is a superuser's session, which the failover user cannot end")]
    Superuser(String),
    /// A check of a cutover has found an obstacle.
    #[error(transparent)]
    Finding(#[from] Failure),
    /// The work in one of several databases has failed.
    #[error("in database {database}: {error}")]
    InDatabase {
        /// The name of the database.
        database: String,
        /// The failure there.
        error: Box<Self>,
    },
    /// The server's state or the configuration rules the step out.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// Runs `work`, and fails after `limit`.
pub async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, ExecutorError>>,
) -> Result<T, ExecutorError> {
    let late = |_| ExecutorError::Timeout(limit);
    tokio::time::timeout(limit, work).await.map_err(late)?
}

impl ExecutorError {
    /// Adds the database in which the error has occurred.
    pub fn in_database(self, database: &str) -> Self {
        let database = database.into();
        let error = Box::new(self);
        Self::InDatabase { database, error }
    }

    /// Whether the connection has broken.
    pub fn is_disconnection(&self) -> bool {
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
    pub(crate) fn is_lock_conflict(&self) -> bool {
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
