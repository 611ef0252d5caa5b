//! A compressed result of 10 MB, directly and through a node.

use std::time::Instant;

use anyhow::ensure;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Compression, Conn};
use quorumsql_harness::admin;
use quorumsql_harness::client::mysql_login;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::demo_client::execute;
use quorumsql_harness::servers::MariaDb;

use super::compare;
use super::generator::Done;
use super::pass::Pass;
use super::rig::{DIRECT, NODE, Role};
use super::rounds::{Limits, Rounds};

const ROWS: usize = 50_000;
/// Five times a hash and some words: it compresses to about a half, as tables do.
const ROW_BYTES: usize = 200;

pub(crate) async fn run(limits: Limits) -> anyhow::Result<()> {
    let server = MariaDb::start(1, &[]);
    let cells = (1..=5).map(|cell| format!("MD5(seq * 5 + {cell}), ' status '"));
    let _filled = server.root(&format!(
        "USE demo; CREATE TABLE wide AS SELECT CONCAT({}) AS v FROM seq_1_to_{ROWS}",
        cells.collect::<Vec<_>>().join(", ")
    ));
    let demos = [0, 1].map(|_| Demo::start(1, &["--mysql", &server.address()]));
    let compress = [
        "UPDATE mysql_servers SET compression = 1".into(),
        "LOAD MYSQL SERVERS TO RUNTIME".into(),
    ];
    execute(&mut admin::connect(&demos[1].host(1)).await?, &compress).await?;
    let ways = [
        (DIRECT, Role::Baseline(None)),
        (NODE, Role::Subject(None)),
        ("node, compression = 1", Role::Subject(None)),
    ];
    let mut conns = [
        connect("127.0.0.1", server.port).await?,
        connect(&demos[0].host(1), 6033).await?,
        connect(&demos[1].host(1), 6033).await?,
    ];
    let mut rounds = Rounds::new(limits, ways);
    while let Some(turn) = rounds.next_turn() {
        let done = read_results(&mut conns[turn.way], limits.seconds).await?;
        rounds.record(turn, Pass::unmetered(done));
    }
    compare::print("MySQL results of 10 MB with zlib, one client", &rounds);
    Ok(())
}

async fn connect(host: &str, port: u16) -> mysql_async::Result<Conn> {
    let options = mysql_login((host, port), ("demo", "demo"))
        .db_name(Some("demo"))
        .compression(Compression::default());
    Conn::new(options).await
}

async fn read_results(conn: &mut Conn, seconds: f64) -> anyhow::Result<Done> {
    let start = Instant::now();
    let mut latencies = Vec::new();
    while start.elapsed().as_secs_f64() < seconds {
        let sent = Instant::now();
        let add = |sum, row: Vec<u8>| sum + row.len();
        let read = conn.query_fold("SELECT v FROM wide", 0, add).await?;
        ensure!(read == ROWS * ROW_BYTES, "the result has {read} bytes");
        latencies.push(sent.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(Done::of(&latencies, start.elapsed().as_secs_f64()))
}
