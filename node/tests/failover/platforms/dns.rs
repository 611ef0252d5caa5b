//! A name with an address for each server of a MariaDB pair.

use quorumsql_harness::servers::{MariaDb, Relay};

use super::Site;
use crate::support::{mysql, one};

fn service(_: usize) -> String {
    "db.test".into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_are_discovered_from_a_name() {
    let servers = MariaDb::replicated::<3>();
    let mut site = Site::start(3, "mysql").await;
    let [a, b, c, by_hand] = [1, 2, 3, 9].map(|server| site.address(server));
    let _relays: Vec<_> = ([&a, &b, &c].into_iter().zip(&servers))
        .map(|(address, server)| Relay::start(address, site.port, &server.address()))
        .collect();
    site.publish(&[1, 2], service);
    configure(&site, &by_hand).await;
    site.wait_places(&a, &[&b]).await;
    let mut client = mysql(&site.cluster.demo.host(2)).await;
    assert_eq!(one(&mut client, "SELECT @@server_id FOR UPDATE").await, "1");
    let settings = format!(
        "SELECT hostgroup_id, weight, max_connections, comment FROM mysql_servers \
         WHERE hostname = '{b}'"
    );
    let expected = "20 4 17 discovered from db.test";
    site.cluster.wait(&settings, expected).await;

    // The problem is listed only after several times `remove_after_ms`.
    site.publish(&[], service);
    let failing = "SELECT COUNT(*) FROM stats_problems WHERE kind = 'discovery_failing'";
    site.cluster.wait(failing, "1").await;
    site.wait_rows(&[&a, &b, &by_hand]).await;

    // The writer and the row that was made by hand are as absent as the replica.
    site.publish(&[3], service);
    site.wait_rows(&[&a, &c, &by_hand]).await;
    site.wait_places(&a, &[&c]).await;
    site.cluster.wait(failing, "0").await;

    let leader = site.cluster.leader().await;
    site.cluster.demo.kill(leader);
    site.cluster.nodes.retain(|node| *node != leader);
    site.publish(&[1, 2], service);
    site.wait_rows(&[&a, &b, &by_hand]).await;

    let staged = "SELECT COUNT(*) FROM mysql_servers WHERE hostname = 'staged' OR weight = 9";
    site.cluster.wait(staged, "2").await;
    let published = "SELECT COUNT(*) FROM runtime_mysql_servers WHERE weight = 9";
    site.cluster.wait(published, "0").await;
    let history = site.cluster.ask("SHOW CONFIG HISTORY").await;
    let removal = format!("remove {b}:{}", site.port);
    let is_recorded = |row: &str| row.contains(" discovery ") && row.contains(&removal);
    assert!(history.split("; ").any(is_recorded), "{history}");
}

/// Loads a pair with one row that no name lists, stages two edits, and then loads the source.
async fn configure(site: &Site, by_hand: &str) {
    let port = site.port;
    let cluster = &site.cluster;
    cluster
        .set(&["monitor_writer_is_also_reader = 'false'"])
        .await;
    cluster.execute(&[
        "INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20)",
        r#"REPLACE INTO mysql_hostgroup_attributes (hostgroup_id, servers_defaults) VALUES (20, '{"weight": 4}')"#,
        &format!(
            "INSERT INTO mysql_servers (hostgroup_id, hostname, port, status, max_connections) \
             VALUES (20, '{by_hand}', {port}, 'OFFLINE_HARD', 17)"
        ),
        "LOAD MYSQL SERVERS TO RUNTIME",
        "UPDATE mysql_servers SET weight = 9",
        "INSERT INTO mysql_servers (hostgroup_id, hostname) VALUES (99, 'staged')",
        &format!(
            "INSERT INTO discovery_sources (protocol, hostgroup_id, name, port, check_interval_ms, remove_after_ms) \
             VALUES ('mysql', 20, 'db.test', {port}, 100, 1000)"
        ),
        "LOAD DISCOVERY TO RUNTIME",
    ])
    .await;
}
