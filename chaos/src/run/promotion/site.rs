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
use quorumsql_harness::servers::{ManagedServer, Product};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::impatient::{HURRIED, ImpatientClient, WRITE_LIMIT};
use crate::bench::rig::Protocol;
use crate::ledger::{self, Ledger, Pace};
use crate::run::cluster::start_nodes;
use crate::run::control::{PATIENCE, POLL, query, until};
use crate::run::links::{AddressLayout, Link, Links, Toxic};
use crate::run::node::{Node, NodeTemplate};

pub(super) const NODES: usize = 3;
pub(super) const SERVERS: usize = 3;

/// A server that is no acker after this time is rewound or rebuilt.
const ATTACH_LIMIT: Duration = Duration::from_secs(20);
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

pub(super) struct Site {
    product: Product,
    nodes: Vec<Node>,
    links: Links,
    /// Has the nodes' directories.
    _template: NodeTemplate,
    servers: Vec<ManagedServer>,
    damage: Damage,
}

/// What the faults of this round have done.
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
        for (number, server) in servers.iter_mut().enumerate() {
            server.restart_with_hosts(&layout.server_hosts_file(number));
            match number {
                0 => server.open_primary(),
                _ => server.follow("database", ports[0]),
            }
        }
        servers[0].query(ledger::CREATE);
        let template = NodeTemplate::new(layout, logs, false)?;
        let site = Self {
            product,
            nodes: start_nodes(&template, &configuration(product, &ports)).await?,
            links,
            _template: template,
            servers,
            damage: Damage::default(),
        };
        site.wait_writer().await?;
        for sql in product.managing_statements() {
            until(&sql, async || site.ask::<Row>(&sql).await).await?;
        }
        let is_whole = site.wait_whole(PATIENCE).await;
        ensure!(is_whole, "not protected:\n{}", site.describe().await);
        Ok(site)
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

    /// As nodes and other servers name the server.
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
        until("a writer", async || self.writer().await).await
    }

    /// What an operator would look at.
    pub(super) async fn describe(&self) -> String {
        let mut text = String::new();
        for sql in ["SHOW FAILOVER STATUS", "SHOW FAILOVER HISTORY LIMIT 20"] {
            text += &format!("-- {sql}\n");
            for row in self.ask::<Row>(sql).await.unwrap_or_default() {
                let cells = (0..row.len()).map(|at| row.get::<Option<String>, _>(at).flatten());
                let cells: Vec<String> = cells.map(Option::unwrap_or_default).collect();
                text += &format!("{}\n", cells.join(" | "));
            }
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

    /// Silences the links from all replicas to `writer`, so that its commits wait.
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

    /// Ends all faults. Killed servers start as they are, which is what a service manager does.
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
        for (number, server) in self.servers.iter_mut().enumerate() {
            if damage.killed_servers.contains(&number) {
                server.restart();
            } else {
                server.signal(Signal::CONT);
            }
        }
        let answers = async { while damage.commands.join_next().await.is_some() {} };
        (timeout(PATIENCE, answers).await).context("a switchover gets no answer")
    }

    /// Does the operator's work for former primaries, until both replicas protect the domain again.
    pub(super) async fn repair(&mut self) -> anyhow::Result<()> {
        let start = Instant::now();
        // The first pass leaves a server to the executor, unless it is a primary of PostgreSQL.
        let mut is_first = true;
        while start.elapsed() < PATIENCE {
            let writer = self.wait_writer().await?;
            let condition = "role <> 'writer' AND (role <> 'reader' OR latched \
                OR instr((SELECT ackers FROM failover_state), ':' || port) = 0)";
            let outside = until("the roles", async || self.servers_where(condition).await).await?;
            for server in outside.into_iter().filter(|server| *server != writer) {
                let (source, address) = (self.address(writer), self.address(server));
                let [server, writer] = self.servers.get_disjoint_mut([server, writer])?;
                if self.product == Product::Postgres && (!is_first || server.is_writable()) {
                    println!("quorumsql rejoin for {address}");
                    server.rejoin(&source);
                } else if self.product == Product::MariaDb && (!is_first || server.exceeds(writer))
                {
                    println!("{address} is rebuilt");
                    server.rebuild(writer);
                }
            }
            if self.wait_whole(ATTACH_LIMIT).await {
                return Ok(());
            }
            is_first = false;
        }
        bail!("the domain does not get both ackers back")
    }

    /// Whether the domain comes to be protected by two readers within `limit`.
    async fn wait_whole(&self, limit: Duration) -> bool {
        let whole = "role = 'reader' AND NOT latched \
            AND (SELECT protected AND json_array_length(ackers) = 2 FROM failover_state)";
        let start = Instant::now();
        while start.elapsed() < limit {
            if (self.servers_where(whole).await).is_ok_and(|readers| readers.len() == 2) {
                return true;
            }
            sleep(POLL).await;
        }
        false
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
        format!("REPLACE INTO {protocol}_servers (hostgroup_id, hostname, port) VALUES ({hostgroup}, 'database', {port})")
    }));
    let modules = ["VARIABLES", "USERS", "SERVERS", "QUERY RULES"];
    statements.extend(modules.map(|module| format!("LOAD {protocol} {module} TO RUNTIME")));
    statements
}
