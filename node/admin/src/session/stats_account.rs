//! The commands that an account of `admin-stats_credentials` may use.

use quorumsql_errors::NodeError;
use quorumsql_sql::SqlError;
use quorumsql_sql::lexer::tokens;

use crate::error::{handler_error, sql_error, syntax_error};
use crate::parse::{Command, ConsoleCommand, FailoverCommand, SetCommand, ShowCommand};

/// Refuses the commands that a stats account may not use.
pub(super) fn refuse_stats_user(command: &Command, sql: &str) -> Result<(), SqlError> {
    let first = || {
        tokens(sql)
            .first()
            .map_or(String::new(), |token| token.text.to_owned())
    };
    match command {
        Command::Write { .. } => Err(sql_error("attempt to write a readonly database")),
        Command::Set(SetCommand::Variable { .. } | SetCommand::Node { .. }) => {
            Err(sql_error("attempt to write a readonly database"))
        }
        Command::Failover(command) if !matches!(command, FailoverCommand::Show(..)) => {
            Err(SqlError::of(NodeError::AdminRequired.with(
                "Access denied: FAILOVER needs an admin account; this one may use SHOW FAILOVER",
            )))
        }
        Command::Pgbouncer(ConsoleCommand::Show(_) | ConsoleCommand::Help) => Ok(()),
        Command::Pgbouncer(_) => Err(SqlError::of(
            NodeError::AdminRequired.with("admin access needed"),
        )),
        Command::Show(ShowCommand::Rows { table, .. }) => {
            Err(sql_error(format!("no such table: {table}")))
        }
        Command::Read if first().eq_ignore_ascii_case("PRAGMA") => {
            Err(handler_error("Command not allowed"))
        }
        Command::Read
        | Command::Show(_)
        | Command::Set(_)
        | Command::Failover(_)
        | Command::Transaction(_)
        | Command::Use => Ok(()),
        Command::Empty
        | Command::Ignored
        | Command::DollarProbe
        | Command::Refused(_)
        | Command::Syntax { .. } => Ok(()),
        _ => Err(syntax_error(&first())),
    }
}
