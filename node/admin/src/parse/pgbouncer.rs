//! The commands of PgBouncer's console, on the PostgreSQL port.

use quorumsql_sql::lexer::{Kind, Token, tokens};

use super::Command;

/// The database by which a client asks for the console.
pub(crate) const CONSOLE: &str = "pgbouncer";
/// PostgreSQL's names have at most 63 bytes, and an alias need not be much longer.
const MAX_NAME: usize = 255;
const AVAILABLE: &str = "the console has SHOW POOLS|STATS|CLIENTS|SERVERS|DATABASES|LISTS|CONFIG|VERSION, \
                         PAUSE [db], RESUME [db], RECONNECT [db] and RELOAD";
const OTHER_VERBS: [&str; 6] = [
    "DISABLE",
    "ENABLE",
    "KILL_CLIENT",
    "SHUTDOWN",
    "SUSPEND",
    "WAIT_CLOSE",
];
const OTHER_LISTS: [&str; 14] = [
    "ACTIVE_SOCKETS",
    "DNS_HOSTS",
    "DNS_ZONES",
    "FDS",
    "HELP",
    "MEM",
    "PEERS",
    "PEER_POOLS",
    "SOCKETS",
    "STATE",
    "STATS_AVERAGES",
    "STATS_TOTALS",
    "TOTALS",
    "USERS",
];
/// How PgBouncer's settings begin, and none that a driver sets.
const SETTINGS: &str = "admin_users application_name_add auth_ autodb_ cancel_wait client_idle client_login client_tls \
                        default_pool disable_pqexec dns_ idle_transaction_timeout ignore_startup listen_ log_connections \
                        log_disconnections log_pooler log_stats logfile max_client max_db max_packet max_prepared max_user \
                        min_pool pkt_buf pool_mode query_ reserve_pool sbuf_ server_ stats_ suspend_ syslog tcp_ verbose";

/// `None` for a database = all of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ConsoleCommand {
    Show(ConsoleList),
    Pause(Option<String>),
    Resume(Option<String>),
    Reconnect(Option<String>),
    Reload,
}

/// What `SHOW` shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConsoleList {
    Pools,
    Stats,
    Clients,
    Servers,
    Databases,
    Lists,
    Config,
    Version,
}

/// `None` = the statement is the admin interface's. Unless the client `is_in_console`, so is all
/// that has a meaning there.
pub(crate) fn parse(sql: &str, is_in_console: bool) -> Option<Command> {
    let mut found = tokens(sql);
    found.pop_if(|last| last.is_sign(';'));
    let (verb, rest) = found
        .split_first()
        .filter(|(verb, _)| verb.kind == Kind::Word)?;
    let verb = verb.text.to_ascii_uppercase();
    let with_database = |command: fn(Option<String>) -> ConsoleCommand| match database(rest) {
        Ok(database) => Command::Pgbouncer(command(database)),
        Err(why) => Command::Refused(format!("{verb} [db]: {why}")),
    };
    match (verb.as_str(), rest) {
        ("PAUSE", _) => Some(with_database(ConsoleCommand::Pause)),
        ("RESUME", _) => Some(with_database(ConsoleCommand::Resume)),
        ("RECONNECT", _) => Some(with_database(ConsoleCommand::Reconnect)),
        ("RELOAD", []) => Some(Command::Pgbouncer(ConsoleCommand::Reload)),
        ("SHOW", [name]) if name.kind == Kind::Word => {
            show(&name.text.to_ascii_uppercase(), is_in_console)
        }
        _ if !is_in_console => None,
        ("KILL", []) => Some(unavailable("KILL")),
        ("KILL", [name]) if name.is_name() => Some(unavailable("KILL db")),
        ("SET", [name, ..]) if is_setting(name) => Some(Command::Refused(format!(
            "PgBouncer's SET {} is not available: use the pgsql-* variables and the pgsql_* tables, then RELOAD",
            name.text
        ))),
        (verb, _) => OTHER_VERBS.contains(&verb).then(|| unavailable(verb)),
    }
}

fn show(name: &str, is_in_console: bool) -> Option<Command> {
    let list = match name {
        "POOLS" => ConsoleList::Pools,
        "STATS" => ConsoleList::Stats,
        "CLIENTS" => ConsoleList::Clients,
        "SERVERS" => ConsoleList::Servers,
        "LISTS" => ConsoleList::Lists,
        _ if !is_in_console => return None,
        "DATABASES" => ConsoleList::Databases,
        "CONFIG" => ConsoleList::Config,
        "VERSION" => ConsoleList::Version,
        _ => {
            return OTHER_LISTS
                .contains(&name)
                .then(|| unavailable(&format!("SHOW {name}")));
        }
    };
    Some(Command::Pgbouncer(ConsoleCommand::Show(list)))
}

/// As in PgBouncer, a name keeps its letter case, with or without quotes.
fn database(rest: &[Token<'_>]) -> Result<Option<String>, &'static str> {
    let is_closed = |name: &Token<'_>| name.text.matches('"').count().is_multiple_of(2);
    let name = match rest {
        [] => return Ok(None),
        [name] if matches!(name.kind, Kind::Word | Kind::Number) => name.text.to_owned(),
        [name] if name.kind == Kind::DoubleQuoted && is_closed(name) => name.unquoted(),
        _ => {
            return Err(
                "expected one name, in double quotes if it has other signs than letters, digits and _",
            );
        }
    };
    if name.is_empty() || name.len() > MAX_NAME || name.contains(char::is_control) {
        return Err("a name has 1 to 255 bytes, and no control characters");
    }
    Ok(Some(name))
}

fn is_setting(name: &Token<'_>) -> bool {
    let name = name.text.to_ascii_lowercase();
    SETTINGS.split(' ').any(|start| name.starts_with(start))
}

fn unavailable(command: &str) -> Command {
    Command::Refused(format!(
        "PgBouncer's {command} is not available; {AVAILABLE}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_of_the_admin_interface_keep_their_meaning() {
        for sql in [
            "SHOW DATABASES",
            "SHOW CONFIG",
            "show version",
            "SHOW USERS",
            "SHUTDOWN",
            "KILL x",
            "SET verbose = 1",
        ] {
            assert!(
                parse(sql, false).is_none() && parse(sql, true).is_some(),
                "{sql}"
            );
        }
        for sql in [
            "SHOW CONFIG HISTORY",
            "KILL 7",
            "PROXYSQL PAUSE",
            "SET application_name = 'a'",
            "SET pgsql-max_connections = 5",
            "SELECT 1",
            "",
        ] {
            assert_eq!(parse(sql, true), None, "{sql}");
        }
    }

    #[test]
    fn a_name_that_cannot_be_read_never_means_all_databases() {
        for sql in [
            "PAUSE a b",
            "PAUSE my-db",
            "PAUSE \"\"",
            "PAUSE \"shop",
            "PAUSE 'shop'",
            "RESUME *",
        ] {
            assert!(
                matches!(parse(sql, true), Some(Command::Refused(_))),
                "{sql}"
            );
        }
    }

    #[test]
    fn any_quoted_name_is_read_back_or_refused() {
        bolero::check!().with_type::<String>().for_each(|name| {
            let _ = parse(&format!("PAUSE {name}"), true);
            match parse(&format!("pause \"{}\";", name.replace('"', "\"\"")), false) {
                Some(Command::Pgbouncer(read)) => {
                    assert_eq!(read, ConsoleCommand::Pause(Some(name.clone())))
                }
                other => assert!(matches!(other, Some(Command::Refused(_))), "{other:?}"),
            }
        });
    }
}
