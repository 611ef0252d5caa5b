//! Point selects beside a flood of vector searches, with and without workload control.
//!
//! The clients (`flood.py`) use psycopg and PyMySQL at their defaults, so without autocommit. Each
//! search follows a read in its transaction.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use quorumsql_harness::admin;
use quorumsql_harness::client::Protocol;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::demo_client::execute;
use quorumsql_harness::servers::{MariaDb, Postgres};
use tokio::process::Command;
use tokio::runtime::Runtime;

use super::generator::Done;
use super::rounds::Limits;
use super::workload::{compare_turns, load_rows};

const SEARCHERS: usize = 32;
const POSTGRES_SCHEMA: &str = "CREATE EXTENSION vector; SET ROLE demo; \
    CREATE TABLE accounts AS SELECT id, id % 100 AS balance FROM generate_series(1, 10000) id; \
    ALTER TABLE accounts ADD PRIMARY KEY (id); \
    CREATE TABLE items AS SELECT id, \
    (SELECT array_agg(random()) FROM generate_series(1, 128) WHERE id > 0)::vector AS embedding \
    FROM generate_series(1, 20000) id; ANALYZE";
const MARIADB_SCHEMA: &str = "USE demo; \
    CREATE TABLE accounts (PRIMARY KEY (id)) SELECT seq id, seq % 100 balance FROM seq_1_to_10000; \
    CREATE TABLE items (id INT PRIMARY KEY, embedding VECTOR(128) NOT NULL); \
    INSERT INTO items SELECT seq, \
    VEC_FromText(CONCAT('[', REPEAT(CONCAT(ROUND(RAND(), 4), ','), 127), '1]')) FROM seq_1_to_20000";

/// The name of each case, its searching clients, and its row for [`load_rows`].
const CASES: [(&str, usize, Option<&str>); 5] = [
    ("alone", 0, None),
    ("flood", SEARCHERS, None),
    (
        "flood, max_concurrency 1",
        SEARCHERS,
        Some("limits (protocol, class, max_concurrency) VALUES ('{p}', 'vector', 1)"),
    ),
    (
        "flood, max_concurrency 1, max_rps 10",
        SEARCHERS,
        Some("limits (protocol, class, max_concurrency, max_rps) VALUES ('{p}', 'vector', 1, 10)"),
    ),
    (
        "flood, breaker",
        SEARCHERS,
        Some(
            "breakers (breaker_id, protocol, protected_hostgroups, p99_limit_ms, window_ms, \
             step_ms, close_windows) VALUES ('b', '{p}', '10', 1, 100, 100, 100)",
        ),
    ),
];

pub(crate) fn run(runtime: &Runtime, limits: Limits) -> Vec<anyhow::Result<()>> {
    let on_postgres = async {
        let server = Postgres::start_with_pgvector(&[]);
        let _quiet = server.root("demo", POSTGRES_SCHEMA);
        compare(Protocol::Pgsql, &server.address(), limits).await
    };
    let on_mariadb = async {
        let server = MariaDb::start_newer(1, &["--innodb-buffer-pool-size=128M"]);
        let _quiet = server.root(MARIADB_SCHEMA);
        compare(Protocol::Mysql, &server.address(), limits).await
    };
    vec![runtime.block_on(on_postgres), runtime.block_on(on_mariadb)]
}

async fn compare(protocol: Protocol, server: &str, limits: Limits) -> anyhow::Result<()> {
    let demo = Demo::start(1, &[&protocol.expand("--{p}"), server]);
    let host = demo.host(1);
    let mut admin = admin::connect(&host).await?;
    let no_rules = ["DELETE FROM {p}_query_rules", "LOAD ALL TO RUNTIME FORCE"];
    execute(&mut admin, &no_rules.map(|sql| protocol.expand(sql))).await?;
    let driver = protocol.pick("PyMySQL", "psycopg");
    let title =
        format!("{driver}: point selects of 2 clients beside {SEARCHERS} that search vectors");
    let turn = async |way: usize| {
        let (_, searchers, row) = CASES[way];
        let row = row.map(|row| protocol.expand(row));
        load_rows(&mut admin, row.as_deref().as_slice()).await?;
        measure(protocol, &host, searchers, limits.seconds).await
    };
    compare_turns(&title, &CASES.map(|(name, ..)| name), limits, turn).await
}

/// Returns the results of the point selects, and of the searches.
async fn measure(
    protocol: Protocol,
    host: &str,
    searchers: usize,
    seconds: f64,
) -> anyhow::Result<[Done; 2]> {
    let python = std::env::var("QUORUMSQL_PYTHON").unwrap_or_else(|_| "python3".into());
    let clients = Command::new(&python)
        .args(["-c", include_str!("flood.py"), protocol.name(), host])
        .args([searchers.to_string(), seconds.to_string()])
        .stdout(Stdio::piped())
        .spawn();
    let output = clients.context(python)?.wait_with_output().await?;
    ensure!(output.status.success(), "the Python clients have failed");
    let times: [Vec<f64>; 2] = serde_json::from_slice(&output.stdout)?;
    Ok(times.map(|times| Done::of(&times, seconds)))
}
