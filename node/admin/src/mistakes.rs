//! Helps with a wrong statement: SQL gets its position, anything else the nearest command.

use quorumsql_sql::SqlError;
use quorumsql_sql::lexer::tokens;
use quorumsql_store::sqlite_message::SqliteMessage;
use quorumsql_store::tables::Schema;
use rusqlite::Connection;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use super::error::sqlite_message;
use super::parse::{Command, parse};

/// Commands, or their first words, besides LOAD and SAVE of modules.
const COMMANDS: &str = "SELECT, INSERT INTO, REPLACE INTO, UPDATE, DELETE FROM, BEGIN, START TRANSACTION, COMMIT, ROLLBACK, ROLLBACK CONFIG TO, \
    SET name = value, DESCRIBE table, EXPLAIN RULES, FAILOVER, KILL CONNECTION, TRUNCATE, PURGE, LOGENTRY, SIGNAL MYSQL THREADS, \
    PULL VERSION MYSQL SERVERS, CHECKSUM MYSQL SERVERS, CHECKSUM MYSQL USERS, CHECKSUM MYSQL QUERY RULES, CHECKSUM MYSQL VARIABLES, \
    SHOW TABLES, SHOW CREATE TABLE name, SHOW DATABASES, SHOW WARNINGS, SHOW VARIABLES, SHOW GLOBAL VARIABLES, SHOW ADMIN VARIABLES, \
    SHOW MYSQL VARIABLES, SHOW PGSQL VARIABLES, SHOW MYSQL STATUS, SHOW PGSQL STATUS, SHOW MYSQL SERVERS, SHOW PGSQL SERVERS, \
    SHOW MYSQL USERS, SHOW PGSQL USERS, SHOW MYSQL QUERY RULES, SHOW PGSQL QUERY RULES, SHOW PROCESSLIST, SHOW FULL PROCESSLIST, \
    SHOW PGSQL PROCESSLIST, SHOW PROMETHEUS METRICS, SHOW CHARSET, SHOW COLLATION, SHOW CONFIG, SHOW CONFIG DIFF, SHOW CONFIG HISTORY, \
    SHOW FAILOVER STATUS, SAVE MYSQL DIGEST TO DISK, SAVE PGSQL DIGEST TO DISK, PROXYSQL READONLY, PROXYSQL READWRITE, PROXYSQL PAUSE, \
    PROXYSQL RESUME, PROXYSQL START, PROXYSQL STOP, PROXYSQL RESTART, PROXYSQL SHUTDOWN, PROXYSQL FLUSH LOGS, PROXYSQL FLUSH QUERY CACHE, \
    PROXYSQL FLUSH POOL, PROXYSQL FLUSH MYSQL POOL, PROXYSQL FLUSH PGSQL POOL, \
    PROXYSQL FLUSH MYSQL CLIENT HOSTS, PROXYSQL RELOAD TLS, PROXYSQL COREDUMP, PROXYSQL COMPRESSEDCOREDUMP, \
    PROXYSQL MEMPROFILE START, PROXYSQL MEMPROFILE STOP";
const COPIES: [(&str, &str); 7] = [
    ("LOAD", "TO RUNTIME"),
    ("LOAD", "TO RUNTIME DRY RUN"),
    ("SAVE", "TO DISK"),
    ("LOAD", "FROM DISK"),
    ("SAVE", "FROM RUNTIME"),
    ("SAVE", "TO MEMORY"),
    ("LOAD", "FROM CONFIG"),
];
/// Bytes of a statement that are compared; no command is longer.
const COMPARED: usize = 48;

/// Adds to `error` if it is a syntax error in `sql`.
pub(super) fn explained(sql: &str, mut error: SqlError) -> SqlError {
    let message = sqlite_message(&error.message);
    if let SqliteMessage::SyntaxNear(_) | SqliteMessage::UnrecognizedToken(_) = message {
        let help = match parse(sql) {
            Command::Read | Command::Write { .. } => position(sql, message),
            _ => nearest(sql).map(|command| format!("; the nearest command is {command}")),
        };
        error.message.extend(help);
    }
    error
}

/// Where the table or column that does not exist is named, if that is done once.
pub(super) fn position_of_name(sql: &str, message: &str) -> Option<String> {
    let (SqliteMessage::NoSuchTable(name) | SqliteMessage::NoSuchColumn(name)) =
        sqlite_message(message)
    else {
        return None;
    };
    let name = name.rsplit('.').next()?;
    let found = tokens(sql);
    match found
        .iter()
        .filter(|token| token.is(name))
        .collect::<Vec<_>>()[..]
    {
        [token] => Some(line_and_column(sql.get(..token.start)?)),
        _ => None,
    }
}

/// The statement that failed was a rewritten one, perhaps on another node: SQLite parses the client's own text once more.
fn position(sql: &str, message: SqliteMessage<'_>) -> Option<String> {
    let mut connection = Connection::open_in_memory().ok()?;
    forbid_pragmas(&mut connection).ok()?;
    // Words of the same length stand for the `@@` names that SQLite does not know.
    let error = connection.prepare(&sql.replace("@@", "__")).err()?;
    let rusqlite::Error::SqlInputError { msg, offset, .. } = error else {
        return None;
    };
    sql.get(..usize::try_from(offset).ok()?)
        .filter(|_| SqliteMessage::parse(&msg) == message)
        .map(line_and_column)
}

fn line_and_column(before: &str) -> String {
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    format!(
        " at line {}, column {column}",
        before.matches('\n').count() + 1
    )
}

/// A PRAGMA acts while it is parsed, and some act on the whole process.
fn forbid_pragmas(connection: &mut Connection) -> rusqlite::Result<()> {
    connection.authorizer(Some(|context: AuthContext<'_>| match context.action {
        AuthAction::Pragma { .. } => Authorization::Deny,
        _ => Authorization::Allow,
    }))
}

fn commands() -> impl Iterator<Item = String> {
    let modules = Schema::newest()
        .modules
        .iter()
        .map(|module| module.name)
        .chain(["ALL"]);
    let copies =
        modules.flat_map(|module| COPIES.map(|(verb, layer)| format!("{verb} {module} {layer}")));
    copies.chain(COMMANDS.split(", ").map(String::from))
}

/// The first command that the statement is the beginning of, else the one of which it has most letters right.
fn nearest(sql: &str) -> Option<String> {
    let words = tokens(sql);
    let typed: Vec<u8> = words
        .iter()
        .flat_map(|word| word.text.bytes().chain([b' ']))
        .take(COMPARED)
        .map(|byte| byte.to_ascii_uppercase())
        .collect();
    commands()
        .find(|command| command.as_bytes().starts_with(&typed))
        .or_else(|| {
            let scored = commands().map(|command| {
                (
                    command.len().saturating_sub(2 * distance(&command, &typed)),
                    command,
                )
            });
            let near = scored.filter(|(score, command)| 3 * score >= command.len());
            near.min_by_key(|(score, _)| std::cmp::Reverse(*score))
                .map(|(_, command)| command)
        })
}

/// The fewest letters to insert and delete that turn some first words of `typed` into `command`.
fn distance(command: &str, typed: &[u8]) -> usize {
    let mut row: Vec<usize> = (0..=typed.len()).collect();
    for letter in command.bytes() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (at, other) in typed.iter().enumerate() {
            let fewest = (diagonal + 2 * usize::from(letter != *other))
                .min(row[at] + 1)
                .min(row[at + 1] + 1);
            diagonal = std::mem::replace(&mut row[at + 1], fewest);
        }
    }
    row.into_iter()
        .zip(typed)
        .filter(|(_, next)| **next == b' ')
        .map(|(edits, _)| edits)
        .min()
        .unwrap_or(command.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looking_for_the_position_runs_no_pragma() {
        assert_eq!(
            position(
                "SELECT #a; PRAGMA soft_heap_limit=1000000000000",
                SqliteMessage::SyntaxNear("#a")
            ),
            None
        );
        let limit: i64 = Connection::open_in_memory()
            .unwrap()
            .query_row("PRAGMA soft_heap_limit", [], |row| row.get(0))
            .unwrap();
        assert_eq!(limit, 0);
    }

    #[test]
    fn a_misspelt_command_finds_the_one_that_was_meant() {
        for (sql, expected) in [
            (
                "load mysql server to runtime",
                Some("LOAD MYSQL SERVERS TO RUNTIME"),
            ),
            (
                "LOAD PGSQL RULES TO RUNTIME",
                Some("LOAD PGSQL QUERY RULES TO RUNTIME"),
            ),
            (
                "LOAD MYSQL USERS TO RUNTIME DRYRUN",
                Some("LOAD MYSQL USERS TO RUNTIME DRY RUN"),
            ),
            ("LOAD MYSQL USERS", Some("LOAD MYSQL USERS TO RUNTIME")),
            ("SAVE SCHEDULAR TO DISC", Some("SAVE SCHEDULER TO DISK")),
            ("SHOW CONFIG HISTROY", Some("SHOW CONFIG HISTORY")),
            ("SELCET * FROM mysql_servers", Some("SELECT")),
            ("FOO BAR", None),
        ] {
            assert_eq!(nearest(sql).as_deref(), expected, "{sql}");
        }
    }
}
