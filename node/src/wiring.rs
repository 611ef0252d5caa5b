//! Starts the parts of a node in order, and connects them. Read this file first to see which parts
//! a running node has.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use quorumsql_admin::AdminServer;
use quorumsql_ai as ai;
use quorumsql_dataplane::DataPlane;
use quorumsql_failover::Failover;
use quorumsql_failover::operator::Operator;
use quorumsql_host::admin_password;
use quorumsql_host::config::{LogStore, NodeConfig};
use quorumsql_host::lifecycle::Lifecycle;
use quorumsql_host::own_file;
use quorumsql_host::process::PidFile;
use quorumsql_host::programs::Programs;
use quorumsql_host::telemetry::Telemetry;
use quorumsql_monitor::Monitor;
use quorumsql_raft::error::StartError;
use quorumsql_raft::{Consensus, LogStoreKind, RaftOptions, Timings};
use quorumsql_runtime::tls::Certificates;
use quorumsql_runtime::{LocalOverrides, Runtime};
use quorumsql_stats::Statistics;
use quorumsql_tasks::{boxed, keep_running};
use quorumsql_topology::Published;
use quorumsql_web::Web;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::BUILD;
use crate::admin_port;
use crate::certificate_names;
use crate::cli::RunArgs;
use crate::control_ports::{serve_admin, serve_grpc, serve_http, variable};
use crate::discovery::Discovery;
use crate::formation;
use crate::handover::{Predecessor, Sockets, hold_listeners};
use crate::interfaces::{Interfaces, OnUnbound};
use crate::kill;
use crate::local::NodeFacts;
use crate::logs;
use crate::passwords::PasswordReader;
use crate::scheduler;
use crate::served_file::{self, Applier};
use crate::service::{Service, recover_from_full_disk};
use crate::shutdown::Signals;
use crate::unused_values;
use crate::web_port::WebPort;

/// Runs a node until it is told to stop.
pub(crate) async fn run(config: NodeConfig, args: &RunArgs) -> anyhow::Result<()> {
    let telemetry = Arc::new(Telemetry::start(&config)?);
    report_panics();
    if let Some(advice) = crate::owner::foreign_file_advice(&config.node.data_dir) {
        tracing::warn!("{advice}");
    }
    let life = Arc::new(Lifecycle::new());
    let mut signals = Signals::install()?;
    let applier = Applier::new(args, &config)?;
    unused_values::log(&config)?;
    let mut raft = RaftOptions {
        seeds: formation::seeds(&config)?,
        ..raft_options(&config)
    };
    if !formation::await_cluster(&config, &raft, signals.any_stop()).await? {
        return Ok(());
    }
    if applier.is_some() {
        served_file::init(args, &config, &raft).await?;
    }
    // Check the identity before any other file, so that a wiped directory is reported as such.
    let identity = quorumsql_raft::membership::identity(&raft)?;
    // A container gets a new host name at each start, which is no wish to rename the node.
    if config.node.is_named_after_host {
        raft.name = identity.name;
    }
    certificate_names::add_own(&config).await;
    let certificates = load_certificates(&config)?;
    let interfaces = Arc::new(Interfaces::new(&config, args.reset_interfaces));
    {
        let life = life.clone();
        let telemetry = telemetry.clone();
        let certificates = certificates.clone();
        quorumsql_tasks::spawn(
            async move { signals.follow(&life, &telemetry, &certificates).await },
        );
    }
    let mut sockets = Sockets::default();
    let predecessor = if args.take_over {
        check_files(&config, &raft)?;
        Some(Predecessor::meet(&config, &interfaces, &mut sockets).await?)
    } else {
        None
    };
    let pid_file = args.pid_file.as_deref().map(PidFile::write).transpose()?;
    let pid_file = pid_file.or_else(|| served_file::write_pid_file(args));
    let consensus = start_consensus(&config, raft, &telemetry, &mut sockets).await?;
    let (runtime, dataplane) = start_dataplane(&config, &consensus, &certificates)?;
    // Keep this task out of the tasks that end with a restart: draining sessions still need their
    // passwords.
    let mut passwords = JoinSet::new();
    let reader = PasswordReader::new(&config, dataplane.clone());
    passwords.spawn(keep_running(reader, PasswordReader::run));
    crate::spans::connect(&config.otel, &telemetry, &dataplane);
    runtime.set_predecessor(predecessor.as_ref().map(|_| 0));
    let prober = dataplane.start_prober()?;
    let lock_reader = quorumsql_monitor::locks::LockReader::start(runtime.targets(), &prober);
    let (monitor, observed) = Monitor::start(runtime.targets(), prober);
    dataplane.watch_positions();
    let mut tasks = JoinSet::new();
    let failover = Failover::start(
        consensus.clone(),
        runtime.clone(),
        monitor.clone(),
        dataplane.clone(),
        &mut tasks,
    );
    let operator = Operator {
        consensus: consensus.clone(),
        runtime: runtime.clone(),
        dataplane: dataplane.clone(),
        failover,
    };
    tasks.spawn(keep_running(runtime.clone(), Runtime::renew_tls));
    let sharing = certificate_names::share(config.clone(), consensus.clone(), certificates.clone());
    tasks.spawn(boxed(sharing));
    let _following = follow(&operator, &monitor, observed, &mut tasks);
    if let Some(predecessor) = &predecessor {
        tasks.spawn(boxed(predecessor.clone().inform(operator.clone())));
        Predecessor::catch_up(&operator).await?;
    }

    let statistics = Statistics::start(
        consensus.clone(),
        dataplane.clone(),
        monitor.clone(),
        life.clone(),
        &config.node.data_dir,
    );
    if predecessor.is_some() {
        hold_listeners(&config.listen, &interfaces, &runtime, &mut sockets);
        interfaces
            .serve(
                &operator,
                &life,
                &statistics,
                &mut sockets,
                OnUnbound::FallBack,
            )
            .map_err(anyhow::Error::msg)?;
    }
    tasks.spawn(keep_running(
        (statistics.clone(), runtime.clone()),
        |(statistics, runtime)| quorumsql_stats::sampler::run(statistics, runtime),
    ));
    tasks.spawn(keep_running(
        (
            statistics.clone(),
            operator.clone(),
            certificates.clone(),
            lock_reader,
        ),
        |(statistics, node, certificates, locks)| {
            let alerts = move || node.failover.alerts();
            quorumsql_stats::problems::run(statistics, node.runtime, certificates, locks, alerts)
        },
    ));
    let (health, hosts) = serve_http(
        &config,
        &life,
        &operator,
        (&monitor, statistics.clone()),
        &certificates,
        &mut sockets,
        &mut tasks,
    )?;
    let variables = own_variables(&config);
    let programs = Programs(config.node.programs_dir.clone());
    tasks.spawn(keep_running(
        (operator.clone(), programs.clone()),
        |(node, programs)| scheduler::run(node.consensus, node.runtime, programs),
    ));
    tasks.spawn(keep_running(
        (operator.clone(), monitor.clone()),
        |(node, monitor)| Discovery::new(node.consensus, node.runtime, monitor).run(),
    ));
    tasks.spawn(boxed(admin_port::report(
        config.listen.clone(),
        consensus.clone(),
        runtime.clone(),
    )));
    let facts = NodeFacts {
        programs,
        health,
        operator: operator.clone(),
        telemetry: telemetry.clone(),
        certificates: certificates.clone(),
        variables,
        logs_dir: logs_dir(&config),
        applier: applier.as_ref().map(|applier| applier.handle.clone()),
    };
    let admin = AdminServer::new(
        consensus.clone(),
        dataplane.clone(),
        Arc::new(facts),
        config.node.data_dir.join(&config.node.import_dir),
    );
    let link = ai::Link::new(consensus.clone());
    let index = ai::WorkerIndex::new(link.clone(), runtime.clone());
    dataplane.find_nearest_by(Arc::new(index));
    let retrieval = ai::Retrieval::start(&link, &runtime, &statistics, &mut tasks);
    let services = serve_grpc(
        &config,
        operator.clone(),
        admin.clone(),
        retrieval,
        hosts,
        &certificates,
        &mut sockets,
        &mut tasks,
    )?;
    let web = Web::new(services, operator.clone(), statistics.clone(), life.clone());
    let web = WebPort::new(&config.listen, web, &runtime, &certificates, &mut sockets);
    tasks.spawn(boxed(interfaces.clone().once_bound(web.run())));
    let feeds = ai::Feeds::start(consensus.clone(), &link, &config.node.data_dir);
    tasks.spawn(boxed(feeds.clone().sweep()));
    let parts = ai::Parts {
        feeds,
        link,
        node: operator.clone(),
        admin: admin.clone(),
        statistics: statistics.clone(),
        certificates: certificates.clone(),
        addresses: mcp_addresses(interfaces.clone(), runtime.clone()),
        data_dir: std::path::absolute(&config.node.data_dir)?,
        log_level: config.log.level.clone(),
        build: crate::BUILD,
    };
    let supervisor = ai::Supervisor::new(parts, |addresses| sockets.lend(addresses));
    tasks.spawn(boxed(interfaces.clone().once_bound(supervisor.run())));
    // The ports of the bootstrap file are bound before those that variables name.
    serve_admin(
        &config,
        admin.clone(),
        &certificates,
        &mut sockets,
        &mut tasks,
    )?;
    let open = (interfaces.clone()).open(operator.clone(), life.clone(), statistics.clone());
    if let Some(applier) = applier {
        let (apply, in_force) = applier.start(admin, life.clone());
        tasks.spawn(boxed(apply));
        // `ctl setup` names a missing grant, but nobody runs that for a file.
        let dataplane = operator.dataplane.clone();
        tasks.spawn(boxed(async move {
            in_force.await;
            tokio::join!(open, dataplane.log_missing_grants());
        }));
    } else {
        tasks.spawn(boxed(open));
    }

    let recovery = recover_from_full_disk(consensus.clone(), life.clone());
    tasks.spawn(boxed(recovery));

    match predecessor {
        Some(predecessor) => predecessor.relieve(&mut sockets),
        None => consensus.mark_started(),
    }
    Service {
        config: &config,
        life: &life,
        interfaces: &interfaces,
        statistics: &statistics,
        node: operator,
        sockets,
        tasks,
        pid_file: pid_file.as_ref(),
    }
    .run()
    .await?;
    telemetry.finish();
    if let Some(removed) = consensus.dismissal() {
        return Err(removed.into());
    }
    life.failure().map(anyhow::Error::msg).map_or(Ok(()), Err)
}

fn mcp_addresses(interfaces: Arc<Interfaces>, runtime: Arc<Runtime>) -> ai::Addresses {
    Box::new(move |port| interfaces.of_mcp(&crate::interfaces::rows(&runtime), port))
}

/// The certificate and the key of the ports that clients use.
pub(crate) fn load_certificates(config: &NodeConfig) -> anyhow::Result<Arc<Certificates>> {
    let (chain, key) = config.server_certificate();
    Certificates::load(chain, key, config.node.data_dir.clone())
        .context("the certificate that clients are shown ([tls] server_cert, server_key)")
}

/// Reads the files on which the rest of the start can fail, before an old process gives up anything.
fn check_files(config: &NodeConfig, raft: &RaftOptions) -> anyhow::Result<()> {
    Consensus::check_files(raft)?;
    LocalOverrides::load(&config.node.data_dir)?;
    crate::logins::read_rsa_key(config)?;
    let known = known_servers(config);
    if known.exists() {
        own_file::read_to_string(&known).with_context(|| known.display().to_string())?;
    }
    Ok(())
}

async fn start_consensus(
    config: &NodeConfig,
    options: RaftOptions,
    telemetry: &Arc<Telemetry>,
    sockets: &mut Sockets,
) -> anyhow::Result<Consensus> {
    let address = &config.listen.peer;
    let port = sockets
        .listen(address)
        .map_err(|error| StartError::Listen {
            address: address.clone(),
            reason: error.to_string(),
        })?;
    let consensus = Consensus::start_on(Some(port), options, Arc::new(ai::NodeValidator)).await?;
    {
        let consensus = consensus.clone();
        let telemetry = telemetry.clone();
        quorumsql_tasks::spawn(async move { leave(&consensus, &telemetry).await });
    }
    let identity = consensus.identity();
    tracing::info!(
        version = BUILD, cluster = identity.cluster_id, node = identity.node_id, slot = identity.slot, name = identity.name,
        data_dir = %config.node.data_dir.display(), "node starts"
    );
    Ok(consensus)
}

fn start_dataplane(
    config: &NodeConfig,
    consensus: &Consensus,
    certificates: &Arc<Certificates>,
) -> anyhow::Result<(Arc<Runtime>, DataPlane)> {
    let (runtime, initial) = Runtime::start(
        consensus.clone(),
        certificates.clone(),
        LocalOverrides::load(&config.node.data_dir)?,
        ai::check_rules,
    );
    if let Some(weakness) = admin_password::weakness(&variable(&runtime, "admin-admin_credentials"))
    {
        tracing::warn!("{weakness}");
    }
    let dataplane = crate::workers::start(&config.node, consensus.identity().slot, initial)?;
    dataplane
        .keep_known_servers(known_servers(config))
        .context("the servers that this node knows")?;
    dataplane.set_zone(config.node.zone.clone());
    dataplane.write_logs_to(logs_dir(config));
    logs::rotate_on_signal(dataplane.clone())?;
    crate::logins::set_secrets(config, consensus, certificates, &dataplane)?;
    certificates.include_peers(consensus.clone());
    kill::connect(consensus, &dataplane);
    Ok((runtime, dataplane))
}

/// Starts the tasks that apply committed and observed changes to the data plane. Returns the tasks
/// that must continue after a new process has taken over.
fn follow(
    node: &Operator,
    monitor: &Monitor,
    observed: watch::Receiver<Published>,
    tasks: &mut JoinSet<()>,
) -> JoinSet<()> {
    tasks.spawn(keep_running(node.clone(), |node| async move {
        let is_needed = |one: &_, back_for| node.failover.needs_override(one, back_for);
        let overrides = &node.runtime.overrides;
        overrides.supervise(&node.consensus, is_needed).await;
    }));
    tasks.spawn(keep_running(
        (node.clone(), observed.clone()),
        |(node, observed)| async move { node.runtime.steer(&node.dataplane, observed).await },
    ));
    let mut following = JoinSet::new();
    following.spawn(boxed(
        monitor.clone().probe_suspects(node.dataplane.suspects()),
    ));
    following.spawn(keep_running(
        (node.clone(), observed),
        |(node, observed)| async move { node.runtime.follow(&node.dataplane, observed).await },
    ));
    following
}

/// Ends the process at once when consensus says so, because the node would no longer serve the
/// cluster's decisions.
async fn leave(consensus: &Consensus, telemetry: &Telemetry) {
    let leave = consensus.must_leave().await;
    tracing::error!(
        exit_code = leave.exit_code,
        reason = leave.reason,
        "this process ends"
    );
    telemetry.finish();
    std::process::exit(leave.exit_code.into());
}

/// Logs each panic with its location. A panic ends only its own task, and the node's lasting
/// tasks start again.
fn report_panics() {
    std::panic::set_hook(Box::new(|panic| {
        tracing::error!(thread = std::thread::current().name().unwrap_or("unnamed"), backtrace = %std::backtrace::Backtrace::capture(), "panic: {panic}");
    }));
}

/// The file with the keys and certificates of the servers that get passwords from this node.
pub(crate) fn known_servers(config: &NodeConfig) -> PathBuf {
    config.node.data_dir.join("known-servers")
}

fn logs_dir(config: &NodeConfig) -> PathBuf {
    config.node.data_dir.join(&config.node.logs_dir)
}

/// The consensus settings from the bootstrap file.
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
        build: BUILD.to_owned(),
        seeds: None,
    }
}

/// The variables that the bootstrap file sets.
fn own_variables(config: &NodeConfig) -> Vec<(String, String)> {
    let threads = config.node.threads.to_string();
    let version = quorumsql_store::tables::ADMIN_VERSION.to_owned();
    let own = [
        ("admin-version", &version),
        ("mysql-threads", &threads),
        ("pgsql-threads", &threads),
        ("mysql-interfaces", &config.listen.mysql),
        ("pgsql-interfaces", &config.listen.pgsql),
        ("mcp-interfaces", &config.listen.mcp),
        ("admin-mysql_ifaces", &config.listen.admin_mysql),
        ("admin-pgsql_ifaces", &config.listen.admin_pgsql),
    ];
    own.into_iter()
        .map(|(name, value)| (name.to_owned(), value.clone()))
        .collect()
}
