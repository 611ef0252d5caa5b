//! Asks each node as the service will, and finds this host's server among the listed ones.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use quorumsql_config::ServerAddress;
use quorumsql_ctl::standing::NodeClient;
use quorumsql_proto::admin::{DomainStatus, ServerStanding, StandingFilter};

use super::local::LocalServer;
use super::{Report, SetupArgs};
use crate::service::host::is_this_host;
use crate::source::parse_address;

/// The place of this host's server in its domain.
pub(super) struct Membership {
    pub(super) server: ServerAddress,
    pub(super) writer: ServerAddress,
    /// The server is the writer or a synchronous replica, so its configuration is known to work.
    pub(super) is_in_use: bool,
}

struct Listing {
    servers: Vec<ServerStanding>,
    domains: Vec<DomainStatus>,
}

pub(super) async fn ask(
    args: &SetupArgs,
    local: &LocalServer,
    ca: Option<&Path>,
    password: &str,
    report: &mut Report,
) -> anyhow::Result<Membership> {
    let mut listing = None;
    let mut answering = Vec::new();
    let mut errors = Vec::new();
    for node in &args.nodes {
        match list(node, ca, (&args.user, password), local.protocol()).await {
            Ok(answer) => {
                listing = Some(answer);
                answering.push(node.as_str());
            }
            Err(error) => errors.push(format!("{node}: {error:#}")),
        }
    }
    let Some(Listing { servers, domains }) = listing else {
        let tls = match ca {
            Some(_) => "a listener without TLS, as on loopback, needs no --ca",
            None => "TLS needs --ca",
        };
        bail!(
            "no node with a quorum accepts {}: {}. The nodes' health or gRPC port must be open to this host, {tls}, and admin-stats_credentials must have the account",
            args.user,
            errors.join("; ")
        );
    };
    // The service needs only one node, so a node that is down is no obstacle.
    report.warnings.extend(errors);
    let answering = answering.join(", ");
    let account = &args.user;
    report
        .checked
        .push(format!("{account} logs in to {answering}"));

    let (server, hostgroup) = own_server(&servers, args.server.as_ref(), local.port)?;
    let domain = domains
        .iter()
        .find(|domain| domain.writer_hostgroup == hostgroup)
        .context("the domain has just been changed; try again")?;
    ensure!(
        domain.executor == "managed",
        "hostgroup {hostgroup} is no managed domain: it has no automatic failover. To do: run ctl setup with --managed"
    );
    let [writer] = &domain.writers[..] else {
        bail!("hostgroup {hostgroup} has no primary at present; try again when it has one");
    };
    report.checked.push(format!(
        "{server} is this host, and is listed in hostgroup {hostgroup}, which has automatic failover"
    ));
    let name = server.to_string();
    Ok(Membership {
        is_in_use: *writer == name || domain.ackers.contains(&name),
        writer: parse_address(writer).map_err(anyhow::Error::msg)?,
        server,
    })
}

async fn list(
    node: &str,
    ca: Option<&Path>,
    account: (&str, &str),
    protocol: &str,
) -> anyhow::Result<Listing> {
    let mut client = NodeClient::connect(node, ca, account).await?;
    let filter = StandingFilter {
        protocol: protocol.into(),
        server: String::new(),
    };
    Ok(Listing {
        servers: client.standings(filter).await?.servers,
        domains: client.domains(protocol).await?,
    })
}

/// The listed server that has this host's address and the configured `port`, with the writer
/// hostgroup of its domain. A service with another server's name could stop the writer.
fn own_server(
    listed: &[ServerStanding],
    given: Option<&ServerAddress>,
    port: Option<u16>,
) -> anyhow::Result<(ServerAddress, u32)> {
    let mut found = Vec::new();
    for entry in listed {
        if let Ok(server) = parse_address(&entry.server)
            && given.is_none_or(|given| *given == server)
            && port.is_none_or(|port| port == server.port)
            && is_this_host(&server).unwrap_or(false)
        {
            found.push((server, entry.writer_hostgroup));
        }
    }
    ensure!(
        found.len() < 2,
        "the cluster lists this host more than once. Choose the server with --server; it must be in only one domain"
    );
    found.pop().with_context(|| {
        let name = given.map_or(String::new(), |given| format!("the name {given}, "));
        let port = port.map_or(String::new(), |port| format!(" and its server's port {port}"));
        let names: Vec<_> = listed.iter().map(|entry| entry.server.as_str()).collect();
        format!(
            "no server in the cluster's list ({}) has {name}this host's address{port}. To do: list this server with ctl setup",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_server_is_listed_and_has_the_configured_port() {
        let listed = ["127.0.0.1:5432", "127.0.0.1:5433"].map(|server| ServerStanding {
            server: server.into(),
            ..ServerStanding::default()
        });
        let first = parse_address("127.0.0.1:5432").unwrap();
        for (given, port, expected) in [
            (None, Some(5433), Some(5433)),
            (Some(&first), None, Some(5432)),
            (None, None, None),
            (None, Some(5434), None),
            (Some(&first), Some(5433), None),
        ] {
            let found = own_server(&listed, given, port).ok();
            assert_eq!(found.map(|(server, _)| server.port), expected);
        }
    }
}
