//! `FAILOVER PREPARE`: the grants and settings that each server is missing, as this node sees them.
//! The command needs no leader, and changes nothing.

use std::time::Duration;

use futures::future::join_all;
use quorumsql_config::ServerAddress;
use quorumsql_dataplane::DataPlane;
use quorumsql_proto::admin::ServerProblem;
use quorumsql_replication::mysql::Events;
use quorumsql_replication::{Login, Monitor, TIMEOUTS_IF_FAR, lacks_of_login, within};
use quorumsql_runtime::Effective;
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::{Domain, DomainId};

use crate::accounts::login;
use crate::thread::{ThreadError, on_own_thread};

/// The longest wait for one account's answer about scheduled events.
const EVENTS_TIME: Duration = Duration::from_secs(2);

/// The rows of the answer to `FAILOVER PREPARE`.
pub(crate) async fn problems(
    dataplane: &DataPlane,
    effective: &Effective,
    domain: &Domain,
) -> Result<Vec<ServerProblem>, ThreadError> {
    let logins = domain
        .members
        .iter()
        .map(|member| login(effective, domain.id, &member.address));
    let logins = match logins.collect::<Result<Vec<_>, _>>() {
        Ok(logins) => logins,
        Err(error) => {
            let protocol = domain.id.protocol_name();
            let remedy = format!(
                "SET {protocol}-executor_username = 'executor'; SET {protocol}-executor_password = '…'; LOAD {} VARIABLES TO RUNTIME",
                protocol.to_uppercase()
            );
            return Ok(vec![ServerProblem {
                problem: error.to_string(),
                remedy,
                ..ServerProblem::default()
            }]);
        }
    };
    let timeout = effective.committed.variables.failover().executor_timeout;
    let account = dataplane.config().side(domain.id.protocol).monitor.clone();
    let check = move |connector: ProbeConnector| async move {
        let monitor = account.as_deref().map(|account| Monitor {
            connector: &connector,
            account,
            timeout,
        });
        let each = (logins.iter()).map(|login| of_server(&connector, login, monitor, timeout));
        join_all(each).await.concat()
    };
    on_own_thread(dataplane, check).await
}

async fn of_server(
    connector: &ProbeConnector,
    login: &Login,
    monitor: Option<Monitor<'_>>,
    timeout: Duration,
) -> Vec<ServerProblem> {
    let row = |problem, remedy| ServerProblem {
        server: login.server.address.to_string(),
        problem,
        remedy,
        ..ServerProblem::default()
    };
    let limit = timeout * if login.may_lag { TIMEOUTS_IF_FAR } else { 1 };
    match within(limit, lacks_of_login(connector, login, monitor)).await {
        Ok(lacks) => (lacks.into_iter())
            .map(|lack| row(lack.problem, lack.remedy.with_place()))
            .collect(),
        Err(error) => vec![row(
            format!("it could not be checked: {error}"),
            "bring it back as a replica (a former primary as its alert says), or correct its row"
                .into(),
        )],
    }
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
    let check = move |connector: ProbeConnector| async move {
        let mut events = None;
        for account in monitor.as_deref().into_iter().chain([&login.account]) {
            let read =
                async { Events::read(connector.connect(&login.server, account).await?).await };
            events = within(EVENTS_TIME, read).await.ok().or(events);
            if events.is_some_and(|events| events != Events::Hidden) {
                break;
            }
        }
        events
    };
    let problem = on_own_thread(dataplane, check).await.ok()??.problem()?;
    Some(format!("{writer}: {problem}"))
}
