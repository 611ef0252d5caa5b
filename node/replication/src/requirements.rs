//! Reads the grants and settings that a server lacks, outside the executor's own sessions. Needs no
//! lock, and changes nothing.

use futures::future::LocalBoxFuture;
use quorumsql_config::{ProbeAccount, Protocol};
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer};
use quorumsql_topology::Domain;
use quorumsql_topology::promotion::{Lack, LackKind};

use crate::connection::Connection;
use crate::error::ExecutorError;
use crate::lack::blocking;
use crate::mysql::Mysql;
use crate::pgsql::{self, Pgsql};
use crate::server::{Login, Monitor, Server as _};

/// The grants and settings that `server` lacks, read on a connection of the executor's `account`.
pub fn lacks(
    connection: ProbeConnection,
    server: ProbedServer,
    account: ProbeAccount,
    domain: Option<&Domain>,
) -> LocalBoxFuture<'static, Result<Vec<Lack>, ExecutorError>> {
    let login = Login::new(server, account, domain);
    Box::pin(async { read(connection, login, None).await.map(unmet) })
}

/// The part of [`lacks`] that concerns the server's settings, read on a connection of any `account`.
pub async fn setting_lacks(
    connection: ProbeConnection,
    server: ProbedServer,
    account: ProbeAccount,
    domain: Option<&Domain>,
) -> Result<Vec<Lack>, ExecutorError> {
    let login = Login::new(server, account, domain);
    let lacks = match login.server.protocol {
        Protocol::Mysql => Mysql::new(connection, login).setting_lacks().await,
        Protocol::Pgsql => {
            let connection = &mut Connection::new(connection, "SET search_path = pg_catalog");
            pgsql::requirements::setting_lacks(connection, login.may_lag).await
        }
    };
    lacks.map(unmet)
}

/// Logs in, and returns the rows of `FAILOVER PREPARE` for one server. The check gets a second try,
/// because the leader's executor ends the account's other sessions when it connects.
pub async fn lacks_of_login(
    connector: &ProbeConnector,
    login: &Login,
    monitor: Option<Monitor<'_>>,
) -> Result<Vec<Lack>, ExecutorError> {
    let attempt = async || match connector.connect(&login.server, &login.account).await {
        Ok(connection) => read(connection, login.clone(), monitor).await,
        Err(error @ ConnectError::Server { .. }) => {
            Ok(vec![refused_login(login.server.protocol, &error)])
        }
        Err(error) => Err(error.into()),
    };
    match attempt().await {
        Err(_) => attempt().await,
        found => found,
    }
}

fn refused_login(protocol: Protocol, error: &ConnectError) -> Lack {
    let remedy = match protocol {
        Protocol::Mysql => {
            "CREATE USER with the name and password of mysql-executor_*, for the nodes and the other servers"
        }
        Protocol::Pgsql => {
            "CREATE ROLE … LOGIN REPLICATION with the name and password of pgsql-executor_*; let pg_hba.conf allow the nodes for the database postgres, and the other servers for postgres and replication"
        }
    };
    blocking(
        format!("it refuses the failover user's login: {error}"),
        remedy,
    )
}

fn unmet(mut lacks: Vec<Lack>) -> Vec<Lack> {
    lacks.retain(Lack::is_unmet);
    lacks
}

async fn read(
    connection: ProbeConnection,
    login: Login,
    monitor: Option<Monitor<'_>>,
) -> Result<Vec<Lack>, ExecutorError> {
    let mut lacks = match login.server.protocol {
        Protocol::Mysql => Mysql::new(connection, login).lacks(monitor).await?,
        Protocol::Pgsql => Pgsql::new(connection, login).lacks(monitor).await?,
    };
    // Only the rehearsal names what is unverified, and an optional grant that a problem needs.
    lacks.retain(|lack| {
        !matches!(
            lack.kind,
            LackKind::Optional(_) | LackKind::Unverified | LackKind::Unanswered
        )
    });
    Ok(lacks)
}
