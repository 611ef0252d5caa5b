//! Parses a statement into a [`Command`], without side effects.
//!
//! Admin commands are parsed in full. SQL is only classified as a read or a write, and left to
//! SQLite.

mod config;
mod explain;
mod failover;
mod files;
mod firewall;
mod layers;
mod mcp;
mod node;
pub(crate) mod pgbouncer;
mod set;
mod show;
mod stats;
mod tools;
mod transaction;

use quorumsql_config::Protocol;
use quorumsql_sql::lexer::{Token, tokens};

pub(crate) use config::ShowConfig;
pub(crate) use explain::ExplainCommand;
pub(crate) use failover::{FailoverCommand, Subject};
pub(crate) use files::{FileCommand, ImportCommand};
pub(crate) use layers::CopyCommand;
pub(crate) use mcp::McpCommand;
pub(crate) use node::NodeCommand;
pub(crate) use pgbouncer::{ConsoleCommand, ConsoleList};
pub(crate) use set::SetCommand;
pub(crate) use show::{ShowCommand, ShowFilter};
pub(crate) use stats::StatsCommand;
pub(crate) use tools::ToolCommand;
pub(crate) use transaction::TransactionCommand;

/// A parsed admin statement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Command {
    /// Nothing but blanks and comments.
    Empty,
    /// A statement that drivers send by habit. The answer is OK, and nothing changes.
    Ignored,
    /// SELECT, VALUES, EXPLAIN, PRAGMA table_info.
    Read,
    /// INSERT, UPDATE, DELETE, REPLACE.
    Write {
        /// The table that is changed, as far as the text shows it: schema and name in lower case.
        target: Option<(Option<String>, String)>,
    },
    /// LOAD or SAVE of whole modules.
    Copy(CopyCommand),
    /// Reads or writes a configuration file.
    File(FileCommand),
    Set(SetCommand),
    /// SHOW and DESCRIBE.
    Show(ShowCommand),
    /// BEGIN, COMMIT, ROLLBACK.
    Transaction(TransactionCommand),
    /// `SHOW CONFIG …`.
    ShowConfig(ShowConfig),
    /// `ROLLBACK CONFIG`: the target revision, and the LOAD that restores the revision.
    RollbackConfig(u64, CopyCommand),
    /// `LEARN … FIREWALL`, for one user or for all.
    LearnFirewall(Protocol, Option<String>),
    ExplainRules(Box<ExplainCommand>),
    /// `FAILOVER …` and `SHOW FAILOVER …`.
    Failover(FailoverCommand),
    /// `MCP …` and EXPLAIN MCP RULES.
    Mcp(McpCommand),
    /// CHECKSUM, LOGENTRY and other small commands of ProxySQL.
    Tool(ToolCommand),
    /// A command that acts on this node only.
    Node(NodeCommand),
    /// A command of PgBouncer's console.
    Pgbouncer(ConsoleCommand),
    Use,
    /// KILL, and the commands that flush or save statistics, pools and caches.
    Stats(StatsCommand),
    /// `PROXYSQL RELOAD TLS`.
    ReloadTls,
    /// `PROXYSQL FLUSH LOGS`.
    FlushLogs,
    /// `PROXYSQL SHUTDOWN [SLOW]`, `PROXYSQL KILL`.
    Shutdown,
    /// `select $$` of the mysql client.
    DollarProbe,
    /// A known command that is misused or not available. The reason lacks ProxySQL's prefix.
    Refused(String),
    /// Neither a command nor SQL.
    Syntax {
        /// The word that the error quotes.
        near: String,
    },
}

/// Parses one statement (without its semicolon).
pub(crate) fn parse(sql: &str) -> Command {
    let found = tokens(sql);
    let mut cursor = Cursor {
        sql,
        tokens: &found,
        at: 0,
    };
    let Some(first) = found.first() else {
        return if sql.contains("/*!") {
            Command::Ignored
        } else {
            Command::Empty
        };
    };
    if found.iter().all(|token| token.is_sign(';')) {
        return Command::Empty;
    }
    if let Some(command) = node::parse(&mut cursor).or_else(|| tools::parse(&mut cursor)) {
        return command;
    }
    if let Some(command) = files::parse(&mut cursor) {
        return command;
    }
    let word = if first.kind == quorumsql_sql::lexer::Kind::Word {
        first.text.to_ascii_uppercase()
    } else {
        String::new()
    };
    if let Some(command) = stats::parse(&word, &found) {
        return command;
    }
    match word.as_str() {
        "SELECT" if found.len() == 2 && found[1].text.starts_with('$') => Command::DollarProbe,
        "EXPLAIN" => explain::parse(&mut cursor).unwrap_or(Command::Read),
        "SELECT" if is_probe_of_mysqldump(&found) => Command::Show(ShowCommand::Nothing),
        "SELECT" | "VALUES" => Command::Read,
        "WITH" => with(&found),
        "PRAGMA" => pragma(&found),
        "INSERT" | "UPDATE" | "DELETE" | "REPLACE" => Command::Write {
            target: write_target(&found),
        },
        "LOAD" | "SAVE" => layers::parse(&mut cursor),
        "LEARN" => firewall::parse(&mut cursor),
        "SET" => set::parse(&mut cursor),
        "RESET" | "DISCARD" | "DEALLOCATE" | "LOCK" | "UNLOCK" => Command::Ignored,
        "MCP" => mcp::parse(&mut cursor),
        "FAILOVER" => failover::parse(&mut cursor),
        "SHOW" | "DESCRIBE" | "DESC" => show::parse(&mut cursor),
        "ROLLBACK" if found.get(1).is_some_and(|token| token.is("CONFIG")) => {
            config::rollback(&mut cursor)
        }
        "BEGIN" | "START" | "COMMIT" | "END" | "ROLLBACK" | "ABORT" | "SAVEPOINT" | "RELEASE" => {
            transaction::parse(&cursor)
        }
        "USE" => Command::Use,
        "PROXYSQL" => proxysql(&mut cursor),
        "CREATE" | "DROP" | "ALTER" => refused(&format!(
            "{word} is not available: the tables of the admin interface are fixed"
        )),
        "ATTACH" | "DETACH" => refused("Command not allowed"),
        "VACUUM" | "REINDEX" | "ANALYZE" => refused(&format!(
            "{word} is not available: the database is maintained by the server"
        )),
        _ => Command::Syntax {
            near: first.text.into(),
        },
    }
}

/// mysqldump asks for histograms, masking policies and `session_variables`, and fails on an error.
fn is_probe_of_mysqldump(found: &[Token<'_>]) -> bool {
    found
        .iter()
        .any(|token| token.is("information_schema") || token.is("performance_schema"))
        && found.iter().any(|token| {
            token.is("COLUMN_STATISTICS")
                || token.is("column_masking_policy")
                || token.text == "'session_variables'"
        })
}

fn refused(why: &str) -> Command {
    Command::Refused(why.into())
}

/// Classifies a statement that begins with WITH by the first verb outside parentheses.
fn with(found: &[Token<'_>]) -> Command {
    let mut depth = 0_i32;
    for (at, token) in found.iter().enumerate() {
        if token.is_sign('(') {
            depth += 1;
        } else if token.is_sign(')') {
            depth -= 1;
        } else if depth == 0
            && ["INSERT", "UPDATE", "DELETE", "REPLACE"]
                .iter()
                .any(|word| token.is(word))
        {
            return Command::Write {
                target: write_target(&found[at..]),
            };
        } else if depth == 0 && (token.is("SELECT") || token.is("VALUES")) {
            break;
        }
    }
    Command::Read
}

fn pragma(found: &[Token<'_>]) -> Command {
    match found.get(1) {
        Some(name) if name.is("table_info") || name.is("table_xinfo") => Command::Read,
        Some(name) => refused(&format!("PRAGMA {} is not available", name.text)),
        None => Command::Syntax {
            near: "PRAGMA".into(),
        },
    }
}

/// Finds `t` in `INSERT [OR x] INTO t`, `REPLACE INTO t`, `UPDATE [OR x] t` or `DELETE FROM t`.
fn write_target(found: &[Token<'_>]) -> Option<(Option<String>, String)> {
    let skip_or = if found.get(1)?.is("OR") { 3 } else { 1 };
    let at = match found.get(skip_or)? {
        token if token.is("INTO") || token.is("FROM") => skip_or + 1,
        _ => skip_or,
    };
    let name = |at: usize| {
        found
            .get(at)
            .filter(|token| token.is_name())
            .map(|token| token.unquoted().to_ascii_lowercase())
    };
    let first = name(at)?;
    if found.get(at + 1).is_some_and(|token| token.is_sign('.')) {
        Some((Some(first), name(at + 2)?))
    } else {
        Some((None, first))
    }
}

fn proxysql(cursor: &mut Cursor<'_>) -> Command {
    cursor.next();
    let rest = cursor.words();
    let forget = |protocols| Command::Stats(StatsCommand::FlushQueryCaches(protocols));
    let unblock = |protocol| Command::Stats(StatsCommand::FlushClientHosts(protocol));
    let flush = |protocols| Command::Stats(StatsCommand::FlushPools(protocols));
    match rest
        .iter()
        .map(String::as_str)
        .collect::<Vec<_>>()
        .as_slice()
    {
        ["SHUTDOWN"] | ["SHUTDOWN", "SLOW"] | ["KILL"] => Command::Shutdown,
        ["RELOAD", "TLS"] => Command::ReloadTls,
        ["FLUSH", "LOGS"] => Command::FlushLogs,
        ["FLUSH", "QUERY", "CACHE"] => forget(&[Protocol::Mysql, Protocol::Pgsql]),
        ["FLUSH", "MYSQL", "QUERY", "CACHE"] => forget(&[Protocol::Mysql]),
        ["FLUSH", "PGSQL", "QUERY", "CACHE"] => forget(&[Protocol::Pgsql]),
        ["FLUSH", "MYSQL", "CLIENT", "HOSTS"] => unblock(Protocol::Mysql),
        ["FLUSH", "PGSQL", "CLIENT", "HOSTS"] => unblock(Protocol::Pgsql),
        ["FLUSH", "POOL"] => flush(&[Protocol::Mysql, Protocol::Pgsql]),
        ["FLUSH", "MYSQL", "POOL"] => flush(&[Protocol::Mysql]),
        ["FLUSH", "PGSQL", "POOL"] => flush(&[Protocol::Pgsql]),
        _ => Command::Syntax {
            near: "PROXYSQL".into(),
        },
    }
}

/// A position in the tokens of a statement.
#[derive(Debug)]
pub(crate) struct Cursor<'a> {
    sql: &'a str,
    tokens: &'a [Token<'a>],
    at: usize,
}

impl<'a> Cursor<'a> {
    fn peek(&self) -> Option<&'a Token<'a>> {
        self.tokens.get(self.at)
    }

    fn next(&mut self) -> Option<&'a Token<'a>> {
        let token = self.tokens.get(self.at);
        self.at += 1;
        token
    }

    /// Consumes the next token if the token is `word`.
    fn accept(&mut self, word: &str) -> bool {
        let found = self.peek().is_some_and(|token| token.is(word));
        self.at += usize::from(found);
        found
    }

    /// Consumes the next tokens if the tokens are exactly `words`.
    fn accept_all(&mut self, words: &[&str]) -> bool {
        let found = words.iter().enumerate().all(|(offset, word)| {
            self.tokens
                .get(self.at + offset)
                .is_some_and(|token| token.is(word))
        });
        self.at += if found { words.len() } else { 0 };
        found
    }

    fn accept_sign(&mut self, sign: char) -> bool {
        let found = self.peek().is_some_and(|token| token.is_sign(sign));
        self.at += usize::from(found);
        found
    }

    fn at_end(&self) -> bool {
        self.at >= self.tokens.len()
    }

    /// The text from here to the end.
    fn rest(&self) -> &'a str {
        self.peek().map_or("", |token| {
            self.sql.get(token.start..).unwrap_or("").trim_end()
        })
    }

    /// The remaining tokens in upper case.
    fn words(&self) -> Vec<String> {
        self.tokens
            .get(self.at..)
            .unwrap_or_default()
            .iter()
            .map(|token| token.text.to_ascii_uppercase())
            .collect()
    }

    /// Reads `name` or `schema.name`, in lower case.
    fn qualified(&mut self) -> Option<(Option<String>, String)> {
        let first = self
            .next()
            .filter(|token| token.is_name() || token.kind == quorumsql_sql::lexer::Kind::String)?
            .unquoted();
        if self.accept_sign('.') {
            let second = self.next().filter(|token| token.is_name())?.unquoted();
            return Some((
                Some(first.to_ascii_lowercase()),
                second.to_ascii_lowercase(),
            ));
        }
        Some((None, first.to_ascii_lowercase()))
    }
}

/// Checks that `sql` is a statement of the admin interface. Nothing is run.
///
/// # Errors
/// The reason why a session would refuse the text.
pub fn check_syntax(sql: &str) -> Result<(), String> {
    match parse(sql) {
        Command::Refused(why) => Err(why),
        Command::Syntax { near } => Err(format!("syntax error near {near}")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_told_apart() {
        for (sql, expected) in [
            ("", Command::Empty),
            ("-- nothing", Command::Empty),
            (" ; ;", Command::Empty),
            ("/*!40101 SET NAMES utf8 */", Command::Ignored),
            ("/* why */ select 1", Command::Read),
            ("WITH a AS (SELECT 1) SELECT * FROM a", Command::Read),
            (
                "WITH a AS (SELECT 1) INSERT INTO main.mysql_users SELECT * FROM a",
                Command::Write {
                    target: Some((Some("main".into()), "mysql_users".into())),
                },
            ),
            (
                "INSERT OR REPLACE INTO `T` VALUES (1)",
                Command::Write {
                    target: Some((None, "t".into())),
                },
            ),
            (
                "UPDATE OR IGNORE disk.t SET a=1",
                Command::Write {
                    target: Some((Some("disk".into()), "t".into())),
                },
            ),
            (
                "delete from t",
                Command::Write {
                    target: Some((None, "t".into())),
                },
            ),
            ("begin", Command::Transaction(TransactionCommand::Begin)),
            ("select $$", Command::DollarProbe),
            ("PROXYSQL SHUTDOWN", Command::Shutdown),
            ("proxysql reload tls", Command::ReloadTls),
            ("PROXYSQL FLUSH LOGS", Command::FlushLogs),
            (
                "KILL QUERY 7",
                Command::Stats(StatsCommand::Kill(
                    7,
                    quorumsql_stats::members::KillScope::Query,
                )),
            ),
            (
                "PROXYSQL CLUSTER",
                Command::Syntax {
                    near: "PROXYSQL".into(),
                },
            ),
            ("FOO BAR", Command::Syntax { near: "FOO".into() }),
        ] {
            assert_eq!(parse(sql), expected, "{sql}");
        }
        for sql in [
            "KILL CONNECTION x",
            "CREATE TABLE x (y)",
            "ATTACH 'x' AS y",
            "PRAGMA journal_mode",
            "IMPORT PGBOUNCER",
        ] {
            assert!(matches!(parse(sql), Command::Refused(_)), "{sql}");
        }
    }

    #[test]
    fn any_text_is_parsed_without_panic() {
        bolero::check!()
            .with_type::<(u8, String)>()
            .for_each(|(which, tail)| {
                let heads = [
                    "",
                    "LOAD ",
                    "SAVE MYSQL ",
                    "SET ",
                    "SHOW ",
                    "SHOW VARIABLES ",
                    "LOAD MYSQL SERVERS TO RUNTIME ",
                    "FAILOVER PROMOTE ",
                    "SHOW FAILOVER ",
                    "SHOW CONFIG DIFF ",
                    "ROLLBACK CONFIG TO ",
                    "PROXYSQL ",
                    "INSERT ",
                    "WITH ",
                ];
                let _ = parse(&format!(
                    "{}{tail}",
                    heads[usize::from(*which) % heads.len()]
                ));
            });
    }
}
