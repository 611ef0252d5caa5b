//! A data plane that uses every core delays no heartbeat, because consensus has separate threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::depth;
use quorumsql_harness::wait::PATIENCE;

use super::support::{admin, eventually, leader, mysql, one};

/// Clients per node: more than cores.
const CLIENTS: usize = 8;

fn messages(demo: &Demo, node: usize) -> u64 {
    let (_, body) = demo.http(node, "/metrics").expect("metrics");
    let line = body
        .lines()
        .find(|line| line.starts_with("quorumsql_raft_leader_messages_total "))
        .expect("the metric");
    line.rsplit(' ')
        .next()
        .and_then(|value| value.parse().ok())
        .expect("a number")
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saturated_data_plane_changes_no_term() {
    let demo = Demo::start(3, &[]);
    let leads = leader(&demo, &[1]).await.expect("a leader");
    let term = one(
        &mut admin(&demo.host(1)).await,
        "SELECT MAX(term) FROM stats_cluster_nodes",
    )
    .await;
    let stop = Arc::new(AtomicBool::new(false));
    let done = Arc::new(AtomicU64::new(0));
    let refused = Arc::new(AtomicU64::new(0));
    let mut clients = Vec::new();
    for number in 0..3 * CLIENTS {
        let host = demo.host(number % 3 + 1);
        let stop = stop.clone();
        let done = done.clone();
        let refused = refused.clone();
        clients.push(tokio::spawn(async move {
            let mut conn = mysql(&host).await;
            while !stop.load(Ordering::Relaxed) {
                // On a machine that is busy with other things too, probes of the server may time out: that is no failure here.
                match conn.query_drop("SELECT 1").await {
                    Ok(()) => done.fetch_add(1, Ordering::Relaxed),
                    Err(error) if error.is_fatal() => panic!("{error}"),
                    Err(_) => refused.fetch_add(1, Ordering::Relaxed),
                };
            }
        }));
    }
    eventually("the load to run", PATIENCE, async || {
        done.load(Ordering::Relaxed) > 1_000
    })
    .await;
    let followers: Vec<usize> = (1..=3).filter(|node| *node != leads).collect();
    // The leader sends each follower several messages a second.
    let per_follower: u64 = depth(25, 100);
    for follower in followers {
        let from = messages(&demo, follower);
        eventually("heartbeats", Duration::from_secs(120), async || {
            messages(&demo, follower) >= from + per_follower
        })
        .await;
    }
    stop.store(true, Ordering::Relaxed);
    for client in clients {
        client.await.expect("a client's task");
    }
    println!(
        "{} queries meanwhile, {} refused",
        done.load(Ordering::Relaxed),
        refused.load(Ordering::Relaxed)
    );
    for node in 1..=3 {
        let now = one(
            &mut admin(&demo.host(node)).await,
            "SELECT MAX(term) FROM stats_cluster_nodes",
        )
        .await;
        assert_eq!(
            (now, leader(&demo, &[node]).await),
            (term.clone(), Some(leads)),
            "as node {node} sees it"
        );
    }
}
