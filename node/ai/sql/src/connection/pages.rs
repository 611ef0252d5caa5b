//! The parts of a connection that only retrieval uses: pages of raw rows, and a connection that
//! writes to a sink.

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
    /// How the connection's server reads identifiers and literals.
    #[must_use]
    pub fn syntax(&self) -> Syntax {
        match self.family {
            Family::Mysql | Family::Mariadb => Syntax::Mysql,
            Family::Pgsql => Syntax::Pgsql,
            Family::Sqlite => Syntax::Sqlite(self.dialect()),
        }
    }

    /// Runs a statement that has a LIMIT of its own, and returns raw values. The read-only check is
    /// not applied.
    ///
    /// # Errors
    /// The server's error, or `TIMEOUT`.
    pub async fn page(&mut self, sql: &str) -> Result<Page, ToolError> {
        let deadline = self.deadline;
        let limit = self.limit;
        let mut collector = Collector::for_page();
        let run = async {
            let client = self.idle_client(Purpose::Ingest).await?;
            client.query(sql, &[], usize::MAX, &mut collector).await
        };
        within(deadline, limit, run).await?;
        Ok(collector.into_page())
    }
}

/// An open transaction that may write, for retrieval's sinks. No tool has a `Writer` or a sink's
/// login. After an error the writer cannot be used; dropping it rolls back.
pub struct Writer(Client);

impl Writer {
    /// Logs in and begins the transaction.
    ///
    /// # Errors
    /// The server's error, or `TIMEOUT`.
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
    /// The server's error, or `TIMEOUT`.
    pub async fn execute(&mut self, sql: &str) -> Result<(), ToolError> {
        match &mut self.0 {
            Client::Mysql(client) => in_time(client.execute(sql)).await,
            Client::Pgsql(_) => self.texts(sql).await.map(drop),
        }
    }

    /// Runs a statement that has a LIMIT of its own, and returns every value as text.
    ///
    /// # Errors
    /// The server's error, or `TIMEOUT`.
    pub async fn texts(&mut self, sql: &str) -> Result<Vec<Texts>, ToolError> {
        let mut collector = Collector::new(DESCRIPTION);
        in_time(self.0.query(sql, &[], usize::MAX, &mut collector)).await?;
        Ok(collector.result.rows.into_iter().map(Texts).collect())
    }

    /// Commits and disconnects.
    ///
    /// # Errors
    /// The server's error, or `TIMEOUT`. The transaction may have committed despite the error.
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
