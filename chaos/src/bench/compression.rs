//! A compressed result of 10 MB, directly and through a node.

use std::time::Instant;

use anyhow::ensure;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Compression, Conn, OptsBuilder};
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::servers::MariaDb;

use super::clients::{admin, execute};
use super::compare::PASSES;
use super::report::{Table, figure, fine, median};

const ROWS: usize = 50_000;
/// Five times a hash and some words: it compresses to about a half, as tables do.
const ROW_BYTES: usize = 200;

pub(crate) async fn run(seconds: u64) -> anyhow::Result<()> {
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
    execute(&mut admin(&demos[1].host(1)).await?, &compress).await?;
    let mut ways = [
        (
            "direct",
            connect("127.0.0.1", server.port).await?,
            Vec::new(),
        ),
        ("node", connect(&demos[0].host(1), 6033).await?, Vec::new()),
        (
            "node, compression = 1",
            connect(&demos[1].host(1), 6033).await?,
            Vec::new(),
        ),
    ];
    for _ in 0..PASSES {
        for (_, conn, rates) in &mut ways {
            rates.push(megabytes_per_second(conn, seconds).await?);
        }
    }
    let title = "### A result of 10 MB for one client with zlib";
    let mut table = Table::new(title, &["way", "MB/s", "of direct"]);
    let rates = ways.map(|(name, _, rates)| (name, median(rates)));
    for (name, rate) in rates {
        table.row(vec![name.into(), figure(rate), fine(rate / rates[0].1)]);
    }
    println!("{table}");
    Ok(())
}

async fn connect(host: &str, port: u16) -> mysql_async::Result<Conn> {
    let options = OptsBuilder::default()
        .ip_or_hostname(host)
        .tcp_port(port)
        .prefer_socket(false)
        .user(Some("demo"))
        .pass(Some("demo"))
        .db_name(Some("demo"))
        .compression(Compression::default());
    Conn::new(options).await
}

async fn megabytes_per_second(conn: &mut Conn, seconds: u64) -> anyhow::Result<f64> {
    let (start, mut bytes) = (Instant::now(), 0);
    while start.elapsed().as_secs() < seconds {
        let add = |sum, row: Vec<u8>| sum + row.len();
        let read = conn.query_fold("SELECT v FROM wide", 0, add).await?;
        ensure!(read == ROWS * ROW_BYTES, "the result has {read} bytes");
        bytes += read;
    }
    Ok(bytes as f64 / 1e6 / start.elapsed().as_secs_f64())
}
