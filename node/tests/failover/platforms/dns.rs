//! A name with an address for each server of a pair.

use quorumsql_harness::servers::{MariaDb, Postgres, Relay};

use super::Site;
use crate::support::{mysql, one};

fn service(_: usize) -> String {
    "db.test".into()
}

#[test(flavor = "multi_thread", worker_threads = 2)]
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

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quarantine_follows_a_server_to_its_new_address() {
    let [primary, mut replica] = MariaDb::replicated::<2>();
    step!(
        mariadb = move_in_quarantine("mysql", [primary.port, replica.port], || {
            replica.process.kill();
            replica.restart();
            let _done = replica.root("SET GLOBAL read_only = 1");
        })
        .await
    );
    let primary = Postgres::start(&[]);
    let mut standby = primary.standby();
    let _slot = primary.root(
        "postgres",
        "SELECT pg_create_physical_replication_slot('pod_1')",
    );
    standby.set("primary_slot_name", "pod_1");
    step!(
        postgresql = move_in_quarantine("pgsql", [primary.port, standby.port], || {
            standby.kill_all();
            standby.restart();
        })
        .await
    );
}

/// The replica and the node both restart before the replica appears at its new address.
async fn move_in_quarantine(
    protocol: &'static str,
    [primary, replica]: [u16; 2],
    restart: impl FnOnce(),
) {
    let mut site = Site::start(1, protocol).await;
    let [writer, old, new] = [1, 2, 3].map(|server| site.address(server));
    let port = site.port;
    let relay = |host: &str, target: u16| Relay::start(host, port, &format!("127.0.0.1:{target}"));
    let _primary = relay(&writer, primary);
    let first = relay(&old, replica);
    site.publish(&[1, 2], service);
    site.cluster
        .set(&["monitor_writer_is_also_reader = 'false'"])
        .await;
    let pair = format!(
        "INSERT INTO {protocol}_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20)"
    );
    let source = format!(
        "INSERT INTO discovery_sources (protocol, hostgroup_id, name, port, check_interval_ms, remove_after_ms) \
         VALUES ('{protocol}', 20, 'db.test', {port}, 100, 1000)"
    );
    let load = format!("LOAD {protocol} SERVERS TO RUNTIME");
    site.cluster
        .execute(&[&pair, &load, &source, "LOAD DISCOVERY TO RUNTIME"])
        .await;
    site.wait_places(&writer, &[&old]).await;
    site.cluster
        .execute(&[&format!("FAILOVER QUARANTINE '{old}:{port}'")])
        .await;

    site.cluster.demo.kill(1);
    drop(first);
    restart();
    let _second = relay(&new, replica);
    site.publish(&[1, 3], service);
    site.cluster.demo.restart_with_hosts(1, &site.hosts);
    let others = format!(
        "SELECT hostname, role, reason FROM failover_roles WHERE protocol = '{protocol}' AND role <> 'writer'"
    );
    site.cluster
        .wait(&others, &format!("{new} quarantined operator"))
        .await;
    site.cluster
        .execute(&[&format!("FAILOVER RELEASE '{new}:{port}'")])
        .await;
    site.wait_places(&writer, &[&new]).await;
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
