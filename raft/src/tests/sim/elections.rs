//! Elections on good and on slow disks, in simulated time.

use std::ops::Range;
use std::time::Duration;

use quorumsql_store::command::Outcome;
use tokio::time::{Instant, sleep};

use super::{
    client::Client,
    cluster::{Cluster, NODES, Plan, Rows, ms, simulate},
    disk::Tail,
    mutants::{roles, verdict},
};

/// Crashes the leader and `followers` further nodes, and returns the time until a change is committed.
fn outage(seed: u64, flush: Range<Duration>, followers: usize) -> Duration {
    simulate(async {
        let cluster = Cluster::form(Plan::new(seed)).await;
        let (leader, others) = roles(&cluster).await;
        cluster.settle().await;
        NODES.for_each(|id| cluster.disk(id).flushes_within(flush.clone()));
        for id in others[..followers].iter().chain([&leader.id]) {
            cluster.crash(*id, Tail::Dropped, Rows::All);
        }
        let crashed = Instant::now();
        let survivors = &others[followers..];
        cluster.leader_among(survivors).await;
        let mut client = Client::new(1, 1);
        let outcome = client.insert(&cluster, Some(others[3]), ms(60_000)).await;
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
        let outage = crashed.elapsed();

        let term = cluster.leader().await.metrics().current_term;
        sleep(ms(10_000)).await;
        assert_eq!(cluster.leader().await.metrics().current_term, term);
        assert_eq!(verdict(&cluster).await, []);
        outage
    })
}

#[test]
fn a_bare_majority_elects_a_lasting_leader_on_slow_disks() {
    for (seed, flush) in (1..).zip([150, 300, 400, 700, 1000, 1500]) {
        let outage = outage(seed, ms(flush)..ms(flush + 20), 1);
        assert!(outage < ms(5000 + 10 * flush), "{flush} ms: {outage:?}");
    }
}

#[test]
fn flushes_of_very_different_lengths_elect_a_lasting_leader() {
    for seed in 1..4 {
        let outage = outage(seed, ms(1)..ms(1000), 0);
        assert!(outage < ms(15_000), "seed {seed}: {outage:?}");
    }
}

#[test]
fn good_disks_elect_a_leader_as_soon_as_the_timings_say() {
    let outage = outage(1, ms(1)..ms(15), 0);
    assert!(outage < ms(1500), "{outage:?}");
}
