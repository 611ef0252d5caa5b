//! The nodes and their two managed domains, each of a primary and two replicas.

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use mysql_async::prelude::FromRow;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;
use quorumsql_harness::servers::{ManagedServer, Product};
use quorumsql_harness::wait::wait_for;

use super::clients::ROWS;
use super::{HANG, retry};
use crate::admin_port::AdminPort;
use crate::usage::{Cpu, anonymous_rss};

const PRODUCTS: [Product; 2] = [Product::MariaDb, Product::Postgres];
/// Each node's connections to a server.
const POOL: usize = 10;

pub(super) struct Site {
    pub(super) demo: Demo,
    admins: Vec<AdminPort>,
    pub(super) nodes: RangeInclusive<usize>,
    /// In the order of [`PRODUCTS`]. The first server of each is the primary at the start.
    domains: [Vec<ManagedServer>; 2],
    /// The ports of the servers that were killed.
    dead: Vec<String>,
}

impl Site {
    /// `patience` becomes the timeout of the servers' health checks.
    pub(super) async fn start(nodes: usize, patience: Duration) -> anyhow::Result<Self> {
        let domains = PRODUCTS.map(|product| product.replicated(3));
        let rows: Vec<_> = (0..ROWS).map(|id| format!("({id}, 0)")).collect();
        let [mysql, pgsql] = domains.each_ref().map(|servers| {
            servers[0].query("CREATE TABLE crowd (id INT PRIMARY KEY, n INT)");
            servers[0].query(&format!("INSERT INTO crowd VALUES {}", rows.join(",")));
            let addresses: Vec<_> = servers.iter().map(ManagedServer::address).collect();
            addresses.join(",")
        });
        let demo = Demo::start(nodes, &["--mysql", &mysql, "--pgsql", &pgsql]);
        let hosts = (1..=nodes).map(|node| demo.host(node));
        let site = Self {
            admins: hosts.map(AdminPort::new).collect(),
            demo,
            nodes: 1..=nodes,
            domains,
            dead: Vec::new(),
        };
        for product in PRODUCTS {
            let prefix = product.protocol();
            let timeout = patience.as_millis();
            let statements = [
                format!("SET {prefix}-max_connections = 1000000"),
                format!("SET {prefix}-monitor_connect_timeout = {timeout}"),
                format!("SET {prefix}-monitor_ping_timeout = {timeout}"),
                format!("SET {prefix}-monitor_read_only_timeout = {timeout}"),
                format!("UPDATE {prefix}_users SET max_connections = 1000000"),
                format!("LOAD {prefix} USERS TO RUNTIME"),
                format!("UPDATE {prefix}_servers SET max_connections = {POOL}"),
                format!("LOAD {prefix} SERVERS TO RUNTIME"),
            ];
            for sql in statements.into_iter().chain(product.managing_statements()) {
                site.execute(&sql).await?;
            }
        }
        site.await_protection().await?;
        Ok(site)
    }

    /// Runs an admin statement, with retries while there is no leader.
    async fn ask<T: FromRow + Send + 'static>(
        &self,
        node: usize,
        sql: &str,
    ) -> anyhow::Result<Option<T>> {
        let ask = || self.admins[node - 1].ask(sql);
        retry(HANG, ask).await.with_context(|| sql.to_owned())
    }

    async fn execute(&self, sql: &str) -> anyhow::Result<()> {
        self.ask::<mysql_async::Row>(1, sql).await.map(drop)
    }

    /// Waits until `sql` has a row.
    async fn await_row<T: FromRow + Send + 'static>(
        &self,
        node: usize,
        sql: &str,
    ) -> anyhow::Result<T> {
        retry(HANG, || async move {
            let row = self.ask(node, sql).await?;
            row.with_context(|| format!("node{node} has no row for {sql}"))
        })
        .await
    }

    async fn await_protection(&self) -> anyhow::Result<()> {
        let protected = "SELECT 1 FROM failover_state WHERE protected AND step IS NULL \
            AND json_array_length(ackers) = 2 LIMIT 1 OFFSET 1";
        self.await_row::<u8>(1, protected).await?;
        // The Raft log names a synchronous replica before that replica confirms commits.
        for servers in &self.domains {
            for replica in &servers[1..] {
                let confirms = || replica.confirms_to(&servers[0]).then_some(());
                wait_for("an acker that confirms", HANG, confirms);
            }
        }
        Ok(())
    }

    /// Changes and loads the variables, users, rules and servers of both protocols.
    pub(super) async fn load(&self) -> anyhow::Result<()> {
        for prefix in PRODUCTS.map(Product::protocol) {
            for sql in [
                format!("SET {prefix}-long_query_time = 2000"),
                format!("LOAD {prefix} VARIABLES TO RUNTIME"),
                format!("UPDATE {prefix}_users SET max_connections = 999999"),
                format!("LOAD {prefix} USERS TO RUNTIME"),
                format!("UPDATE {prefix}_query_rules SET comment = 'changed'"),
                format!("LOAD {prefix} QUERY RULES TO RUNTIME"),
                format!("UPDATE {prefix}_servers SET weight = 2"),
                format!("LOAD {prefix} SERVERS TO RUNTIME"),
            ] {
                self.execute(&sql).await?;
            }
        }
        Ok(())
    }

    /// Kills both primaries, and waits until the nodes have promoted a replica of each.
    pub(super) async fn kill_primaries(&mut self) -> anyhow::Result<()> {
        self.await_protection().await?;
        for servers in &mut self.domains {
            servers[0].kill();
            self.dead.push(servers[0].port().to_string());
        }
        let promoted = format!(
            "SELECT 1 FROM failover_roles WHERE role = 'writer' AND port NOT IN ({}) LIMIT 1 OFFSET 1",
            self.dead.join(",")
        );
        self.await_row::<u8>(1, &promoted).await.map(drop)
    }

    /// The ports of both writers.
    pub(super) async fn writers(&self) -> anyhow::Result<Option<String>> {
        let sql = "SELECT group_concat(port) FROM \
            (SELECT port FROM failover_roles WHERE role = 'writer' ORDER BY port)";
        self.await_row(1, sql).await
    }

    /// The leader's number and term.
    pub(super) async fn leader(&self) -> anyhow::Result<(usize, u64)> {
        let sql = "SELECT substr(name, 5), term FROM stats_cluster_nodes WHERE role = 'leader'";
        self.await_row(1, sql).await
    }

    /// The number of failed health checks of living servers since `began`, a Unix time. Waits until
    /// each node has checked both kinds of servers since then.
    pub(super) async fn failed_checks(&self, began: Duration) -> anyhow::Result<usize> {
        let mut failed = 0;
        for node in self.nodes.clone() {
            for prefix in PRODUCTS.map(Product::protocol) {
                let sql = format!(
                    "SELECT failed FROM (SELECT COUNT(*) AS checks, COUNT(error) AS failed \
                     FROM monitor.{prefix}_server_read_only_log \
                     WHERE time_start_us >= {} AND port NOT IN ({})) WHERE checks > 0",
                    began.as_micros(),
                    self.dead.join(",")
                );
                failed += self.await_row::<usize>(node, &sql).await?;
            }
        }
        Ok(failed)
    }

    /// The rows of both process lists, which have the sessions of all nodes.
    pub(super) async fn listed_sessions(&self) -> anyhow::Result<usize> {
        let sql = "SELECT (SELECT COUNT(*) FROM stats_mysql_processlist) \
            + (SELECT COUNT(*) FROM stats_pgsql_processlist)";
        self.await_row(1, sql).await
    }

    /// Waits until another process than `old` serves as `node`.
    pub(super) async fn await_successor(&self, node: usize, old: u32) -> anyhow::Result<()> {
        let file = &self.demo.node_dir(node).join("quorumsql.pid");
        retry(HANG, || async move {
            // The file is empty for a moment.
            let pid: u32 = own_file::read_to_string(file)?.trim().parse()?;
            ensure!(pid != old, "node{node} has no new process");
            Ok(())
        })
        .await
    }

    /// The process id and the processor seconds of each node.
    pub(super) fn cpu(&self) -> anyhow::Result<Vec<(u32, f64)>> {
        let pids = self.nodes.clone().map(|node| self.demo.pid(node));
        pids.map(|pid| Ok((pid, Cpu::of(pid)?.total()))).collect()
    }

    /// The memory of all nodes in KiB, without the pages of the program file.
    pub(super) fn memory(&self) -> anyhow::Result<f64> {
        let pids = self.nodes.clone().map(|node| self.demo.pid(node));
        pids.map(anonymous_rss).sum()
    }
}
