//! The cost of monitoring 1,000 servers with the default intervals.
//!
//! The servers are 1,000 host names of one real MariaDB primary and one replica. Each name has
//! separate probes, a connection, a record and a role. The names form 200 domains of one writer and
//! four readers.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::admin;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::demo_client::execute;
use quorumsql_harness::servers::MariaDb;

use super::report::{Table, figure};
use super::usage::{Cpu, rss};

const SERVERS: usize = 1000;
const DOMAIN_SIZE: usize = 5;
/// Every server gets a new connection twice in this time.
const RUN: Duration = Duration::from_secs(20);
/// A time limit that only a hang exceeds.
const HANG: Duration = Duration::from_secs(120);

pub(crate) async fn run() -> anyhow::Result<()> {
    let [writer, reader] = MariaDb::replicated();
    let demo = Demo::start(1, &[]);
    let mut conn = admin::connect(&demo.host(1)).await?;
    execute(&mut conn, &configuration(writer.port, reader.port)).await?;
    let end = Instant::now() + HANG;
    let placed = "SELECT COUNT(*) FROM failover_roles WHERE protocol = 'mysql' AND role IN ('writer', 'reader')";
    while conn.query_first(placed).await? != Some(SERVERS) {
        ensure!(Instant::now() < end, "the servers do not get their roles");
        tokio::time::sleep(Duration::from_secs(1)).await; // the pause between two looks at the condition
    }

    let pid = demo.pid(1);
    let before = metrics(&demo)?;
    let cpu = Cpu::of(pid)?;
    let begin = Instant::now();
    tokio::time::sleep(RUN).await; // the time that is measured
    let cpu = Cpu::of(pid)?.since(cpu);
    let seconds = begin.elapsed().as_secs_f64();
    let memory = rss(pid)?;
    let after = metrics(&demo)?;
    let probes =
        |outcome| sum(&after, "seconds_count", outcome) - sum(&before, "seconds_count", outcome);

    let columns = [
        "probes/s",
        "failed",
        "% of a core (goal 5)",
        "of it in the kernel",
        "latest probe, ms (goal 800)",
        "RSS, MiB",
    ];
    let mut table = Table::new(
        format!("one node that monitors {SERVERS} servers and holds their locks"),
        &columns,
    );
    let share = |used| 100.0 * used / seconds;
    let delay = sum(&after, "delay_max_seconds", "") * 1000.0;
    table.row(
        [
            probes("") / seconds,
            probes("\"err\""),
            share(cpu.total()),
            share(cpu.system),
            delay,
            memory / 1024.0,
        ]
        .map(figure)
        .into(),
    );
    println!("{table}");
    Ok(())
}

fn configuration(writer: u16, reader: u16) -> Vec<String> {
    let server = |number: usize| {
        let (hostgroup, port) = if number.is_multiple_of(DOMAIN_SIZE) {
            (100, writer)
        } else {
            (101, reader)
        };
        // Leading zeros make many names for 127.0.0.1, the only address at which the servers listen.
        let [b, c, d] =
            [number / 100, number / 10 % 10, number % 10].map(|zeros| "0".repeat(zeros));
        format!(
            "({}, '127.{b}0.{c}0.{d}1', {port})",
            hostgroup + number / DOMAIN_SIZE * 2
        )
    };
    let servers = (0..SERVERS).map(server).collect::<Vec<_>>().join(", ");
    let defaults = [
        ("ping_interval", 8000),
        ("read_only_interval", 1000),
        ("connect_interval", 120_000),
    ];
    // Long timeouts cost nothing. Two processes answer for all servers, and must not look dead
    // while busy.
    let timeouts =
        ["ping_timeout", "read_only_timeout", "connect_timeout"].map(|name| (name, 30_000));
    let statements = [
        "LOAD MYSQL VARIABLES TO RUNTIME",
        // The demo's own servers are not among the thousand.
        "SET pgsql-monitor_enabled = false",
        "LOAD PGSQL VARIABLES TO RUNTIME",
        "DELETE FROM mysql_servers",
        "DELETE FROM mysql_replication_hostgroups",
        &format!("INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES {servers}"),
        "INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) \
         SELECT hostgroup_id, hostgroup_id + 1 FROM mysql_servers WHERE hostgroup_id % 2 = 0",
        "LOAD MYSQL SERVERS TO RUNTIME FORCE",
    ];
    defaults
        .iter()
        .chain(&timeouts)
        .map(|(name, value)| format!("SET mysql-monitor_{name} = {value}"))
        .chain(statements.map(String::from))
        .collect()
}

fn metrics(demo: &Demo) -> anyhow::Result<String> {
    Ok(demo
        .http(1, "/metrics")
        .context("the node shows no metrics")?
        .1)
}

/// The sum of the samples of `quorumsql_monitor_probe_NAME` whose lines contain `label`.
fn sum(metrics: &str, name: &str, label: &str) -> f64 {
    let name = format!("quorumsql_monitor_probe_{name}");
    let samples = metrics
        .lines()
        .filter(|line| line.starts_with(&name) && line.contains(label));
    samples
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}
