//! Reads a catalog once and without traffic, to find the stored code that will pin sessions for
//! life. `ctl setup` and `ctl doctor` use this; the queries and the judgement are a reader's.

use quorumsql_config::{ProbeAccount, Protocol};

use super::accounts::{AccountKind, Failure, Rows, set_up};
use super::source::CatalogSource;
use super::{LifelongPin, MAX_ANSWER, mysql, pgsql};
use crate::pool::ConnectError;
use crate::probe::{ProbeConnection, ProbeConnector, ProbedServer};

/// The accounts with which one catalog is read. On PostgreSQL, both name the same database.
pub struct CatalogSurvey<'a> {
    /// Opens the connections.
    pub connector: &'a ProbeConnector,
    /// The server to ask.
    pub server: &'a ProbedServer,
    /// The monitor's account, which is tried first.
    pub monitor: Option<&'a ProbeAccount>,
    /// An application's account, for the code that the monitor does not see.
    pub client: Option<&'a ProbeAccount>,
}

/// The result of a [`CatalogSurvey`].
#[derive(Debug)]
pub struct SurveyedCode {
    /// The objects that pin for life.
    pub lifelong: Vec<LifelongPin>,
    /// Another client's account would see no more.
    pub is_complete: bool,
}

struct Source<'a> {
    survey: CatalogSurvey<'a>,
    /// The open connections, by [`AccountKind`].
    connections: [Option<ProbeConnection>; 2],
}

impl CatalogSurvey<'_> {
    /// Reads the catalog; `None` if no account can. The caller limits the time.
    pub async fn run(self) -> Option<SurveyedCode> {
        let protocol = self.server.protocol;
        let mut source = Source {
            survey: self,
            connections: [None, None],
        };
        let read = match protocol {
            Protocol::Mysql => mysql::read_once(&mut source).await,
            Protocol::Pgsql => pgsql::read_once(&mut source).await,
        };
        for connection in source.connections.into_iter().flatten() {
            connection.close().await;
        }
        let catalog = read
            .inspect_err(|failure| tracing::debug!("stored code is not read: {}", failure.text()))
            .ok()?;
        let schemas = catalog.schemas.values();
        Some(SurveyedCode {
            lifelong: schemas.flat_map(|schema| schema.lifelong.clone()).collect(),
            is_complete: protocol == Protocol::Pgsql || catalog.is_for_everybody,
        })
    }

    fn account(&self, who: AccountKind) -> Option<&ProbeAccount> {
        match who {
            AccountKind::Monitor => self.monitor,
            AccountKind::Client => self.client,
        }
    }

    async fn connect(&self, who: AccountKind) -> Result<ProbeConnection, Failure> {
        let account = self.account(who);
        let account = account.ok_or_else(|| Failure::Denied("no account".into()))?;
        match self.connector.connect(self.server, account).await {
            Ok(connection) => Ok(set_up(self.server.protocol, connection).await),
            Err(error) => Err(Failure::Denied(error.to_string())),
        }
    }
}

impl CatalogSource for Source<'_> {
    fn user(&self, who: AccountKind) -> &str {
        self.survey.account(who).map_or("", |account| &account.user)
    }

    async fn query(&mut self, who: AccountKind, sql: &str) -> Result<Rows, Failure> {
        let connection = match &mut self.connections[who as usize] {
            Some(open) => open,
            closed => closed.insert(self.survey.connect(who).await?),
        };
        match connection.query_up_to(sql, MAX_ANSWER).await {
            Ok(answer) => Ok((answer.rows.into_iter())
                .map(|row| row.into_iter().map(Option::unwrap_or_default).collect())
                .collect()),
            Err(ConnectError::Server { error, .. }) => Err(Failure::of_query(&error)),
            Err(error) => Err(Failure::Unreachable(error.to_string())),
        }
    }

    async fn grants(&mut self, who: AccountKind) -> Result<Vec<String>, Failure> {
        Ok(self.query(who, "SHOW GRANTS").await?.concat())
    }
}
