//! Injects random crashes, disk pauses, partitions, message loss, leadership transfers and snapshots.

use std::sync::Arc;

use quorumsql_basics::random::SeededRandom;
use tokio::{task::JoinHandle, time::Instant};

use super::{
    cluster::{Cluster, NODES, Rows, ms},
    disk::Tail,
};

/// Injects one fault after another until `end`. Each lasting fault is repaired after a while.
pub(crate) async fn run(cluster: Arc<Cluster>, end: Instant) {
    let mut dice = SeededRandom::stream(cluster.seed, &[FAULTS]);
    let mut repairs = Vec::new();
    while Instant::now() < end {
        // Some faults come in quick succession, and others hit a cluster that has recovered.
        let quiet = if dice.percent(30) { 300 } else { 3000 };
        tokio::time::sleep(ms(50 + dice.below_u64(quiet))).await;
        repairs.extend(strike(&cluster, &mut dice));
        if let Some(leader) = cluster.known_leader() {
            cluster
                .journal
                .leads(leader.metrics().current_term, leader.id);
        }
    }
    for repair in repairs {
        repair.await.expect("a repair does not fail");
    }
}

/// Injects one fault, and returns the tasks that will repair the fault.
fn strike(cluster: &Arc<Cluster>, dice: &mut SeededRandom) -> Vec<JoinHandle<()>> {
    let any = NODES.start + dice.below_u64(NODES.count() as u64);
    let leader = cluster.known_leader().map(|leader| leader.id);
    let victim = leader.filter(|_| dice.percent(60)).unwrap_or(any);
    match dice.below_u64(100) {
        0..4 => pause(cluster, dice, &[victim]),
        4..6 => pause(cluster, dice, &NODES.collect::<Vec<_>>()),
        6..40 => crash(cluster, dice, &[victim]),
        40..48 => crash(cluster, dice, &[victim, any]),
        48..52 => crash(cluster, dice, &NODES.collect::<Vec<_>>()),
        52..60 => {
            let others: Vec<u64> = NODES.filter(|id| *id != victim).collect();
            cluster.journal.note(format!("node {victim} is isolated"));
            cluster.network.partition(&[&[victim], &others]);
            vec![repair_later(cluster, dice)]
        }
        60..68 => {
            let (left, right): (Vec<u64>, Vec<u64>) = NODES.partition(|_| dice.percent(50));
            cluster
                .journal
                .note(format!("partition {left:?} {right:?}"));
            cluster.network.partition(&[&left, &right]);
            vec![repair_later(cluster, dice)]
        }
        68..78 => {
            for _ in 0..4 {
                let from = NODES.start + dice.below_u64(5);
                let to = NODES.start + dice.below_u64(5);
                cluster.journal.note(format!("cut {from} to {to}"));
                cluster.network.cut(from, to);
            }
            vec![repair_later(cluster, dice)]
        }
        78..84 => {
            let percent = 5 + dice.below_u64(30);
            cluster
                .journal
                .note(format!("{percent} % of all messages are lost"));
            cluster.network.lose(percent);
            vec![repair_later(cluster, dice)]
        }
        84..92 => {
            let Some(node) = leader.and_then(|leader| cluster.network.node(leader)) else {
                return Vec::new();
            };
            cluster
                .journal
                .note(format!("leadership is handed from {} to {any}", node.id));
            // A leader that has just been deposed refuses the transfer.
            drop(
                node.host
                    .clone()
                    .spawn(async move { node.raft.trigger().transfer_leader(any).await }),
            );
            Vec::new()
        }
        _ => {
            snapshot(cluster, any);
            Vec::new()
        }
    }
}

/// Crashes nodes, each of which restarts at once or after a while.
fn crash(cluster: &Arc<Cluster>, dice: &mut SeededRandom, ids: &[u64]) -> Vec<JoinHandle<()>> {
    let running = ids.iter().copied().filter(|id| cluster.is_up(*id));
    let crash = |id| {
        let tail = if dice.percent(50) {
            Tail::Dropped
        } else {
            Tail::SomeKept
        };
        cluster.crash(
            id,
            tail,
            if dice.percent(70) {
                Rows::All
            } else {
                Rows::OfTheStart
            },
        );
        let down = if dice.percent(50) {
            ms(1 + dice.below_u64(50))
        } else {
            ms(dice.below_u64(2500))
        };
        let cluster = cluster.clone();
        tokio::spawn(async move {
            tokio::time::sleep(down).await;
            cluster.start(id).await;
        })
    };
    running.map(crash).collect()
}

/// Holds the flushes of some nodes, often for longer than the storage timeout.
fn pause(cluster: &Cluster, dice: &mut SeededRandom, ids: &[u64]) -> Vec<JoinHandle<()>> {
    let duration = ms(dice.below_u64(12_000));
    cluster
        .journal
        .note(format!("the disks of {ids:?} pause for {duration:?}"));
    for id in ids {
        cluster.disk(*id).pause(duration);
    }
    vec![tokio::spawn(tokio::time::sleep(duration))]
}

fn repair_later(cluster: &Arc<Cluster>, dice: &mut SeededRandom) -> JoinHandle<()> {
    let cluster = cluster.clone();
    let after = ms(200 + dice.below_u64(2500));
    tokio::spawn(async move {
        tokio::time::sleep(after).await;
        cluster.journal.note("the network is repaired".into());
        cluster.network.heal();
    })
}

/// Writes a snapshot and purges the log, so that lagging nodes need the snapshot.
fn snapshot(cluster: &Arc<Cluster>, id: u64) {
    let Some(node) = cluster.network.node(id) else {
        return;
    };
    cluster
        .journal
        .note(format!("node {id} writes a snapshot and purges its log"));
    let host = node.host.clone();
    host.spawn(async move {
        node.raft.trigger().snapshot().await.ok()?;
        tokio::time::sleep(ms(20)).await;
        let last = node.snapshots.current()?.meta.last_log_id?;
        node.raft.trigger().purge_log(last.index).await.ok()
    });
}

const FAULTS: u64 = 4;
