//! Adds help to a syntax error: the position for SQL, and the nearest command for anything else.

use quorumsql_sql::SqlError;
use quorumsql_sql::lexer::tokens;
use quorumsql_store::sqlite_message::SqliteMessage;
use quorumsql_store::tables::Schema;
use rusqlite::Connection;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use super::error::sqlite_message;
use super::parse::{Command, parse};

/// The commands, or their first words, other than LOAD and SAVE of modules.
const COMMANDS: &str = "SELECT, INSERT INTO, REPLACE INTO, UPDATE, DELETE FROM, BEGIN, START TRANSACTION, COMMIT, ROLLBACK, ROLLBACK CONFIG TO, \
    SET name = value, DESCRIBE table, EXPLAIN RULES, FAILOVER, KILL CONNECTION, TRUNCATE, PURGE, LOGENTRY, SIGNAL MYSQL THREADS, \
    PULL VERSION MYSQL SERVERS, CHECKSUM MYSQL SERVERS, CHECKSUM MYSQL USERS, CHECKSUM MYSQL QUERY RULES, CHECKSUM MYSQL VARIABLES, \
    SHOW TABLES, SHOW CREATE TABLE name, SHOW DATABASES, SHOW WARNINGS, SHOW VARIABLES, SHOW GLOBAL VARIABLES, SHOW ADMIN VARIABLES, \
    SHOW MYSQL VARIABLES, SHOW PGSQL VARIABLES, SHOW MYSQL STATUS, SHOW PGSQL STATUS, SHOW MYSQL SERVERS, SHOW PGSQL SERVERS, \
    SHOW MYSQL USERS, SHOW PGSQL USERS, SHOW MYSQL QUERY RULES, SHOW PGSQL QUERY RULES, SHOW PROCESSLIST, SHOW FULL PROCESSLIST, \
    SHOW PGSQL PROCESSLIST, SHOW PROMETHEUS METRICS, SHOW CHARSET, SHOW COLLATION, SHOW CONFIG, SHOW CONFIG DIFF, SHOW CONFIG HISTORY, \
    SHOW FAILOVER STATUS, SAVE MYSQL DIGEST TO DISK, SAVE PGSQL DIGEST TO DISK, SAVE CONFIG TO FILE name, \
    PROXYSQL READONLY, PROXYSQL READWRITE, PROXYSQL PAUSE, \
    PROXYSQL RESUME, PROXYSQL START, PROXYSQL STOP, PROXYSQL RESTART, PROXYSQL SHUTDOWN, PROXYSQL FLUSH LOGS, PROXYSQL FLUSH QUERY CACHE, \
    PROXYSQL FLUSH POOL, PROXYSQL FLUSH MYSQL POOL, PROXYSQL FLUSH PGSQL POOL, \
    PROXYSQL FLUSH MYSQL CLIENT HOSTS, PROXYSQL RELOAD TLS, PROXYSQL COREDUMP, PROXYSQL COMPRESSEDCOREDUMP, \
    PROXYSQL MEMPROFILE START, PROXYSQL MEMPROFILE STOP";
const COPIES: [(&str, &str); 11] = [
    ("LOAD", "TO RUNTIME"),
    ("LOAD", "TO RUNTIME DRY RUN"),
    ("SAVE", "TO DISK"),
    ("LOAD", "FROM DISK"),
    ("SAVE", "FROM RUNTIME"),
    ("SAVE", "TO MEMORY"),
    ("LOAD", "FROM CONFIG"),
    ("LOAD", "FROM MEMORY"),
    ("LOAD", "TO MEMORY"),
    ("SAVE", "FROM MEMORY"),
    ("LOAD", "FROM RUNTIME"),
];
/// The verb that was typed, the verb that was meant, and the layer. By spelling alone, such a statement is nearest to
/// the opposite copy, which would overwrite the staged changes.
const CONFUSED_VERBS: [(&str, &str, &str); 2] =
    [("SAVE", "LOAD", "TO RUNTIME"), ("LOAD", "SAVE", "TO DISK")];
/// Words that people type for the module `ALL`.
const WORDS_FOR_ALL: [&str; 3] = ["CONFIG", "CONFIGURATION", "EVERYTHING"];
/// Bytes of a statement that are compared; no command is longer.
const COMPARED: usize = 48;

/// Adds help to `error` if the error is a syntax error in `sql`.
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

/// The position of the unknown table or column in `sql`, if the name occurs exactly once.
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

/// The position of a syntax error. The failed statement was rewritten, perhaps on another node, so SQLite parses the
/// client's own text again.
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

/// Denies PRAGMA, which acts during parsing and can affect the whole process.
fn forbid_pragmas(connection: &mut Connection) -> rusqlite::Result<()> {
    connection.authorizer(Some(|context: AuthContext<'_>| match context.action {
        AuthAction::Pragma { .. } => Authorization::Deny,
        _ => Authorization::Allow,
    }))
}

/// A command, and a text that suggests the command: the right spelling, or a common mistake.
struct Spelling {
    text: String,
    command: String,
}

fn spellings() -> Vec<Spelling> {
    let modules = Schema::newest().modules.iter().map(|module| module.name);
    // Of equally near commands the first wins, so a statement without a module gets `ALL`.
    let modules = ["ALL"].into_iter().chain(modules).map(|name| (name, name));
    let modules = modules.chain(WORDS_FOR_ALL.map(|word| (word, "ALL")));
    let copies = modules.flat_map(|(typed_module, module)| {
        let verbs = COPIES.map(|(verb, layer)| (verb, verb, layer));
        let verbs = verbs.into_iter().chain(CONFUSED_VERBS);
        verbs.map(move |(typed_verb, verb, layer)| Spelling {
            text: format!("{typed_verb} {typed_module} {layer}"),
            command: format!("{verb} {module} {layer}"),
        })
    });
    let others = COMMANDS.split(", ").map(|command| Spelling {
        text: command.into(),
        command: command.into(),
    });
    copies.chain(others).collect()
}

/// The first command that begins with the statement, or else the command with the closest spelling. A LOAD or SAVE
/// always gets a LOAD or SAVE, however distant.
fn nearest(sql: &str) -> Option<String> {
    let words = tokens(sql);
    let typed: Vec<u8> = words
        .iter()
        .flat_map(|word| word.text.bytes().chain(*b" "))
        .take(COMPARED)
        .map(|byte| byte.to_ascii_uppercase())
        .collect();
    let is_copy = |text: &[u8]| text.starts_with(b"LOAD ") || text.starts_with(b"SAVE ");
    let mut spellings = spellings();
    spellings.retain(|spelling| !is_copy(&typed) || is_copy(spelling.text.as_bytes()));
    let begun = spellings
        .iter()
        .find(|spelling| spelling.text.as_bytes().starts_with(&typed));
    let found = begun.or_else(|| {
        let scored = spellings.iter().filter_map(|spelling| {
            let length = spelling.text.len().cast_signed();
            let score = length - 2 * distance(&spelling.text, &typed).cast_signed();
            (is_copy(&typed) || 3 * score >= length).then_some((score, spelling))
        });
        let best = scored.min_by_key(|(score, _)| std::cmp::Reverse(*score));
        best.map(|(_, spelling)| spelling)
    });
    found.map(|spelling| spelling.command.clone())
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
    fn every_wrong_load_or_save_finds_a_command() {
        for (sql, expected) in [
            ("LOAD CONFIG", "LOAD ALL TO RUNTIME"),
            ("LOAD CONFG TO RUNTIME", "LOAD ALL TO RUNTIME"),
            ("SAVE EVERYTHING", "SAVE ALL TO DISK"),
            ("SAVE TO DISK", "SAVE ALL TO DISK"),
            ("SAVE CONFIG TO FIEL x", "SAVE CONFIG TO FILE name"),
            ("SAVE MYSQL USERS TO RUNTIME", "LOAD MYSQL USERS TO RUNTIME"),
            ("LOAD PGSQL USERS TO DISK", "SAVE PGSQL USERS TO DISK"),
            (
                "LOAD MYSQL SERVER FROM MEM",
                "LOAD MYSQL SERVERS FROM MEMORY",
            ),
            (
                "LOAD pgsql_servers RUNTIME",
                "LOAD PGSQL SERVERS TO RUNTIME",
            ),
            (
                "LOAD POSTGRES USERS TO RUNTIME",
                "LOAD PGSQL USERS TO RUNTIME",
            ),
            ("LAOD MYSQL USERS TO RUNTIME", "LOAD MYSQL USERS TO RUNTIME"),
        ] {
            assert_eq!(nearest(sql).as_deref(), Some(expected), "{sql}");
        }
        for sql in [
            "LOAD",
            "SAVE x",
            "LOAD 'é' 1 2 3",
            &format!("SAVE {}", "z".repeat(99)),
        ] {
            let command = nearest(sql).expect(sql);
            assert!(!matches!(parse(&command), Command::Syntax { .. }), "{sql}");
        }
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
