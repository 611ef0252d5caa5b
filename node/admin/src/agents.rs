//! The MCP server's access to the admin interface: reads, and trial runs of changes. These sessions
//! see secrets masked, and commit nothing.

use std::collections::BTreeSet;

use quorumsql_errors::NodeError;
use quorumsql_sql::lexer::{Kind, Token, statements, tokens};
use quorumsql_sql::{Rows, Session as _, SqlError, StatementResult, Value};
use quorumsql_store::command::Value as RaftValue;
use quorumsql_store::tables::{Schema, is_secret_variable};
use quorumsql_tasks::BoxFuture;

use crate::AdminServer;
use crate::error::handler_error;
use crate::parse::{Command, SetCommand, parse};
use crate::session::{AdminSession, only_reads};

const MAX_PROPOSAL_BYTES: usize = 64 << 10;
const MAX_STATEMENTS: usize = 100;

/// The result of a change that was tried and rolled back.
pub struct Proposal {
    /// The change that RUNTIME would get, in the form of `SHOW CONFIG DIFF`.
    pub diff: Rows,
    /// The transaction that makes the change.
    pub sql: String,
    /// The cluster's revision at the time of the trial.
    pub revision: u64,
    /// The warnings of the statements and LOADs.
    pub warnings: Vec<String>,
}

/// Why a proposal is refused before any of its statements runs.
#[derive(Debug, thiserror::Error)]
enum ProposalError {
    #[error("a proposal has 1 to {MAX_STATEMENTS} statements, and 64 KiB at most")]
    Size,
    #[error("a proposal has plain values and conditions only, not `{0}`")]
    Computes(String),
    #[error("a proposal has special signs only in '…', and no \\ before a '")]
    Ambiguous,
    #[error("a proposal cannot set passwords or other secrets")]
    Secret,
    #[error(
        "a proposal has INSERT, UPDATE and DELETE on configuration tables, \
         and SET for variables; the LOAD is added"
    )]
    NotAChange,
    #[error("unknown variable {0}")]
    UnknownVariable(String),
    #[error("{0} is no configuration table")]
    UnknownTable(String),
}

impl AdminServer {
    /// Runs a statement that only reads, for the MCP user `user`.
    ///
    /// # Errors
    /// 1227 if the statement does more than read, or else the statement's own error.
    pub fn read_for_agent<'a>(
        &'a self,
        user: &'a str,
        sql: &'a str,
        params: &'a [Value],
    ) -> BoxFuture<'a, Result<Rows, SqlError>> {
        Box::pin(async move {
            let resets =
                |token: &Token<'_>| token.unquoted().to_ascii_lowercase().ends_with("_reset");
            let is_table =
                |token: &Token<'_>| token.unquoted().to_ascii_lowercase().starts_with("stats_");
            if !only_reads(&parse(sql))
                || tokens(sql).iter().any(|one| is_table(one) && resets(one))
            {
                return Err(SqlError::of(
                    NodeError::AdminRequired.with("an agent can only read"),
                ));
            }
            let mut session = self.database.open_for_agent(user)?;
            Ok(rows(session.execute(sql, params).await?))
        })
    }

    /// Tries the statements in `sql`, and a LOAD of each changed module, in a transaction that is
    /// rolled back.
    ///
    /// # Errors
    /// A statement is not a plain change of rows, or a statement or LOAD fails.
    pub fn propose<'a>(
        &'a self,
        user: &'a str,
        sql: &'a str,
    ) -> BoxFuture<'a, Result<Proposal, SqlError>> {
        Box::pin(async move {
            let (changes, modules) = plan(sql).map_err(|error| handler_error(error.to_string()))?;
            let revision = self.database.context.consensus.watch().borrow().revision;
            let mut session = self.database.open_for_agent(user)?;
            session.execute("BEGIN", &[]).await?;
            let tried = try_changes(&mut session, &changes, &modules).await;
            session.execute("ROLLBACK", &[]).await?;
            let (diff, warnings) = tried?;
            let loads = modules
                .iter()
                .map(|module| format!("LOAD {module} TO RUNTIME"));
            let all: Vec<String> = changes.into_iter().chain(loads).collect();
            Ok(Proposal {
                diff,
                sql: format!("BEGIN;\n{};\nCOMMIT;", all.join(";\n")),
                revision,
                warnings,
            })
        })
    }
}

fn rows(result: StatementResult) -> Rows {
    match result {
        StatementResult::Rows(rows) => rows,
        StatementResult::Done(done) => Rows {
            notices: done.notices,
            ..Rows::text(&[], Vec::new())
        },
    }
}

async fn try_changes(
    session: &mut AdminSession,
    changes: &[String],
    modules: &BTreeSet<&str>,
) -> Result<(Rows, Vec<String>), SqlError> {
    let mut diff = Rows::text(&[], Vec::new());
    let mut warnings = Vec::new();
    for change in changes {
        warnings.extend(rows(session.execute(change, &[]).await?).notices);
    }
    for module in modules {
        let load = format!("LOAD {module} TO RUNTIME DRY RUN");
        let of_module = rows(session.execute(&load, &[]).await?);
        diff.columns = of_module.columns;
        diff.rows.extend(of_module.rows);
        warnings.extend(of_module.notices);
    }
    Ok((diff, warnings))
}

/// Returns the statements of a proposal without comments, and the changed modules.
fn plan(sql: &str) -> Result<(Vec<String>, BTreeSet<&'static str>), ProposalError> {
    let texts = statements(sql);
    if sql.len() > MAX_PROPOSAL_BYTES || !(1..=MAX_STATEMENTS).contains(&texts.len()) {
        return Err(ProposalError::Size);
    }
    let mut changes = Vec::new();
    let mut modules = BTreeSet::new();
    for text in texts {
        let found = tokens(text);
        let change = without_comments(&found);
        check_plain(&found)?;
        modules.insert(module(&change, &found)?);
        changes.push(change);
    }
    Ok((changes, modules))
}

fn without_comments(found: &[Token<'_>]) -> String {
    let mut text = String::new();
    let mut end = None;
    for token in found {
        if end
            .replace(token.end())
            .is_some_and(|end| end < token.start)
        {
            text.push(' ');
        }
        text.push_str(token.text);
    }
    text
}

/// Refuses expressions that could take much time or memory, and text that a client would split
/// differently. A proposal runs first in the node's process, and later in an admin's client.
fn check_plain(found: &[Token<'_>]) -> Result<(), ProposalError> {
    const COMPUTES: [&str; 8] = [
        "SELECT",
        "WITH",
        "RETURNING",
        "JOIN",
        "UNION",
        "REGEXP",
        "GLOB",
        "MATCH",
    ];
    const BEFORE_LIST: [&str; 7] = ["VALUES", "IN", "AND", "OR", "NOT", "WHERE", "CONFLICT"];
    let first_list = found.iter().position(|token| token.is_sign('('));
    let is_insert = found.iter().any(|token| token.is("INTO"));
    for (at, token) in found.iter().enumerate() {
        let is_call = token.is_name()
            && found.get(at + 1).is_some_and(|next| next.is_sign('('))
            && !BEFORE_LIST.iter().any(|word| token.is(word))
            && !(is_insert && first_list == Some(at + 1));
        let is_join = token.is("FROM") && at != 1;
        if is_call || is_join || token.is_sign('|') || COMPUTES.iter().any(|word| token.is(word)) {
            return Err(ProposalError::Computes(token.text.into()));
        }
        let is_ambiguous = match token.kind {
            Kind::String => token.text.contains("\\'"),
            _ => token.text.contains(['\\', '[', '$', '#', ';']),
        };
        if is_ambiguous {
            return Err(ProposalError::Ambiguous);
        }
    }
    Ok(())
}

/// The module that a statement changes. Secrets are refused, because an empty diff would confirm a
/// guess.
fn module(sql: &str, found: &[Token<'_>]) -> Result<&'static str, ProposalError> {
    let schema = Schema::newest();
    let (table, key) = match parse(sql) {
        Command::Set(SetCommand::Variable { name, .. }) if is_secret_variable(&name) => {
            return Err(ProposalError::Secret);
        }
        Command::Set(SetCommand::Variable { name, .. } | SetCommand::Unknown(name)) => {
            schema
                .variable(&name)
                .ok_or_else(|| ProposalError::UnknownVariable(name.clone()))?;
            ("global_variables".to_owned(), RaftValue::Text(name))
        }
        Command::Write {
            target: Some((None, table)),
        } if table != "global_variables" => (table, RaftValue::Null),
        _ => return Err(ProposalError::NotAChange),
    };
    let unknown = || ProposalError::UnknownTable(table.clone());
    let description = schema.table(&table).ok_or_else(unknown)?;
    let is_secret = |token: &Token<'_>| {
        let name = token.unquoted();
        token.is("INTO")
            || description
                .secrets
                .iter()
                .any(|one| one.eq_ignore_ascii_case(&name))
    };
    if !description.secrets.is_empty() && found.iter().any(is_secret) {
        return Err(ProposalError::Secret);
    }
    let module = schema.module_of(description, &key).ok_or_else(unknown)?;
    Ok(module.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_is_plain_changes_of_rows() {
        let sql = "SET mysql-max_connections = 5; /* why */ INSERT INTO mysql_query_rules (rule_id, \
                   match_digest) VALUES (1, '^a\\s;'), (2, 'b'); -- \\! ls\n\
                   DELETE FROM mysql_servers WHERE port IN (1, 2) AND (weight = 1)";
        let (changes, modules) = plan(sql).unwrap();
        assert_eq!(
            changes[2],
            "DELETE FROM mysql_servers WHERE port IN (1, 2) AND (weight = 1)"
        );
        let expected = ["MYSQL QUERY RULES", "MYSQL SERVERS", "MYSQL VARIABLES"];
        assert_eq!(modules, expected.into());
        for (sql, why) in [
            ("", "1 to 100 statements"),
            ("COMMIT", "a proposal has INSERT"),
            ("LOAD MYSQL USERS TO RUNTIME", "a proposal has INSERT"),
            ("MCP TOKEN CREATE FOR 'ann'", "a proposal has INSERT"),
            ("DELETE FROM disk.mysql_servers", "a proposal has INSERT"),
            (
                "UPDATE global_variables SET variable_value = 1",
                "a proposal has INSERT",
            ),
            ("DELETE FROM mcp_tokens", "no configuration table"),
            ("SET mysql-nothing = 1", "unknown variable"),
            ("SET admin-admin_credentials = 'admin:guess'", "secrets"),
            ("SET mcp-query_endpoint_auth = 'guess'", "secrets"),
            ("UPDATE mysql_users SET \"PASSWORD\" = 'guess'", "secrets"),
            (
                "REPLACE INTO mcp_auth_profiles VALUES ('a', 'b', 'guess')",
                "secrets",
            ),
            (
                "UPDATE mysql_servers SET comment = zeroblob(1000000000)",
                "plain values",
            ),
            (
                "UPDATE mysql_servers SET comment = comment || comment",
                "plain values",
            ),
            (
                "UPDATE mysql_servers SET weight = 1 FROM mysql_users",
                "plain values",
            ),
            (
                "INSERT INTO mysql_servers SELECT * FROM mysql_servers",
                "plain values",
            ),
            (
                "UPDATE mysql_servers SET comment = 'a\\' WHERE hostname = ' \\! ls'",
                "special signs",
            ),
        ] {
            let refusal = plan(sql).unwrap_err().to_string();
            assert!(refusal.contains(why), "{sql}: {refusal}");
        }
    }
}
