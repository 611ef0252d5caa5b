//! Commands about statistics and sessions.

use quorumsql_config::Protocol;
use quorumsql_sql::lexer::Token;
use quorumsql_stats::events::DumpTarget;
use quorumsql_stats::members::KillScope;

use super::{Command, ShowCommand, refused};

/// A command that changes statistics, sessions, pools or caches. Only admin accounts may use these
/// commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StatsCommand {
    /// `KILL [PGSQL] [CONNECTION | QUERY] id`.
    Kill(u32, KillScope),
    /// `TRUNCATE [TABLE] [stats.]stats_mysql_query_digest[_reset]`.
    ClearDigests(Protocol),
    /// `PURGE [TABLE] [stats.]stats_mysql_query_digest TO unix_seconds`.
    PurgeDigests(Protocol, u64),
    /// `SAVE MYSQL DIGEST TO DISK`.
    SaveDigests(Protocol),
    /// `DUMP [PGSQL] EVENTSLOG FROM BUFFER TO MEMORY | DISK | BOTH`.
    DumpEvents(Protocol, DumpTarget),
    /// `PROXYSQL FLUSH [MYSQL | PGSQL] POOL`.
    FlushPools(&'static [Protocol]),
    /// `PROXYSQL FLUSH [MYSQL | PGSQL] QUERY CACHE`.
    FlushQueryCaches(&'static [Protocol]),
    /// `PROXYSQL FLUSH {MYSQL | PGSQL} CLIENT HOSTS`.
    FlushClientHosts(Protocol),
}

/// Parses a statement whose first word, in upper case, is `verb`. `None` = another module's
/// command.
pub(super) fn parse(verb: &str, found: &[Token<'_>]) -> Option<Command> {
    if !matches!(
        verb,
        "KILL" | "TRUNCATE" | "PURGE" | "SAVE" | "DUMP" | "SHOW"
    ) {
        return None;
    }
    let words: Vec<_> = found[1..]
        .iter()
        .filter(|token| !token.is_sign(';'))
        .map(|token| token.unquoted().to_ascii_uppercase())
        .collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let select = |sql| Command::Show(ShowCommand::Processes(sql));
    Some(match (verb, words.as_slice()) {
        ("KILL", ["PGSQL", rest @ ..] | rest) => {
            kill(rest).unwrap_or_else(|| refused("expected KILL [CONNECTION | QUERY] SessionID"))
        }
        ("TRUNCATE" | "PURGE", ["TABLE", rest @ ..] | rest) => {
            forget_digests(verb, rest.strip_prefix(&["STATS", "."]).unwrap_or(rest))
        }
        ("SAVE", ["MYSQL", "DIGEST", "TO", "DISK"]) => {
            Command::Stats(StatsCommand::SaveDigests(Protocol::Mysql))
        }
        ("SAVE", ["PGSQL", "DIGEST", "TO", "DISK"]) => {
            Command::Stats(StatsCommand::SaveDigests(Protocol::Pgsql))
        }
        ("DUMP", ["PGSQL", rest @ ..]) => dump_events(Protocol::Pgsql, rest),
        ("DUMP", ["MYSQL", rest @ ..] | rest) => dump_events(Protocol::Mysql, rest),
        ("SHOW", ["PROCESSLIST"]) => select(
            "SELECT SessionID, user, db, hostgroup, command, time_ms, substr(info, 1, 100) info FROM stats_mysql_processlist",
        ),
        ("SHOW", ["PGSQL", "PROCESSLIST"]) => select(
            "SELECT SessionID, user, database, hostgroup, command, time_ms, substr(info, 1, 100) info FROM stats_pgsql_processlist",
        ),
        ("SHOW", ["FULL", "PROCESSLIST"]) => select("SELECT * FROM stats_mysql_processlist"),
        ("SHOW", ["FULL", "PGSQL", "PROCESSLIST"]) => {
            select("SELECT * FROM stats_pgsql_processlist")
        }
        ("SHOW", ["PROMETHEUS", "METRICS"]) => Command::Show(ShowCommand::Metrics),
        _ => return None,
    })
}

fn kill(words: &[&str]) -> Option<Command> {
    let (id, scope) = match words {
        ["QUERY", id] => (id, KillScope::Query),
        ["CONNECTION", id] | [id] => (id, KillScope::Connection),
        _ => return None,
    };
    Some(Command::Stats(StatsCommand::Kill(id.parse().ok()?, scope)))
}

fn dump_events(protocol: Protocol, words: &[&str]) -> Command {
    let target = match words.strip_prefix(&["EVENTSLOG", "FROM", "BUFFER", "TO"]) {
        Some(["MEMORY"]) => DumpTarget::Memory,
        Some(["DISK"]) => DumpTarget::Disk,
        Some(["BOTH"]) => DumpTarget::Both,
        _ => return refused("expected DUMP [PGSQL] EVENTSLOG FROM BUFFER TO MEMORY | DISK | BOTH"),
    };
    Command::Stats(StatsCommand::DumpEvents(protocol, target))
}

fn forget_digests(verb: &str, words: &[&str]) -> Command {
    let protocol = match words.first().map(|name| name.trim_end_matches("_RESET")) {
        Some("STATS_MYSQL_QUERY_DIGEST") => Protocol::Mysql,
        Some("STATS_PGSQL_QUERY_DIGEST") => Protocol::Pgsql,
        _ => {
            return refused(&format!(
                "{verb} is available for stats_mysql_query_digest and stats_pgsql_query_digest"
            ));
        }
    };
    match (
        verb,
        &words[1..],
        words.last().and_then(|time| time.parse().ok()),
    ) {
        ("TRUNCATE", [], _) => Command::Stats(StatsCommand::ClearDigests(protocol)),
        ("TRUNCATE", ..) => refused("TRUNCATE takes one table"),
        (_, ["TO", _], Some(time @ 1..)) => {
            Command::Stats(StatsCommand::PurgeDigests(protocol, time))
        }
        _ => refused("Invalid timestamp: expected PURGE table TO unix_seconds"),
    }
}
