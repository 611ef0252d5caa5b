//! What ingest needs beyond the tools: pages of raw rows, literals, and a connection that writes.

use std::time::Duration;

use quorumsql_proto::ai::Target;
use quorumsql_wire::sql::Dialect;
use tokio::time::{timeout, timeout_at};

use super::failure::Failure;
use super::{Client, Connection, DESCRIPTION, Family, Purpose, Texts, mysql, pgsql};
use crate::mcp::ToolError;
use crate::sql::dialect::{dialect, quote};
use crate::sql::raw::Page;
use crate::sql::rows::Collector;

/// The longest time of a [`Writer`]'s login, and of each of its statements.
const WRITE_TIME: Duration = Duration::from_secs(60);

/// How a server reads names and literals, with the settings that our connections make.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Syntax {
    /// MySQL and MariaDB.
    Mysql,
    /// PostgreSQL.
    Pgsql,
    /// The demo's embedded database, behind this protocol.
    Sqlite(Dialect),
}

impl Syntax {
    /// The syntax of a target's protocol.
    #[must_use]
    pub fn of(target: &Target) -> Self {
        match dialect(target) {
            Dialect::Mysql => Self::Mysql,
            Dialect::Pgsql => Self::Pgsql,
        }
    }

    /// A quoted identifier.
    #[must_use]
    pub fn name(self, name: &str) -> String {
        match self {
            Self::Mysql => quote(Dialect::Mysql, name),
            Self::Pgsql => quote(Dialect::Pgsql, name),
            Self::Sqlite(dialect) => quote(dialect, name),
        }
    }

    /// The quoted name of a table.
    #[must_use]
    pub fn table(self, schema: Option<&str>, table: &str) -> String {
        let schema = schema.map(|schema| self.name(schema) + ".");
        schema.unwrap_or_default() + &self.name(table)
    }

    /// A string literal.
    #[must_use]
    pub fn text(self, text: &str) -> String {
        let text = text.replace('\'', "''");
        match self {
            Self::Mysql => format!("'{}'", text.replace('\\', r"\\").replace('\0', r"\0")),
            Self::Pgsql | Self::Sqlite(_) => format!("'{text}'"),
        }
    }
}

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
            match self.idle_client(Purpose::Ingest).await? {
                Client::Mysql(client) => client.query(sql, &[], &mut collector).await.map(drop),
                Client::Pgsql(client) => client.query(sql, &[], usize::MAX, &mut collector).await,
            }
        };
        let outcome = timeout_at(deadline, run).await;
        let outcome = outcome.map_err(|_| ToolError::timeout(limit))?;
        outcome.map_err(|failure| failure.into_error(limit))?;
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
        match &mut self.0 {
            Client::Mysql(client) => in_time(client.query(sql, &[], &mut collector))
                .await
                .map(drop)?,
            Client::Pgsql(client) => {
                in_time(client.query(sql, &[], usize::MAX, &mut collector)).await?;
            }
        }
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
    let outcome = timeout(WRITE_TIME, exchange).await;
    let outcome = outcome.map_err(|_| ToolError::timeout(WRITE_TIME))?;
    outcome.map_err(|failure| failure.into_error(WRITE_TIME))
}
