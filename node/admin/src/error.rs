//! The errors of the admin interface, with codes for both protocols.

use quorumsql_errors::NodeError;
use quorumsql_sql::SqlError;
use quorumsql_sql::engine::EngineError;
use quorumsql_store::command::{Rejection, RejectionKind};
use quorumsql_store::sqlite_message::SqliteMessage;

const PREFIX: &str = Rejection::ADMIN_PREFIX;

/// An error of an admin command, as opposed to SQL.
pub(crate) fn handler_error(text: impl AsRef<str>) -> SqlError {
    SqlError::of(NodeError::AdminCommand.with(format!("{PREFIX}{}", text.as_ref())))
}

/// An error of SQL, usually with SQLite's message.
pub(crate) fn sql_error(text: impl AsRef<str>) -> SqlError {
    SqlError::of(NodeError::AdminSql.with(format!("{PREFIX}{}", text.as_ref())))
}

/// A syntax error in SQLite's wording, for a statement that is neither SQL nor a command.
pub(crate) fn syntax_error(near: &str) -> SqlError {
    sql_error(format!("near \"{near}\": syntax error"))
}

/// Converts the error of a statement that ran on this node.
pub(crate) fn engine_error(error: &EngineError) -> SqlError {
    match error {
        EngineError::Locked => SqlError::of(NodeError::AdminLocked.with(error.to_string())),
        EngineError::Interrupted => SqlError::of(NodeError::AdminInterrupted.with(format!(
            "{PREFIX}interrupted: the statement ran too long, or was killed"
        ))),
        EngineError::Sql(_)
        | EngineError::Constraint { .. }
        | EngineError::OutOfMemory
        | EngineError::TooLarge
        | EngineError::Parameters { .. } => sql_error(error.to_string()),
    }
}

/// Classifies the SQLite error inside an admin error's message, whether from this node or from the
/// leader.
pub(crate) fn sqlite_message(message: &str) -> SqliteMessage<'_> {
    message
        .strip_prefix(PREFIX)
        .map_or(SqliteMessage::Other, SqliteMessage::parse)
}

/// Converts a refusal by the leader or by consensus.
pub(crate) fn rejection(rejection: Rejection) -> SqlError {
    SqlError {
        mysql_code: rejection.mysql_code,
        mysql_state: rejection.mysql_state,
        pgsql_state: rejection.pgsql_state,
        message: rejection.message,
    }
}

/// A failed write: the client's error, and the cause for callers that can try another way.
#[derive(Debug)]
pub(crate) struct WriteError {
    pub(crate) kind: RejectionKind,
    error: SqlError,
}

impl From<Rejection> for WriteError {
    fn from(refused: Rejection) -> Self {
        Self {
            kind: refused.kind,
            error: rejection(refused),
        }
    }
}

impl From<SqlError> for WriteError {
    fn from(error: SqlError) -> Self {
        Self {
            kind: RejectionKind::Other,
            error,
        }
    }
}

impl From<WriteError> for SqlError {
    fn from(failed: WriteError) -> Self {
        failed.error
    }
}
