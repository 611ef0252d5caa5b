//! The MCP server beside MCP Toolbox and DBHub, on the Chinook database in PostgreSQL: what its
//! answers cost a model, how long a call takes, and what a flood of calls does to other clients.

mod client;
pub(crate) mod retrieval;
mod servers;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::wait_for;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use self::client::{Client, Endpoint};
use self::servers::Server;
use super::compare::PASSES;
use super::load::{self, Done, Load, Query};
use super::report::{Table, figure, fine, median, percentile};
use super::rig::{DIRECT, NODE, Protocol, Way};

const ONE_ROW: &str = "SELECT * FROM track WHERE track_id = 42";
const HUNDRED_ROWS: &str = "SELECT * FROM track ORDER BY track_id LIMIT 100";

/// Clients of the point selects.
const CLIENTS: usize = 16;

/// Connections that send calls without a pause.
const FLOODERS: usize = 16;

/// Prints the number of tokens of each file that is named.
const COUNT_TOKENS: &str = "\
    const encoding = require('js-tiktoken').getEncoding('o200k_base'); \
    for (const file of process.argv.slice(1)) \
        console.log(String(encoding.encode(require('fs').readFileSync(file, 'utf8')).length))";

/// `chinook` is the database's script for PostgreSQL, plain or compressed by gzip.
pub(crate) fn run(runtime: &Runtime, chinook: &Path, seconds: u64) -> anyhow::Result<()> {
    let directory = TempDir::with_prefix("quorumsql-bench-ai-")?;
    let postgres = Postgres::start(&[]);
    fill(&postgres, chinook, directory.path())?;
    let demo = Demo::start(1, &["--pgsql", &postgres.address()]);
    let (node, limited) = runtime.block_on(servers::node(&demo.host(1), "chinook"))?;
    wait_for("the MCP server", Duration::from_secs(90), || {
        Client::initialize(&node.endpoint).ok()
    });
    let mut servers = vec![node];
    servers.extend(servers::peers(postgres.port, directory.path()));
    println!("{}", tokens(&servers, directory.path())?);
    println!("{}", latencies(&servers, seconds)?);
    servers.truncate(1);
    load::prepare(
        Protocol::Pgsql,
        &Way::plain(DIRECT, "127.0.0.1".into(), postgres.port),
    )?;
    let through_node = Way::plain(NODE, demo.host(1), 6133);
    println!("{}", floods(&through_node, &servers[0], &limited, seconds)?);
    Ok(())
}

/// Creates the database `chinook` and a read-only account.
fn fill(postgres: &Postgres, chinook: &Path, directory: &Path) -> anyhow::Result<()> {
    let script = Command::new("gzip").arg("-dcf").arg(chinook).output()?;
    ensure!(script.status.success(), "cannot read {}", chinook.display());
    let file = directory.join("chinook.sql");
    fs::write(&file, script.stdout)?;
    let _quiet = postgres.root("postgres", &format!("\\i '{}'", file.display()));
    let _quiet = postgres.root(
        "chinook",
        "CREATE ROLE agent LOGIN PASSWORD 'agent'; \
         GRANT SELECT ON ALL TABLES IN SCHEMA public TO agent; ANALYZE",
    );
    Ok(())
}

/// Counts the tokens that a model reads for the tool list, the schema and 100 rows.
fn tokens(servers: &[Server], directory: &Path) -> anyhow::Result<Table> {
    let mut texts = Vec::new();
    for server in servers {
        let mut client = Client::initialize(&server.endpoint)?;
        let listed = client.request("tools/list", &json!({}))?;
        let tools = listed["tools"]
            .as_array()
            .context("no list of tools")?
            .iter();
        let entry = |tool: &Value| json!([tool["name"], tool["description"], tool["inputSchema"]]);
        texts.push(tools.map(entry).collect::<Value>().to_string());
        texts.push(client.text(&server.schema)?);
        texts.push(client.text(&server.query(HUNDRED_ROWS))?);
    }
    let (unit, counts) = count_tokens(&texts, directory).map_or_else(
        |error| {
            println!("{error:#}: bytes are counted");
            ("Bytes", texts.iter().map(String::len).collect())
        },
        |counts| ("Tokens (o200k)", counts),
    );
    let mut table = Table::new(
        format!("### {unit} that a model reads, on Chinook"),
        &["server", "tool list", "schema", "100 tracks"],
    );
    for (server, counts) in servers.iter().zip(counts.chunks(3)) {
        let counts = counts.iter().map(usize::to_string);
        table.row([server.name.into()].into_iter().chain(counts).collect());
    }
    let rows: Vec<_> = counts.chunks(3).map(<[usize]>::to_vec).collect();
    if let [ours, peers @ ..] = &rows[..]
        && !peers.is_empty()
    {
        let best = |at: usize| peers.iter().map(|peer| peer[at]).min().unwrap_or(0);
        let ratios = (0..3).map(|at| fine(ours[at] as f64 / best(at) as f64));
        table.row(
            ["node to best peer".into()]
                .into_iter()
                .chain(ratios)
                .collect(),
        );
    }
    Ok(table)
}

fn count_tokens(texts: &[String], directory: &Path) -> anyhow::Result<Vec<usize>> {
    const MISSING: &str = "Node.js or js-tiktoken (in NODE_PATH) is not installed";
    let mut command = Command::new("node");
    command.args(["-e", COUNT_TOKENS]);
    for (number, text) in texts.iter().enumerate() {
        let file = directory.join(format!("text-{number}"));
        fs::write(&file, text)?;
        command.arg(file);
    }
    let output = command.output().context(MISSING)?;
    ensure!(output.status.success(), MISSING);
    let lines = String::from_utf8(output.stdout)?;
    Ok(lines.lines().map(str::parse).collect::<Result<_, _>>()?)
}

/// Measures the latency of a single client that calls each server in turn.
fn latencies(servers: &[Server], seconds: u64) -> anyhow::Result<Table> {
    let mut table = Table::new(
        "### Time of a call, for one client",
        &["result", "server", "p50 ms", "p99 ms", "node's p50 to it"],
    );
    for (label, sql) in [("1 row", ONE_ROW), ("100 rows", HUNDRED_ROWS)] {
        let mut samples = vec![Vec::new(); servers.len()];
        for pass in 0..=PASSES {
            for (server, samples) in servers.iter().zip(&mut samples) {
                let times = time_calls(server, sql, seconds)?;
                // The first pass warms up pools and compilers.
                samples.extend(times.into_iter().filter(|_| pass > 0));
            }
        }
        let ours = median(samples[0].clone());
        for (server, times) in servers.iter().zip(samples) {
            let p50 = median(times.clone());
            let p99 = percentile(times, 0.99);
            let names = [label, server.name].map(str::to_owned);
            table.row([&names[..], &[p50, p99, ours / p50].map(fine)].concat());
        }
    }
    Ok(table)
}

/// The milliseconds of each call within `seconds`.
fn time_calls(server: &Server, sql: &str, seconds: u64) -> anyhow::Result<Vec<f64>> {
    let mut client = Client::initialize(&server.endpoint)?;
    let call = server.query(sql);
    let started = Instant::now();
    let mut times = Vec::new();
    while started.elapsed().as_secs() < seconds {
        let sent = Instant::now();
        client.request("tools/call", &call).context(server.name)?;
        times.push(sent.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(times)
}

/// Point selects through the node: alone, and while a user floods its MCP port.
fn floods(way: &Way, node: &Server, limited: &Endpoint, seconds: u64) -> anyhow::Result<Table> {
    let load = Load {
        protocol: Protocol::Pgsql,
        query: Query::PointSelect,
        prepared: false,
        clients: CLIENTS,
        seconds: seconds as f64,
    };
    let kinds = [
        ("none", None),
        ("default limits", Some(limited)),
        ("no rate limit", Some(&node.endpoint)),
    ];
    load.run(way)?;
    let mut passes = kinds.map(|_| Vec::new());
    for _ in 0..PASSES {
        for ((_, endpoint), passes) in kinds.iter().zip(&mut passes) {
            passes.push(flooded(&load, way, *endpoint, &node.query(ONE_ROW))?);
        }
    }
    let mut table = Table::new(
        format!("### Point selects of {CLIENTS} clients, while {FLOODERS} connections flood MCP"),
        &[
            "flood",
            "calls/s",
            "served/s",
            "q/s",
            "p99 ms",
            "p99 to alone",
        ],
    );
    let middle = |passes: &[Pass], of: fn(&Pass) -> f64| median(passes.iter().map(of));
    let alone = middle(&passes[0], |pass| pass.done.p99_ms);
    for ((label, _), passes) in kinds.iter().zip(&passes) {
        let p99 = middle(passes, |pass| pass.done.p99_ms);
        table.row(vec![
            (*label).into(),
            figure(middle(passes, |pass| pass.calls_per_second)),
            figure(middle(passes, |pass| pass.served_per_second)),
            figure(middle(passes, |pass| pass.done.per_second)),
            fine(p99),
            fine(p99 / alone),
        ]);
    }
    Ok(table)
}

/// The results of one run of the point selects, and of the flood of calls during that run.
struct Pass {
    done: Done,
    calls_per_second: f64,
    served_per_second: f64,
}

fn flooded(
    load: &Load,
    way: &Way,
    endpoint: Option<&Endpoint>,
    call: &Value,
) -> anyhow::Result<Pass> {
    let stop = AtomicBool::new(false);
    let calls = AtomicU64::new(0);
    let served = AtomicU64::new(0);
    let flood = |endpoint| {
        // A server may close the connection after refusing a request.
        while let (false, Ok(mut client)) =
            (stop.load(Ordering::Relaxed), Client::connect(endpoint))
        {
            while !stop.load(Ordering::Relaxed)
                && let Ok((status, body)) = client.exchange("tools/call", call)
            {
                let is_served = status == 200 && body.contains("row_count");
                calls.fetch_add(1, Ordering::Relaxed);
                served.fetch_add(is_served.into(), Ordering::Relaxed);
            }
        }
    };
    let started = Instant::now();
    let done = std::thread::scope(|scope| {
        for endpoint in std::iter::repeat_n(endpoint, FLOODERS).flatten() {
            scope.spawn(move || flood(endpoint));
        }
        let done = load.run(way);
        stop.store(true, Ordering::Relaxed);
        done
    })?;
    let rate = |count: AtomicU64| count.into_inner() as f64 / started.elapsed().as_secs_f64();
    Ok(Pass {
        done,
        calls_per_second: rate(calls),
        served_per_second: rate(served),
    })
}
