//! Probes the addresses that have left a server's host name while clients still use them.
//!
//! The other checks follow the name, so the server stays ONLINE. Without this probe, a statement on
//! a former address that falls silent would wait for minutes, and for ever if the host is frozen.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use quorumsql_runtime::Target;
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer};
use tokio::time::{sleep, timeout};

use super::check::{Failure, Sign};

/// Pause between two rounds, and between two attempts in a round.
const PAUSE: Duration = Duration::from_secs(1);
/// An address is down after this time without an answer. A round that waits for one address delays
/// the next by as much, so statements end within twice this time and a pause.
const SILENCE: Duration = Duration::from_secs(4);

/// Probes until the task is aborted. Returns at once for a server without a host name, and
/// while the monitor is off.
pub(super) async fn run(connector: ProbeConnector, target: &Target) {
    let (protocol, address) = target.server.clone();
    if target.is_on_request || address.host.parse::<IpAddr>().is_ok() {
        return;
    }
    let server = ProbedServer {
        protocol,
        address,
        tls: target.tls.clone(),
    };
    let mut open: HashMap<IpAddr, Option<ProbeConnection>> = HashMap::new();
    loop {
        sleep(PAUSE).await;
        let connector = &connector;
        let server = &server;
        let probes = connector.former_addresses(server).into_iter().map(|ip| {
            let connection = open.remove(&ip).flatten();
            async move {
                let probe = await_answer(connector, server, target, ip, connection);
                let answer = timeout(SILENCE, probe).await;
                (
                    ip,
                    answer
                        .inspect_err(|_| connector.mark_down(server, ip))
                        .unwrap_or(None),
                )
            }
        });
        let answered = join_all(probes).await;
        open = answered.into_iter().collect();
    }
}

/// Returns when a server at `ip` has answered, with the connection if the login succeeded.
async fn await_answer(
    connector: &ProbeConnector,
    server: &ProbedServer,
    target: &Target,
    ip: IpAddr,
    open: Option<ProbeConnection>,
) -> Option<ProbeConnection> {
    if let Some(mut open) = open
        && open.ping().await.is_ok()
    {
        return Some(open);
    }
    loop {
        let login = connector
            .connect_at(server, ip, &target.settings.account)
            .await;
        match login.map_err(|error| Failure::from(error).sign) {
            Err(Sign::Refused | Sign::Silent) => sleep(PAUSE).await,
            answer => return answer.ok(),
        }
    }
}
