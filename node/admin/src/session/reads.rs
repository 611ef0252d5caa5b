//! SELECT and SHOW, on tables that are as fresh as the connection demands.

use std::time::Duration;

use quorumsql_raft::TableRead;
use quorumsql_sql::engine::EngineError;
use quorumsql_sql::functions::ClientFacts;
use quorumsql_sql::lexer::tokens;
use quorumsql_sql::{Rows, SqlError};
use quorumsql_store::command::{Channel, ReadLevel};
use rusqlite::Connection;
use rusqlite::types::Value;

use super::{AdminSession, module_key};
use crate::context::Context;
use crate::error::{handler_error, rejection};
use crate::parse::{ShowCommand, ShowConfig};
use crate::read::{Audience, Query, execute};
use crate::running::Owner;
use crate::show::show;
use crate::variables::milliseconds;
use crate::{freshness, show_config};

impl AdminSession {
    pub(super) fn query(&self, sql: &str, params: &[Value]) -> Query {
        let database = match self.audience {
            Audience::Admin => "admin",
            Audience::Stats => "stats",
        };
        let client = ClientFacts {
            database: database.into(),
            user: self.login.user.clone(),
            host: self.login.peer.to_string(),
            version: quorumsql_store::tables::ADMIN_VERSION.into(),
            connection_id: self.login.connection_id,
            last_insert_id: self.last_insert_id,
        };
        Query {
            sql: sql.into(),
            params: params.to_vec(),
            audience: self.audience,
            secrets: self.secrets(),
            face: self.login.face,
            client,
        }
    }

    /// The key by which KILL and cancel requests find this connection's statement.
    pub(super) fn owner(&self) -> Option<Owner> {
        match self.channel {
            Channel::Mysql | Channel::Pgsql => Some((self.login.face, self.login.connection_id)),
            Channel::Grpc | Channel::Web | Channel::Internal => None,
        }
    }

    /// Waits until this node's tables are as fresh as the connection demands.
    pub(super) async fn barrier(&mut self, level: ReadLevel) -> Result<(), SqlError> {
        let values = self.context.variables().await?;
        let time = milliseconds(&values, "admin-read_timeout_ms");
        let mark = self
            .context
            .consensus
            .barrier(level, time)
            .await
            .map_err(rejection)?;
        if mark.applied_index < self.read_after {
            self.wait_for_apply(milliseconds(&values, "admin-write_timeout_ms"))
                .await?;
        }
        if let Some(warning) = mark.warning {
            self.warn(warning);
        }
        Ok(())
    }

    /// Waits for the index of `SET CONNECTION read_after`.
    async fn wait_for_apply(&self, time: Duration) -> Result<(), SqlError> {
        let index = self.read_after;
        let mut watch = self.context.consensus.watch();
        match tokio::time::timeout(time, watch.wait_for(|applied| applied.index >= index)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(handler_error(format!(
                "this node has not applied index {index} within {} ms",
                time.as_millis()
            ))),
        }
    }

    pub(super) async fn read(&mut self, sql: &str, params: &[Value]) -> Result<Rows, SqlError> {
        if self.audience == Audience::Admin
            && let Some(level) = freshness::demanded(sql, self.read_level)
        {
            self.barrier(level).await?;
        }
        let query = self.query(sql, params);
        let shown = self
            .read_tables(move |context, connection| execute(context, connection, &query))
            .await?;
        self.note_seen(shown.seen);
        self.note_reads(shown.reads);
        shown
            .rows
            .notices
            .iter()
            .for_each(|note| self.warn(note.clone()));
        Ok(shown.rows)
    }

    /// Runs `work` on the tables as this connection sees them, including the changes of the open
    /// transaction.
    pub(super) async fn read_tables<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Context, &mut Connection) -> Result<T, EngineError> + Send + 'static,
    ) -> Result<T, SqlError> {
        self.context
            .read_in(self.transaction.reader().await?, self.owner(), work)
            .await
    }

    pub(super) async fn show_config(&mut self, command: ShowConfig) -> Result<Rows, SqlError> {
        if command != ShowConfig::Progress {
            self.barrier(self.read_level).await?;
        }
        self.read_tables(move |context, connection| {
            show_config::show(context, connection, &command)
        })
        .await
    }

    fn note_reads(&mut self, reads: Vec<(&'static str, TableRead)>) {
        for (table, read) in reads {
            let known = self.reads.entry(table).or_default();
            *known = TableRead {
                index: read.index,
                shown_index: read.shown_index.max(known.shown_index),
            };
        }
    }

    pub(super) fn note_seen(&mut self, seen: Vec<(String, u64)>) {
        self.seen.extend(
            seen.into_iter()
                .map(|(module, index)| (module_key(&module), index)),
        );
    }

    /// Like [`Self::read`], but `SELECT @@name` falls back on the global counters if no variable
    /// has the name.
    pub(super) async fn select(&mut self, sql: &str, params: &[Value]) -> Result<Rows, SqlError> {
        let mut found = self.read(sql, params).await?;
        if found.rows.is_empty()
            && let [_, only] | [_, only, _, _] = tokens(sql).as_slice()
            && let Some(name) = only.text.strip_prefix("@@")
        {
            let counter = "SELECT Variable_Value FROM stats_mysql_global WHERE Variable_Name = ? COLLATE NOCASE";
            found.rows = self.read(counter, &[Value::Text(name.into())]).await?.rows;
        }
        Ok(found)
    }

    pub(super) async fn show(&mut self, command: ShowCommand) -> Result<Rows, SqlError> {
        match command {
            ShowCommand::Warnings => {
                let rows = self.warnings.iter().map(|warning| {
                    vec![
                        Value::Text("Warning".into()),
                        Value::Text("1105".into()),
                        Value::Text(warning.clone()),
                    ]
                });
                Ok(Rows::text(&["Level", "Code", "Message"], rows.collect()))
            }
            ShowCommand::WarningCount => Ok(Rows::text(
                &["@@session.warning_count"],
                vec![vec![Value::Text(self.warnings.len().to_string())]],
            )),
            ShowCommand::Rows { table, order } => {
                self.read(&format!("SELECT * FROM {table} ORDER BY {order}"), &[])
                    .await
            }
            command => {
                let is_observed = matches!(
                    command,
                    ShowCommand::Processes(_) | ShowCommand::Metrics | ShowCommand::Status { .. }
                );
                self.barrier(if is_observed {
                    ReadLevel::Local
                } else {
                    self.read_level
                })
                .await?;
                let template = self.query("", &[]);
                let rows = self
                    .read_tables(move |context, connection| {
                        show(context, connection, &command, &template)
                    })
                    .await?;
                rows.notices.iter().for_each(|note| self.warn(note.clone()));
                Ok(rows)
            }
        }
    }
}
