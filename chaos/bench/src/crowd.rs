//! Thousands of clients that all work, on a few server connections.

use quorumsql_harness::demo_client::DemoClient;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::clients::idle;
use super::compare;
use super::generator::Done;
use super::pass::{Pass, Reading};
use super::rig::{Field, Protocol, Rig, Way};
use super::rounds::Limits;
use super::traffic::POOLING;

const CLIENTS: [usize; 2] = [1_000, 10_000];

/// The clients log in anew for each turn: one process has no descriptors for the clients of all ways.
pub(crate) async fn run(protocol: Protocol, field: &Field, limits: Limits) -> anyhow::Result<()> {
    let rig = Rig::start(protocol, field, POOLING)?;
    let ways: Vec<&Way> = rig.proxies().map(|(way, _)| way).collect();
    for count in CLIENTS {
        let mut rounds = compare::rounds(limits, &ways);
        while let Some(turn) = rounds.next_turn() {
            let way = ways[turn.way];
            let mut clients = idle(protocol, way, count).await?;
            let before = Reading::of(way)?;
            let done = work(protocol, &mut clients, limits.seconds).await?;
            rounds.record(turn, Pass::between(&before, &Reading::of(way)?, done));
        }
        let name = protocol.title();
        let title = format!("{name} point selects on 40 connections, text, {count} clients");
        compare::print(&title, &rounds);
    }
    Ok(())
}

/// Each client sends point selects, one after the other.
async fn work(
    protocol: Protocol,
    clients: &mut Vec<DemoClient>,
    seconds: f64,
) -> anyhow::Result<Done> {
    let select = match protocol {
        Protocol::Mysql => "SELECT c FROM sbtest.sbtest1 WHERE id",
        Protocol::Pgsql => "SELECT abalance FROM pgbench_accounts WHERE aid",
    };
    let begin = Instant::now();
    let mut working = JoinSet::new();
    for (number, mut client) in clients.drain(..).enumerate() {
        working.spawn(async move {
            let sql = format!("{select} = {}", number + 1);
            let mut times = Vec::new();
            while begin.elapsed() < Duration::from_secs_f64(seconds) {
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
    Ok(Done::of(&all, begin.elapsed().as_secs_f64()))
}
