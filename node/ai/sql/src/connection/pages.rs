//! What ingest needs beyond the tools: pages of raw rows, literals, and a connection that writes.

use std::time::Duration;

use quorumsql_ai_tool::ToolError;
use quorumsql_proto::ai::Target;
use quorumsql_wire::sql::Dialect;
use tokio::time::Instant;

use super::failure::Failure;
use super::{Client, Connection, DESCRIPTION, Family, Purpose, Texts, mysql, pgsql, within};
use crate::dialect::{Syntax, dialect};
use crate::raw::Page;
use crate::rows::Collector;

/// The longest time of a [`Writer`]'s login, and of each of its statements.
const WRITE_TIME: Duration = Duration::from_secs(60);

impl Connection {
    /// How its server reads names and literals.
    #[must_use]
    pub fn syntax(&self) -> Syntax {
        match self.family {
            Family::Mysql | Family::Mariadb => Syntax::Mysql,
            Family::Pgsql => Syntax::Pgsql,
            Family::Sqlite => Syntax::Sqlite(self.dialect()),
        }
    }

    /// Runs a statement that limits its own rows. The text does not pass the read-only check.
    ///
    /// # Errors
    /// The server's, or `TIMEOUT`.
    pub async fn page(&mut self, sql: &str) -> Result<Page, ToolError> {
        let (deadline, limit) = (self.deadline, self.limit);
        let mut collector = Collector::for_page();
        let run = async {
            let client = self.idle_client(Purpose::Ingest).await?;
            client.query(sql, &[], usize::MAX, &mut collector).await
        };
        within(deadline, limit, run).await?;
        Ok(collector.into_page())
    }
}

/// An open transaction that may write. It is for sinks: no tool has such a connection, nor a
/// sink's login. After an error it is of no more use; dropping it rolls back.
pub struct Writer(Client);

impl Writer {
    /// Logs in and begins the transaction.
    ///
    /// # Errors
    /// The server's, or `TIMEOUT`.
    pub async fn begin(login: &Target) -> Result<Self, ToolError> {
        let connect = async {
            if dialect(login) == Dialect::Mysql {
                let mut client = mysql::Client::connect(&login.socket, &login.id, None).await?;
                client.execute("SET sql_mode = 'STRICT_ALL_TABLES'").await?;
                return Ok(Client::Mysql(client));
            }
            let time = WRITE_TIME.as_millis().to_string();
            let mut parameters = vec![
                ("user", login.id.as_str()),
                ("application_name", "quorumsql-sink"),
                ("client_encoding", "UTF8"),
                ("standard_conforming_strings", "on"),
                ("statement_timeout", &time),
            ];
            if !login.default_schema.is_empty() {
                parameters.push(("database", &login.default_schema));
            }
            let client = pgsql::Client::connect(&login.socket, &parameters).await?;
            Ok(Client::Pgsql(client))
        };
        let mut writer = Self(in_time(connect).await?);
        writer.execute("BEGIN").await?;
        Ok(writer)
    }

    /// Runs a statement without a result.
    ///
    /// # Errors
    /// The server's, or `TIMEOUT`.
    pub async fn execute(&mut self, sql: &str) -> Result<(), ToolError> {
        match &mut self.0 {
            Client::Mysql(client) => in_time(client.execute(sql)).await,
            Client::Pgsql(_) => self.texts(sql).await.map(drop),
        }
    }

    /// Runs a statement that limits its own rows.
    ///
    /// # Errors
    /// The server's, or `TIMEOUT`.
    pub async fn texts(&mut self, sql: &str) -> Result<Vec<Texts>, ToolError> {
        let mut collector = Collector::new(DESCRIPTION);
        in_time(self.0.query(sql, &[], usize::MAX, &mut collector)).await?;
        Ok(collector.result.rows.into_iter().map(Texts).collect())
    }

    /// Commits and leaves.
    ///
    /// # Errors
    /// The server's, or `TIMEOUT`. The transaction may have committed all the same.
    pub async fn commit(self) -> Result<(), ToolError> {
        in_time(async {
            match self.0 {
                Client::Mysql(mut client) => {
                    client.execute("COMMIT").await?;
                    client.close().await
                }
                Client::Pgsql(client) => client.commit().await,
            }
        })
        .await
    }
}

async fn in_time<T>(exchange: impl Future<Output = Result<T, Failure>>) -> Result<T, ToolError> {
    within(Instant::now() + WRITE_TIME, WRITE_TIME, exchange).await
}
