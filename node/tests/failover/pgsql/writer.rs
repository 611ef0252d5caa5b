//! A primary that is there, and takes no writes for a while.

use std::fs;

use quorumsql_harness::cluster::SmallDisk;
use quorumsql_harness::installed::give_to_server;
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::Postgres;

use super::{primary, sql};
use crate::ledger::{Ledger, assert_no_errors};
use crate::support::Cluster;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_cannot_write_is_recognised() {
    let mut server = primary();
    let cluster = Cluster::start(3, "pgsql", &[server.port]);
    cluster.set(&["connect_timeout_server_max = 60000"]).await;
    cluster.wait_writer(server.port).await;
    step!(read_only_by_default_is_no_writer(&cluster, &server).await);
    step!(a_server_that_starts_is_waited_for(&cluster, &mut server).await);
    step!(a_hung_postmaster_is_down_although_old_connections_answer(&cluster, &server).await);
    step!(a_full_disk_is_an_alert_and_no_failover(&cluster, &server).await);
}

/// Writes that the server refuses wait until there is a writer again.
async fn read_only_by_default_is_no_writer(cluster: &Cluster, server: &Postgres) {
    let ledger = Ledger::start(cluster);
    ledger.wait_acknowledged(&cluster.nodes).await;
    server.set("default_transaction_read_only", "on");
    cluster.wait_role(server.port, "reader").await;
    cluster.wait_online(10, &[]).await;
    server.set("default_transaction_read_only", "off");
    cluster.wait_writer(server.port).await;
    ledger.wait_acknowledged(&cluster.nodes).await;
    assert_no_errors(&ledger.finish().await);
}

async fn a_server_that_starts_is_waited_for(cluster: &Cluster, server: &mut Postgres) {
    server.shut_down(Signal::INT);
    server.restart_unready();
    let ledger = Ledger::start(cluster);
    cluster
        .wait_node(
            1,
            "SHOW FAILOVER VERDICTS PGSQL HOSTGROUP 10",
            "3 votes",
            |answer| answer.matches("=starting").count() == 3,
        )
        .await;
    cluster.wait_rounds("ping", server.port, 4).await;
    server.promote();
    ledger.wait_acknowledged(&cluster.nodes).await;
    assert_no_errors(&ledger.finish().await);
    for &node in &cluster.nodes {
        assert!(
            !cluster.demo.logs(node).contains("errors/sec"),
            "node {node} has shunned it for failed logins"
        );
    }
}

async fn a_hung_postmaster_is_down_although_old_connections_answer(
    cluster: &Cluster,
    server: &Postgres,
) {
    server.process.signal(Signal::STOP);
    let all_silent = |answer: &str| answer.matches("=down_silent").count() == 3;
    cluster
        .wait_node(
            1,
            "SHOW FAILOVER VERDICTS PGSQL HOSTGROUP 10",
            "3 votes",
            all_silent,
        )
        .await;
    server.process.signal(Signal::CONT);
    cluster.wait_writer(server.port).await;
}

/// Only the table is on the full disk: a server that cannot write its WAL ends, which is a failure like any other.
async fn a_full_disk_is_an_alert_and_no_failover(cluster: &Cluster, server: &Postgres) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let _disk = SmallDisk::mount(directory.path().to_owned(), 1);
    let path = directory.path().display().to_string();
    let ballast = directory.path().join("ballast");
    give_to_server(&path);
    sql(
        server,
        &format!("CREATE TABLESPACE small LOCATION '{path}'"),
    );
    sql(
        server,
        "TRUNCATE ledger; ALTER TABLE ledger SET TABLESPACE small",
    );
    fs::write(&ballast, vec![1; 2 << 20]).expect_err("it does not fit");

    let version = cluster.role_version().await;
    let ledger = Ledger::start(cluster);
    ledger.wait_error(&cluster.nodes, "No space left").await;
    cluster.wait_alert("storage_full").await;
    fs::remove_file(ballast).expect("it is there");
    ledger.wait_acknowledged(&cluster.nodes).await;
    cluster
        .wait_node(1, "SHOW FAILOVER STATUS", "no alert", |answer| {
            answer.contains("pgsql") && !answer.contains("storage_full")
        })
        .await;
    ledger.finish().await;
    assert_eq!(cluster.role_version().await, version);
    sql(server, "DROP TABLE ledger");
}
