//! Ingest without a model: the speed compared with only reading the rows, and the effect on point
//! selects.

use std::time::Instant;

use quorumsql_harness::client::pgsql_login;
use quorumsql_harness::servers::Postgres;
use serde_json::json;
use tokio::runtime::Runtime;

use super::{Stand, connect};
use crate::compare::PASSES;
use crate::load::{self, Load, Query};
use crate::report::{Table, figure, fine, median};
use crate::rig::{DIRECT, NODE, Protocol, Way};

/// Clients of the point selects.
const CLIENTS: usize = 16;
/// Rows that one statement reads.
const PAGE: usize = 1000;
/// Words of a row, which makes about 700 bytes.
const WORDS: usize = 100;
/// Further rows repeat the bodies, because drawing words takes longer than indexing them.
const DISTINCT_BODIES: usize = 100_000;

pub(crate) fn run(runtime: &Runtime, rows: usize, seconds: u64) -> anyhow::Result<()> {
    let postgres = Postgres::start(&[]);
    // As in a language, a word's frequency is inverse to its rank.
    runtime.block_on(connect(runtime, &postgres)?.batch_execute(&format!(
        "CREATE TABLE notes (id int PRIMARY KEY, title text, body text); \
         INSERT INTO notes SELECT id, 'note ' || id, \
             (SELECT string_agg('word' || exp(random() * 10)::int, ' ') \
              FROM generate_series(1, {WORDS}) WHERE id > 0) \
         FROM generate_series(1, least({rows}, {DISTINCT_BODIES})) id; \
         INSERT INTO notes SELECT n, 'note ' || n, \
             (SELECT body FROM notes WHERE id = 1 + n % {DISTINCT_BODIES}) \
         FROM generate_series({DISTINCT_BODIES} + 1, {rows}) n"
    )))?;
    load::prepare(
        Protocol::Pgsql,
        &Way::plain(DIRECT, "127.0.0.1".into(), postgres.port),
    )?;
    let mut stand = Stand::start(runtime, &postgres)?;
    let through_node = Way::plain(NODE, stand.demo.host(1), 6133);
    println!("{}", speeds(&mut stand, &through_node, rows)?);
    println!(
        "{}",
        point_selects(&mut stand, &through_node, rows, seconds)?
    );
    Ok(())
}

fn speeds(stand: &mut Stand<'_>, way: &Way, rows: usize) -> anyhow::Result<Table> {
    let reads = (0..PASSES).map(|_| stand.runtime.block_on(read_all(way)));
    let reading = median(reads.collect::<anyhow::Result<Vec<_>>>()?);
    let started = Instant::now();
    stand.add_source(1, "notes", &json!({"enabled": false}), &[])?;
    stand.await_index(1, rows, false)?;
    let indexing = started.elapsed().as_secs_f64();
    let peak = figure(stand.worker_mebibytes("VmHWM")?);
    let mut table = Table::new(
        format!("### {rows} rows of {WORDS} words, without a model"),
        &["work", "s", "rows/s", "speed to reading", "peak MiB"],
    );
    for (label, seconds, peak) in [
        ("read through the node", reading, String::new()),
        ("ingest", indexing, peak),
    ] {
        let per_second = figure(rows as f64 / seconds);
        table.row(vec![
            label.into(),
            fine(seconds),
            per_second,
            fine(reading / seconds),
            peak,
        ]);
    }
    Ok(table)
}

/// The seconds that it takes to read all rows in pages, as ingest does.
async fn read_all(way: &Way) -> anyhow::Result<f64> {
    let address = format!("postgres://demo:demo@{}:{}/demo", way.host, way.port);
    let client = pgsql_login(&address).await?;
    let sql = format!("SELECT id, title, body FROM notes WHERE id > $1 ORDER BY id LIMIT {PAGE}");
    let started = Instant::now();
    let mut after = 0_i32;
    while let Some(last) = client.query(&sql, &[&after]).await?.last() {
        after = last.get(0);
    }
    Ok(started.elapsed().as_secs_f64())
}

/// Passes without ingest and passes with a new source take turns.
fn point_selects(
    stand: &mut Stand<'_>,
    way: &Way,
    rows: usize,
    seconds: u64,
) -> anyhow::Result<Table> {
    let load = Load {
        protocol: Protocol::Pgsql,
        query: Query::PointSelect,
        prepared: false,
        clients: CLIENTS,
        seconds: seconds as f64,
    };
    load.run(way)?;
    let mut alone = Vec::new();
    let mut beside = Vec::new();
    let mut indexed = Vec::new();
    for id in 2..2 + PASSES {
        alone.push(load.run(way)?);
        stand.add_source(id, "notes", &json!({"enabled": false}), &[])?;
        beside.push(load.run(way)?);
        let docs = stand.stats(id)?["docs"].as_f64().unwrap_or_default();
        if docs >= rows as f64 {
            println!("ingest has ended before the point selects: give more --rows");
        }
        indexed.push(docs / seconds as f64);
        stand.remove_source(id)?;
    }
    let mut table = Table::new(
        format!("### Point selects of {CLIENTS} clients during ingest"),
        &["ingest", "rows/s", "q/s", "p99 ms", "p99 to alone"],
    );
    let p99 = |passes: &[load::Done]| median(passes.iter().map(|done| done.p99_ms));
    for (label, indexed, passes) in [("none", 0.0, &alone), ("running", median(indexed), &beside)] {
        table.row(vec![
            label.into(),
            figure(indexed),
            figure(median(passes.iter().map(|done| done.per_second))),
            fine(p99(passes)),
            fine(p99(passes) / p99(&alone)),
        ]);
    }
    Ok(table)
}
