//! A search by vector beside pgvector's exact scan of the same rows, at two sizes and with filters.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorumsql_harness::process::signal_pid;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::wait_for;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::{Stand, connect};
use crate::report::{Table, figure, fine, median};

const DIM: usize = 384;
/// The queries to the node for each filter.
const QUERIES: usize = 40;
/// The number of queries that also go to pgvector, whose exact answers give the recall.
const CHECKED_QUERIES: usize = 10;

/// A condition, for the node and in SQL.
struct Filter {
    label: &'static str,
    json: Value,
    sql: &'static str,
}

fn filters() -> [Filter; 4] {
    let filter = |label, json, sql| Filter { label, json, sql };
    let since_2000 = json!({"created_after": "2000-01-01T00:00:00Z"});
    [
        filter("none", json!({}), "true"),
        filter("admits all", since_2000, "created_at >= '2000-01-01'"),
        filter("admits half", json!({"metadata": {"side": 1}}), "side = 1"),
        filter("admits 1%", json!({"metadata": {"team": 7}}), "team = 7"),
    ]
}

pub(crate) fn run(runtime: &Runtime, rows: usize) -> anyhow::Result<()> {
    // Both tables must fit into the server's buffers, since the node's vectors are in memory too.
    let buffers = format!("shared_buffers={}MB", 64 + rows / 500);
    let postgres = Postgres::start_with_pgvector(&[&buffers]);
    let _quiet = postgres.root("demo", "CREATE EXTENSION IF NOT EXISTS vector");
    let client = connect(runtime, &postgres)?;
    let sizes = [rows / 10, rows];
    runtime.block_on(fill(&client, sizes))?;
    let mut stand = Stand::start(runtime, &postgres)?;
    let mut indexes = Table::new(
        format!("### An index of vectors with {DIM} dimensions"),
        &["rows", "indexed in s", "peak MiB", "opened in s", "MiB"],
    );
    let mut searches = Table::new(
        "### The 10 nearest, for one client",
        &[
            "rows",
            "filter",
            "first ms",
            "node ms",
            "pgvector ms",
            "node to pgvector",
            "recall@10",
        ],
    );
    for (id, size) in (1..).zip(sizes) {
        indexes.row(index(&mut stand, id, size)?);
        // The first search of a new worker includes start-up costs, and is not measured.
        search(&mut stand, &query(QUERIES), &json!({}))?;
        for row in measure(&mut stand, &client, size)? {
            searches.row(row);
        }
        stand.remove_source(id)?;
    }
    println!("{indexes}\n{searches}");
    Ok(())
}

/// Each vector is the sum of three out of 3,000 random ones, which takes a tenth of the time of
/// drawing every value. Whole numbers are quick to print.
async fn fill(client: &tokio_postgres::Client, sizes: [usize; 2]) -> anyhow::Result<()> {
    let parts = format!(
        "CREATE TEMPORARY TABLE parts AS SELECT n, \
             (SELECT array_agg(round(1000 * random() - 500)) \
              FROM generate_series(1, {DIM}) WHERE n >= 0)::vector AS v \
         FROM generate_series(0, 2999) n; \
         ANALYZE parts; SET work_mem = '64MB'; SET enable_mergejoin = off"
    );
    client.batch_execute(&parts).await?;
    for size in sizes {
        let points = format!(
            "CREATE UNLOGGED TABLE points_{size} AS \
             SELECT id, '' AS title, 'point ' || id AS body, id % 100 AS team, \
                 (random() < 0.5)::int AS side, \
                 timestamp '2020-01-01' + id * interval '1 s' AS created_at, a.v + b.v + c.v AS v \
             FROM generate_series(1, {size}) id JOIN parts a ON a.n = id % 997 \
                 JOIN parts b ON b.n = 1000 + id % 991 JOIN parts c ON c.n = 2000 + id % 983; \
             ALTER TABLE points_{size} ADD PRIMARY KEY (id)"
        );
        client.batch_execute(&points).await?;
        client
            .batch_execute(&format!("VACUUM points_{size}"))
            .await?;
    }
    Ok(())
}

/// Has a table indexed, and then opened by a new worker, which has no remains of ingest.
fn index(stand: &mut Stand<'_>, id: usize, size: usize) -> anyhow::Result<Vec<String>> {
    let embedding = json!({"enabled": true, "column": "v", "dim": DIM});
    let metadata = ["team", "side", "created_at"];
    let started = Instant::now();
    stand.add_source(id, &format!("points_{size}"), &embedding, &metadata)?;
    stand.await_index(id, size, true)?;
    let indexing = started.elapsed();
    let peak = stand.worker_mebibytes("VmHWM")?;
    let old = stand.worker()?;
    let killed = Instant::now();
    signal_pid(old, Signal::KILL);
    wait_for("a new worker", Duration::from_secs(300), || {
        stand.worker().ok().filter(|pid| *pid != old)?;
        stand.reconnect().ok()?;
        stand.call("rag.search_fts", json!({"query": "none"})).ok()
    });
    Ok(vec![
        size.to_string(),
        figure(indexing.as_secs_f64()),
        figure(peak),
        figure(killed.elapsed().as_secs_f64()),
        figure(stand.worker_mebibytes("VmRSS")?),
    ])
}

fn query(number: usize) -> Vec<f32> {
    let value = |at: usize| ((number * DIM + at) as f32).powi(2).sin();
    (0..DIM).map(value).collect()
}

/// The milliseconds of a search, and the ids that the node has found.
fn search(stand: &mut Stand<'_>, query: &[f32], filter: &Value) -> anyhow::Result<(f64, Vec<i32>)> {
    let bytes: Vec<_> = query.iter().flat_map(|it| it.to_le_bytes()).collect();
    let arguments = json!({
        "query_embedding": {"dim": DIM, "values_b64": STANDARD.encode(bytes)},
        "filters": filter,
    });
    let sent = Instant::now();
    let answer = stand.call("rag.search_vector", arguments)?;
    let ms = sent.elapsed().as_secs_f64() * 1000.0;
    let hits = answer["results"].as_array().into_iter().flatten();
    let ids = hits.map(|hit| hit["doc_id"].as_str()?.parse().ok());
    Ok((ms, ids.collect::<Option<_>>().context("a hit has no id")?))
}

/// A row of the table for each filter. The filters take turns, so that noise hits all alike.
fn measure(
    stand: &mut Stand<'_>,
    client: &tokio_postgres::Client,
    size: usize,
) -> anyhow::Result<Vec<Vec<String>>> {
    let mut samples = filters().map(|filter| (filter, Vec::new()));
    for query in (0..QUERIES).map(query) {
        for (filter, answers) in &mut samples {
            answers.push(search(stand, &query, &filter.json)?);
        }
    }
    let mut rows = Vec::new();
    for (Filter { label, sql, .. }, answers) in samples {
        let sql = format!(
            "SELECT id FROM points_{size} WHERE {sql} ORDER BY v <=> $1::real[]::vector LIMIT 10"
        );
        let mut times = Vec::new();
        let mut found = 0;
        let mut wanted = 0;
        for (query, (_, ours)) in (0..CHECKED_QUERIES).map(query).zip(&answers) {
            let sent = Instant::now();
            let theirs = stand.runtime.block_on(client.query(&sql, &[&query]))?;
            times.push(sent.elapsed().as_secs_f64() * 1000.0);
            let counts = (ours.len(), theirs.len());
            ensure!(
                counts.0 == counts.1,
                "node and pgvector have {counts:?} hits"
            );
            found += theirs.iter().filter(|it| ours.contains(&it.get(0))).count();
            wanted += theirs.len();
        }
        let node = median(answers.iter().map(|(ms, _)| *ms));
        let pgvector = median(times);
        let recall = found as f64 / wanted as f64;
        let figures = [answers[0].0, node, pgvector, node / pgvector, recall].map(fine);
        rows.push([&[size.to_string(), label.into()][..], &figures].concat());
    }
    Ok(rows)
}
