//! Reads a catalog once and without traffic, to find the stored code that will pin sessions for
//! life. `ctl setup` and `ctl doctor` use this; the queries and the judgement are a reader's.

use quorumsql_config::{ProbeAccount, Protocol};

use super::accounts::{Accounts, Owner};
use super::progress::Progress;
use super::{LifelongPin, mysql, pgsql};
use crate::probe::{ProbeConnector, ProbedServer};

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

impl CatalogSurvey<'_> {
    /// MySQL: why no account may see the triggers of one of the client's schemas, with the GRANT that
    /// changes that. Reads no code.
    pub async fn missing_grant(self) -> Option<String> {
        let accounts = &mut Accounts::new(Owner::Survey(&self), self.server, Default::default());
        let cause = mysql::missing_grant(accounts).await;
        accounts.disconnect().await;
        cause
    }

    /// Reads the catalog; `None` if no account can. The caller limits the time.
    pub async fn run(self) -> Option<SurveyedCode> {
        let protocol = self.server.protocol;
        let accounts = &mut Accounts::new(Owner::Survey(&self), self.server, Default::default());
        let read = match protocol {
            Protocol::Mysql => mysql::read_all(accounts).await.map(Some),
            Protocol::Pgsql => {
                let result = pgsql::read(accounts, &mut Progress::default()).await;
                result.map(|result| result.catalog)
            }
        };
        accounts.disconnect().await;
        let catalog = read
            .inspect_err(|failure| tracing::debug!("stored code is not read: {}", failure.text()))
            .ok()??;
        let schemas = catalog.schemas.values();
        Some(SurveyedCode {
            lifelong: schemas.flat_map(|schema| schema.lifelong.clone()).collect(),
            is_complete: protocol == Protocol::Pgsql || catalog.is_for_everybody,
        })
    }
}
