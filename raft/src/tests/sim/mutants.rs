//! A scenario for each rule. The checker must accept the scenario, and must object when a mutant breaks the rule.

use std::sync::Arc;

use quorumsql_store::command::Outcome;

use super::{
    checker::{Violation, check},
    client::{Client, Ids},
    cluster::{Cluster, NODES, Plan, Rows, ms, simulate},
    disk::Tail,
    node::{Mutation, Node},
};
use crate::peer_port::install::install_snapshot;

/// Gives all messages and flushes the same short time, so that a scenario controls the order of events.
pub(super) fn plan() -> Plan {
    Plan {
        delay: ms(1)..ms(2),
        flush: ms(1)..ms(2),
        ..Plan::new(1)
    }
}

/// Repairs all faults, waits until the nodes agree, and returns the violations.
pub(super) async fn verdict(cluster: &Cluster) -> Vec<Violation> {
    cluster.heal().await;
    cluster.settle().await;
    check(cluster);
    println!("{}", cluster.journal.events().join("\n"));
    cluster.journal.failures()
}

/// The leader, and the ids of the other nodes in order.
pub(super) async fn roles(cluster: &Cluster) -> (Arc<Node>, [u64; 4]) {
    let leader = cluster.leader().await;
    let others: Vec<u64> = NODES.filter(|id| *id != leader.id).collect();
    (leader, others.try_into().expect("four others"))
}

pub(super) fn index_of(outcome: &Outcome) -> u64 {
    match outcome {
        Outcome::Committed(committed) => committed.index,
        other => panic!("{other:?}"),
    }
}

/// R1. The leader sends an entry before flushing, and restarts without the entry before any election. This rule has no
/// mutant, because no setting makes openraft break the rule.
fn leader_that_lost_its_tail_comes_back_at_once() -> Vec<Violation> {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let (leader, [follower, ..]) = roles(&cluster).await;
        let mut client = Client::new(1, 1);
        let index = index_of(&client.insert(&cluster, Some(leader.id), ms(5000)).await) + 1;
        cluster.disk(leader.id).flushes_within(ms(300)..ms(301));
        let writing = cluster.clone();
        let door = leader.id;
        let unfinished =
            tokio::spawn(
                async move { Client::new(1, 2).insert(&writing, Some(door), ms(10)).await },
            );
        let follower = cluster.network.node(follower).expect("runs");
        cluster
            .until("the followers' apply", ms(5000), || {
                (follower.state.applied().index >= index).then_some(())
            })
            .await;
        cluster.crash(leader.id, Tail::Dropped, Rows::All);
        cluster.disk(leader.id).flushes_within(ms(1)..ms(2));
        cluster.start(leader.id).await;
        unfinished.await.expect("a client does not fail");
        client.insert(&cluster, None, ms(10_000)).await;
        verdict(&cluster).await
    })
}

#[test]
fn a_restarted_leader_does_not_go_on_in_its_term() {
    assert_eq!(leader_that_lost_its_tail_comes_back_at_once(), []);
}

/// A quorum of three acknowledges a write, and then loses power.
fn quorum_loses_power_after_an_acknowledgement(lies: bool) -> Vec<Violation> {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let (leader, [first, second, third, fourth]) = roles(&cluster).await;
        let quorum = [leader.id, first, second];
        for id in quorum {
            cluster.disk(id).flushes_within(ms(500)..ms(501));
            if lies {
                cluster.disk(id).lies();
            }
        }
        cluster.network.partition(&[&quorum, &[third, fourth]]);
        index_of(
            &Client::new(1, 1)
                .insert(&cluster, Some(leader.id), ms(10_000))
                .await,
        );
        quorum
            .into_iter()
            .for_each(|id| cluster.crash(id, Tail::Dropped, Rows::OfTheStart));
        // A vote has to be flushed within the election timeout.
        quorum
            .into_iter()
            .for_each(|id| cluster.disk(id).flushes_within(ms(1)..ms(2)));
        verdict(&cluster).await
    })
}

#[test]
fn what_is_acknowledged_is_on_the_disks_of_a_quorum() {
    assert_eq!(quorum_loses_power_after_an_acknowledgement(false), []);
    let failures = quorum_loses_power_after_an_acknowledgement(true);
    assert!(
        failures
            .iter()
            .any(|failure| matches!(failure, Violation::Lost { .. })),
        "{failures:?}"
    );
}

fn writes_while_one_node_applies(mutation: impl FnOnce(u64) -> Mutation) -> Vec<Violation> {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let (_, [follower, ..]) = roles(&cluster).await;
        let mut client = Client::new(1, 1);
        let index = index_of(&client.insert(&cluster, None, ms(5000)).await) + 2;
        cluster.mutate(follower, mutation(index));
        cluster.crash(follower, Tail::Dropped, Rows::All);
        cluster.start(follower).await;
        for _ in 0..4 {
            client.insert(&cluster, None, ms(5000)).await;
        }
        verdict(&cluster).await
    })
}

#[test]
fn a_node_that_skips_an_entry_is_noticed() {
    assert_eq!(writes_while_one_node_applies(|_| Mutation::None), []);
    let failures = writes_while_one_node_applies(|index| Mutation::Skips { index });
    assert!(
        failures
            .iter()
            .any(|failure| matches!(failure, Violation::Differ { .. })),
        "{failures:?}"
    );
    assert!(
        failures
            .iter()
            .any(|failure| matches!(failure, Violation::Lost { .. })),
        "{failures:?}"
    );
}

/// R2. A follower learns that an entry is committed before the follower has flushed the entry.
fn follower_hears_of_a_commit_before_its_own_flush(mutation: Mutation) -> Vec<Violation> {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let (leader, [follower, ..]) = roles(&cluster).await;
        cluster.mutate(follower, mutation);
        cluster.crash(follower, Tail::Dropped, Rows::All);
        cluster.start(follower).await;
        let mut client = Client::new(1, 1);
        let first = index_of(&client.insert(&cluster, Some(leader.id), ms(5000)).await);
        let slow = cluster.network.node(follower).expect("runs");
        cluster
            .until("the follower's apply", ms(5000), || {
                (slow.state.applied().index >= first).then_some(())
            })
            .await;
        cluster.disk(follower).flushes_within(ms(800)..ms(801));
        index_of(&client.insert(&cluster, Some(leader.id), ms(5000)).await);
        tokio::time::sleep(ms(400)).await;
        cluster.crash(follower, Tail::Dropped, Rows::All);
        cluster.disk(follower).flushes_within(ms(1)..ms(2));
        cluster.start(follower).await;
        verdict(&cluster).await
    })
}

#[test]
fn apply_is_never_ahead_of_the_own_log() {
    assert_eq!(
        follower_hears_of_a_commit_before_its_own_flush(Mutation::None),
        []
    );
    let failures = follower_hears_of_a_commit_before_its_own_flush(Mutation::AppliesUnflushed);
    assert!(
        failures
            .iter()
            .any(|failure| matches!(failure, Violation::AheadOfLog { .. })),
        "{failures:?}"
    );
}

/// A node is isolated for a while.
fn isolated_node_comes_back(plan: Plan, prepare: impl FnOnce(&Cluster)) -> Vec<Violation> {
    simulate(async {
        let cluster = Cluster::form(plan).await;
        // A node campaigns only after receiving the entry that makes the node a voter.
        cluster.settle().await;
        prepare(&cluster);
        let (leader, [alone, others @ ..]) = roles(&cluster).await;
        let term = leader.metrics().current_term;
        cluster
            .network
            .partition(&[&[alone], &[&others[..], &[leader.id]].concat()]);
        tokio::time::sleep(ms(10_000)).await;
        let to = cluster
            .network
            .node(alone)
            .expect("runs")
            .metrics()
            .current_term;
        if to > term {
            cluster.journal.fail(Violation::TermRaised {
                node: alone,
                from: term,
                to,
            });
        }
        cluster.network.heal();
        tokio::time::sleep(ms(2000)).await;
        let now = cluster.leader().await;
        if now.id != leader.id || now.metrics().current_term != term {
            cluster.journal.fail(Violation::NoProgress(format!(
                "leader {} was deposed",
                leader.id
            )));
        }
        Client::new(1, 1)
            .insert(&cluster, Some(alone), ms(5000))
            .await;
        verdict(&cluster).await
    })
}

#[test]
fn an_isolated_node_does_not_raise_its_term() {
    let raised = |failures: &[Violation]| {
        failures
            .iter()
            .any(|failure| matches!(failure, Violation::TermRaised { .. }))
    };
    assert_eq!(isolated_node_comes_back(plan(), |_| {}), []);
    let mut without = plan();
    without.config.enable_pre_vote = None;
    let failures = isolated_node_comes_back(without, |_| {});
    assert!(raised(&failures), "{failures:?}");
    let failures = isolated_node_comes_back(plan(), |cluster| cluster.network.grant_pre_votes());
    assert!(raised(&failures), "{failures:?}");
}

/// The answer to a forwarded write is lost, and the client retries.
fn answer_is_lost_on_its_way(ids: Ids) -> Vec<Violation> {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let (leader, [door, ..]) = roles(&cluster).await;
        let mut client = Client::new(1, 1);
        client.ids = ids;
        client.insert(&cluster, Some(door), ms(5000)).await;
        cluster.network.cut(leader.id, door);
        let repaired = cluster.clone();
        let position = leader.state.applied().index;
        let repair = tokio::spawn(async move {
            repaired
                .until("the write", ms(5000), || {
                    (leader.state.applied().index > position).then_some(())
                })
                .await;
            tokio::time::sleep(ms(100)).await;
            repaired.network.heal();
        });
        client.insert(&cluster, Some(door), ms(10_000)).await;
        repair.await.expect("is repaired");
        verdict(&cluster).await
    })
}

#[test]
fn a_write_that_is_asked_for_again_takes_effect_once() {
    assert_eq!(answer_is_lost_on_its_way(Ids::Right), []);
    let failures = answer_is_lost_on_its_way(Ids::EachAttempt);
    assert!(
        failures
            .iter()
            .any(|failure| matches!(failure, Violation::Duplicate { .. })),
        "{failures:?}"
    );
}

/// The first attempt waits in the leader's queue while the second attempt finds the queue full.
fn queue_is_full_for_a_repetition(forgetful: bool) -> Vec<Violation> {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let (leader, [door, ..]) = roles(&cluster).await;
        // No proposal of the leader gets through, so the proposer waits and the queue fills.
        NODES.for_each(|id| cluster.network.cut(leader.id, id));
        let write = |number, door, then, patience| {
            let cluster = cluster.clone();
            let mut client = Client::new(1, number);
            (client.then, client.forgetful) = (then, forgetful);
            tokio::spawn(async move { client.insert(&cluster, Some(door), patience).await })
        };
        let mut writes = vec![write(1, leader.id, None, ms(1))];
        tokio::time::sleep(ms(20)).await;
        writes.push(write(2, door, Some(leader.id), ms(10_000)));
        tokio::time::sleep(ms(20)).await;
        writes.extend((3..300).map(|number| write(number, leader.id, None, ms(1))));
        tokio::time::sleep(ms(1)).await;
        cluster.crash(door, Tail::Dropped, Rows::All);
        tokio::time::sleep(ms(100)).await;
        cluster.network.heal();
        for write in writes {
            write.await.expect("a client does not fail");
        }
        verdict(&cluster).await
    })
}

#[test]
fn a_refusal_says_nothing_about_an_earlier_attempt() {
    assert_eq!(queue_is_full_for_a_repetition(false), []);
    let failures = queue_is_full_for_a_repetition(true);
    assert!(
        failures
            .iter()
            .any(|failure| matches!(failure, Violation::Refused { .. })),
        "{failures:?}"
    );
}

/// Makes two writes, one after the other.
fn two_writes(ids: Ids) -> Vec<Violation> {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let mut client = Client::new(1, 1);
        client.ids = ids;
        client.insert(&cluster, None, ms(5000)).await;
        client.insert(&cluster, None, ms(5000)).await;
        verdict(&cluster).await
    })
}

#[test]
fn a_request_id_that_is_used_twice_is_noticed() {
    assert_eq!(two_writes(Ids::Right), []);
    let failures = two_writes(Ids::Reused);
    assert!(
        failures
            .iter()
            .any(|failure| matches!(failure, Violation::Lost { .. })),
        "{failures:?}"
    );
    assert!(
        failures
            .iter()
            .any(|failure| matches!(failure, Violation::SharedIndex { .. })),
        "{failures:?}"
    );
}

/// openraft's issue 2080: the old leader reaches only a bridge node, which also reaches two other nodes. These three
/// could elect a leader; the fifth node is isolated.
fn old_leader_reaches_only_a_bridge(probe: bool) -> Vec<Violation> {
    simulate(async {
        let mut plan = plan();
        if !probe {
            plan.config.quorum_loss_probe_interval = None;
        }
        let cluster = Cluster::form(plan).await;
        let (old, [bridge, left, right, alone]) = roles(&cluster).await;
        cluster
            .network
            .partition(&[&[old.id, bridge], &[bridge, left, right], &[alone]]);
        let side = [bridge, left, right];
        let elected = || {
            cluster
                .known_leader()
                .filter(|leader| side.contains(&leader.id))
        };
        if cluster
            .until("a leader of the majority", ms(30_000), elected)
            .await
            .is_some()
        {
            index_of(
                &Client::new(1, 1)
                    .insert(&cluster, Some(left), ms(10_000))
                    .await,
            );
        }
        verdict(&cluster).await
    })
}

#[test]
fn a_majority_behind_a_bridge_elects() {
    assert_eq!(old_leader_reaches_only_a_bridge(true), []);
    let failures = old_leader_reaches_only_a_bridge(false);
    assert!(
        failures
            .iter()
            .any(|failure| matches!(failure, Violation::NoProgress(_))),
        "{failures:?}"
    );
}

/// A follower with a slow disk gets a snapshot of entries that are known to be committed. Returns whether the follower
/// has applied, and so flushed, the entries before answering.
fn follower_answers_a_needless_snapshot(waits: bool) -> bool {
    simulate(async {
        let cluster = Cluster::form(plan()).await;
        let (leader, [follower, ..]) = roles(&cluster).await;
        let follower = cluster.network.node(follower).expect("runs");
        cluster.settle().await;
        cluster.disk(follower.id).flushes_within(ms(3000)..ms(3001));
        let outcome = Client::new(1, 1)
            .insert(&cluster, Some(leader.id), ms(5000))
            .await;
        let index = index_of(&outcome);
        let triggering = leader.clone();
        leader
            .host
            .spawn(async move { triggering.raft.trigger().snapshot().await });
        let has_entry =
            |id: Option<crate::type_config::LogId>| id.is_some_and(|id| id.index >= index);
        let snapshot = cluster
            .until("the snapshot and the commit", ms(2000), || {
                let current = leader.snapshots.current();
                current.filter(|it| {
                    has_entry(it.meta.last_log_id) && has_entry(follower.metrics().local_committed)
                })
            })
            .await
            .expect("both come long before the flush");
        let vote = leader.metrics().vote;
        if waits {
            install_snapshot(&follower.raft, vote, snapshot)
                .await
                .unwrap();
        } else {
            follower
                .raft
                .install_full_snapshot(vote, snapshot)
                .await
                .unwrap();
        }
        follower.state.applied().index >= index
    })
}

#[test]
fn a_snapshot_is_answered_only_when_its_entries_are_flushed() {
    assert!(follower_answers_a_needless_snapshot(true));
    assert!(!follower_answers_a_needless_snapshot(false));
}
