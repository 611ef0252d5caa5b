//! A site like a user's: three nodes, three database hosts and a spare host.
//!
//! What a DBA would type on a host is a shell function in `scripts`, which [`Host::run`] calls.
//! Every product has the same functions. The site knows no scenario.

mod cluster;
mod handover;
mod host;
mod release;
mod sandbox;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorumsql_harness::certificates::{Authority, Validity};
use quorumsql_harness::process::Process;
use quorumsql_harness::wait::{Polling, try_eventually};
use tokio::task::JoinSet;

pub(crate) use self::cluster::{Cluster, Record, admin};
pub(crate) use self::host::{Host, Network};
pub(crate) use self::release::{Product, Release};
pub(crate) use self::sandbox::Sandbox;
pub(crate) use self::upgrade::CONNECTION_LIMIT;

pub(crate) const NODES: [Host; 3] = [Host("node1"), Host("node2"), Host("node3")];
/// The first server is the first primary.
pub(crate) const SERVERS: [Host; 3] = [Host("db1"), Host("db2"), Host("db3")];
/// The side that [`Site::add_new_side`] adds, with its first primary first.
pub(crate) const NEW_SERVERS: [Host; 3] = [Host("db4"), Host("db5"), Host("db6")];
/// A database host outside the domain, for copies and restores.
pub(crate) const SPARE: Host = Host("spare");

/// A time limit that only a hang exceeds.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
pub(crate) const POLLING: Polling = Polling::every_ms(500, PATIENCE);

/// The server with the address `host:port`.
pub(crate) fn server_named(address: &str) -> Option<Host> {
    let (name, _) = address.split_once(':')?;
    let mut servers = SERVERS.into_iter().chain(NEW_SERVERS);
    servers.find(|server| server.0 == name)
}

/// All servers but one.
pub(crate) fn servers_besides(server: Host) -> Vec<Host> {
    SERVERS
        .into_iter()
        .filter(|other| *other != server)
        .collect()
}

/// All nodes but one.
pub(crate) fn nodes_besides(node: Host) -> Vec<Host> {
    NODES.into_iter().filter(|other| *other != node).collect()
}

pub(crate) struct Site {
    pub(crate) release: Release,
    pub(crate) network: Network,
    pub(crate) cluster: Cluster,
    /// Issues the servers' certificates.
    authority: Authority,
    /// The servers of the domain.
    servers: Vec<Host>,
    /// Whether the servers are to have rejoin services.
    has_services: bool,
    /// The rejoin services that run.
    services: BTreeMap<Host, Process>,
    killed: BTreeSet<Host>,
    frozen: BTreeSet<Host>,
}

impl Site {
    /// Starts an empty cluster, and a primary with a backup and two asynchronous replicas.
    pub(crate) async fn start(
        sandbox: Sandbox,
        release: Release,
        logs: &Path,
    ) -> anyhow::Result<Self> {
        Self::start_with(sandbox, release, logs, &SERVERS).await
    }

    /// Like [`Self::start`], with only the first of [`SERVERS`].
    pub(crate) async fn start_with(
        sandbox: Sandbox,
        release: Release,
        logs: &Path,
        servers: &[Host],
    ) -> anyhow::Result<Self> {
        let network = Network::create(sandbox, logs).await?;
        set_archive_delays(Duration::ZERO, Duration::ZERO)?;
        for node in NODES {
            network.add(node, ". node.sh").await?;
        }
        for server in SERVERS.into_iter().chain([SPARE]) {
            network.add(server, &release.profile()).await?;
        }
        let authority = Authority::new("databases");
        let (cluster, ()) = tokio::try_join!(Cluster::start(), start_servers(servers, &authority))?;
        release.verify(SERVERS[0]).await?;
        Ok(Self {
            release,
            network,
            cluster,
            authority,
            servers: servers.into(),
            has_services: true,
            services: BTreeMap::new(),
            killed: BTreeSet::new(),
            frozen: BTreeSet::new(),
        })
    }

    pub(crate) fn product(&self) -> Product {
        self.release.product
    }

    pub(crate) fn servers(&self) -> &[Host] {
        &self.servers
    }

    /// The server as the cluster names it.
    pub(crate) fn address(&self, server: Host) -> String {
        format!("{server}:{}", self.product().server_port())
    }

    pub(crate) async fn status(&self) -> anyhow::Result<Record> {
        self.cluster.row("SHOW FAILOVER STATUS").await
    }

    /// The committed writer. Fails during a promotion.
    pub(crate) async fn writer(&self) -> anyhow::Result<Host> {
        let sql = "/* linearizable */ SELECT hostname || ':' || port AS server FROM failover_roles \
            WHERE role = 'writer' AND (SELECT step FROM failover_state) IS NULL";
        let writers = self.cluster.ask(sql).await?;
        ensure!(writers.len() == 1, "{} servers are writers", writers.len());
        server_named(writers[0].text("server")).context("the writer is no server of the site")
    }

    pub(crate) async fn wait_writer(&self) -> anyhow::Result<Host> {
        try_eventually("a writer", POLLING, async || self.writer().await).await
    }

    /// Fails unless all replicas protect the domain, the rehearsal is ready, and no alert is left.
    pub(crate) async fn require_whole(&self, status: &Record) -> anyhow::Result<()> {
        let replicas = self.servers.len() - 1;
        let sql = format!(
            "SELECT hostname FROM failover_roles WHERE role = 'reader' AND NOT latched \
            AND (SELECT protected AND json_array_length(ackers) = {replicas} FROM failover_state)"
        );
        let readers = self.cluster.ask(&sql).await?.len();
        ensure!(
            readers == replicas,
            "not all replicas are readers that protect the domain"
        );
        if status
            .text("rehearsal_problems")
            .contains("pg_log_standby_snapshot()")
        {
            self.writer()
                .await?
                .query("SELECT pg_log_standby_snapshot()")
                .await?;
        }
        ensure!(
            status.text("rehearsal") == "ready",
            "the readiness check has not passed: {}",
            status.text("rehearsal_problems")
        );
        ensure!(
            status.text("alerts").is_empty(),
            "{}",
            status.text("alerts")
        );
        Ok(())
    }

    /// The domain's status and history and the services' last words, for a failure message.
    pub(crate) async fn describe(&self) -> String {
        let mut text = String::new();
        let node = self.cluster.untouched().unwrap_or(NODES[0]);
        for command in ["status", "history"] {
            let printed = node.run(&["ctl", "failover", command]).await;
            text += &format!("-- {command}\n{}\n", printed.unwrap_or_default());
        }
        for server in &self.servers {
            text += &format!("-- the service of {server}\n{}\n", server.service_log(6));
        }
        text
    }

    /// kill -9 of the server. Its rejoin service goes on.
    pub(crate) async fn kill_server(&mut self, server: Host) -> anyhow::Result<()> {
        self.killed.insert(server);
        server.call(&["crash"]).await
    }

    pub(crate) fn kill_service(&mut self, server: Host) {
        if let Some(mut service) = self.services.remove(&server) {
            service.kill();
        }
    }

    /// kill -9 of the server and of its service, so that nothing starts the server before healing.
    pub(crate) async fn kill_host(&mut self, server: Host) -> anyhow::Result<()> {
        self.kill_service(server);
        self.kill_server(server).await
    }

    pub(crate) async fn freeze_server(&mut self, server: Host) -> anyhow::Result<()> {
        self.frozen.insert(server);
        server.call(&["signal", "STOP"]).await
    }

    /// Cuts the hosts of `side` off from all others.
    pub(crate) async fn isolate(&mut self, side: &[Host]) -> anyhow::Result<()> {
        let nodes = NODES.into_iter().filter(|node| side.contains(node));
        self.cluster.absent.extend(nodes);
        let all = NODES.into_iter().chain(self.servers.iter().copied());
        let others: Vec<_> = all.filter(|host| !side.contains(host)).collect();
        self.network.cut(side, &others).await
    }

    /// Cuts a node off from the other nodes. It still reaches the servers.
    pub(crate) async fn cut_from_nodes(&mut self, node: Host) -> anyhow::Result<()> {
        self.cluster.absent.insert(node);
        self.network.cut(&[node], &nodes_besides(node)).await
    }

    /// Ends all faults. Killed processes start as under systemd.
    pub(crate) async fn heal(&mut self) -> anyhow::Result<()> {
        self.network.heal().await?;
        self.cluster.heal()?;
        for server in std::mem::take(&mut self.frozen) {
            server.call(&["signal", "CONT"]).await?;
        }
        // Hosts boot side by side: one start may wait for a promotion that needs another server.
        let killed = std::mem::take(&mut self.killed).into_iter();
        let starts: JoinSet<_> = killed.map(|server| server.call(&["start"])).collect();
        for error in starts.join_all().await.into_iter().filter_map(Result::err) {
            // A server that is being rewound refuses to start; its service starts it afterwards.
            println!("{error:#}");
        }
        for &server in self.servers.iter().filter(|_| self.has_services) {
            let start = || server.spawn("run_service", "-service");
            let service = self.services.entry(server).or_insert_with(start);
            ensure!(
                service.running(),
                "the service of {server} has ended by itself"
            );
        }
        Ok(())
    }
}

impl Drop for Site {
    /// A service would finish its step at SIGTERM.
    fn drop(&mut self) {
        self.services.values_mut().for_each(Process::kill);
    }
}

/// Sets the time that PostgreSQL's archive takes to store a file, and to fetch or to miss one.
pub(crate) fn set_archive_delays(push: Duration, get: Duration) -> anyhow::Result<()> {
    for (name, delay) in [("push", push), ("get", get)] {
        fs::write(
            format!("/run/site/{name}-delay"),
            delay.as_secs_f32().to_string(),
        )?;
    }
    Ok(())
}

async fn prepare_server(server: Host, authority: &Authority) -> anyhow::Result<()> {
    let certified = authority.issue(&[server.0], Validity::Long);
    server.write("etc/ca.pem", &authority.pem)?;
    server.write("etc/cert.pem", &certified.certificate)?;
    server.write("etc/key.pem", &certified.key)?;
    server.call(&["prepare_host"]).await
}

async fn start_servers(servers: &[Host], authority: &Authority) -> anyhow::Result<()> {
    for server in SERVERS.into_iter().chain([SPARE]) {
        prepare_server(server, authority).await?;
    }
    let (primary, replicas) = servers.split_first().context("no server")?;
    primary.call(&["create_primary"]).await?;
    primary.call(&["back_up"]).await?;
    for replica in replicas {
        replica.call(&["clone", primary.0]).await?;
    }
    Ok(())
}
