//! How long writes stand still when somebody else changes the writer, behind three nodes with the monitor's default intervals.

pub(super) mod cutover;
pub(super) mod managed;

use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::admin;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::demo_client::{DemoClient, execute};
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::{Galera, MariaDb, Postgres};
use quorumsql_harness::wait::wait_for;
use tokio::task::JoinSet;

use super::report::{Table, figure, percentile};
use super::rig::Protocol;

const CREATE: &str = "CREATE TABLE writes (id SERIAL PRIMARY KEY)";
const INSERT: &str = "INSERT INTO writes VALUES (DEFAULT)";
/// A time limit that only a hang exceeds.
const HANG: Duration = Duration::from_secs(60);
pub(crate) const DAY_MS: f64 = 86_400_000.0;

/// The measurements of one change of the writer, until every node has acknowledged a write.
struct Sample {
    since_writable_ms: f64,
    since_verdict_ms: f64,
    /// From the verdict until the last node has applied the decision and routes by it.
    in_force_ms: f64,
    errors: usize,
}

/// Switches MariaDB over and promotes PostgreSQL, `runs` times each.
pub(crate) async fn run_pairs(runs: usize) -> anyhow::Result<()> {
    print("MariaDB switchover", &mariadb(runs).await?);
    print(
        "PostgreSQL stopped, standby promoted",
        &postgres(runs).await?,
    );
    Ok(())
}

/// Kills Galera's writer `runs` times.
pub(crate) async fn run_galera(runs: usize) -> anyhow::Result<()> {
    print("Galera writer killed", &galera(runs).await?);
    Ok(())
}

fn print(event: &str, samples: &[Sample]) {
    let errors: usize = samples.iter().map(|sample| sample.errors).sum();
    let mut table = Table::new(
        format!("{event}: {} runs, {errors} client errors", samples.len()),
        &["ms", "p50", "p90", "p99"],
    );
    let mut row = |what: &str, time: fn(&Sample) -> f64| {
        let figures =
            [0.5, 0.9, 0.99].map(|share| figure(percentile(samples.iter().map(time), share)));
        table.row([what.to_owned()].into_iter().chain(figures).collect());
    };
    row(
        "from writable to a write through every node (goal 500)",
        |sample| sample.since_writable_ms,
    );
    row(
        "from the verdict to the decision in force on every node (goal 20)",
        |sample| sample.in_force_ms,
    );
    row("from the verdict to a write through every node", |sample| {
        sample.since_verdict_ms
    });
    println!("{table}");
}

async fn mariadb(runs: usize) -> anyhow::Result<Vec<Sample>> {
    let [mut writer, mut replica] = MariaDb::replicated();
    let _created = writer.root(&format!("USE demo; {CREATE}"));
    let mut nodes = Nodes::start(Protocol::Mysql, &[writer.address(), replica.address()]).await?;
    let mut samples = Vec::new();
    for _ in 0..runs {
        nodes.wait_settled().await?;
        let _demoted = writer.root("SET GLOBAL read_only = 1");
        replica.catch_up(&writer);
        samples.push(nodes.measure(async || replica.promote()).await?);
        writer.follow(&replica);
        std::mem::swap(&mut writer, &mut replica);
    }
    Ok(samples)
}

async fn postgres(runs: usize) -> anyhow::Result<Vec<Sample>> {
    let mut primary = Postgres::start(&["wal_keep_size=256MB"]);
    let _created = primary.root("demo", CREATE);
    let mut standby = primary.standby();
    let mut nodes = Nodes::start(Protocol::Pgsql, &[primary.address(), standby.address()]).await?;
    let mut samples = Vec::new();
    for _ in 0..runs {
        nodes.wait_settled().await?;
        primary.shut_down(Signal::INT);
        // Not waited for, since that looks only ten times a second: the promotion's own time counts, too.
        samples.push(
            nodes
                .measure(async || drop(standby.root("demo", "SELECT pg_promote(false)")))
                .await?,
        );
        primary.restart_as_standby_of(&standby);
        std::mem::swap(&mut primary, &mut standby);
    }
    Ok(samples)
}

async fn galera(runs: usize) -> anyhow::Result<Vec<Sample>> {
    let mut galera = Galera::start();
    let _created = galera.servers[0].root(&format!("USE demo; {CREATE}"));
    let mut nodes = Nodes::start(
        Protocol::Mysql,
        &galera.servers.each_ref().map(MariaDb::address),
    )
    .await?;
    let mut samples = Vec::new();
    let domain = [
        "DELETE FROM mysql_replication_hostgroups",
        "INSERT INTO mysql_galera_hostgroups (writer_hostgroup, backup_writer_hostgroup, reader_hostgroup, offline_hostgroup) \
         VALUES (10, 11, 20, 30)",
        "LOAD MYSQL SERVERS TO RUNTIME FORCE",
    ];
    execute(&mut nodes.admin, &domain.map(str::to_owned)).await?;
    for _ in 0..runs {
        nodes.wait_settled().await?;
        let port = nodes
            .number("SELECT port FROM failover_roles", "role = 'writer'")
            .await?;
        let writer = galera
            .servers
            .iter()
            .position(|server| f64::from(server.port) == port)
            .context("the writer is no member")?;
        galera.servers[writer].process.kill();
        let survivor = galera.servers[(writer + 1) % 3].port;
        samples.push(
            nodes
                .measure(async || {
                    drop(first_write(Protocol::Mysql, "127.0.0.1".into(), survivor).await)
                })
                .await?,
        );
        galera.rejoin(writer);
    }
    Ok(samples)
}

/// Three nodes in front of one domain.
struct Nodes {
    admin: Conn,
    demo: Demo,
    protocol: Protocol,
    prefix: &'static str,
    port: u16,
}

impl Nodes {
    async fn start(protocol: Protocol, servers: &[String]) -> anyhow::Result<Self> {
        let (prefix, port) = match protocol {
            Protocol::Mysql => ("mysql", 6033),
            Protocol::Pgsql => ("pgsql", 6133),
        };
        let demo = Demo::start(3, &[&format!("--{prefix}"), &servers.join(",")]);
        let mut admin = admin::connect(&demo.host(1)).await?;
        let defaults = [
            "read_only_interval = 1000",
            "read_only_timeout = 800",
            "ping_interval = 8000",
            "ping_timeout = 1000",
            "connect_timeout = 600",
        ];
        let mut statements = defaults
            .map(|default| format!("SET {prefix}-monitor_{default}"))
            .to_vec();
        statements.push(format!("LOAD {prefix} VARIABLES TO RUNTIME"));
        statements.extend([
            "SET failover-openings_max = 1000".into(),
            "LOAD FAILOVER VARIABLES TO RUNTIME".into(),
        ]);
        execute(&mut admin, &statements).await?;
        Ok(Self {
            admin,
            demo,
            protocol,
            prefix,
            port,
        })
    }

    /// Writes until all servers serve: a former writer reads again only after it has replicated something.
    async fn wait_settled(&mut self) -> anyhow::Result<()> {
        let end = Instant::now() + HANG;
        loop {
            first_write(self.protocol, self.demo.host(1), self.port).await?;
            if self
                .number(
                    "SELECT COUNT(*) FROM failover_roles",
                    "role NOT IN ('writer', 'backup', 'reader')",
                )
                .await?
                == 0.0
            {
                // The databases share the nodes' disk and do not sync. Written back during a run, their data would hold up the raft log.
                rustix::fs::sync();
                return Ok(());
            }
            ensure!(Instant::now() < end, "a server does not get its role back");
            tokio::time::sleep(Duration::from_millis(50)).await; // the pause between two looks at the condition
        }
    }

    /// There is no writer; a client on each node writes, and `promote` returns when a server is writable.
    async fn measure(&mut self, promote: impl AsyncFnOnce()) -> anyhow::Result<Sample> {
        let clients: JoinSet<_> = (1..=3)
            .map(|node| first_write(self.protocol, self.demo.host(node), self.port))
            .collect();
        promote().await;
        let writable = unix_ms();
        let mut last = 0.0_f64;
        let mut errors = 0;
        for client in clients.join_all().await {
            let (acknowledged, failed) = client?;
            (last, errors) = (last.max(acknowledged), errors + failed);
        }
        let verdict = "SELECT MAX(proposed_at_unix_ms - decide_ms) FROM failover_decisions";
        let verdict = self
            .number(verdict, "writers_after <> writers_before")
            .await?;
        let index = self
            .number(
                "SELECT MAX(`index`) FROM failover_decisions",
                "writers_after <> writers_before",
            )
            .await?;
        let in_force = |node| {
            wait_for("the decision in a node's log", HANG, || {
                in_force_at(&self.demo.logs(node), index)
            })
        };
        let in_force_ms = (1..=3)
            .map(|node| (in_force(node) - verdict).rem_euclid(DAY_MS))
            .fold(0.0, f64::max);
        Ok(Sample {
            in_force_ms,
            since_writable_ms: last - writable,
            since_verdict_ms: last - verdict,
            errors,
        })
    }

    async fn number(&mut self, select: &str, condition: &str) -> anyhow::Result<f64> {
        let sql = format!(
            "{select} WHERE protocol = '{}' AND {condition}",
            self.prefix
        );
        self.admin.query_first(&sql).await?.context(sql)
    }
}

/// Writes until it is acknowledged; returns when that was, and how many attempts failed before.
async fn first_write(protocol: Protocol, host: String, port: u16) -> anyhow::Result<(f64, usize)> {
    let end = Instant::now() + HANG;
    let mut errors = 0;
    while let Err(error) = async {
        DemoClient::connect(protocol, &host, port)
            .await?
            .read(INSERT)
            .await
    }
    .await
    {
        ensure!(
            Instant::now() < end,
            "no write is acknowledged by {host}:{port}: {error:#}"
        );
        errors += 1;
        tokio::time::sleep(Duration::from_millis(5)).await; // the pause between two attempts
    }
    Ok((unix_ms(), errors))
}

/// When a node began to route by the failover state of `index` or a later one, in milliseconds of the day (UTC).
pub(crate) fn in_force_at(log: &str, index: f64) -> Option<f64> {
    let index_of = |line: &str| {
        line.split_once("failover state in force index=")?
            .1
            .parse::<f64>()
            .ok()
    };
    let line = log.lines().find(|line| index_of(line) >= Some(index))?;
    let time = line.split(['T', 'Z']).nth(1)?;
    time.split(':').try_fold(0.0, |sum, part| {
        Some(sum * 60.0 + part.parse::<f64>().ok()? * 1000.0)
    })
}

/// The clock of the nodes' audit rows.
pub(crate) fn unix_ms() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64() * 1000.0
}
