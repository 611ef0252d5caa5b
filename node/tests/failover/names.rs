//! Host names that move between the servers of a MariaDB pair.
//!
//! Each node has a separate hosts file. Each server has a separate address and is reached on the
//! ports of both rows, so that the port still identifies a row.

use std::fs;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::process::free_port;
use quorumsql_harness::servers::{MariaDb, Relay};

use crate::ledger::{Ledger, writers_in_turn};
use crate::mariadb::{LOAD, Pair};
use crate::support::{Cluster, execute, mysql};

/// The ports of the rows `rw.test` and `ro.test`.
#[derive(Clone, Copy)]
struct Rows {
    rw: u16,
    ro: u16,
}

#[has_steps]
pub(crate) async fn all(pair: &mut Pair) {
    let rows = Rows {
        rw: free_port(),
        ro: free_port(),
    };
    let mut relays = Vec::new();
    for server in [&pair.writer, &pair.replica] {
        for port in [rows.rw, rows.ro] {
            relays.push(Relay::start(
                &address(&pair.cluster, server),
                port,
                &server.address(),
            ));
        }
    }
    pair.cluster.remove_servers().await;
    for node in 1..=3 {
        point(pair, node, &pair.writer, &pair.replica);
        let hosts = pair.cluster.demo.node_dir(node).join("hosts");
        pair.cluster.demo.kill(node);
        pair.cluster.demo.restart_with_hosts(node, &hosts);
        pair.cluster
            .wait("SELECT COUNT(*) FROM mysql_servers", "0")
            .await;
    }
    let servers = format!(
        "INSERT INTO mysql_servers (hostgroup_id, hostname, port) \
         VALUES (10, 'rw.test', {}), (20, 'ro.test', {})",
        rows.rw, rows.ro
    );
    let domain = "INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20)";
    pair.cluster.execute(&[&servers, domain, LOAD]).await;
    pair.cluster.wait_writer(rows.rw).await;

    stage!(names_that_swap_are_followed(pair, rows).await);
    step!(nodes_that_reach_different_machines_do_not_both_write(pair, rows).await);
}

fn address(cluster: &Cluster, server: &MariaDb) -> String {
    format!(
        "{}.2{}",
        cluster.demo.net,
        server.root("SELECT @@server_id").trim()
    )
}

/// Says where the two names lead for one node.
fn point(pair: &Pair, node: usize, rw: &MariaDb, ro: &MariaDb) {
    let [rw, ro] = [rw, ro].map(|server| address(&pair.cluster, server));
    let hosts = pair.cluster.demo.node_dir(node).join("hosts");
    fs::write(hosts, format!("{rw} rw.test\n{ro} ro.test\n")).expect("the directory is ours");
}

/// The promotion comes first and the names follow, as in a managed service.
async fn names_that_swap_are_followed(pair: &mut Pair, rows: Rows) {
    let ledger = Ledger::start(&pair.cluster);
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    pair.switch_over();
    pair.cluster.wait_writer(rows.ro).await;
    (1..=3).for_each(|node| point(pair, node, &pair.writer, &pair.replica));
    (pair.cluster)
        .set(&["monitor_local_dns_cache_refresh_interval = 200"])
        .await;
    pair.cluster.wait_writer(rows.rw).await;
    pair.cluster.wait_role(rows.ro, "reader").await;
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    assert_eq!(
        writers_in_turn(&ledger.finish().await, &pair.rows()),
        [pair.replica.port, pair.writer.port]
    );
}

/// Blue and green: the old server stays writable, and the new one replicates from it.
async fn nodes_that_reach_different_machines_do_not_both_write(pair: &Pair, rows: Rows) {
    let Pair {
        cluster,
        writer: blue,
        replica: green,
    } = pair;
    let _writable = green.root("SET GLOBAL read_only = 0");
    let mut open = mysql(&cluster.demo.host(3)).await;
    execute(&mut open, &["BEGIN", "INSERT INTO beats VALUES (3)"]).await;
    let ledger = Ledger::start(cluster);
    ledger.wait_acknowledged(&cluster.nodes).await;

    point(pair, 1, green, green);
    cluster.wait_alert("several_machines").await;
    ledger.wait_acknowledged(&[2, 3]).await;
    cluster.wait_held(1, "several_machines").await;

    point(pair, 2, green, green);
    ledger.wait_acknowledged(&[1]).await;
    ledger.wait_acknowledged(&[2]).await;
    let lost = open.query_drop("COMMIT").await;
    assert!(
        lost.expect_err("it was on blue")
            .to_string()
            .contains("1213")
    );

    point(pair, 3, green, green);
    cluster.wait_writer(rows.rw).await;
    cluster.wait_role(rows.ro, "reader").await;
    ledger.wait_acknowledged(&cluster.nodes).await;
    cluster.wait_no_alert("several_machines").await;
    assert_eq!(
        writers_in_turn(&ledger.finish().await, &pair.rows()),
        [blue.port, green.port]
    );
}
