//! `FAILOVER PREPARE`: the grants and settings that each server is missing, as this node sees them.
//! The command needs no leader, and changes nothing.

use std::time::Duration;

use futures::future::join_all;
use quorumsql_config::{ProbeAccount, Protocol, ServerAddress};
use quorumsql_dataplane::DataPlane;
use quorumsql_proto::admin::ServerProblem;
use quorumsql_runtime::Effective;
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer};
use quorumsql_topology::promotion::{Lack, LackKind};
use quorumsql_topology::{Domain, DomainId};
use tokio::sync::oneshot;

use super::connection::Connection;
use super::error::ExecutorError;
use super::marks::MYSQL_NAMED;
use super::mysql::{Events, Mysql};
use super::pgsql::{Pgsql, requirements};
use super::server::{Login, Monitor, Server as _, TIMEOUTS_IF_FAR};
use super::sessions::within;

/// The longest wait for one account's answer about scheduled events.
const EVENTS_TIME: Duration = Duration::from_secs(2);

/// The executor's current login for `server`.
pub(super) fn login(
    effective: &Effective,
    id: DomainId,
    server: &ServerAddress,
) -> Result<Login, String> {
    let account = effective.executor_account(id.protocol);
    let domain = effective.committed.domain(id);
    Ok(Login {
        account: account
            .ok_or_else(|| format!("{}-executor_username is empty", id.protocol_name()))?,
        server: ProbedServer {
            protocol: id.protocol,
            address: server.clone(),
            tls: effective.tls_in_use(id.protocol, server),
        },
        may_lag: domain.is_some_and(|domain| domain.never_promotes(server)),
        replication_options: domain
            .map(|domain| domain.policy.replication_options.clone())
            .unwrap_or_default(),
    })
}

/// The grants and settings that `server` lacks, read on a connection of the executor's `account`.
///
/// # Errors
/// A query fails.
pub async fn lacks(
    connection: ProbeConnection,
    server: ProbedServer,
    account: ProbeAccount,
    domain: Option<&Domain>,
) -> Result<Vec<Lack>, String> {
    let lacks = read_lacks(connection, login_in(domain, server, account), None).await;
    unmet(lacks)
}

/// The part of [`lacks`] that concerns the server's settings, read on a connection of any `account`.
///
/// # Errors
/// A query fails.
pub async fn setting_lacks(
    connection: ProbeConnection,
    server: ProbedServer,
    account: ProbeAccount,
    domain: Option<&Domain>,
) -> Result<Vec<Lack>, String> {
    let login = login_in(domain, server, account);
    unmet(match login.server.protocol {
        Protocol::Mysql => Mysql::new(connection, login).setting_lacks().await,
        Protocol::Pgsql => {
            let connection = &mut Connection::new(connection, "SET search_path = pg_catalog");
            requirements::setting_lacks(connection, login.may_lag).await
        }
    })
}

fn login_in(domain: Option<&Domain>, server: ProbedServer, account: ProbeAccount) -> Login {
    Login {
        may_lag: domain.is_some_and(|domain| domain.never_promotes(&server.address)),
        server,
        account,
        replication_options: domain
            .map(|domain| domain.policy.replication_options.clone())
            .unwrap_or_default(),
    }
}

fn unmet(lacks: Result<Vec<Lack>, ExecutorError>) -> Result<Vec<Lack>, String> {
    let mut lacks = lacks.map_err(|error| error.to_string())?;
    lacks.retain(Lack::is_unmet);
    Ok(lacks)
}

async fn read_lacks(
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

/// The rows of the answer to `FAILOVER PREPARE`.
pub(crate) async fn problems(
    dataplane: &DataPlane,
    effective: &Effective,
    domain: &Domain,
) -> Result<Vec<ServerProblem>, String> {
    let logins = domain
        .members
        .iter()
        .map(|member| login(effective, domain.id, &member.address));
    let logins = match logins.collect::<Result<Vec<_>, _>>() {
        Ok(logins) => logins,
        Err(problem) => {
            let protocol = domain.id.protocol_name();
            let remedy = format!(
                "SET {protocol}-executor_username = 'executor'; SET {protocol}-executor_password = '…'; LOAD {} VARIABLES TO RUNTIME",
                protocol.to_uppercase()
            );
            return Ok(vec![ServerProblem {
                server: String::new(),
                problem,
                remedy,
                ..ServerProblem::default()
            }]);
        }
    };
    let timeout = effective.committed.variables.failover().executor_timeout;
    let thread = dataplane
        .start_executor()
        .map_err(|error| error.to_string())?;
    let (answer, answered) = oneshot::channel();
    let account = dataplane.config().side(domain.id.protocol).monitor.clone();
    thread.spawn(async move |connector| {
        let monitor = account.as_deref().map(|account| Monitor {
            connector: &connector,
            account,
            timeout,
        });
        let each = logins.iter().map(async |login| {
            let limit = timeout * if login.may_lag { TIMEOUTS_IF_FAR } else { 1 };
            let found = within(limit, of_server(&connector, login, monitor)).await;
            let found = found.unwrap_or_else(|error| {
                vec![(
                    format!("it could not be checked: {error}"),
                    "bring it back as a replica (a former primary as its alert says), or correct its row".into(),
                )]
            });
            let server = login.server.address.to_string();
            found
                .into_iter()
                .map(move |(problem, remedy)| ServerProblem {
                    server: server.clone(),
                    problem,
                    remedy,
                    ..ServerProblem::default()
                })
        });
        let _ = answer.send(join_all(each).await.into_iter().flatten().collect());
    });
    answered
        .await
        .map_err(|_| "the check has failed; see this node's log".into())
}

/// The problem with the scheduled events that a switchover would leave on `writer`. The server is
/// asked anew, because an operator may just have stopped its scheduler. A writer that does not answer
/// gives no evidence, and its switchover fails for that reason.
pub(crate) async fn scheduled_events(
    dataplane: &DataPlane,
    effective: &Effective,
    id: DomainId,
    writer: &ServerAddress,
) -> Option<String> {
    let login = login(effective, id, writer).ok()?;
    let monitor = dataplane.config().side(id.protocol).monitor.clone();
    let thread = dataplane.start_executor().ok()?;
    let (answer, answered) = oneshot::channel();
    thread.spawn(async move |connector| {
        let mut events = None;
        for account in monitor.as_deref().into_iter().chain([&login.account]) {
            let read = async {
                let probe = connector.connect(&login.server, account).await?;
                let mut connection = Connection::new(probe, "DO 0").with_mark(MYSQL_NAMED);
                Events::read(&mut connection).await
            };
            events = within(EVENTS_TIME, read).await.ok().or(events);
            if events.is_some_and(|events| events != Events::Hidden) {
                break;
            }
        }
        let _ = answer.send(events);
    });
    let problem = answered.await.ok()??.problem()?;
    Some(format!("{writer}: {problem}"))
}

/// The problems of one server, with their remedies. The check gets a second try, because the
/// leader's executor ends the account's other sessions when it connects.
async fn of_server(
    connector: &ProbeConnector,
    login: &Login,
    monitor: Option<Monitor<'_>>,
) -> Result<Vec<(String, String)>, ExecutorError> {
    let attempt = async || match connector.connect(&login.server, &login.account).await {
        Ok(connection) => {
            let lacks = read_lacks(connection, login.clone(), monitor)
                .await?
                .into_iter();
            Ok(lacks
                .map(|lack| (lack.problem, lack.remedy.with_place()))
                .collect())
        }
        Err(error @ ConnectError::Server { .. }) => {
            let remedy = match login.server.protocol {
                Protocol::Mysql => {
                    "CREATE USER with the name and password of mysql-executor_*, for the nodes and the other servers"
                }
                Protocol::Pgsql => {
                    "CREATE ROLE … LOGIN REPLICATION with the name and password of pgsql-executor_*; let pg_hba.conf allow the nodes for the database postgres, and the other servers for postgres and replication"
                }
            };
            Ok(vec![(
                format!("it refuses the failover user's login: {error}"),
                remedy.into(),
            )])
        }
        Err(error) => Err(ExecutorError::from(error)),
    };
    match attempt().await {
        Err(_) => attempt().await,
        found => found,
    }
}
