//! Opens the ports of the control plane: HTTP, gRPC and the two admin SQL ports.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use quorumsql_admin::AdminServer;
use quorumsql_api::grpc::credentials::Credentials;
use quorumsql_api::grpc::hosts::{self, HostReceiver};
use quorumsql_api::grpc::{self, Protection, Services};
use quorumsql_api::http;
use quorumsql_failover::operator::Operator;
use quorumsql_host::config::{ListenSection, NodeConfig, is_loopback};
use quorumsql_host::lifecycle::Lifecycle;
use quorumsql_host::programs::Programs;
use quorumsql_monitor::Monitor;
use quorumsql_runtime::Runtime;
use quorumsql_runtime::tls::Certificates;
use quorumsql_setup::Checker;
use quorumsql_sql::{Face, ServeOptions};
use quorumsql_stats::Statistics;
use quorumsql_tasks::boxed;
use tokio::net::{TcpListener, UnixListener};
use tokio::task::JoinSet;

use crate::BUILD;
use crate::handover::Sockets;

/// Serves health and metrics. Returns the sources of both, and the port's gRPC clients.
pub(crate) fn serve_http(
    config: &NodeConfig,
    life: &Arc<Lifecycle>,
    operator: &Operator,
    (monitor, statistics): (&Monitor, Arc<Statistics>),
    certificates: &Arc<Certificates>,
    sockets: &mut Sockets,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<(http::HealthFacts, HostReceiver)> {
    let seen = http::HealthFacts {
        build: BUILD,
        life: life.clone(),
        consensus: operator.consensus.clone(),
        dataplane: operator.dataplane.clone(),
        runtime: operator.runtime.clone(),
        monitor: monitor.clone(),
        failover: operator.failover.clone(),
        statistics,
        decisions: Arc::default(),
        certificates: certificates.clone(),
        open: config.listen.allow_insecure,
        programs: Programs(config.node.programs_dir.clone()),
    };
    tasks.spawn(boxed(http::DecisionTotals::count(
        seen.decisions.clone(),
        operator.clone(),
    )));
    let (sender, hosts) = hosts::channel();
    let address = &config.listen.http;
    if !address.is_empty() {
        let listener = sockets
            .listen(address)
            .with_context(|| format!("listen.http = {address}"))?;
        http::spawn(listener, seen.clone(), sender)?;
    }
    Ok((seen, hosts))
}

/// Serves the gRPC API, unless the bootstrap file turns it off. Returns the services, which the
/// REST API also uses.
pub(crate) fn serve_grpc(
    config: &NodeConfig,
    operator: Operator,
    admin: AdminServer,
    retrieval: Arc<quorumsql_ai::Retrieval>,
    hosts: HostReceiver,
    certificates: &Arc<Certificates>,
    sockets: &mut Sockets,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<Services> {
    let runtime = operator.runtime.clone();
    let credentials = Credentials::new(move |name| variable(&runtime, name));
    let is_certified_by_cluster = config.tls.server_cert.as_os_str().is_empty();
    let authority = is_certified_by_cluster.then(|| {
        config
            .server_certificate()
            .0
            .with_file_name("client-ca.pem")
    });
    let checker = Checker::start(
        operator.clone(),
        config.listen.clone(),
        authority,
        admin.statistics(),
    );
    let services = Services::new(operator, &admin, retrieval, checker, credentials);
    if config.listen.grpc.is_empty() {
        return Ok(services);
    }
    let (listener, demands_tls) =
        bind(&config.listen, "listen.grpc", &config.listen.grpc, sockets)?;
    let protection = if demands_tls {
        Protection::Tls(certificates.clone())
    } else {
        Protection::Plain
    };
    let serving = grpc::serve(listener, protection, services.clone());
    tasks.spawn(boxed(async move {
        if let Err(error) = serving.await {
            tracing::error!(%error, "the admin gRPC listener ended");
        }
    }));
    let serving = hosts::serve(hosts, services.clone());
    tasks.spawn(boxed(async move {
        if let Err(error) = serving.await {
            tracing::error!(%error, "the health port no longer answers database hosts");
        }
    }));
    serve_ctl_socket(config, services.clone(), sockets, tasks);
    Ok(services)
}

/// Serves `ctl.sock`. A failure is only a warning: a file system without sockets must not keep the
/// node from serving clients.
fn serve_ctl_socket(
    config: &NodeConfig,
    services: Services,
    sockets: &mut Sockets,
    tasks: &mut JoinSet<()>,
) {
    let listener = sockets
        .listen_for_ctl(&config.node.data_dir)
        .and_then(UnixListener::from_std);
    tasks.spawn(boxed(async move {
        let serving = async { grpc::serve_owner(listener?, services).await };
        if let Err(error) = serving.await {
            tracing::warn!(%error, "ctl.sock in the data directory is not served: ctl needs a password on this host too");
        }
    }));
}

/// Serves the admin SQL ports that the bootstrap file names.
pub(crate) fn serve_admin(
    config: &NodeConfig,
    server: AdminServer,
    certificates: &Arc<Certificates>,
    sockets: &mut Sockets,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<()> {
    for (key, address, face) in [
        (
            "listen.admin_mysql",
            &config.listen.admin_mysql,
            Face::Mysql,
        ),
        (
            "listen.admin_pgsql",
            &config.listen.admin_pgsql,
            Face::Pgsql,
        ),
    ] {
        if address.is_empty() {
            continue;
        }
        let (listener, require_tls) = bind(&config.listen, key, address, sockets)?;
        let certificates = certificates.clone();
        let current = move |face| match face {
            Face::Mysql => certificates.current().mysql.clone(),
            Face::Pgsql => certificates.current().pgsql.clone(),
        };
        let options = ServeOptions {
            require_tls,
            tls: Some(Arc::new(current)),
        };
        let server = server.clone();
        tasks.spawn(boxed(async move {
            match face {
                Face::Mysql => server.serve_mysql(listener, options).await,
                Face::Pgsql => server.serve_pgsql(listener, options).await,
            }
        }));
    }
    Ok(())
}

/// The value in force of the variable `name`.
pub(crate) fn variable(runtime: &Runtime, name: &str) -> String {
    runtime
        .effective()
        .committed
        .variables
        .get(name)
        .unwrap_or_default()
        .to_owned()
}

/// Binds an admin listener, and returns whether the listener requires TLS.
fn bind(
    listen: &ListenSection,
    key: &str,
    address: &str,
    sockets: &mut Sockets,
) -> anyhow::Result<(TcpListener, bool)> {
    let parsed: SocketAddr = address
        .parse()
        .with_context(|| format!("{key} = {address}"))?;
    let listener = sockets
        .listen(&parsed.to_string())
        .and_then(TcpListener::from_std)
        .with_context(|| format!("{key} = {address}"))?;
    if listen.allow_insecure && !is_loopback(parsed.ip()) {
        tracing::warn!(
            listener = key,
            "listens off loopback without demanding TLS because listen.allow_insecure is set"
        );
    }
    Ok((listener, listen.demands_tls(address)))
}
