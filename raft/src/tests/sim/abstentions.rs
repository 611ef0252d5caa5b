//! Disks that pause, and disks that go back in time.

use std::time::Duration;

use quorumsql_store::command::Outcome;

use super::{
    client::Client,
    cluster::{Cluster, NODES, Rows, ms, simulate},
    disk::Tail,
    mutants::{index_of, plan, roles, verdict},
};
use crate::{Abstention, log_store::KnownPosition};

/// Longer than every timeout of the simulated nodes, of which a snapshot's 30 s is the longest.
const PAUSE: Duration = Duration::from_secs(40);

fn abstention(cluster: &Cluster, id: u64) -> Option<Abstention> {
    cluster.network.node(id)?.participation.abstention()
}

async fn all_take_part(cluster: &Cluster) {
    let none_abstains = || {
        NODES
            .map(|id| abstention(cluster, id))
            .all(|why| why.is_none())
            .then_some(())
    };
    cluster
        .until("all to take part", PAUSE, none_abstains)
        .await;
}

#[test]
fn a_leader_whose_disk_pauses_is_succeeded_and_returns() {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let (leader, others) = roles(&cluster).await;
        let mut client = Client::new(1, 1);
        cluster.disk(leader.id).pause(PAUSE);
        index_of(&client.insert(&cluster, Some(others[0]), PAUSE / 2).await);
        assert!(matches!(
            abstention(&cluster, leader.id),
            Some(Abstention::SlowDisk(_))
        ));
        all_take_part(&cluster).await;
        cluster.settle().await;
        index_of(&client.insert(&cluster, Some(leader.id), PAUSE).await);
        assert_eq!(verdict(&cluster).await, []);
    });
}

#[test]
fn nothing_is_acknowledged_while_all_disks_pause_and_all_go_on() {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        // When the first leader is known, the others may not have stored the membership yet.
        cluster.settle().await;
        let mut client = Client::new(1, 1);
        NODES.for_each(|id| cluster.disk(id).pause(PAUSE));
        let outcome = client.insert(&cluster, None, PAUSE - ms(5000)).await;
        assert!(!matches!(outcome, Outcome::Committed(_)));
        // A node that has had nothing to flush does not notice the pause.
        let suspended = NODES.filter_map(|id| abstention(&cluster, id)).count();
        assert!(suspended > NODES.count() / 2);
        all_take_part(&cluster).await;
        cluster.settle().await;
        for door in NODES {
            index_of(&client.insert(&cluster, Some(door), PAUSE).await);
        }
        assert_eq!(verdict(&cluster).await, []);
    });
}

#[test]
fn a_leader_whose_flushes_are_slow_but_in_time_keeps_leading() {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let leader = cluster.leader().await;
        let term = leader.metrics().current_term;
        cluster.disk(leader.id).flushes_within(ms(4000)..ms(4001));
        let mut client = Client::new(1, 1);
        for _ in 0..2 {
            index_of(&client.insert(&cluster, None, PAUSE).await);
        }
        assert_eq!(cluster.leader().await.metrics().current_term, term);
    });
}

/// Three nodes hold a write. One of them goes back in time, hears the leader, and restarts before it is refilled. Then
/// it is left with the two nodes that lack the write. Returns whether these three elect a leader, which loses the write.
async fn elects_with_a_reverted_node(cluster: &Cluster) -> bool {
    let (leader, [reverted, holder, third, fourth]) = roles(cluster).await;
    cluster.settle().await;
    cluster.crash(reverted, Tail::Dropped, Rows::All);
    let image = cluster.disk(reverted).image();
    cluster.start(reverted).await;
    cluster
        .network
        .partition(&[&[leader.id, reverted, holder], &[third, fourth]]);
    index_of(
        &Client::new(1, 1)
            .insert(cluster, Some(leader.id), ms(10_000))
            .await,
    );

    cluster.crash(reverted, Tail::Dropped, Rows::OfTheStart);
    cluster.disk(reverted).revert(image);
    cluster.network.cut(reverted, leader.id);
    cluster.start(reverted).await;
    tokio::time::sleep(ms(1000)).await;

    cluster.crash(reverted, Tail::Dropped, Rows::All);
    cluster.network.heal();
    let lacking = [reverted, third, fourth];
    cluster.network.partition(&[&[leader.id, holder], &lacking]);
    cluster.start(reverted).await;
    tokio::time::sleep(ms(10_000)).await;
    cluster
        .known_leader()
        .is_some_and(|now| lacking.contains(&now.id))
}

#[test]
fn a_reverted_node_withholds_its_vote_across_a_restart_until_it_is_refilled() {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        assert!(!elects_with_a_reverted_node(&cluster).await);
        cluster.heal().await;
        all_take_part(&cluster).await;
        assert_eq!(verdict(&cluster).await, []);
    });
    simulate(async {
        let mutant = Cluster::form(plan()).await;
        mutant.network.hide_reverts();
        assert!(elects_with_a_reverted_node(&mutant).await);
    });
}

#[test]
fn a_reverted_node_gives_no_majority_to_the_leader_that_it_has_deposed() {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let (deposed, [loyal, reverted, third, fourth]) = roles(&cluster).await;
        cluster.settle().await;
        cluster.crash(reverted, Tail::Dropped, Rows::All);
        let image = cluster.disk(reverted).image();
        cluster
            .network
            .partition(&[&[deposed.id, loyal], &[reverted, third, fourth]]);
        cluster.start(reverted).await;
        let mut client = Client::new(1, 1);
        let index = index_of(&client.insert(&cluster, Some(third), PAUSE).await);
        let term = cluster.network.node(third).unwrap().metrics().current_term;

        cluster.crash(reverted, Tail::Dropped, Rows::OfTheStart);
        cluster.disk(reverted).revert(image);
        cluster.network.heal();
        cluster
            .network
            .partition(&[&[deposed.id, loyal, reverted], &[third, fourth]]);
        cluster.start(reverted).await;
        // The simulation has no status reports, whose answers tell this at a real start.
        let participation = cluster
            .network
            .node(reverted)
            .unwrap()
            .participation
            .clone();
        participation
            .verify_log(KnownPosition { term, index })
            .await
            .unwrap();

        let outcome = client.insert(&cluster, Some(deposed.id), ms(10_000)).await;
        assert!(!matches!(outcome, Outcome::Committed(_)));
        assert_eq!(
            abstention(&cluster, reverted),
            Some(Abstention::Reverted(index))
        );
        assert_eq!(verdict(&cluster).await, []);
    });
}
