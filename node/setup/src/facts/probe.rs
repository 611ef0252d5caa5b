//! The address and the account of a login, and the queries that several readers share.

use quorumsql_config::tls::ServerTls;
use quorumsql_config::{Password, PasswordRef, ProbeAccount, Protocol};
use quorumsql_runtime::Effective;
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::{ProbeConnection, ProbedServer, QueryRows};
use quorumsql_topology::{mysql_status, pgsql_status};

use crate::facts::account::Account;
use crate::facts::group::Server;

pub(crate) const PGSQL_HAS_ROLE: &str =
    "SELECT count(*) > 0 FROM pg_catalog.pg_roles WHERE rolname = $1";

/// Reads that follow the query rules, and whose answers depend on no setting of the session.
const MYSQL_IDENTITY: &str = concat!("SELECT ", mysql_status!(machine));
const PGSQL_IDENTITY: &str = concat!("SELECT ", pgsql_status!(machine));

/// The address and the TLS with which the pools would reach `server`.
pub(crate) fn probed(protocol: Protocol, server: &Server, effective: &Effective) -> ProbedServer {
    let address = server.address();
    let tls = if server.use_ssl {
        effective.tls_of(protocol, &address)
    } else {
        ServerTls::DISABLE
    };
    ProbedServer {
        protocol,
        address,
        tls,
    }
}

pub(crate) fn probe_account(account: &Account, database: &str) -> ProbeAccount {
    let reference = PasswordRef::of_variable(&account.password_ref);
    ProbeAccount {
        user: account.name.clone(),
        password: Password::of(&account.password, reference.as_ref()),
        database: database.into(),
    }
}

/// The values of an answer's first column; none if the statement has failed.
pub(crate) fn column(answer: Result<QueryRows, ConnectError>) -> Vec<String> {
    let rows = answer.unwrap_or_default().rows.into_iter();
    rows.filter_map(|row| row.into_iter().next()?).collect()
}

/// Reads a text that identifies the server that answers.
pub(crate) async fn identity(
    connection: &mut ProbeConnection,
    protocol: Protocol,
) -> Result<String, ConnectError> {
    let sql = match protocol {
        Protocol::Mysql => MYSQL_IDENTITY,
        Protocol::Pgsql => PGSQL_IDENTITY,
    };
    let rows = connection.query(sql).await?.rows;
    Ok(Vec::from_iter(rows.into_iter().flatten().flatten()).join(" "))
}
