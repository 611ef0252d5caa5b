//! Three nodes and a managed domain of three servers, with a proxy for every link among them.
//!
//! Nodes are numbered from 1, servers from 0.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use mysql_async::Row;
use mysql_async::prelude::FromRow;
use quorumsql_harness::cluster::own_net;
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::{ManagedServer, Product, RejoinService};
use quorumsql_harness::wait::try_eventually;
use quorumsql_wire::sql::quote;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::consumer::{self, Consumer};
use super::impatient::{HURRIED, ImpatientClient, WRITE_LIMIT};
use super::production::Production;
use super::reports::Reports;
use crate::bench::rig::Protocol;
use crate::ledger::{self, Ledger, Pace};
use crate::run::cluster::start_nodes;
use crate::run::control::{PATIENCE, POLL, POLLING, query};
use crate::run::links::{AddressLayout, Link, Links, Toxic};
use crate::run::node::{Node, NodeTemplate};

pub(super) const NODES: usize = 3;
pub(super) const SERVERS: usize = 3;

/// An operator rewinds or rebuilds a server that is not back after this time.
const RETURN_LIMIT: Duration = Duration::from_secs(90);
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

pub(super) struct Site {
    product: Product,
    nodes: Vec<Node>,
    links: Links,
    /// Has the nodes' directories.
    _template: NodeTemplate,
    /// Declared before the servers, so that the services are dropped first.
    services: Vec<RejoinService>,
    servers: Vec<ManagedServer>,
    pub(super) production: Production,
    /// Whether the servers can keep a logical slot through a promotion.
    syncs_slots: bool,
    consumer: Option<Consumer>,
    damage: Damage,
    /// How many servers have needed an operator.
    pub(super) repairs: usize,
}

/// The damage that the faults of this round have done.
#[derive(Default)]
struct Damage {
    cut_links: Vec<Link>,
    killed_servers: BTreeSet<usize>,
    killed_nodes: BTreeSet<usize>,
    /// Killed, paused or cut off.
    absent_nodes: BTreeSet<usize>,
    commands: JoinSet<()>,
}

impl Site {
    /// Returns when the domain is protected by both replicas.
    pub(super) async fn start(product: Product, logs: &Path) -> anyhow::Result<Self> {
        let mut servers = product.replicated(SERVERS as u32);
        let ports: Vec<u16> = servers.iter().map(ManagedServer::port).collect();
        let layout = AddressLayout {
            net: own_net(),
            nodes: NODES,
            mysql_port: ports[0],
            pgsql_port: ports[0],
        };
        let links = Links::start_with_servers(&layout, &ports)?;
        let production = Production::new(product)?;
        for (number, server) in servers.iter_mut().enumerate() {
            production.configure(server)?;
            server.restart_with_hosts(&layout.server_hosts_file(number));
            match number {
                0 => server.open_primary(),
                _ => production.follow(server, ports[0]),
            }
        }
        servers[0].query(ledger::CREATE);
        let syncs_slots = production.prepare_primary(&servers[0]);
        let hosts: Vec<_> = (1..=NODES).map(|node| layout.host(node)).collect();
        let template = NodeTemplate::new(layout, logs, false)?;
        let nodes = start_nodes(&template, &configuration(product, &ports)).await?;
        let options = production.replication_options();
        let service = |server: &ManagedServer| {
            let address = format!("database:{}", server.port());
            RejoinService::start(server, &address, &hosts, &options)
        };
        let site = Self {
            product,
            nodes,
            links,
            _template: template,
            services: servers.iter().map(service).collect(),
            servers,
            production,
            syncs_slots,
            consumer: None,
            damage: Damage::default(),
            repairs: 0,
        };
        site.wait_writer().await?;
        let mut statements = product.managing_statements();
        let options = quote::string(&options);
        let update = format!("UPDATE failover_domains SET replication_options = {options}");
        statements.insert(statements.len() - 1, update);
        for sql in statements {
            try_eventually(&sql, POLLING, async || site.ask::<Row>(&sql).await).await?;
        }
        if let Err(error) =
            try_eventually("protection", POLLING, async || site.require_whole().await).await
        {
            bail!("{error:#}\n{}", site.describe().await);
        }
        Ok(site)
    }

    /// Makes a logical slot and starts its consumer, where the slot can survive a promotion.
    pub(super) async fn start_consumer(&mut self) -> anyhow::Result<()> {
        if self.syncs_slots {
            self.servers[0].query(consumer::CREATE);
            let earlier = ledger::ids(&self.rows(0));
            self.consumer = Some(Consumer::start(self.nodes[0].host.clone(), earlier));
            println!("a consumer reads a logical slot");
        }
        self.check_consumer(0).await
    }

    /// The consumer gets every row of the writer and no other, and the standbys have its slot again.
    pub(super) async fn check_consumer(&self, writer: usize) -> anyhow::Result<()> {
        let Some(consumer) = &self.consumer else {
            return Ok(());
        };
        let (received, rows) = (consumer.ids(), ledger::ids(&self.rows(writer)));
        try_eventually("the slot's consumer", POLLING, async || {
            // A commit can be decoded a moment before queries see the rows.
            if !received.is_subset(&rows) {
                let rows = ledger::ids(&self.rows(writer));
                if let Some(id) = received.difference(&rows).next() {
                    bail!("it has got row {id}, which the writer lacks");
                }
            }
            if let Some(id) = rows.difference(&consumer.ids()).next() {
                bail!("it has missed row {id}");
            }
            for standby in (0..SERVERS).filter(|server| *server != writer) {
                if self.servers[standby].query(consumer::IS_SYNCED) != "1" {
                    // The slot moves on only at such a record, which otherwise comes every 15 s.
                    self.servers[writer].query("SELECT pg_log_standby_snapshot()");
                    bail!("{} has no copy of the slot", self.address(standby));
                }
            }
            Ok(())
        })
        .await
    }

    /// Starts a report on each replica, and a backup of the server `backup`.
    pub(super) async fn start_reports(
        &self,
        writer: usize,
        backup: usize,
    ) -> anyhow::Result<Reports> {
        let port = |server: usize| self.servers[server].port();
        let replicas: Vec<_> = (0..SERVERS).filter(|it| *it != writer).map(port).collect();
        let start = Reports::start(self.product, port(writer), &replicas, port(backup));
        (timeout(PATIENCE, start).await).context("the reports do not start")?
    }

    /// Starts a client on each node, then one on each server that bypasses the nodes, and then an
    /// impatient one on each node.
    pub(super) fn start_ledger(&self) -> Ledger {
        let (protocol, port) = match self.product {
            Product::Postgres => (Protocol::Pgsql, 6133),
            _ => (Protocol::Mysql, 6033),
        };
        let pace = Pace {
            after_success: Duration::from_millis(40),
            after_error: Duration::from_millis(500),
        };
        let mut ledger = Ledger::default();
        for node in &self.nodes {
            ledger.add_client(protocol, node.host.clone(), port, pace);
        }
        for server in &self.servers {
            ledger.add_client(protocol, "127.0.0.1".into(), server.port(), pace);
        }
        // Each write that is given up keeps a server connection until a replica answers.
        let pace = Pace {
            after_error: Duration::from_secs(1),
            ..pace
        };
        for node in &self.nodes {
            ledger.add_writer(
                ImpatientClient::new(protocol, node.host.clone(), port),
                pace,
            );
        }
        ledger
    }

    /// The address by which nodes and other servers know the server.
    pub(super) fn address(&self, server: usize) -> String {
        format!("database:{}", self.servers[server].port())
    }

    pub(super) fn rows(&self, server: usize) -> String {
        self.servers[server].query(ledger::SELECT)
    }

    /// Asks the first node that no fault has touched.
    async fn ask<T: FromRow + Send + 'static>(&self, sql: &str) -> anyhow::Result<Vec<T>> {
        let node = (1..=NODES).find(|node| !self.damage.absent_nodes.contains(node));
        let host = &self.nodes[node.context("no node is left")? - 1].host;
        timeout(ANSWER_LIMIT, query(host, sql)).await?
    }

    pub(super) async fn leader(&self) -> Option<usize> {
        let sql = "SELECT name FROM stats_cluster_nodes WHERE role = 'leader'";
        let name: String = self.ask(sql).await.ok()?.pop()?;
        Some(self.nodes.iter().position(|node| node.name == name)? + 1)
    }

    /// The servers whose rows of `failover_roles` meet a condition, unless a promotion is under way.
    async fn servers_where(&self, condition: &str) -> anyhow::Result<Vec<usize>> {
        let sql = format!(
            "/* linearizable */ SELECT port FROM failover_roles WHERE {condition} \
             AND (SELECT step FROM failover_state) IS NULL"
        );
        let ports: Vec<u16> = self.ask(&sql).await?;
        let is_found = |server: &usize| ports.contains(&self.servers[*server].port());
        Ok((0..SERVERS).filter(is_found).collect())
    }

    pub(super) async fn writer(&self) -> anyhow::Result<usize> {
        match self.servers_where("role = 'writer'").await?[..] {
            [writer] => Ok(writer),
            ref writers => bail!("{} servers are writers", writers.len()),
        }
    }

    pub(super) async fn wait_writer(&self) -> anyhow::Result<usize> {
        try_eventually("a writer", POLLING, async || self.writer().await).await
    }

    /// The rows of an answer as lines; nothing if there is no answer.
    async fn table(&self, sql: &str) -> String {
        let line = |row: &Row| {
            let cells = (0..row.len()).map(|at| row.get::<Option<String>, _>(at).flatten());
            let cells: Vec<String> = cells.map(Option::unwrap_or_default).collect();
            cells.join(" | ") + "\n"
        };
        let rows = self.ask::<Row>(sql).await.unwrap_or_default();
        rows.iter().map(line).collect()
    }

    /// The domain's status and history, for a failure message.
    pub(super) async fn describe(&self) -> String {
        let mut text = String::new();
        for sql in ["SHOW FAILOVER STATUS", "SHOW FAILOVER HISTORY LIMIT 20"] {
            text += &format!("-- {sql}\n{}", self.table(sql).await);
        }
        for (number, service) in self.services.iter().enumerate() {
            let log = service.process.output();
            let lines: Vec<_> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(10)..].join("\n");
            text += &format!("-- the service of {}\n{last}\n", self.address(number));
        }
        text
    }

    pub(super) fn kill_server(&mut self, server: usize) {
        if self.damage.killed_servers.insert(server) {
            self.servers[server].kill();
        }
    }

    pub(super) fn freeze_server(&self, server: usize) {
        if !self.damage.killed_servers.contains(&server) {
            self.servers[server].signal(Signal::STOP);
        }
    }

    pub(super) fn kill_node(&mut self, node: usize) -> anyhow::Result<()> {
        self.damage.absent_nodes.insert(node);
        self.damage.killed_nodes.insert(node);
        self.nodes[node - 1].end(Signal::KILL)
    }

    pub(super) fn pause_node(&mut self, node: usize) {
        self.damage.absent_nodes.insert(node);
        self.nodes[node - 1].signal(Signal::STOP);
    }

    /// Does not wait for the answer, so that the next fault can strike during the switchover.
    pub(super) fn ask_for_switchover(&mut self, node: usize, target: usize) {
        let (host, target) = (self.nodes[node - 1].host.clone(), self.address(target));
        let protocol = self.product.protocol();
        let sql = format!("FAILOVER SWITCHOVER {protocol} HOSTGROUP 10 TO '{target}'");
        self.damage.commands.spawn(async move {
            if let Err(error) = query::<Row>(&host, &sql).await {
                println!("the switchover has failed: {error}");
            }
        });
    }

    pub(super) fn cut_replication(&mut self, replica: usize) -> anyhow::Result<()> {
        for source in (0..SERVERS).filter(|source| *source != replica) {
            self.cut(Link::Replication(replica, self.servers[source].port()))?;
        }
        Ok(())
    }

    /// Silences the links from all replicas to `writer`, so that commits wait.
    pub(super) fn stall_replication(&mut self, writer: usize) -> anyhow::Result<()> {
        for replica in (0..SERVERS).filter(|replica| *replica != writer) {
            self.cut(Link::Replication(replica, self.servers[writer].port()))?;
        }
        Ok(())
    }

    /// Silences every link between the side of `node` and `servers`, and all others.
    pub(super) fn partition(
        &mut self,
        node: Option<usize>,
        servers: &[usize],
    ) -> anyhow::Result<()> {
        self.damage.absent_nodes.extend(node);
        for to in 0..SERVERS {
            let (is_inside, port) = (servers.contains(&to), self.servers[to].port());
            for from in (1..=NODES).filter(|from| (node == Some(*from)) != is_inside) {
                self.cut(Link::Server(from, port))?;
            }
            for from in (0..SERVERS).filter(|from| servers.contains(from) != is_inside) {
                self.cut(Link::Replication(from, port))?;
            }
        }
        for other in (1..=NODES).filter(|other| node != Some(*other)) {
            if let Some(node) = node {
                self.cut(Link::Peer(node, other))?;
                self.cut(Link::Peer(other, node))?;
            }
        }
        Ok(())
    }

    fn cut(&mut self, link: Link) -> anyhow::Result<()> {
        if self.damage.cut_links.contains(&link) {
            return Ok(());
        }
        self.damage.cut_links.push(link);
        self.links.add_toxic(link, Toxic::Silence)
    }

    /// Ends all faults. Killed servers start as under systemd.
    pub(super) async fn heal(&mut self) -> anyhow::Result<()> {
        let mut damage = std::mem::take(&mut self.damage);
        for link in damage.cut_links {
            self.links.heal(link)?;
        }
        for (node, number) in self.nodes.iter_mut().zip(1..) {
            node.ensure_running()?;
            node.signal(Signal::CONT);
            if damage.killed_nodes.contains(&number) {
                node.start();
            }
        }
        for server in (0..SERVERS).filter(|it| !damage.killed_servers.contains(it)) {
            self.servers[server].signal(Signal::CONT);
        }
        // Hosts boot side by side: the start of a crashed MariaDB may wait for a promotion that
        // needs another server.
        for server in damage.killed_servers {
            self.services[server].begin_boot();
        }
        try_eventually("the killed servers", POLLING, async || {
            self.serve_starts();
            let is_booting = self.services.iter().any(RejoinService::is_booting);
            ensure!(!is_booting, "--before-start still runs");
            Ok(())
        })
        .await?;
        let answers = async { while damage.commands.join_next().await.is_some() {} };
        (timeout(PATIENCE, answers).await).context("a switchover gets no answer")
    }

    /// Starts the servers whose services ask for that. While faults last, nobody calls this.
    pub(super) fn serve_starts(&mut self) {
        for (service, server) in self.services.iter_mut().zip(&mut self.servers) {
            service.serve(server);
        }
    }

    /// Waits until both replicas protect the domain again. An operator steps in only for a server
    /// that an alert gives up, or that is not back in time.
    pub(super) async fn repair(&mut self) -> anyhow::Result<()> {
        let (began, mut deadline) = (Instant::now(), Instant::now() + RETURN_LIMIT);
        let mut repaired = BTreeSet::new();
        while self.require_whole().await.is_err() {
            ensure!(
                began.elapsed() < RETURN_LIMIT + PATIENCE,
                "the domain does not get both ackers back"
            );
            self.serve_starts();
            let is_late = Instant::now() > deadline;
            for server in self.hopeless(is_late).await.unwrap_or_default() {
                if repaired.insert(server) {
                    self.repair_by_hand(server).await?;
                    deadline = Instant::now() + RETURN_LIMIT;
                }
            }
            sleep(POLL * 3).await;
        }
        Ok(())
    }

    /// The servers that are out of use, and that will not return by themselves.
    async fn hopeless(&self, is_late: bool) -> anyhow::Result<Vec<usize>> {
        let condition = "role <> 'writer' AND (role <> 'reader' OR latched \
            OR instr((SELECT ackers FROM failover_state), ':' || port) = 0)";
        let mut outside = self.servers_where(condition).await?;
        let status = self.table("SHOW FAILOVER STATUS").await;
        outside.retain(|server| {
            let alert = format!("{} was a primary", self.address(*server));
            let advice = status.split_once(&alert).map_or("", |(_, rest)| rest);
            let advice = advice.split(" was a primary").next().unwrap_or_default();
            is_late || advice.contains("Rebuild it as a replica")
        });
        Ok(outside)
    }

    async fn repair_by_hand(&mut self, server: usize) -> anyhow::Result<()> {
        let writer = self.wait_writer().await?;
        let (source, address) = (self.address(writer), self.address(server));
        if self.product != Product::Mysql {
            print!("{}", self.describe().await);
        }
        println!("an operator repairs {address}");
        self.repairs += 1;
        // The manual's downtime would keep the service away too.
        self.services[server].process.signal(Signal::STOP);
        match self.servers.get_disjoint_mut([server, writer])? {
            [server @ ManagedServer::Postgres(_), _] => server.rejoin(&source),
            [server, writer] => server.rebuild(writer),
        }
        self.services[server].restart();
        Ok(())
    }

    async fn require_whole(&self) -> anyhow::Result<()> {
        let whole = "role = 'reader' AND NOT latched \
            AND (SELECT protected AND json_array_length(ackers) = 2 FROM failover_state)";
        let readers = self.servers_where(whole).await?.len();
        ensure!(readers == 2, "two readers do not protect the domain");
        Ok(())
    }
}

/// A user, a rule with a timeout, and an unmanaged domain whose first server is the writer. Each
/// statement can be repeated.
fn configuration(product: Product, ports: &[u16]) -> Vec<String> {
    let protocol = product.protocol();
    // Longer than the defaults, which debug builds on a busy machine would exceed.
    let mut statements: Vec<String> = [
        "monitor_username = 'monitor'",
        "monitor_password = 'monitor'",
        "monitor_connect_timeout = 1500",
        "monitor_read_only_timeout = 1500",
        "connect_timeout_server = 5000",
    ]
    .map(|assignment| format!("SET {protocol}-{assignment}"))
    .into();
    statements.extend([
        "SET failover-openings_max = 1000".to_owned(),
        "LOAD FAILOVER VARIABLES TO RUNTIME".to_owned(),
        format!("REPLACE INTO {protocol}_users (username, password, default_hostgroup) VALUES ('demo', 'demo', 10)"),
        format!("REPLACE INTO {protocol}_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20)"),
        format!("REPLACE INTO {protocol}_query_rules (rule_id, active, match_pattern, timeout) VALUES (1, 1, '{HURRIED}', {})", WRITE_LIMIT.as_millis()),
    ]);
    statements.extend(ports.iter().zip([10, 20, 20]).map(|(port, hostgroup)| {
        format!("REPLACE INTO {protocol}_servers (hostgroup_id, hostname, port, use_ssl) VALUES ({hostgroup}, 'database', {port}, 1)")
    }));
    let modules = ["VARIABLES", "USERS", "SERVERS", "QUERY RULES"];
    statements.extend(modules.map(|module| format!("LOAD {protocol} {module} TO RUNTIME")));
    statements
}
