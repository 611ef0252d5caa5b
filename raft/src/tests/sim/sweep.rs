//! Random faults over many seeds.

use std::{
    collections::BTreeSet,
    panic,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use quorumsql_harness::depth;
use tokio::time::Instant;

use super::{
    checker::{Counts, Journal, Violation, check},
    client::Client,
    cluster::{Cluster, NODES, Plan, ms, simulate},
    faults,
};

/// The simulated time during which faults happen, for each seed.
const FAULTS_MS: u64 = 12_000;
const CLIENTS: u64 = 4;

/// `QUORUMSQL_SIM_SEEDS` sets the number of seeds, and `QUORUMSQL_SIM_SEED` runs a single seed.
#[test]
fn nothing_acknowledged_is_lost_under_random_faults() {
    let number = |name: &str| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().expect("a number"))
    };
    let seeds = match number("QUORUMSQL_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 1..number("QUORUMSQL_SIM_SEEDS").unwrap_or(depth(4, 24)) + 1,
    };
    let next = AtomicU64::new(seeds.start);
    let last = seeds.end;
    let total = Mutex::new(Counts::default());
    let failed = Mutex::new(BTreeSet::new());
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= last {
                        return;
                    }
                    let Ok(journal) = panic::catch_unwind(|| run(seed, ms(FAULTS_MS))) else {
                        println!("seed {seed}: the simulation itself panicked");
                        failed.lock().insert(seed);
                        continue;
                    };
                    total.lock().add(journal.counts());
                    if !journal.failures().is_empty() {
                        failed.lock().insert(seed);
                        println!(
                            "seed {seed}: {:#?}\n{}",
                            journal.failures(),
                            journal.events().join("\n")
                        );
                    }
                }
            });
        }
    });
    println!("{} seeds: {}", last - seeds.start, total.lock());
    let failed = failed.lock();
    assert!(
        failed.is_empty(),
        "seeds {failed:?} failed; QUORUMSQL_SIM_SEED runs one again"
    );
    assert!(total.lock().acknowledged > 0);
}

#[test]
fn one_seed_has_one_history() {
    let first = run(5, ms(5000));
    let again = run(5, ms(5000));
    for (line, (first, again)) in first.events().iter().zip(again.events()).enumerate() {
        assert_eq!(*first, again, "event {line}");
    }
    assert_eq!(first.events().len(), again.events().len());
    assert_ne!(first.events(), run(6, ms(1000)).events());
}

/// Runs one seed: clients write during faults, then all faults are repaired and the result is
/// checked.
fn run(seed: u64, duration: Duration) -> Arc<Journal> {
    simulate(async {
        let cluster = Cluster::form(Plan::new(seed)).await;
        let end = Instant::now() + duration;
        let clients: Vec<_> = (1..=CLIENTS)
            .map(|number| {
                let cluster = cluster.clone();
                tokio::spawn(async move { Client::new(seed, number).run(&cluster, end).await })
            })
            .collect();
        faults::run(cluster.clone(), end).await;
        for client in clients {
            client.await.expect("a client does not fail");
        }
        cluster.heal().await;
        must_progress(&cluster).await;
        cluster.settle().await;
        check(&cluster);
        for node in NODES.filter(|id| cluster.disk(*id).has_revert_mark()) {
            cluster.journal.fail(Violation::TakenForReverted { node });
        }
        cluster.journal.clone()
    })
}

/// After the repair every node takes writes.
async fn must_progress(cluster: &Cluster) {
    let mut client = Client::new(cluster.seed, CLIENTS + 1);
    for door in NODES {
        let before = cluster.journal.counts().acknowledged;
        client.insert(cluster, Some(door), ms(20_000)).await;
        if cluster.journal.counts().acknowledged == before {
            cluster.journal.fail(Violation::NoProgress(format!(
                "a write through node {door} after the repair"
            )));
        }
    }
}
