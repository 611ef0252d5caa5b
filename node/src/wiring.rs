//! The table of contents of a running node: what is started, in which order, and how it ends.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_raft::{Consensus, LogStoreKind, RaftOptions, Timings};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::admin::AdminServer;
use crate::admin_password;
use crate::admin_port;
use crate::config::{LogStore, NodeConfig};
use crate::failover::Failover;
use crate::grpc::credentials::Credentials;
use crate::grpc::{self, Protection};
use crate::http;
use crate::interfaces::{self, Interfaces};
use crate::kill;
use crate::lifecycle::{Lifecycle, Stage};
use crate::local::NodeFacts;
use crate::monitor::Monitor;
use crate::operator::Operator;
use crate::programs::Programs;
use crate::runtime::{RowValidator, Runtime};
use crate::scheduler;
use crate::shutdown::{self, Signals};
use crate::sql_server::{Face, ServeOptions};
use crate::telemetry::Telemetry;
use crate::tls::Certificates;

/// Runs a node until it is told to stop.
pub(crate) async fn run(config: NodeConfig) -> anyhow::Result<()> {
    let telemetry = Arc::new(Telemetry::start(&config.log, &config.otel)?);
    report_panics();
    let life = Arc::new(Lifecycle::new());
    let signals = Signals::install()?;
    let (chain, key) = config.server_certificate();
    let certificates = Certificates::load(chain, key, config.node.data_dir.clone())
        .context("the certificate that clients are shown ([tls] server_cert, server_key)")?;
    {
        let (life, telemetry, certificates) = (life.clone(), telemetry.clone(), certificates.clone());
        tokio::spawn(async move { signals.follow(&life, &telemetry, &certificates).await });
    }
    let consensus = start_consensus(&config, &telemetry).await?;
    let (runtime, dataplane) = start_dataplane(&config, &consensus, &certificates)?;
    let (monitor, observed) = Monitor::start(runtime.targets(), dataplane.start_prober()?);
    let mut tasks = JoinSet::new();
    let failover = Failover::start(consensus.clone(), runtime.clone(), monitor.clone(), dataplane.clone(), &mut tasks);
    let operator = Operator { consensus: consensus.clone(), runtime: runtime.clone(), dataplane: dataplane.clone(), failover };

    serve_http(&config, &life, &operator, &monitor, &mut tasks)?;
    let variables = own_variables(&config);
    let programs = Programs(config.node.programs_dir.clone());
    tasks.spawn(scheduler::run(consensus.clone(), runtime.clone(), programs.clone()));
    tasks.spawn(admin_port::report(config.listen.clone(), consensus.clone(), runtime.clone()));
    let facts = Arc::new(NodeFacts::new(
        runtime.clone(),
        programs,
        monitor.clone(),
        operator.clone(),
        life.clone(),
        telemetry.clone(),
        certificates.clone(),
        variables,
    ));
    tasks.spawn(monitor.clone().probe_suspects(dataplane.suspects()));
    serve_grpc(&config, operator, &certificates, &mut tasks).await?;
    {
        let (runtime, dataplane) = (runtime.clone(), dataplane.clone());
        tasks.spawn(async move { runtime.follow(&dataplane, observed).await });
    }
    {
        let interfaces = Interfaces { mysql: config.listen.mysql.clone(), pgsql: config.listen.pgsql.clone() };
        let (consensus, runtime, dataplane, life) = (consensus.clone(), runtime.clone(), dataplane.clone(), life.clone());
        tasks.spawn(async move { interfaces::open(interfaces, &consensus, &runtime, &dataplane, &life).await });
    }
    serve_admin(&config, AdminServer::new(consensus.clone(), dataplane.clone(), facts), &certificates, &mut tasks).await?;

    let mut requests = life.shutdown_requests();
    requests.wait_for(|count| *count > 0).await?;
    stop(&config, &life, &consensus, dataplane, tasks).await?;
    telemetry.finish();
    Ok(())
}

async fn start_consensus(config: &NodeConfig, telemetry: &Arc<Telemetry>) -> anyhow::Result<Consensus> {
    let consensus = Consensus::start(raft_options(config), Arc::new(RowValidator)).await?;
    {
        let (consensus, telemetry) = (consensus.clone(), telemetry.clone());
        tokio::spawn(async move { leave(&consensus, &telemetry).await });
    }
    let identity = consensus.identity();
    tracing::info!(
        version = env!("QUORUMSQL_BUILD"), cluster = identity.cluster_id, node = identity.node_id, slot = identity.slot, name = identity.name,
        data_dir = %config.node.data_dir.display(), "node starts"
    );
    Ok(consensus)
}

fn start_dataplane(
    config: &NodeConfig,
    consensus: &Consensus,
    certificates: &Arc<Certificates>,
) -> anyhow::Result<(Arc<Runtime>, DataPlane)> {
    let (runtime, initial) = Runtime::start(consensus.clone(), certificates.clone());
    if let Some(weakness) = admin_password::weakness(&variable(&runtime, "admin-admin_credentials")) {
        tracing::warn!("{weakness}");
    }
    let dataplane = DataPlane::start(DataPlaneOptions { threads: config.node.threads, slot: consensus.identity().slot }, initial)?;
    dataplane.keep_known_servers(known_servers(config)).context("the servers that this node knows")?;
    dataplane.hide_users_with(certificates.secret()?);
    kill::connect(consensus, &dataplane);
    Ok((runtime, dataplane))
}

/// Hands leadership over and drains the sessions, then ends all parts.
async fn stop(
    config: &NodeConfig,
    life: &Lifecycle,
    consensus: &Consensus,
    dataplane: DataPlane,
    mut tasks: JoinSet<()>,
) -> anyhow::Result<()> {
    tokio::join!(consensus.stand_down(), shutdown::drain(&config.drain, life, &dataplane));
    life.enter(Stage::Stopping);
    tracing::info!("node stops");
    if tokio::time::timeout(Duration::from_secs(5), consensus.shutdown()).await.is_err() {
        tracing::warn!("consensus did not stop within 5 s");
    }
    tasks.shutdown().await;
    tokio::task::spawn_blocking(move || dataplane.shutdown()).await?;
    Ok(())
}

/// Ends the process at once when it must not go on: what it would serve is not what its cluster has decided.
async fn leave(consensus: &Consensus, telemetry: &Telemetry) {
    let leave = consensus.must_leave().await;
    tracing::error!(exit_code = leave.exit_code, reason = leave.reason, "this process ends");
    telemetry.finish();
    std::process::exit(leave.exit_code.into());
}

/// A panic ends its task; the log says where.
fn report_panics() {
    std::panic::set_hook(Box::new(|panic| {
        tracing::error!(thread = std::thread::current().name().unwrap_or("unnamed"), backtrace = %std::backtrace::Backtrace::capture(), "panic: {panic}");
    }));
}

/// Keys and certificates of the servers that get passwords from this node.
pub(crate) fn known_servers(config: &NodeConfig) -> PathBuf {
    config.node.data_dir.join("known-servers")
}

/// What consensus needs of the bootstrap file.
pub(crate) fn raft_options(config: &NodeConfig) -> RaftOptions {
    RaftOptions {
        data_dir: config.node.data_dir.clone(),
        name: config.node.name.clone(),
        log_store: match config.raft.log_store {
            LogStore::Sled => LogStoreKind::Sled,
            LogStore::Sqlite => LogStoreKind::Sqlite,
        },
        timings: Timings {
            heartbeat: *config.raft.heartbeat,
            election_min: *config.raft.election_min,
            election_max: *config.raft.election_max,
            storage_timeout: *config.raft.storage_timeout,
        },
        peer_listen: config.listen.peer.clone(),
        advertise: config.advertise().to_owned(),
        build: env!("QUORUMSQL_BUILD").to_owned(),
    }
}

/// Variables that the bootstrap file decides.
fn own_variables(config: &NodeConfig) -> Vec<(String, String)> {
    let threads = config.node.threads.to_string();
    let version = quorumsql_raft::tables::ADMIN_VERSION.to_owned();
    let own = [
        ("admin-version", &version),
        ("mysql-threads", &threads),
        ("pgsql-threads", &threads),
        ("mysql-interfaces", &config.listen.mysql),
        ("pgsql-interfaces", &config.listen.pgsql),
        ("admin-mysql_ifaces", &config.listen.admin_mysql),
        ("admin-pgsql_ifaces", &config.listen.admin_pgsql),
    ];
    own.into_iter().map(|(name, value)| (name.to_owned(), value.clone())).collect()
}

fn serve_http(
    config: &NodeConfig,
    life: &Arc<Lifecycle>,
    operator: &Operator,
    monitor: &Monitor,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<()> {
    let http = std::net::TcpListener::bind(&config.listen.http).with_context(|| format!("listen.http = {}", config.listen.http))?;
    let seen = http::HealthFacts {
        life: life.clone(),
        consensus: operator.consensus.clone(),
        dataplane: operator.dataplane.clone(),
        runtime: operator.runtime.clone(),
        monitor: monitor.clone(),
        failover: operator.failover.clone(),
        decisions: Arc::default(),
        open: config.listen.allow_insecure,
    };
    tasks.spawn(http::DecisionTotals::count(seen.decisions.clone(), operator.clone()));
    http::spawn(http, seen)
}

async fn serve_grpc(
    config: &NodeConfig,
    operator: Operator,
    certificates: &Arc<Certificates>,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<()> {
    if config.listen.grpc.is_empty() {
        return Ok(());
    }
    let (listener, local) = bind("listen.grpc", &config.listen.grpc).await?;
    let protection = if demands_tls(config, "listen.grpc", local) { Protection::Tls(certificates.clone()) } else { Protection::Plain };
    let (consensus, runtime) = (operator.consensus.clone(), operator.runtime.clone());
    tasks.spawn(async move {
        let credentials = Credentials::new(move |name| variable(&runtime, name));
        if let Err(error) = grpc::serve(listener, protection, consensus, operator, credentials).await {
            tracing::error!(%error, "the admin gRPC listener ended");
        }
    });
    Ok(())
}

async fn serve_admin(
    config: &NodeConfig,
    server: AdminServer,
    certificates: &Arc<Certificates>,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<()> {
    for (key, address, face) in
        [("listen.admin_mysql", &config.listen.admin_mysql, Face::Mysql), ("listen.admin_pgsql", &config.listen.admin_pgsql, Face::Pgsql)]
    {
        if address.is_empty() {
            continue;
        }
        let (listener, local) = bind(key, address).await?;
        let options = ServeOptions { require_tls: demands_tls(config, key, local), tls: Some(certificates.clone()) };
        let server = server.clone();
        tasks.spawn(async move {
            match face {
                Face::Mysql => server.serve_mysql(listener, options).await,
                Face::Pgsql => server.serve_pgsql(listener, options).await,
            }
        });
    }
    Ok(())
}

/// The value in force.
fn variable(runtime: &Runtime, name: &str) -> String {
    runtime.effective().committed.variables.get(name).unwrap_or_default().to_owned()
}

/// Binds an admin listener and says whether it is on loopback.
async fn bind(key: &str, address: &str) -> anyhow::Result<(TcpListener, bool)> {
    let address: SocketAddr = address.parse().with_context(|| format!("{key} = {address}"))?;
    let listener = TcpListener::bind(address).await.with_context(|| format!("{key} = {address}"))?;
    Ok((listener, grpc::is_loopback(address.ip())))
}

/// Whether an admin listener refuses plain text: off loopback it does, unless `allow_insecure` is said.
fn demands_tls(config: &NodeConfig, key: &str, local: bool) -> bool {
    if !local && config.listen.allow_insecure {
        tracing::warn!(listener = key, "listens off loopback without demanding TLS because listen.allow_insecure is set");
    }
    !local && !config.listen.allow_insecure
}
