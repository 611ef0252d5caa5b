//! The leader's disk hangs, and then the next leader's disk is full. The first node goes on by
//! itself, and the second once it has room, with or without a restart. Both report their fault and
//! keep serving. A node that has lost its files stops being ready.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;

use super::support::{
    ADMIN_MYSQL, admin, eventually, fingerprint, leader, mysql, one, pg_one, pgsql, refusal_of,
    text, try_mysql,
};

const LIMIT: Duration = Duration::from_secs(60);
/// Of each node's disk; a node begins with a few MiB.
const MEBIBYTES: u32 = 64;
/// Debug builds look for injected faults when this is set.
const FAULTS: (&str, &str) = ("QUORUMSQL_STORAGE_FAULTS", "1");

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_or_is_full_steps_down_and_serves_on() {
    let mut demo = Demo::start_with(3, &[], &[FAULTS]);
    let mut acknowledged = vec![add(&demo, 1, "before", 0).await];

    step!(a_hanging_disk_suspends_consensus(&demo, &mut acknowledged).await);

    let full = stage!(a_full_disk_stops_consensus(&mut demo, &mut acknowledged).await);

    step!(no_change_is_lost(&demo, &acknowledged).await);

    step!(lost_files_end_readiness(&demo, full % 3 + 1).await);
}

async fn a_hanging_disk_suspends_consensus(demo: &Demo, acknowledged: &mut Vec<String>) {
    let slow = leader(demo, &[1, 2, 3]).await.expect("a leader");
    let fault = demo.node_dir(slow).join("data/raft/fault");
    fs::write(&fault, "delay 600000").expect("the fault is set");
    acknowledged.push(add(demo, slow % 3 + 1, "slow", 0).await);
    says_that_it_stopped(demo, slow, "a flush to the disk takes longer than 5000 ms").await;
    assert!(log(demo, slow).contains("consensus is suspended"));
    acknowledged.push(add(demo, slow % 3 + 1, "while one is stopped", 0).await);
    fs::remove_file(&fault).expect("the fault is removed");
    takes_part(demo, slow).await;
}

/// Returns the node whose disk was full.
async fn a_full_disk_stops_consensus(demo: &mut Demo, acknowledged: &mut Vec<String>) -> usize {
    for node in 1..=3 {
        demo.kill(node);
        demo.move_to_small_disk(node, MEBIBYTES);
        started(demo, node).await;
    }
    let full = leader(demo, &[1, 2, 3]).await.expect("a leader");
    let filler = demo.node_dir(full).join("data/filler");
    fill(&filler);
    // Large enough for the log, or for state.db, to ask for more space.
    acknowledged.push(add(demo, full % 3 + 1, "full", 300_000).await);
    says_that_it_stopped(demo, full, "").await;
    assert!(log(demo, full).contains("consensus stopped on this node"));
    acknowledged.push(add(demo, full % 3 + 1, "while one is full", 0).await);
    demo.kill(full);
    fill(&filler);
    demo.launch(full, &[], &[]);
    assert_eq!(demo.exit_code(full, LIMIT), Some(74));
    let said = demo.logs(full);
    assert!(
        said.contains("Make room and start the node again"),
        "{said}"
    );
    fs::remove_file(&filler).expect("the disk has space again");
    started(demo, full).await;

    fill(&filler);
    // A store may have room for one such change in its files.
    for name in ["full again", "still full"] {
        acknowledged.push(add(demo, full % 3 + 1, name, 300_000).await);
    }
    says_that_it_stopped(demo, full, "").await;
    fs::remove_file(&filler).expect("the disk has space again");
    eventually("the node to restart by itself", LIMIT, async || {
        demo.logs(full).contains("node drains")
    })
    .await;
    takes_part(demo, full).await;
    full
}

async fn no_change_is_lost(demo: &Demo, acknowledged: &[String]) {
    let mut all = Vec::new();
    for node in 1..=3 {
        let mut conn = admin(&demo.host(node)).await;
        let hosts = text(&mut conn, "SELECT hostname FROM mysql_servers")
            .await
            .concat();
        assert!(
            acknowledged.iter().all(|host| hosts.contains(host)),
            "node {node}: {acknowledged:?} of {hosts:?}"
        );
        all.push(fingerprint(&demo.host(node)).await);
    }
    assert!(
        all.windows(2).all(|pair| pair[0] == pair[1]),
        "the nodes differ"
    );
}

/// Lost files do not come back, and the others can serve this node's clients.
async fn lost_files_end_readiness(demo: &Demo, broken: usize) {
    fs::remove_file(demo.node_dir(broken).join("data/state.db")).expect("the tables");
    eventually("the node to leave the balancer", LIMIT, async || {
        demo.http(broken, "/readyz")
            .is_some_and(|(code, text)| code == 503 && text.contains("state.db"))
    })
    .await;
}

/// Adds a row through `node`, with retries: while the leader changes, the write may be refused or
/// have an unknown outcome.
async fn add(demo: &Demo, node: usize, name: &str, comment: usize) -> String {
    let mut attempt = 0;
    let mut added = String::new();
    eventually(&format!("a change to be accepted: {name}"), LIMIT, async || {
        attempt += 1;
        added = format!("{name} {attempt}");
        let Ok(mut conn) = try_mysql(&demo.host(node), ADMIN_MYSQL, "admin", "admin", None).await else { return false };
        let comment = "x".repeat(comment);
        conn.query_drop(format!("INSERT INTO mysql_servers (hostgroup_id, hostname, comment) VALUES (99, '{added}', '{comment}')"))
            .await
            .is_ok()
    })
    .await;
    added
}

fn log(demo: &Demo, node: usize) -> String {
    own_file::read_to_string(demo.node_dir(node).join("log")).unwrap_or_default()
}

/// Writes until nothing fits any more.
fn fill(filler: &Path) {
    let mut file = (fs::File::options().create(true).append(true).open(filler)).expect("a filler");
    for size in [1 << 20, 4096, 1] {
        let block = vec![0; size];
        while file.write_all(&block).is_ok() {}
    }
}

/// Health, metric and tables say that `node` takes no part; it serves traffic and admin reads.
async fn says_that_it_stopped(demo: &Demo, node: usize, reason: &str) {
    let body = format!("degraded: consensus stopped: {reason}");
    eventually("the node to say that it stopped", LIMIT, async || {
        demo.http(node, "/readyz")
            .is_some_and(|(code, text)| code == 200 && text.starts_with(&body))
    })
    .await;
    let (_code, metrics) = demo.http(node, "/metrics").expect("metrics");
    assert!(
        metrics
            .lines()
            .any(|line| line == "quorumsql_raft_stopped 1"),
        "{metrics}"
    );
    let role = format!("SELECT role FROM stats_cluster_nodes WHERE slot = {node}");
    for seen_from in [node, node % 3 + 1] {
        eventually("stats_cluster_nodes to say so", LIMIT, async || {
            let Ok(mut conn) =
                try_mysql(&demo.host(seen_from), ADMIN_MYSQL, "admin", "admin", None).await
            else {
                return false;
            };
            one(&mut conn, &role).await == "stopped"
        })
        .await;
    }
    let mut conn = admin(&demo.host(node)).await;
    let refused = refusal_of(&mut conn, "DELETE FROM mysql_servers").await;
    assert!(
        refused.contains("configuration is read-only: consensus stopped on node"),
        "{refused}"
    );
    assert_eq!(
        one(&mut mysql(&demo.host(node)).await, "SELECT 40 + 2").await,
        "42"
    );
    assert_eq!(
        pg_one(&pgsql(&demo.host(node)).await, "SELECT 40 + 2").await,
        "42"
    );
}

async fn started(demo: &mut Demo, node: usize) {
    demo.restart(node);
    takes_part(demo, node).await;
}

async fn takes_part(demo: &Demo, node: usize) {
    eventually("the node to take part again", LIMIT, async || {
        let Ok(mut conn) = try_mysql(&demo.host(node), ADMIN_MYSQL, "admin", "admin", None).await
        else {
            return false;
        };
        conn.query_drop("UPDATE mysql_servers SET weight = weight + 1 WHERE hostgroup_id = 99")
            .await
            .is_ok()
            && one(
                &mut conn,
                &format!("SELECT role FROM stats_cluster_nodes WHERE slot = {node}"),
            )
            .await
                != "stopped"
    })
    .await;
}
