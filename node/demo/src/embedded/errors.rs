//! Translates SQLite's errors into the messages and codes of MySQL and PostgreSQL.

use quorumsql_sql::engine::{EngineError, SqliteMessage};
use quorumsql_sql::{Face, SqlError};

/// The error for a write on a read-only server.
pub(super) fn read_only(face: Face, verb: &str) -> SqlError {
    let message = match face {
        Face::Mysql => "The MySQL server is running with the --read-only option so it cannot execute this statement".to_owned(),
        Face::Pgsql => format!("cannot execute {} in a read-only transaction", verb.to_ascii_uppercase()),
    };
    SqlError::new(1290, "HY000", "25006", message)
}

/// The error for any statement in a failed PostgreSQL transaction.
pub(super) fn failed_transaction() -> SqlError {
    SqlError::new(
        1105,
        "HY000",
        "25P02",
        "current transaction is aborted, commands ignored until end of transaction block",
    )
}

pub(super) fn from_engine(face: Face, error: &EngineError) -> SqlError {
    match error {
        EngineError::Sql(message) => from_text(face, message),
        EngineError::Constraint { message, extended } => constraint(face, message, *extended),
        EngineError::Locked => SqlError::new(
            1213,
            "40001",
            "40001",
            by_face(
                face,
                "Deadlock found when trying to get lock; try restarting transaction",
                "could not serialize access due to concurrent update",
            ),
        ),
        EngineError::Interrupted => SqlError::new(
            1317,
            "70100",
            "57014",
            by_face(
                face,
                "Query execution was interrupted",
                "canceling statement due to user request",
            ),
        ),
        EngineError::OutOfMemory => SqlError::new(1105, "HY000", "XX000", error.to_string()),
        EngineError::TooLarge => SqlError::new(1105, "HY000", "54000", error.to_string()),
        EngineError::Parameters { .. } => SqlError::new(1210, "HY000", "08P01", error.to_string()),
    }
}

fn by_face(face: Face, mysql: &str, pgsql: &str) -> String {
    match face {
        Face::Mysql => mysql.into(),
        Face::Pgsql => pgsql.into(),
    }
}

fn from_text(face: Face, message: &str) -> SqlError {
    let error = |code, mysql_state, pgsql_state, mysql: &str, pgsql: &str| {
        SqlError::new(code, mysql_state, pgsql_state, by_face(face, mysql, pgsql))
    };
    match SqliteMessage::parse(message) {
        SqliteMessage::NoSuchTable(table) => {
            let bare = table.rsplit('.').next().unwrap_or(table);
            error(
                1146,
                "42S02",
                "42P01",
                &format!("Table 'demo.{bare}' doesn't exist"),
                &format!("relation \"{table}\" does not exist"),
            )
        }
        SqliteMessage::NoSuchColumn(column) => error(
            1054,
            "42S22",
            "42703",
            &format!("Unknown column '{column}' in 'field list'"),
            &format!("column \"{column}\" does not exist"),
        ),
        SqliteMessage::NoSuchFunction(name) => error(
            1305,
            "42000",
            "42883",
            &format!("FUNCTION demo.{name} does not exist"),
            &format!("function {name}() does not exist"),
        ),
        SqliteMessage::TableExists(name) => {
            let name = name.trim_matches(['"', '`']);
            error(
                1050,
                "42S01",
                "42P07",
                &format!("Table '{name}' already exists"),
                &format!("relation \"{name}\" already exists"),
            )
        }
        SqliteMessage::SyntaxNear(near) => error(
            1064,
            "42000",
            "42601",
            &format!("You have an error in your SQL syntax near '{near}'"),
            &format!("syntax error at or near \"{near}\""),
        ),
        SqliteMessage::IncompleteInput => error(
            1064,
            "42000",
            "42601",
            "You have an error in your SQL syntax near ''",
            "syntax error at end of input",
        ),
        _ => SqlError::new(1105, "HY000", "XX000", message),
    }
}

/// Translates an extended code of SQLITE_CONSTRAINT (sqlite3.h).
fn constraint(face: Face, message: &str, extended: i32) -> SqlError {
    let subject = match SqliteMessage::parse(message) {
        SqliteMessage::CheckFailed(subject) | SqliteMessage::ColumnConstraintFailed(subject) => {
            subject
        }
        _ => message,
    };
    match extended {
        // PRIMARYKEY, UNIQUE, ROWID
        1555 | 2067 | 2579 => SqlError::new(
            1062,
            "23000",
            "23505",
            by_face(
                face,
                &format!("Duplicate entry for key '{subject}'"),
                &format!("duplicate key value violates unique constraint \"{subject}\""),
            ),
        ),
        // NOTNULL
        1299 => {
            let column = subject.rsplit('.').next().unwrap_or(subject);
            SqlError::new(
                1048,
                "23000",
                "23502",
                by_face(
                    face,
                    &format!("Column '{column}' cannot be null"),
                    &format!("null value in column \"{column}\" violates not-null constraint"),
                ),
            )
        }
        // FOREIGNKEY
        787 => SqlError::new(1452, "23000", "23503", message),
        // CHECK
        275 => SqlError::new(
            3819,
            "HY000",
            "23514",
            by_face(
                face,
                &format!("Check constraint '{subject}' is violated."),
                &format!("new row violates check constraint \"{subject}\""),
            ),
        ),
        _ => SqlError::new(1105, "23000", "23000", message),
    }
}
