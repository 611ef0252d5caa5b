//! The commands of PgBouncer's console, on the PostgreSQL port.

use quorumsql_sql::lexer::{Kind, Token, tokens};
use quorumsql_stats::members::KillScope;

use super::{Command, StatsCommand};

/// The database name that selects the console at login.
pub(crate) const CONSOLE: &str = "pgbouncer";
/// PostgreSQL's names have at most 63 bytes, and an alias need not be much longer.
const MAX_NAME: usize = 255;
/// The detail of `SHOW HELP`.
pub(crate) const USAGE: &str = "
\tSHOW HELP|CONFIG|DATABASES|POOLS|CLIENTS|SERVERS|USERS|VERSION
\tSHOW PEERS|PEER_POOLS
\tSHOW SOCKETS|ACTIVE_SOCKETS|LISTS|MEM|STATE
\tSHOW DNS_HOSTS|DNS_ZONES
\tSHOW STATS|STATS_TOTALS|STATS_AVERAGES|TOTALS
\tRELOAD
\tPAUSE [<db>]
\tRESUME [<db>]
\tRECONNECT [<db>]
\tKILL_CLIENT <client_id>
\tWAIT_CLOSE [<db>]";
const INSTEAD_OF_KILL: &str = "use PAUSE, and KILL_CLIENT for the clients that SHOW CLIENTS lists";
const INSTEAD_OF_SUSPEND: &str = "PROXYSQL RESTART restarts a node without closing its ports";
/// The prefixes of PgBouncer's settings. No setting that a driver sends begins with one of these
/// prefixes.
const SETTINGS: &str = "admin_users application_name_add auth_ autodb_ cancel_wait client_idle client_login client_tls \
                        default_pool disable_pqexec dns_ idle_transaction_timeout ignore_startup listen_ log_connections \
                        log_disconnections log_pooler log_stats logfile max_client max_db max_packet max_prepared max_user \
                        min_pool pkt_buf pool_mode query_ reserve_pool sbuf_ server_ stats_ suspend_ syslog tcp_ verbose";

/// A console command. A database of `None` means all databases.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ConsoleCommand {
    Show(ConsoleList),
    Help,
    Pause(Option<String>),
    Resume(Option<String>),
    Reconnect(Option<String>),
    WaitClose(Option<String>),
    Reload,
}

/// The lists that the console's `SHOW` returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConsoleList {
    Pools,
    Stats,
    StatsTotals,
    StatsAverages,
    Totals,
    Clients,
    Servers,
    Sockets,
    ActiveSockets,
    Databases,
    Users,
    Lists,
    Config,
    State,
    Version,
    DnsHosts,
    DnsZones,
    Mem,
    Peers,
    PeerPools,
}

/// Parses a console command; `None` = the admin interface handles the statement. Statements that
/// both understand go to the console only if the client `is_in_console`.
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
        ("WAIT_CLOSE", _) => Some(with_database(ConsoleCommand::WaitClose)),
        ("RELOAD", []) => Some(Command::Pgbouncer(ConsoleCommand::Reload)),
        ("SHOW", [name]) if name.kind == Kind::Word => {
            show(&name.text.to_ascii_uppercase(), is_in_console)
        }
        _ if !is_in_console => None,
        ("KILL", []) => Some(unavailable("KILL", INSTEAD_OF_KILL)),
        ("KILL", [name]) if name.is_name() => Some(unavailable("KILL db", INSTEAD_OF_KILL)),
        ("KILL_CLIENT", _) => Some(kill_client(rest)),
        ("DISABLE" | "ENABLE", _) => Some(unavailable(
            &verb,
            "set active in pgsql_databases, then RELOAD",
        )),
        ("SUSPEND", _) => Some(unavailable(&verb, INSTEAD_OF_SUSPEND)),
        ("SHUTDOWN", _) => Some(unavailable(&verb, "PROXYSQL SHUTDOWN stops one node")),
        ("SET", [name, ..]) if is_setting(name) => Some(Command::Refused(format!(
            "PgBouncer's SET {} is not available: use the pgsql-* variables and the pgsql_* tables, then RELOAD",
            name.text
        ))),
        _ => None,
    }
}

fn show(name: &str, is_in_console: bool) -> Option<Command> {
    let list = match name {
        "POOLS" => ConsoleList::Pools,
        "STATS" => ConsoleList::Stats,
        "STATS_TOTALS" => ConsoleList::StatsTotals,
        "STATS_AVERAGES" => ConsoleList::StatsAverages,
        "TOTALS" => ConsoleList::Totals,
        "CLIENTS" => ConsoleList::Clients,
        "SERVERS" => ConsoleList::Servers,
        "LISTS" => ConsoleList::Lists,
        _ if !is_in_console => return None,
        "DATABASES" => ConsoleList::Databases,
        "CONFIG" => ConsoleList::Config,
        "VERSION" => ConsoleList::Version,
        "USERS" => ConsoleList::Users,
        "STATE" => ConsoleList::State,
        "SOCKETS" => ConsoleList::Sockets,
        "ACTIVE_SOCKETS" => ConsoleList::ActiveSockets,
        "DNS_HOSTS" => ConsoleList::DnsHosts,
        "DNS_ZONES" => ConsoleList::DnsZones,
        "MEM" => ConsoleList::Mem,
        "PEERS" => ConsoleList::Peers,
        "PEER_POOLS" => ConsoleList::PeerPools,
        "HELP" => return Some(Command::Pgbouncer(ConsoleCommand::Help)),
        "FDS" => return Some(unavailable("SHOW FDS", INSTEAD_OF_SUSPEND)),
        _ => return None,
    };
    Some(Command::Pgbouncer(ConsoleCommand::Show(list)))
}

fn kill_client(rest: &[Token<'_>]) -> Command {
    if let [id] = rest
        && let Ok(id) = id.text.parse()
    {
        return Command::Stats(StatsCommand::Kill(id, KillScope::Connection));
    }
    Command::Refused("KILL_CLIENT: expected an id from SHOW CLIENTS".into())
}

/// Reads an optional database name. As in PgBouncer, the letter case is kept, with or without
/// quotes.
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

fn unavailable(command: &str, advice: &str) -> Command {
    Command::Refused(format!("PgBouncer's {command} is not available; {advice}"))
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::quote;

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
            "WAIT_CLOSE a b",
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
            match parse(&format!("pause {};", quote::pgsql_identifier(name)), false) {
                Some(Command::Pgbouncer(read)) => {
                    assert_eq!(read, ConsoleCommand::Pause(Some(name.clone())))
                }
                other => assert!(matches!(other, Some(Command::Refused(_))), "{other:?}"),
            }
        });
    }
}
