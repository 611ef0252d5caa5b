//! The survey: a task that queries servers for their replication identities. It runs only while
//! reads go to hostgroups outside the replication pairs, whose writers must be discovered.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{Protocol, RuntimeState, ServerAddress, ServerStatus};
use quorumsql_io::ticker::micros;

use super::Domains;
use crate::machine::Machine;
use crate::pool::{ConnectError, WorkerResources};
use crate::probe::{Identity, ProbeConnector, ProbedServer};

/// Timeout for one server's answer, including the login.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum interval between two queries to a server, in microseconds.
pub(super) const INTERVAL: u64 = 10_000_000;

/// The result of the last survey of one server.
#[derive(Clone, Debug)]
pub(super) struct SurveyResult {
    pub(super) time: u64,
    /// `None` if the query failed.
    pub(super) identity: Option<Identity>,
    /// The machine that told `identity`.
    pub(super) machine: Option<Machine>,
}

pub(super) type Survey = HashMap<ServerAddress, SurveyResult>;

pub(super) async fn run(
    (domains, worker): (Arc<Domains>, Rc<WorkerResources>),
    connector: Rc<ProbeConnector>,
    protocol: Protocol,
) {
    let mut survey = Survey::new();
    loop {
        let state = domains.survey_demanded(protocol).await;
        let Some(account) = &state.config.side(protocol).monitor else {
            continue;
        };
        let servers = servers(&state, protocol);
        survey.retain(|address, _| servers.contains_key(address));
        for (address, server) in servers {
            let last = survey.get(&address);
            let time = micros();
            if last.is_some_and(|last| time - last.time < INTERVAL) {
                continue;
            }
            let asking = async {
                let mut connection = connector.connect(&server, account).await?;
                Ok((connection.identify().await?, connection.machine().await?))
            };
            let answer = worker.ticker().guard(QUERY_TIMEOUT, Box::pin(asking)).await;
            let answer = answer.unwrap_or(Err(ConnectError::Timeout));
            if let Err(error) = &answer
                && last.is_none_or(|last| last.identity.is_some())
            {
                tracing::warn!(
                    "read consistency: cannot tell whether {} is a replica: {error}",
                    server.address
                );
            }
            let (identity, machine) = answer.ok().unzip();
            survey.insert(
                address,
                SurveyResult {
                    time,
                    identity,
                    machine: machine.flatten(),
                },
            );
        }
        domains.learn(protocol, survey.clone(), &worker.rows);
    }
}

/// The servers to survey: all online ones except the pairs' readers, whose writer is configured.
fn servers(state: &RuntimeState, protocol: Protocol) -> HashMap<ServerAddress, ProbedServer> {
    let side = state.config.side(protocol);
    let all = state.placement.servers(protocol).iter();
    all.filter(|server| server.status == ServerStatus::Online)
        .filter(|server| side.writer_of(server.hostgroup) == server.hostgroup)
        .map(|server| (server.address.clone(), ProbedServer::of(protocol, server)))
        .collect()
}
