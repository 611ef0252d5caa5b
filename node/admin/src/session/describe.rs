//! The parameters and columns of a statement that is prepared but not run.

use quorumsql_sql::lexer::{Kind, tokens};
use quorumsql_sql::{Description, Rows, SqlError};
use quorumsql_tasks::BoxFuture;

use crate::error::{handler_error, syntax_error};
use crate::parse::{Command, ConsoleCommand, CopyCommand};
use crate::read::{Audience, describe_query};
use crate::{explain, failover, show_config};

use super::AdminSession;
use super::stats_account::refuse_stats_user;

impl AdminSession {
    pub(super) fn describe_command<'a>(
        &'a mut self,
        command: Command,
        sql: &'a str,
    ) -> BoxFuture<'a, Result<Description, SqlError>> {
        Box::pin(async move {
            if self.audience == Audience::Stats {
                refuse_stats_user(&command, sql)?;
            }
            match command {
                Command::Read => {
                    let query = self.query(sql, &[]);
                    self.context
                        .read(self.owner(), move |context, connection| {
                            describe_query(context, connection, &query)
                        })
                        .await
                }
                Command::Show(command) => self.show(command).await.map(|rows| Description {
                    parameters: 0,
                    columns: Some(rows.columns),
                }),
                Command::File(command) if !command.columns().is_empty() => {
                    Ok(text_columns(command.columns()))
                }
                Command::Pgbouncer(ConsoleCommand::Show(list)) => Ok(Description {
                    parameters: 0,
                    columns: Some(crate::pgbouncer::columns(list)),
                }),
                Command::ExplainRules(_) => Ok(text_columns(&explain::COLUMNS)),
                Command::Failover(command) => Ok(Description {
                    parameters: 0,
                    columns: Some(failover::describe(&command).columns),
                }),
                Command::Tool(command) if !command.columns().is_empty() => {
                    Ok(text_columns(command.columns()))
                }
                Command::Mcp(command) if !command.columns().is_empty() => {
                    Ok(text_columns(command.columns()))
                }
                Command::ShowConfig(command) => Ok(text_columns(show_config::columns(&command))),
                Command::Copy(CopyCommand { dry_run: true, .. })
                | Command::RollbackConfig(_, CopyCommand { dry_run: true, .. }) => {
                    Ok(text_columns(&show_config::DIFF_COLUMNS))
                }
                Command::Write { .. } => Ok(Description {
                    parameters: parameter_count(sql),
                    columns: None,
                }),
                Command::Refused(why) => Err(handler_error(why)),
                Command::Syntax { near } => Err(syntax_error(&near)),
                _ => Ok(Description::default()),
            }
        })
    }
}

fn text_columns(names: &[&str]) -> Description {
    Description {
        parameters: 0,
        columns: Some(Rows::text(names, Vec::new()).columns),
    }
}

pub(super) fn parameter_count(sql: &str) -> usize {
    let found = tokens(sql);
    let mut count = 0;
    for token in found.iter().filter(|token| token.kind == Kind::Parameter) {
        count = token
            .text
            .get(1..)
            .and_then(|digits| digits.parse().ok())
            .map_or(count + 1, |number: usize| count.max(number));
    }
    count
}
