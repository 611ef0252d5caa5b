//! Three nodes with the monitor's default intervals, in front of numbered pairs of servers.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use mysql_async::prelude::FromRow;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::wait::{PATIENCE, Polling, try_eventually};

use crate::admin_port::AdminPort;
use crate::promotion::{DAY_MS, in_force_at};
use crate::report::median;
use crate::rig::Protocol;
use crate::usage::{core_shares, rss};

pub(super) const NODES: [usize; 3] = [1, 2, 3];
/// Polls are rare, so that they take little from the nodes. No figure depends on their pace.
pub(super) const POLLING: Polling = Polling::every_ms(250, Duration::from_secs(600));

/// The writer hostgroup of a pair. The reader hostgroup is the next one.
pub(super) fn hostgroup(pair: usize) -> usize {
    100 + 2 * pair
}

/// A pair's number, and the hosts and ports of its writer and its reader.
pub(super) type PairAddresses = (usize, [(String, u16); 2]);

/// The node that uses most processor time at rest.
pub(super) struct Busiest {
    pub(super) node: usize,
    /// Percent of a core.
    pub(super) share: f64,
    pub(super) mebibytes: f64,
}

pub(super) struct Nodes {
    admin: AdminPort,
    pub(super) demo: Demo,
}

impl Nodes {
    /// `patience` becomes the timeout of the health checks. The servers share the nodes' cores, and
    /// must not look dead while they wait for one.
    pub(super) async fn start(patience: Duration) -> anyhow::Result<Self> {
        let demo = Demo::bare(NODES.len(), &[], &[]);
        let admin = AdminPort::new(demo.host(1));
        let nodes = Self { admin, demo };
        let timeout = patience.as_millis();
        for prefix in Protocol::BOTH.map(Protocol::name) {
            for (check, interval) in [("read_only", 1000), ("ping", 8000), ("connect", 120_000)] {
                let set = format!("SET {prefix}-monitor_{check}");
                let statements = [
                    format!("{set}_interval = {interval}"),
                    format!("{set}_timeout = {timeout}"),
                ];
                nodes.execute(&statements).await?;
            }
            let load = format!("LOAD {prefix} VARIABLES TO RUNTIME");
            nodes.execute(&[load]).await?;
        }
        Ok(nodes)
    }

    /// Repeats a statement that fails, because a busy machine causes elections.
    async fn ask<T: FromRow + Send + 'static>(&self, sql: &str) -> anyhow::Result<Option<T>> {
        let what: String = sql.chars().take(200).collect();
        let polling = Polling::every_ms(1000, PATIENCE * 2);
        try_eventually(&what, polling, async || self.admin.ask::<T>(sql).await).await
    }

    /// Runs admin statements, each of which must bear a repetition.
    pub(super) async fn execute(&self, statements: &[String]) -> anyhow::Result<()> {
        for sql in statements {
            self.ask::<mysql_async::Row>(sql).await?;
        }
        Ok(())
    }

    /// Puts each pair in force as a domain.
    pub(super) async fn add_pairs(
        &self,
        protocol: Protocol,
        pairs: impl Iterator<Item = PairAddresses>,
    ) -> anyhow::Result<()> {
        let mut servers = Vec::new();
        let mut domains = Vec::new();
        for (pair, addresses) in pairs {
            let writer = hostgroup(pair);
            domains.push(format!("({writer}, {})", writer + 1));
            for (side, (host, port)) in addresses.into_iter().enumerate() {
                servers.push(format!("({}, '{host}', {port})", writer + side));
            }
        }
        let prefix = protocol.name();
        let servers = servers.join(",");
        let domains = domains.join(",");
        let statements = [
            format!(
                "REPLACE INTO {prefix}_servers (hostgroup_id, hostname, port) VALUES {servers}"
            ),
            format!(
                "REPLACE INTO {prefix}_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES {domains}"
            ),
            format!("LOAD {prefix} SERVERS TO RUNTIME"),
        ];
        self.execute(&statements).await
    }

    /// Waits until `rows`, a table with a condition, are as many as `expected`.
    pub(super) async fn await_count(&self, rows: &str, expected: usize) -> anyhow::Result<()> {
        let sql = format!("SELECT COUNT(*) FROM {rows}");
        try_eventually(&sql, POLLING, async || {
            let found = self.admin.ask::<usize>(&sql).await?.unwrap_or_default();
            ensure!(found == expected, "{found} instead of {expected}");
            Ok(())
        })
        .await
    }

    /// Waits until each of so many pairs has a writer and a reader.
    pub(super) async fn await_roles(&self, pairs: usize) -> anyhow::Result<()> {
        let serving = "failover_roles WHERE role IN ('writer', 'reader')";
        self.await_count(serving, 2 * pairs).await
    }

    /// Waits until every node routes by the latest change of a writer. Returns the seconds from
    /// `since_unix_ms` until the last node began to, by the nodes' logs.
    pub(super) async fn await_in_force(&self, since_unix_ms: f64) -> anyhow::Result<f64> {
        // The table forgets old decisions. If it has lost that change, its first row is the nearest.
        let sql = "SELECT COALESCE(MAX(CASE WHEN writers_after <> writers_before THEN `index` END), \
            MIN(`index`), 0) FROM failover_decisions";
        let index = self.ask::<f64>(sql).await?.context(sql)?;
        let mut latest_ms = 0.0_f64;
        for node in NODES {
            let in_force = try_eventually("a decision in force", POLLING, async || {
                in_force_at(&self.demo.logs(node), index)
                    .with_context(|| format!("the log of node{node} lacks index {index}"))
            })
            .await?;
            latest_ms = latest_ms.max((in_force - since_unix_ms).rem_euclid(DAY_MS));
        }
        Ok(latest_ms / 1000.0)
    }

    /// Leaves the nodes alone for `time`.
    pub(super) async fn rest(&self, time: Duration) -> anyhow::Result<Busiest> {
        let pids = NODES.map(|node| self.demo.pid(node));
        let shares = NODES.into_iter().zip(core_shares(&pids, time).await?);
        let busiest = shares.max_by(|one, other| one.1.total_cmp(&other.1));
        let (node, share) = busiest.context("there is no node")?;
        Ok(Busiest {
            node,
            share,
            mebibytes: rss(self.demo.pid(node))? / 1024.0,
        })
    }

    /// The median of three readings of a node's `/metrics`.
    pub(super) fn metrics_ms(&self, node: usize) -> anyhow::Result<f64> {
        let mut times = Vec::new();
        for _ in 0..3 {
            let begin = Instant::now();
            let status = self.demo.http(node, "/metrics").map(|(status, _)| status);
            ensure!(status == Some(200), "node{node} shows no metrics");
            times.push(begin.elapsed().as_secs_f64() * 1000.0);
        }
        Ok(median(times))
    }
}
