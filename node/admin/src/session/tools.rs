//! Carries out a [`ToolCommand`].

use std::path::PathBuf;
use std::time::Duration;

use quorumsql_host::allocator;
use quorumsql_host::dumps::Dumps;
use quorumsql_sql::{Done, Face, Rows, SqlError, StatementResult};
use quorumsql_store::command::Op;
use rusqlite::OptionalExtension;
use rusqlite::types::Value;

use super::{AdminSession, done};
use crate::error::{handler_error, sql_error};
use crate::modules::{self, ModuleState};
use crate::parse::{Command, CopyCommand, SetCommand, ToolCommand};
use crate::variables::{READ_ONLY, is_read_only};

/// Characters of a LOGENTRY that reach the log.
const MAX_LOG_ENTRY: usize = 4096;
/// Longest wait of PULL VERSION.
const MAX_PATIENCE: Duration = Duration::from_secs(3600);

impl AdminSession {
    pub(super) async fn tool(&mut self, command: ToolCommand) -> Result<StatementResult, SqlError> {
        let columns = command.columns();
        let row = |values: Vec<String>| {
            Ok(StatementResult::Rows(Rows::text(
                columns,
                vec![values.into_iter().map(Value::Text).collect()],
            )))
        };
        if !columns.is_empty() {
            self.barrier(self.read_level).await?;
        }
        match command {
            ToolCommand::Checksum {
                name,
                layer,
                module,
                table,
            } => return row(vec![name, self.checksum([layer, module, table]).await?]),
            ToolCommand::GlobalChecksum => {
                return row(vec![global_checksum(&self.modules().await?).to_string()]);
            }
            ToolCommand::PullVersion { version, patience } => {
                return row(vec![
                    self.pull_version(version, patience).await?.to_string(),
                ]);
            }
            ToolCommand::ReadOnly(on) => return self.set_read_only(on).await,
            ToolCommand::LogEntry(text) => {
                let text: String = text.chars().take(MAX_LOG_ENTRY).collect();
                tracing::info!(user = %self.login.user, client = %self.login.peer, ?text, "LOGENTRY");
            }
            ToolCommand::CoreDump {
                name,
                is_compressed,
            } => {
                return self
                    .dump("Coredump", move |dumps| dumps.core(name, is_compressed))
                    .await;
            }
            ToolCommand::StartProfile => allocator::start_profile().map_err(handler_error)?,
            ToolCommand::StopProfile => {
                return self.dump("Memory profile", Dumps::memory_profile).await;
            }
            ToolCommand::Needless(why) => self.warn(format!("nothing to do: {why}")),
        }
        Ok(done(Done::default()))
    }

    /// Runs `write`, and answers with the path of the new file.
    async fn dump(
        &mut self,
        kind: &str,
        write: impl FnOnce(&Dumps) -> Result<PathBuf, String> + Send + 'static,
    ) -> Result<StatementResult, SqlError> {
        let dumps = self.context.facts.statistics().dumps.clone();
        let written = quorumsql_tasks::spawn_blocking(move || write(&dumps))
            .await
            .unwrap_or_else(|error| Err(error.to_string()));
        let info = format!("{kind}: {}", written.map_err(handler_error)?.display());
        tracing::warn!(user = %self.login.user, client = %self.login.peer, "{info}");
        // PostgreSQL's protocol has no info text.
        if self.login.face == Face::Pgsql {
            self.warn(info.clone());
        }
        Ok(done(Done {
            info,
            ..Done::default()
        }))
    }

    /// Sets `admin-read_only` for the whole cluster, because a load balancer may send the next connection to another
    /// node. Overrides of single nodes are removed. Other staged variables stay staged.
    async fn set_read_only(&mut self, on: bool) -> Result<StatementResult, SqlError> {
        self.set(SetCommand::Variable {
            name: READ_ONLY.into(),
            value: on.to_string(),
        })
        .await?;
        let sql = "SELECT node_id FROM main.node_overrides WHERE name = ?1";
        let overridden: Vec<i64> = self
            .read_tables(|_, connection| {
                Ok(connection
                    .prepare(sql)?
                    .query_map([READ_ONLY], |row| row.get(0))?
                    .collect::<Result<_, _>>()?)
            })
            .await?;
        for node_id in overridden {
            self.submit(Op::NodeOverride {
                node_id: node_id.unsigned_abs(),
                name: READ_ONLY.into(),
                value: None,
            })
            .await?;
        }
        self.copy(CopyCommand {
            only: Some(READ_ONLY.into()),
            ..CopyCommand::load(vec!["ADMIN VARIABLES"])
        })
        .await
    }

    /// Enforces `admin-read_only`.
    pub(super) async fn check_read_only(&self, command: &Command) -> Result<(), SqlError> {
        if matches!(
            command,
            Command::Write { .. } | Command::Set(SetCommand::Variable { .. })
        ) {
            self.check_writable().await
        } else {
            Ok(())
        }
    }

    pub(super) async fn check_writable(&self) -> Result<(), SqlError> {
        if is_read_only(&*self.context.variables().await?) {
            return Err(sql_error(
                "attempt to write a readonly database: admin-read_only is set; PROXYSQL READWRITE clears it",
            ));
        }
        Ok(())
    }

    /// The upper half of a table's running hash. Equal rows give equal checksums, in every layer and on every node.
    async fn checksum(&self, key: [&'static str; 3]) -> Result<String, SqlError> {
        let sql =
            r#"SELECT hash FROM main.table_hash WHERE layer = ?1 AND module = ?2 AND "table" = ?3"#;
        let hash = self.read_tables(move |_, connection| {
            Ok(connection
                .query_row(sql, key, |row| row.get(0))
                .optional()?)
        });
        Ok(format!(
            "0x{:016X}",
            hash.await?.map_or(0, u128::from_be_bytes) >> 64
        ))
    }

    async fn modules(&self) -> Result<Vec<ModuleState>, SqlError> {
        self.context
            .read(self.owner(), |_, connection| Ok(modules::read(connection)?))
            .await
    }

    /// Waits until the revision of MYSQL SERVERS is at least `wanted` or the time is over, and returns the revision.
    async fn pull_version(&self, wanted: u64, patience: Duration) -> Result<u64, SqlError> {
        let deadline = tokio::time::Instant::now() + patience.min(MAX_PATIENCE);
        let mut applied = self.context.consensus.watch();
        loop {
            let revision = self
                .modules()
                .await?
                .iter()
                .find(|module| module.name == "mysql_servers")
                .map_or(0, |module| module.revision);
            let is_over = revision >= wanted || tokio::time::Instant::now() >= deadline;
            if is_over
                || !matches!(
                    tokio::time::timeout_at(deadline, applied.changed()).await,
                    Ok(Ok(()))
                )
            {
                return Ok(revision);
            }
        }
    }
}

/// The sum of the checksums of all tables in RUNTIME.
fn global_checksum(modules: &[ModuleState]) -> u64 {
    let hashes = modules.iter().flat_map(|module| module.hash.split('-'));
    hashes
        .filter_map(|hash| u64::from_str_radix(hash.get(..16)?, 16).ok())
        .fold(0, u64::wrapping_add)
}
