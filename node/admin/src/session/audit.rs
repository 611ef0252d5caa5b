//! Records statements in this node's audit and in `SHOW CONFIG PROGRESS`.

use std::sync::Arc;

use quorumsql_sql::{SqlError, StatementResult};
use quorumsql_stats::audit::AuditEvent;
use quorumsql_store::command::RequestId;
use quorumsql_tasks::BoxFuture;
use rusqlite::types::Value;

use super::AdminSession;
use crate::masking;
use crate::parse::{Command, ConsoleCommand, FailoverCommand, McpCommand};
use crate::progress::RunningChange;

/// The state that a statement can change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StatementScope {
    Nothing,
    /// The replicated tables. A committed change is audited by its log entry.
    Tables,
    /// Any other state. Commands that [`scope`] does not list fall here too.
    Node,
}

fn scope(command: &Command) -> StatementScope {
    match command {
        Command::Read
        | Command::Show(_)
        | Command::ShowConfig(_)
        | Command::Pgbouncer(ConsoleCommand::Show(_) | ConsoleCommand::Help)
        | Command::ExplainRules(_)
        | Command::Mcp(McpCommand::Explain(_))
        | Command::DollarProbe => StatementScope::Nothing,
        Command::Empty
        | Command::Ignored
        | Command::Use
        | Command::Syntax { .. }
        | Command::Refused(_) => StatementScope::Nothing,
        Command::Tool(command) if !command.columns().is_empty() => StatementScope::Nothing,
        Command::Failover(command)
            if !matches!(
                command,
                FailoverCommand::Change(_) | FailoverCommand::PrepareCutover(_)
            ) =>
        {
            StatementScope::Nothing
        }
        Command::Write { .. }
        | Command::Set(_)
        | Command::Copy(_)
        | Command::Mcp(McpCommand::CreateToken { .. } | McpCommand::RevokeToken(_))
        | Command::Transaction(_)
        | Command::RollbackConfig(..) => StatementScope::Tables,
        _ => StatementScope::Node,
    }
}

/// Whether a command changes nothing.
pub(crate) fn only_reads(command: &Command) -> bool {
    scope(command) == StatementScope::Nothing
}

impl AdminSession {
    pub(super) fn carry_out_audited<'a>(
        &'a mut self,
        command: Command,
        sql: &'a str,
        params: &'a [Value],
    ) -> BoxFuture<'a, Result<StatementResult, SqlError>> {
        Box::pin(async move {
            let scope = scope(&command);
            if scope == StatementScope::Nothing {
                return self.carry_out(command, sql, params).await;
            }
            // The error message of a statement with values may quote a value, so only the code is
            // recorded.
            let has_values = matches!(command, Command::Write { .. } | Command::Set(_))
                || masking::is_suspect(sql);
            let statement = masking::outline(sql);
            let _progress =
                (scope == StatementScope::Tables).then(|| self.show_progress(&statement));
            // The command is recorded first: the command may end the process, or the client may leave
            // early.
            if scope == StatementScope::Node {
                self.context
                    .audit
                    .record(AuditEvent::Command, &self.origin(), &statement, "");
            }
            let result = self.carry_out(command, sql, params).await;
            if let Err(SqlError {
                mysql_code,
                message,
                ..
            }) = &result
            {
                let text = if has_values {
                    mysql_code.to_string()
                } else {
                    format!("{mysql_code} {message}")
                };
                self.context
                    .audit
                    .record(AuditEvent::Error, &self.origin(), &statement, &text);
            }
            result
        })
    }

    /// Lists this connection's next change as under way, until the returned value is dropped.
    pub(super) fn show_progress(&self, statement: &str) -> Arc<RunningChange> {
        self.context.progress.start(
            RequestId {
                client: self.client,
                seq: self.sequence + 1,
            },
            self.origin(),
            statement.into(),
        )
    }
}
