//! Commands about the MCP server's tokens, calls and rules.

use std::time::Duration;

use quorumsql_proto::ai::RuleQuestion;
use quorumsql_sql::{Done, Rows, SqlError, StatementResult, Value};
use quorumsql_store::command::now_ms;
use quorumsql_store::mcp_tokens::{self, NewToken};

use super::transaction::{AfterCommit, Transaction};
use super::{AdminSession, done};
use crate::error::handler_error;
use crate::parse::McpCommand;

/// How long a change of tokens waits for the other members.
const CONFIRM_TIME: Duration = Duration::from_secs(3);

impl AdminSession {
    pub(super) async fn mcp(&mut self, command: McpCommand) -> Result<StatementResult, SqlError> {
        let columns = command.columns();
        let rows = match command {
            McpCommand::CreateToken {
                user,
                lifetime,
                comment,
            } => {
                self.check_writable().await?;
                let expires_at = lifetime.map_or(0, |seconds| now_ms() / 1000 + seconds);
                let token = NewToken::new(user, expires_at, comment).map_err(handler_error)?;
                self.change_token(token.op).await?;
                vec![vec![Value::Text(token.id), Value::Text(token.text)]]
            }
            // Revocation works even under `admin-read_only`, because a stolen token cannot wait.
            McpCommand::RevokeToken(id) => {
                let op = mcp_tokens::revocation(&id).ok_or_else(|| {
                    handler_error("this is no token_id; mcp_user_tokens lists them")
                })?;
                return Ok(affects_one(self.change_token(op).await?));
            }
            McpCommand::KillCall(id) if self.context.facts.statistics().mcp.kill(&id) => {
                return Ok(affects_one(String::new()));
            }
            McpCommand::KillCall(_) => {
                return Err(handler_error(
                    "no such call runs on this node; stats_mcp_calls of each node lists its own",
                ));
            }
            McpCommand::Explain(question) => self.explain_mcp_rules(*question).await?,
        };
        Ok(StatementResult::Rows(Rows::text(columns, rows)))
    }

    /// Commits `op` and waits for all members. Returns the info text, which names any members that
    /// lag.
    async fn change_token(&mut self, op: quorumsql_store::command::Op) -> Result<String, SqlError> {
        if matches!(self.transaction, Transaction::Writing(..)) {
            return Err(handler_error(
                "MCP TOKEN acts at once and cannot be part of a transaction: COMMIT or ROLLBACK first",
            ));
        }
        // Drivers send BEGIN unasked, so a transaction that has written nothing is bypassed.
        let transaction = std::mem::replace(&mut self.transaction, Transaction::Closed);
        let outcome = self.submit(op).await;
        self.transaction = transaction;
        let mut committed = outcome?;
        let after = AfterCommit {
            modules: Vec::new(),
            wait_all: Some(CONFIRM_TIME),
        };
        self.after_commit(after, &mut committed).await?;
        Ok(committed.info.trim_start_matches(", ").to_owned())
    }

    async fn explain_mcp_rules(
        &mut self,
        question: RuleQuestion,
    ) -> Result<Vec<Vec<Value>>, SqlError> {
        let explain = self.context.read(None, move |context, _| {
            Ok(context.facts.explain_mcp_rules(&question))
        });
        let steps = explain.await?.map_err(handler_error)?;
        let rows = steps.into_iter().map(|step| {
            let id = step
                .rule_id
                .map_or(Value::Null, |id| Value::Text(id.to_string()));
            vec![id, Value::Text(step.result), Value::Text(step.detail)]
        });
        Ok(rows.collect())
    }
}

fn affects_one(info: String) -> StatementResult {
    done(Done {
        affected: 1,
        info,
        ..Done::default()
    })
}
