//! The session of one admin connection, which carries out [`Command`]s.

mod audit;
mod change_set;
mod describe;
mod documents;
mod events;
mod files;
mod firewall;
mod local_selects;
mod mcp;
mod node;
mod partial;
mod pgbouncer;
mod reads;
mod satellites;
mod set;
mod stats;
mod stats_account;
mod tools;
mod transaction;
mod unforced;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorumsql_errors::NodeError;
use quorumsql_raft::TableRead;
use quorumsql_sql::database::MAX_MESSAGE_BYTES;
use quorumsql_sql::lexer::tokens;
use quorumsql_sql::{
    Description, Done, Login, Rows, Session, SqlError, StatementResult, Status, value,
};
use quorumsql_stats::tables::{MONITOR, STATS};
use quorumsql_store::command::{Channel, ClientId, Origin, ReadLevel};
use rusqlite::types::Value;

use super::context::Context;
use super::error::{handler_error, syntax_error};
use super::explain::explain;
use super::parse::{Command, FailoverCommand, ShowCommand};
use super::read::Audience;
use super::secrets::Secrets;
use super::variables::value_or_default;
use super::{complexity, failover, mistakes, rewrite};
pub(crate) use audit::only_reads;
pub use change_set::ChangeSet;
pub use documents::{CommitReport, ConfigError, StagedEdits};
use transaction::Transaction;

/// The most warnings that are kept for one statement.
const MAX_WARNINGS: usize = 64;
/// Longest message of a stats account. A connection keeps up to 1,024 as prepared statements.
const MAX_STATS_MESSAGE_BYTES: usize = 64 << 10;

/// An admin connection.
pub struct AdminSession {
    context: Arc<Context>,
    login: Login,
    channel: Channel,
    audience: Audience,
    client: ClientId,
    sequence: u64,
    /// The `memory_index` that this connection has last seen of each module, by module key.
    seen: BTreeMap<String, u64>,
    /// The last read of each configuration table, for conflicts at COMMIT.
    reads: BTreeMap<&'static str, TableRead>,
    transaction: Transaction,
    read_level: ReadLevel,
    read_after: u64,
    warnings: Vec<String>,
    last_insert_id: i64,
}

impl AdminSession {
    /// Creates the session of an authenticated client.
    pub fn new(context: Arc<Context>, login: Login, audience: Audience, client: ClientId) -> Self {
        Self {
            channel: context.origin(&login).channel,
            context,
            login,
            audience,
            client,
            sequence: 0,
            seen: BTreeMap::new(),
            reads: BTreeMap::new(),
            transaction: Transaction::Closed,
            read_level: ReadLevel::Auto,
            read_after: 0,
            warnings: Vec::new(),
            last_insert_id: 0,
        }
    }

    pub(super) fn through_grpc(mut self) -> Self {
        self.channel = Channel::Grpc;
        self
    }

    /// Marks the session as serving a call on the web port.
    #[must_use]
    pub fn through_web(mut self) -> Self {
        self.channel = Channel::Web;
        self
    }

    fn secrets(&self) -> Secrets {
        Secrets::of(self.channel)
    }

    fn warn(&mut self, text: impl Into<String>) {
        let text = text.into();
        if self.warnings.len() < MAX_WARNINGS && !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    async fn carry_out(
        &mut self,
        command: Command,
        sql: &str,
        params: &[Value],
    ) -> Result<StatementResult, SqlError> {
        if self.audience == Audience::Stats {
            stats_account::refuse_stats_user(&command, sql)?;
        }
        self.check_satellite(&command)?;
        self.check_read_only(&command).await?;
        match command {
            Command::Empty => Err(handler_error("Empty query")),
            Command::Ignored | Command::Use => Ok(done(Done::default())),
            Command::Read => self.select(sql, params).await.map(StatementResult::Rows),
            Command::Write {
                target: Some((Some(schema), _)),
            } if schema == "stats_history" => Err(handler_error(
                "stats_history is written by this node only; old rows expire by themselves",
            )),
            Command::Write {
                target: Some((_, table)),
            } if MONITOR.iter().any(|log| log.name == table) => Err(handler_error(format!(
                "{table} is written by the monitor only; old rows expire after *-monitor_history"
            ))),
            Command::Write {
                target: Some((_, table)),
            } if deletes_statistics(sql, &table) => {
                self.delete_statistics(&table, sql, params).await.map(done)
            }
            Command::Write { target } => self.write(sql, params, target.as_ref()).await,
            Command::Copy(copy) => self.copy(copy).await,
            Command::File(command) => self.file(command, sql).await,
            Command::Set(set) => self.set(set).await,
            Command::Show(command) => self.show(command).await.map(StatementResult::Rows),
            Command::Transaction(command) => self.control_transaction(command).await,
            Command::ShowConfig(command) => {
                self.show_config(command).await.map(StatementResult::Rows)
            }
            Command::RollbackConfig(revision, load) => self.roll_back_config(revision, load).await,
            Command::LearnFirewall(protocol, user) => {
                self.learn_firewall(protocol, user, sql).await.map(done)
            }
            Command::Node(command) => self.act_on_node(command).await,
            Command::ExplainRules(command) => {
                let variables = self.context.variables().await?;
                explain(
                    &self.context.dataplane,
                    *command,
                    self.login.face,
                    &variables,
                )
                .map(StatementResult::Rows)
                .map_err(handler_error)
            }
            Command::Failover(command) => self.failover(command).await.map(StatementResult::Rows),
            Command::Mcp(command) => self.mcp(command).await,
            Command::Pgbouncer(command) => self.console(command).await,
            Command::Stats(command) => self.stats_command(command).await.map(done),
            Command::Shutdown => {
                tracing::warn!(user = %self.login.user, client = %self.login.peer, "shutdown asked for on the admin port");
                self.context.facts.shut_down();
                Ok(done(Done {
                    close: true,
                    ..Done::default()
                }))
            }
            Command::ReloadTls => self.reload_tls().await,
            Command::FlushLogs => self.flush_logs().await,
            Command::Tool(command) => self.tool(command).await,
            Command::DollarProbe => Err(self.dollar_probe().await?),
            Command::Refused(why) => Err(handler_error(why)),
            Command::Syntax { near } => Err(syntax_error(&near)),
        }
    }

    async fn reload_tls(&self) -> Result<StatementResult, SqlError> {
        let context = self.context.clone();
        let reloaded = quorumsql_tasks::spawn_blocking(move || context.facts.reload_tls()).await;
        match reloaded.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(()) => Ok(done(Done {
                tag: "RELOAD".into(),
                ..Done::default()
            })),
            Err(why) => Err(handler_error(format!("RELOAD TLS failed: {why}"))),
        }
    }

    async fn flush_logs(&self) -> Result<StatementResult, SqlError> {
        let context = self.context.clone();
        let flushed = quorumsql_tasks::spawn_blocking(move || context.facts.reopen_logs()).await;
        flushed.map_err(|error| handler_error(error.to_string()))?;
        Ok(done(Done {
            tag: "FLUSH".into(),
            ..Done::default()
        }))
    }

    async fn dollar_probe(&self) -> Result<SqlError, SqlError> {
        let values = self.context.variables().await?;
        Ok(
            if value_or_default(&values, "mysql-server_version").starts_with("8.1") {
                let text = "You have an error in your SQL syntax; check the manual that corresponds to your MySQL server version for the right syntax to use near '$$' at line 1";
                SqlError::of(NodeError::DollarQuoteSyntax.with(text))
            } else {
                SqlError::of(NodeError::DollarQuoteColumn)
            },
        )
    }

    async fn failover(&mut self, command: FailoverCommand) -> Result<Rows, SqlError> {
        self.barrier(self.read_level).await?;
        let operator = self
            .context
            .facts
            .operator()
            .ok_or_else(|| handler_error("failover does not run on this node"))?;
        let rows = failover::carry_out(operator, command, self.origin()).await?;
        rows.notices.iter().for_each(|note| self.warn(note.clone()));
        Ok(rows)
    }

    /// The client's identity for history and audit.
    fn origin(&self) -> Origin {
        Origin {
            channel: self.channel,
            ..self.context.origin(&self.login)
        }
    }

    /// Masks secrets in `error` and adds help. A stats account gets no help, because forbidden
    /// commands look like syntax errors to such an account and must not be suggested.
    fn explained(&self, sql: &str, error: SqlError) -> SqlError {
        let error = if self.audience == Audience::Admin {
            mistakes::explained(sql, error)
        } else {
            error
        };
        // Masking comes first, because the mask looks for a name at the end of the message.
        let mut message = super::masking::masked_error(sql, error.message);
        message.extend(
            mistakes::position_of_name(sql, &message).filter(|_| self.audience == Audience::Admin),
        );
        SqlError { message, ..error }
    }
}

impl Session for AdminSession {
    async fn execute(&mut self, sql: &str, params: &[Value]) -> Result<StatementResult, SqlError> {
        complexity::check(sql).inspect_err(|_| self.transaction.on_error(self.login.face))?;
        let sql = &*rewrite::hex_strings(sql);
        let value = |at| {
            params
                .get(at)
                .and_then(value::text)
                .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
                .unwrap_or_default()
        };
        let command = if params.is_empty() {
            self.parse(sql)
        } else {
            self.parse(&rewrite::with_parameters(sql, value))
        };
        let about_warnings = matches!(
            command,
            Command::Show(ShowCommand::Warnings | ShowCommand::WarningCount | ShowCommand::Errors)
        );
        if !about_warnings {
            self.warnings.clear();
        }
        self.transaction.admit(&command)?;
        let is_for_all = satellites::acts_on_all_members(&command);
        let result = self
            .carry_out_audited(command, sql, params)
            .await
            .inspect_err(|_| self.transaction.on_error(self.login.face));
        let mut answer = result.map_err(|error| self.explained(sql, error))?;
        if is_for_all {
            self.warn_of_absent_satellites();
        }
        if !about_warnings {
            match &mut answer {
                StatementResult::Rows(rows) => rows.notices.clone_from(&self.warnings),
                StatementResult::Done(done) => done.notices.clone_from(&self.warnings),
            }
        }
        Ok(answer)
    }

    async fn describe(&mut self, sql: &str) -> Result<Description, SqlError> {
        complexity::check(sql).inspect_err(|_| self.transaction.on_error(self.login.face))?;
        let mut parameters = 0;
        let command = self.parse(&rewrite::with_parameters(sql, |at| {
            parameters = parameters.max(at + 1);
            "1".into()
        }));
        let result = self
            .describe_command(command, sql)
            .await
            .inspect_err(|_| self.transaction.on_error(self.login.face));
        let described = result.map_err(|error| self.explained(sql, error))?;
        Ok(Description {
            parameters: described.parameters.max(parameters),
            ..described
        })
    }

    fn use_database(&mut self, _name: &str) -> Result<(), SqlError> {
        Ok(())
    }

    fn reset(&mut self) -> Result<(), SqlError> {
        let text =
            "Received unsupported 'COM_RESET_CONNECTION' for session type 'PROXYSQL_SESSION_ADMIN'";
        Err(SqlError::of(NodeError::AdminUnsupportedReset.with(text)))
    }

    fn status(&self) -> Status {
        Status {
            in_transaction: self.transaction.is_open(),
            failed: matches!(self.transaction, Transaction::Failed),
            autocommit: true,
            warnings: u16::try_from(self.warnings.len()).unwrap_or(u16::MAX),
        }
    }

    fn max_message_bytes(&self) -> usize {
        if self.audience == Audience::Stats {
            MAX_STATS_MESSAGE_BYTES
        } else {
            MAX_MESSAGE_BYTES
        }
    }
}

fn done(done: Done) -> StatementResult {
    StatementResult::Done(done)
}

fn deletes_statistics(sql: &str, table: &str) -> bool {
    // The schema `stats` also has a `global_variables`.
    table.starts_with("stats_")
        && STATS.iter().any(|stats| stats.name == table)
        && tokens(sql).first().is_some_and(|verb| verb.is("DELETE"))
}

fn module_key(name: &str) -> String {
    name.to_ascii_lowercase().replace(' ', "_")
}

#[cfg(test)]
mod tests {
    use quorumsql_store::revisions::MASK;

    use super::*;
    use crate::tests::script::single_node;
    use quorumsql_sql::Face;

    async fn select_one(session: &mut AdminSession, sql: &str) -> Value {
        match session.execute(sql, &[]).await.unwrap() {
            StatementResult::Rows(mut found) => found.rows.remove(0).remove(0),
            StatementResult::Done(_) => panic!("{sql} gave no rows"),
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_channel_stores_passwords_and_only_the_sql_ports_show_them() {
        let node = single_node().await;
        let mut port = node.session("admin", Face::Mysql).await;
        for (channel, expected) in [
            (Channel::Mysql, "hunter2"),
            (Channel::Pgsql, "hunter2"),
            (Channel::Grpc, MASK),
            (Channel::Web, MASK),
            (Channel::Internal, MASK),
        ] {
            let mut session = node.session("admin", Face::Mysql).await;
            session.channel = channel;
            let user = channel.as_str();
            let insert = format!(
                "INSERT INTO mysql_users (username, password) VALUES ('{user}', 'hunter2')"
            );
            session.execute(&insert, &[]).await.unwrap();
            session
                .execute("SET mysql-monitor_password = 'hunter2'", &[])
                .await
                .unwrap();
            let password = format!("SELECT password FROM mysql_users WHERE username = '{user}'");
            for sql in [&password, "SELECT @@mysql-monitor_password"] {
                assert_eq!(
                    select_one(&mut session, sql).await,
                    Value::Text(expected.into()),
                    "{user}: {sql}"
                );
                assert_eq!(
                    select_one(&mut port, sql).await,
                    Value::Text("hunter2".into()),
                    "{user}: {sql}"
                );
            }
        }
    }
}
