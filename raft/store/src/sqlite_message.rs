//! Classifies the errors of SQLite that differ only in their text.
//!
//! SQLite gives one code, SQLITE_ERROR, to nearly every statement that it cannot compile, and names
//! the table or column only in the message. [`SqliteMessage::parse`] is the only function that
//! reads this text. Its test provokes each error, so a SQLite with other wording fails the test.

/// A parsed error message of SQLite. Names keep the qualifiers that the statement gave them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SqliteMessage<'a> {
    /// This table does not exist.
    NoSuchTable(&'a str),
    /// An expression names this column, which does not exist.
    NoSuchColumn(&'a str),
    /// The column list of an INSERT names this column, which does not exist.
    NoSuchInsertColumn(&'a str),
    /// This function does not exist.
    NoSuchFunction(&'a str),
    /// This table exists already.
    TableExists(&'a str),
    /// The statement writes to this view.
    ReadOnlyView(&'a str),
    /// A row violates the CHECK constraint with this expression.
    CheckFailed(&'a str),
    /// A row violates the UNIQUE or NOT NULL constraint of these columns.
    ColumnConstraintFailed(&'a str),
    /// A syntax error at this token.
    SyntaxNear(&'a str),
    /// This text is not a valid token, for example because its quote is not closed.
    UnrecognizedToken(&'a str),
    /// The statement ends too early.
    IncompleteInput,
    /// Any other message.
    Other,
}

impl<'a> SqliteMessage<'a> {
    /// Classifies `message`, which is SQLite's text without any prefix.
    #[must_use]
    pub fn parse(message: &'a str) -> Self {
        let between = |start: &str, end: &str| message.strip_prefix(start)?.strip_suffix(end);
        let after = |start: &str| message.strip_prefix(start);
        if let Some(table) = after("no such table: ") {
            Self::NoSuchTable(table)
        } else if let Some(rest) = after("no such column: ") {
            // SQLite adds advice to a name in double quotes.
            Self::NoSuchColumn(rest.split_once(" - ").map_or(rest, |(column, _)| column))
        } else if let Some(function) = after("no such function: ") {
            Self::NoSuchFunction(function)
        } else if let Some(table) = between("table ", " already exists") {
            Self::TableExists(table)
        } else if let Some((_, column)) =
            after("table ").and_then(|rest| rest.split_once(" has no column named "))
        {
            Self::NoSuchInsertColumn(column)
        } else if let Some(view) = between("cannot modify ", " because it is a view") {
            Self::ReadOnlyView(view)
        } else if let Some(check) = after("CHECK constraint failed: ") {
            Self::CheckFailed(check)
        } else if let Some(columns) =
            after("UNIQUE constraint failed: ").or_else(|| after("NOT NULL constraint failed: "))
        {
            Self::ColumnConstraintFailed(columns)
        } else if let Some(token) = between("near \"", "\": syntax error") {
            Self::SyntaxNear(token)
        } else if let Some(token) = after("unrecognized token: ") {
            Self::UnrecognizedToken(token)
        } else if message == "incomplete input" {
            Self::IncompleteInput
        } else {
            Self::Other
        }
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::{Connection, Error};

    use super::SqliteMessage::{self, *};

    #[test]
    fn each_kind_is_recognised_in_the_error_that_sqlite_gives() {
        let connection = Connection::open_in_memory().unwrap();
        let tables = "CREATE TABLE t (a NOT NULL UNIQUE CHECK (a > 0)); INSERT INTO t VALUES (1); \
                      CREATE VIEW v AS SELECT 1 AS b";
        connection.execute_batch(tables).unwrap();
        for (sql, expected) in [
            ("SELECT * FROM main.u", NoSuchTable("main.u")),
            ("SELECT t.b FROM t", NoSuchColumn("t.b")),
            ("INSERT INTO t (b) VALUES (1)", NoSuchInsertColumn("b")),
            ("SELECT f()", NoSuchFunction("f")),
            ("CREATE TABLE t (a)", TableExists("t")),
            ("DELETE FROM v", ReadOnlyView("v")),
            ("INSERT INTO t VALUES (0)", CheckFailed("a > 0")),
            ("INSERT INTO t VALUES (1)", ColumnConstraintFailed("t.a")),
            ("INSERT INTO t VALUES (NULL)", ColumnConstraintFailed("t.a")),
            ("SELCET 1", SyntaxNear("SELCET")),
            ("SELECT 'a", UnrecognizedToken("\"'a\"")),
            ("SELECT (", IncompleteInput),
            ("SELECT 1 ORDER BY 2", Other),
        ] {
            let message = match connection.execute_batch(sql) {
                Err(Error::SqlInputError { msg, .. } | Error::SqliteFailure(_, Some(msg))) => msg,
                other => panic!("{sql}: {other:?}"),
            };
            assert_eq!(SqliteMessage::parse(&message), expected, "{message}");
        }
    }
}
