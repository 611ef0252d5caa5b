//! Errors of the admin interface in both dialects.

use quorumsql_sql::SqlError;
use quorumsql_sql::engine::EngineError;
use quorumsql_store::command::{Rejection, RejectionKind};
use quorumsql_store::sqlite_message::SqliteMessage;

/// What every text of an admin error begins with.
const PREFIX: &str = Rejection::ADMIN_PREFIX;

/// An error of the command layer.
pub(crate) fn handler_error(text: impl AsRef<str>) -> SqlError {
    SqlError::new(1045, "28000", "P0001", format!("{PREFIX}{}", text.as_ref()))
}

/// An error with SQLite's text.
pub(crate) fn sql_error(text: impl AsRef<str>) -> SqlError {
    SqlError::new(1045, "28000", "28000", format!("{PREFIX}{}", text.as_ref()))
}

/// SQLite's words for a statement that begins with nothing it knows.
pub(crate) fn syntax_error(near: &str) -> SqlError {
    sql_error(format!("near \"{near}\": syntax error"))
}

/// An error of a statement that ran here.
pub(crate) fn engine_error(error: &EngineError) -> SqlError {
    match error {
        EngineError::Locked => SqlError::new(1205, "HY000", "55P03", error.to_string()),
        EngineError::Interrupted => SqlError::new(
            3024,
            "HY000",
            "57014",
            format!("{PREFIX}interrupted: the statement ran too long, or was killed"),
        ),
        EngineError::Sql(_)
        | EngineError::Constraint { .. }
        | EngineError::OutOfMemory
        | EngineError::TooLarge
        | EngineError::Parameters { .. } => sql_error(error.to_string()),
    }
}

/// SQLite's error in the message of an admin error, whether it arose here or on the leader.
pub(crate) fn sqlite_message(message: &str) -> SqliteMessage<'_> {
    message
        .strip_prefix(PREFIX)
        .map_or(SqliteMessage::Other, SqliteMessage::parse)
}

/// A refusal of consensus.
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
