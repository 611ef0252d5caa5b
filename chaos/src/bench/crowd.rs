//! Thousands of clients that all work, on a few server connections.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::clients::{Client, idle};
use super::compare::{Cell, PASSES, Pass};
use super::load::Done;
use super::report::percentile;
use super::rig::{Field, Protocol, Rig};
use super::traffic::{POOLING, Tables};
use super::usage::Cpu;

const CLIENTS: [usize; 2] = [1_000, 10_000];

/// The ways do not take turns: one process has no descriptors for the clients of all.
pub(crate) async fn run(protocol: Protocol, field: &Field, seconds: u64) -> anyhow::Result<()> {
    let rig = Rig::start(protocol, field, POOLING)?;
    let about = format!("{} point selects of many clients", protocol.name());
    let mut cells = CLIENTS.map(|_| Vec::new());
    for (way, pid) in rig.proxies() {
        let mut clients = Vec::new();
        for (count, cells) in CLIENTS.into_iter().zip(&mut cells) {
            eprintln!("{about}: {count} through {}", way.name);
            clients.extend(idle(protocol, way, count - clients.len()).await?);
            let mut passes = Vec::new();
            for _ in 0..PASSES {
                let before = Cpu::of(pid)?;
                let done = work(protocol, &mut clients, seconds).await?;
                passes.push(Pass::new(done, Cpu::of(pid)?.since(before)));
            }
            cells.push(Cell::new(way.name, &passes));
        }
    }
    let mut tables = Tables::new(&about);
    for (count, cells) in CLIENTS.into_iter().zip(&cells) {
        tables.add("text", count, cells);
    }
    tables.print();
    Ok(())
}

/// Each client sends point selects, one after the other.
async fn work(protocol: Protocol, clients: &mut Vec<Client>, seconds: u64) -> anyhow::Result<Done> {
    let select = match protocol {
        Protocol::Mysql => "SELECT c FROM sbtest.sbtest1 WHERE id",
        Protocol::Pgsql => "SELECT abalance FROM pgbench_accounts WHERE aid",
    };
    let (begin, mut working) = (Instant::now(), JoinSet::new());
    for (number, mut client) in clients.drain(..).enumerate() {
        working.spawn(async move {
            let (sql, mut times) = (format!("{select} = {}", number + 1), Vec::new());
            while begin.elapsed() < Duration::from_secs(seconds) {
                let sent = Instant::now();
                client.read(&sql).await?;
                times.push(sent.elapsed().as_secs_f64() * 1000.0);
            }
            anyhow::Ok((client, times))
        });
    }
    let mut all = Vec::new();
    while let Some(worked) = working.join_next().await {
        let (client, times) = worked??;
        clients.push(client);
        all.extend(times);
    }
    Ok(Done {
        queries: all.len() as f64,
        per_second: all.len() as f64 / begin.elapsed().as_secs_f64(),
        p50_ms: percentile(all.iter().copied(), 0.5),
        p99_ms: percentile(all, 0.99),
    })
}
