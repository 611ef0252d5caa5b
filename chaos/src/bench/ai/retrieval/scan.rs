//! A search by vector beside pgvector's exact scan of the same rows, at two sizes.

use std::time::{Duration, Instant};

use anyhow::ensure;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorumsql_harness::process::{signal_pid, wait_for};
use quorumsql_harness::servers::Postgres;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::{Stand, connect};
use crate::bench::report::{Table, figure, fine, median};
use crate::bench::usage::rss;

const DIM: usize = 384;
const QUERIES: usize = 40;

/// The medians of one size, and the memory that its index takes.
struct Sample {
    node_ms: f64,
    pgvector_ms: f64,
    mebibytes: f64,
}

pub(crate) fn run(runtime: &Runtime, rows: usize) -> anyhow::Result<()> {
    // All of the table is to be in the server's own memory, as the node's vectors are.
    let postgres = Postgres::start_with_pgvector(&["shared_buffers=512MB"]);
    let _quiet = postgres.root("demo", "CREATE EXTENSION IF NOT EXISTS vector");
    let client = connect(runtime, &postgres)?;
    let sizes = [rows / 10, rows];
    for size in sizes {
        runtime.block_on(client.batch_execute(&format!(
            "CREATE TABLE points_{size} (id int PRIMARY KEY, title text, body text, v vector({DIM})); \
             INSERT INTO points_{size} SELECT id, '', 'point ' || id, \
                 (SELECT array_agg(random() - 0.5) FROM generate_series(1, {DIM}) WHERE id > 0) \
             FROM generate_series(1, {size}) id"
        )))?;
        runtime.block_on(client.batch_execute(&format!("VACUUM points_{size}")))?;
    }
    let mut stand = Stand::start(runtime, &postgres)?;
    let mut samples = Vec::new();
    for (id, size) in (1..).zip(sizes) {
        let before = fresh_memory(&mut stand)?;
        let embedding = json!({"enabled": true, "column": "v", "dim": DIM});
        stand.add_source(id, &format!("points_{size}"), &embedding)?;
        stand.await_index(id, size, true)?;
        let mebibytes = fresh_memory(&mut stand)? - before;
        let (node_ms, pgvector_ms) = measure(&mut stand, &client, id, size)?;
        samples.push(Sample {
            node_ms,
            pgvector_ms,
            mebibytes,
        });
    }
    println!("{}", table(sizes, &samples));
    Ok(())
}

fn table(sizes: [usize; 2], samples: &[Sample]) -> Table {
    let mut table = Table::new(
        format!("### The 10 nearest of vectors with {DIM} dimensions, for one client"),
        &[
            "rows",
            "node ms",
            "pgvector ms",
            "node to pgvector",
            "node MiB",
        ],
    );
    for (size, sample) in sizes.iter().zip(samples) {
        table.row(vec![
            size.to_string(),
            fine(sample.node_ms),
            fine(sample.pgvector_ms),
            fine(sample.node_ms / sample.pgvector_ms),
            figure(sample.mebibytes),
        ]);
    }
    let growth = |of: fn(&Sample) -> f64| figure(of(&samples[1]) / of(&samples[0]));
    table.row(vec![
        "ten times the rows".into(),
        growth(|sample| sample.node_ms),
        growth(|sample| sample.pgvector_ms),
        String::new(),
        growth(|sample| sample.mebibytes),
    ]);
    table
}

/// The MiB of a new worker that has opened its stores. An old one also has what ingest has left.
fn fresh_memory(stand: &mut Stand<'_>) -> anyhow::Result<f64> {
    let old = stand.worker()?;
    signal_pid(old, Signal::KILL);
    let worker = wait_for("a new worker", Duration::from_secs(90), || {
        let worker = stand.worker().ok().filter(|pid| *pid != old)?;
        stand.reconnect().ok()?;
        stand
            .call("rag.search_fts", json!({"query": "none"}))
            .ok()?;
        Some(worker)
    });
    Ok(rss(worker)? / 1024.0)
}

/// Asks both in turn, and checks that they find the same nearest row.
fn measure(
    stand: &mut Stand<'_>,
    client: &tokio_postgres::Client,
    source_id: usize,
    size: usize,
) -> anyhow::Result<(f64, f64)> {
    let sql = format!("SELECT id FROM points_{size} ORDER BY v <=> $1::real[]::vector LIMIT 10");
    let (mut node, mut pgvector) = (Vec::new(), Vec::new());
    for number in 0..QUERIES {
        let value = |at: usize| ((number * DIM + at) as f32).powi(2).sin();
        let query: Vec<f32> = (0..DIM).map(value).collect();
        let bytes: Vec<_> = query.iter().flat_map(|it| it.to_le_bytes()).collect();
        let arguments = json!({
            "query_embedding": {"dim": DIM, "values_b64": STANDARD.encode(bytes)},
            "filters": {"source_ids": [source_id]},
        });
        let sent = Instant::now();
        let ours = stand.call("rag.search_vector", arguments)?;
        node.push(sent.elapsed().as_secs_f64() * 1000.0);
        let sent = Instant::now();
        let theirs = stand.runtime.block_on(client.query(&sql, &[&query]))?;
        pgvector.push(sent.elapsed().as_secs_f64() * 1000.0);
        let theirs = Value::from(theirs.first().map(|row| row.get::<_, i32>(0).to_string()));
        let ours = &ours["results"][0]["doc_id"];
        ensure!(
            *ours == theirs,
            "the node has found {ours}, and pgvector {theirs}"
        );
    }
    Ok((median(node), median(pgvector)))
}
