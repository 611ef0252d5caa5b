//! The holder of the lock is killed, paused and replaced while it decides, in a fixed order and at random.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use quorumsql_harness::cluster::{Demo, binary};
use quorumsql_harness::depth;
use quorumsql_harness::network::Network;
use quorumsql_harness::process::Signal;

use crate::flapping::switch_over;
use crate::history::assert_one_history;
use crate::ledger::{Ledger, assert_no_errors, writers_in_turn};
use crate::mariadb::Pair;
use crate::support::{Cluster, LIMIT, SeededRandom, eventually, full_length, minutes, seed};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_decision_is_made_once_whatever_happens_to_the_leader() {
    let mut pair = Pair::start(3).await;
    step!(new_leaders_change_no_role(&pair).await);
    for signal in [Signal::KILL, Signal::STOP] {
        step!(the_leader_is_lost_at_a_promotion(&mut pair, signal).await);
    }
    assert_one_history(&pair.cluster).await;
}

async fn new_leaders_change_no_role(Pair { cluster, .. }: &Pair) {
    let ledger = Ledger::start(cluster);
    let version = cluster.role_version().await;
    let goes_on = full_length(60);
    for _ in (0..).take_while(|round| *round < 10 || goes_on()) {
        let token = cluster.ask("SELECT MAX(token) FROM failover_locks").await;
        let mut transfer = Command::new(binary());
        transfer
            .args(["ctl", "--config"])
            .arg(cluster.demo.node_dir(1).join("quorumsql.toml"))
            .arg("transfer-leadership");
        eventually("another leader", LIMIT, async || {
            transfer
                .output()
                .is_ok_and(|output| output.status.success())
        })
        .await;
        cluster
            .wait(
                &format!("SELECT MIN(token) > {token} FROM failover_locks"),
                "1",
            )
            .await;
        ledger.wait_acknowledged(&cluster.nodes).await;
    }
    assert_no_errors(&ledger.finish().await);
    assert_eq!(cluster.role_version().await, version);
}

async fn the_leader_is_lost_at_a_promotion(pair: &mut Pair, signal: Signal) {
    let leader = pair.cluster.leader().await;
    let openings = pair.openings().await;
    // Writes that wait make all nodes probe at once, so the signal comes while the decision is under way.
    let ledger = Ledger::start(&pair.cluster);
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    pair.switch_over();
    pair.cluster.demo.signal(leader, signal);
    pair.cluster.nodes.retain(|&node| node != leader);
    pair.wait_settled().await;
    if signal == Signal::KILL {
        pair.cluster.demo.kill(leader);
        pair.cluster.demo.restart(leader);
    } else {
        pair.cluster.demo.signal(leader, Signal::CONT);
    }
    pair.cluster.nodes.push(leader);
    pair.wait_settled().await;
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    assert_eq!(
        writers_in_turn(&ledger.finish().await, &pair.rows()),
        [pair.replica.port, pair.writer.port]
    );
    assert_eq!(pair.openings().await, openings + 1);
}

/// The only node stays in its term, and so keeps the tokens of its locks.
#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_has_paused_takes_no_old_decision_for_a_new_one() {
    let cluster = Cluster {
        demo: Demo::start_with(1, &[], &[("QUORUMSQL_STORAGE_FAULTS", "1")]),
        protocol: "mysql",
        nodes: vec![1],
    };
    let ports = cluster
        .ask("SELECT port FROM mysql_servers ORDER BY comment")
        .await;
    let ports: Vec<u16> = ports
        .split("; ")
        .map(|port| port.parse().expect("a port"))
        .collect();
    cluster.wait_writer(ports[0]).await;

    let fault = cluster.demo.node_dir(1).join("data/raft/fault");
    fs::write(&fault, "delay 600000").expect("the fault is set");
    switch_over(ports[0], ports[1]).await;
    let is_suspended = async || cluster.demo.logs(1).contains("consensus is suspended");
    eventually("the suspension", LIMIT, is_suspended).await;
    fs::remove_file(&fault).expect("the fault is removed");
    cluster.wait_writer(ports[1]).await;
    switch_over(ports[1], ports[2]).await;
    cluster.wait_writer(ports[2]).await;

    let (_, metrics) = cluster.demo.http(1, "/metrics").expect("the metrics");
    let believed = metrics
        .lines()
        .find_map(|line| line.strip_prefix("quorumsql_failover_commit_seconds_count "))
        .expect("the count of commits");
    let all_are_stored = format!("SELECT count(*) >= {believed} FROM failover_decisions");
    cluster.wait(&all_are_stored, "1").await;
}

#[derive(Clone, Copy, Debug)]
enum NodeFault {
    Killed,
    Paused,
    Isolated,
    ClockStepped,
}

#[derive(Clone, Copy, Debug)]
enum DatabaseFault {
    Switchover,
    WriterRestarted,
    /// The writer is killed, the replica promoted, and the old writer comes back writable.
    Failover,
}

/// For a soak test, set `QUORUMSQL_MINUTES=30`.
#[test(flavor = "multi_thread", worker_threads = 2)]
async fn random_faults_never_give_two_writers() {
    let length = minutes("QUORUMSQL_MINUTES").unwrap_or(Duration::from_secs(depth(15, 120)));
    let mut dice = SeededRandom(seed());
    let end = Instant::now() + length;
    let mut pair = Pair::start(3).await;
    let network = Network::of(&mut pair.cluster.demo, 3);
    (1..=3).for_each(|node| restart_with_own_clock(&mut pair.cluster, node));
    pair.cluster.leader().await;
    pair.cluster
        .set_policy("minority_policy = 'fence_writes'")
        .await;
    // On a slow machine the start takes all the time.
    for _ in (0..).take_while(|round| *round < 2 || Instant::now() < end) {
        let node = 1 + dice.below(3);
        let fault = [
            NodeFault::Killed,
            NodeFault::Paused,
            NodeFault::Isolated,
            NodeFault::ClockStepped,
        ][dice.below(4)];
        let database = [
            DatabaseFault::Switchover,
            DatabaseFault::WriterRestarted,
            DatabaseFault::Failover,
        ][dice.below(3)];
        println!("node {node} {fault:?}, {database:?}");
        let ledger = Ledger::start(&pair.cluster);
        let mut expected = vec![pair.writer.port];
        ledger.wait_acknowledged(&[1, 2, 3]).await;

        pair.cluster.nodes.retain(|&other| other != node);
        match fault {
            NodeFault::Killed => pair.cluster.demo.kill(node),
            NodeFault::Paused => pair.cluster.demo.signal(node, Signal::STOP),
            NodeFault::Isolated => network.isolate(&[node]),
            NodeFault::ClockStepped => {
                set_clock(&pair.cluster, node, ["-1h", "+1h"][dice.below(2)])
            }
        }
        database.strike(&mut pair).await;
        ledger.wait_acknowledged(&pair.cluster.nodes).await;
        match fault {
            NodeFault::Killed => restart_with_own_clock(&mut pair.cluster, node),
            NodeFault::Paused => pair.cluster.demo.signal(node, Signal::CONT),
            NodeFault::Isolated => network.heal(),
            NodeFault::ClockStepped => set_clock(&pair.cluster, node, "+0"),
        }
        pair.cluster.nodes.push(node);
        ledger.wait_acknowledged(&[1, 2, 3]).await;

        expected.push(pair.writer.port);
        expected.dedup();
        assert_eq!(
            writers_in_turn(&ledger.finish().await, &pair.rows()),
            expected
        );
        rebuild_replica(&pair);
        pair.wait_settled().await;
    }
    assert_one_history(&pair.cluster).await;
}

impl DatabaseFault {
    async fn strike(self, pair: &mut Pair) {
        match self {
            Self::Switchover => pair.switch_over(),
            Self::WriterRestarted => pair.writer.restart(),
            Self::Failover => {
                pair.writer.process.kill();
                pair.fail_over().await;
                pair.replica.restart();
            }
        }
    }
}

/// Lets the replica go on from the idle writer's position, as after a restore: a killed writer may have transactions of its own.
pub(crate) fn rebuild_replica(
    Pair {
        writer, replica, ..
    }: &Pair,
) {
    let position = writer.root("SELECT @@gtid_binlog_pos");
    let _reset = replica.root(&format!(
        "STOP SLAVE; RESET MASTER; SET GLOBAL gtid_slave_pos = '{}'",
        position.trim()
    ));
    replica.follow(writer);
}

/// Starts a node with libfaketime, which shifts its wall clock by what [`set_clock`] says.
fn restart_with_own_clock(cluster: &mut Cluster, node: usize) {
    set_clock(cluster, node, "+0");
    let library = format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
        std::env::consts::ARCH
    );
    assert!(
        fs::exists(&library).is_ok_and(|exists| exists),
        "no {library}; deploy/test installs it"
    );
    let clock = cluster
        .demo
        .node_dir(node)
        .join("clock")
        .display()
        .to_string();
    let environment = [
        ("LD_PRELOAD", &*library),
        ("FAKETIME_TIMESTAMP_FILE", &clock),
        ("FAKETIME_CACHE_DURATION", "1"),
        ("DONT_FAKE_MONOTONIC", "1"),
    ];
    cluster.demo.kill(node);
    cluster.demo.restart_with(node, &environment);
}

fn set_clock(cluster: &Cluster, node: usize, offset: &str) {
    let next = cluster.demo.node_dir(node).join("clock.next");
    let clock = cluster.demo.node_dir(node).join("clock");
    fs::write(&next, offset)
        .and_then(|()| fs::rename(next, clock))
        .expect("a node's directory can be written");
}
