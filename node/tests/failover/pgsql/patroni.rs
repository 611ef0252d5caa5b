//! Real Patroni with etcd moves the primary under clients that write through three nodes. Crashes
//! wait for Patroni's lease, so only the long form has them.

use quorumsql_harness::depth;
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::Patroni;

use crate::history::assert_one_history;
use crate::ledger::{CREATE_LEDGER, Ledger, writers_in_turn};
use crate::support::Cluster;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn patroni_switches_over_and_back_and_replaces_killed_and_frozen_primaries() {
    let mut patroni = Patroni::start(3);
    let ports = patroni.ports();
    let first = patroni.wait_primary(None);
    let _created = patroni.root(first, "demo", CREATE_LEDGER);
    let cluster = Cluster::start(3, "pgsql", &ports);
    cluster.set(&["connect_timeout_server_max = 60000"]).await;
    wait_settled(&cluster, &ports, first).await;
    let second = (first + 1) % 3;
    for candidate in depth(vec![], vec![second, first]) {
        patroni.switch_over(candidate);
        wait_settled(&cluster, &ports, candidate).await;
    }

    let ledger = Ledger::start(&cluster);
    let mut primaries = vec![first];
    let mut follow = async |primary| {
        cluster.wait_writer(ports[primary]).await;
        ledger.wait_acknowledged(&cluster.nodes).await;
        primaries.push(primary);
    };
    ledger.wait_acknowledged(&cluster.nodes).await;
    for candidate in [second, first] {
        patroni.switch_over(candidate);
        follow(candidate).await;
        wait_settled(&cluster, &ports, candidate).await;
    }
    let budget = "SELECT openings_in_window FROM failover_state WHERE protocol = 'pgsql'";
    assert_eq!(cluster.ask(budget).await, "0", "{}", cluster.report().await);

    let mut last = first;
    if depth(false, true) {
        patroni.wait_synchronous();
        patroni.kill(first);
        let third = patroni.wait_primary(Some(first));
        follow(third).await;
        patroni.restart(first);
        wait_settled(&cluster, &ports, third).await;

        patroni.wait_synchronous();
        patroni.signal(third, Signal::STOP);
        last = patroni.wait_primary(Some(third));
        follow(last).await;
        patroni.signal(third, Signal::CONT);
        wait_settled(&cluster, &ports, last).await;
    }

    let writes = ledger.finish().await;
    let rows = patroni.root(last, "demo", "SELECT id, port FROM ledger");
    let expected: Vec<u16> = primaries.iter().map(|primary| ports[*primary]).collect();
    assert_eq!(writers_in_turn(&writes, &rows), expected);
    assert_eq!(cluster.commands().await, "0");
    assert_one_history(&cluster).await;
}

/// Waits until `primary` writes and all other members read.
async fn wait_settled(cluster: &Cluster, ports: &[u16], primary: usize) {
    cluster.wait_writer(ports[primary]).await;
    for port in ports.iter().filter(|port| **port != ports[primary]) {
        cluster.wait_role(*port, "reader").await;
    }
}
