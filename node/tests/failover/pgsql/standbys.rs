//! Standbys that lag, belong elsewhere, or are promoted while the primary lives.

use quorumsql_harness::servers::Postgres;

use super::{Lab, assert_unused, ledger_rows, read_from_writer_too, sql};
use crate::history::assert_one_history;
use crate::ledger::{Ledger, writers_in_turn};
use crate::support::{Cluster, FENCING, full_length};

const LOAD: &str = "LOAD PGSQL SERVERS TO RUNTIME";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn only_healthy_standbys_of_the_primary_serve_reads() {
    let lab = Lab::start().await;
    lab.cluster
        .set(&[
            "monitor_replication_lag_interval = 500",
            "monitor_replication_lag_timeout = 2000",
        ])
        .await;
    lab.cluster
        .execute(&["UPDATE pgsql_servers SET max_replication_lag = 2", LOAD])
        .await;
    step!(an_idle_primary_is_no_lag(&lab).await);
    step!(paused_replay_excludes_a_standby(&lab).await);
    step!(a_monitor_without_pg_monitor_works(&lab).await);
    lab.cluster
        .execute(&["UPDATE pgsql_servers SET max_replication_lag = 0", LOAD])
        .await;
    step!(a_standby_of_another_cluster_is_quarantined(&lab).await);
    step!(a_standby_that_nobody_follows_is_quarantined(&lab).await);
}

async fn an_idle_primary_is_no_lag(Lab { cluster, a, b, c }: &Lab) {
    sql(a, "INSERT INTO notes VALUES ('the last one')");
    b.catch_up(a);
    b.wait_true("SELECT now() - pg_last_xact_replay_timestamp() > '3 s'");
    let goes_on = full_length(30);
    while goes_on() {
        cluster.wait_rounds("replication_lag", b.port, 1).await;
    }
    cluster.wait_rounds("replication_lag", b.port, 1).await;
    let log = format!(
        "monitor.pgsql_server_replication_lag_log WHERE port = {}",
        b.port
    );
    cluster
        .wait(
            &format!("SELECT repl_lag = 0 FROM {log} ORDER BY time_start_us DESC LIMIT 1"),
            "1",
        )
        .await;
    cluster.wait_online(20, &[b.port, c.port]).await;
}

async fn paused_replay_excludes_a_standby(Lab { cluster, b, c, .. }: &Lab) {
    let version = cluster.role_version().await;
    let ledger = Ledger::start(cluster);
    sql(b, "SELECT pg_wal_replay_pause()");
    cluster.wait_online(20, &[c.port]).await;
    sql(b, "SELECT pg_wal_replay_resume()");
    cluster.wait_online(20, &[b.port, c.port]).await;
    ledger.finish().await;
    assert_eq!(cluster.role_version().await, version, "lag is no role");
}

async fn a_monitor_without_pg_monitor_works(lab: &Lab) {
    let Lab { cluster, a, b, c } = lab;
    sql(a, "REVOKE pg_monitor FROM monitor");
    c.catch_up(a);
    an_idle_primary_is_no_lag(lab).await;
    paused_replay_excludes_a_standby(lab).await;
    cluster.wait_writer(a.port).await;
    sql(a, "GRANT pg_monitor TO monitor");
    b.catch_up(a);
    c.catch_up(a);
}

async fn a_standby_of_another_cluster_is_quarantined(Lab { cluster, a, .. }: &Lab) {
    let mut stranger = Postgres::start_unrelated();
    stranger.process.stop();
    stranger.restart_as_standby_of(a);
    let port = stranger.port;
    cluster.execute(&[&format!("INSERT INTO pgsql_servers (hostgroup_id, hostname, port) VALUES (20, '127.0.0.1', {port})"), LOAD]).await;
    assert_unused(cluster, &stranger, a).await;
    cluster.wait_role(port, "quarantined wrong_cluster").await;
    cluster.wait_alert("wrong_cluster").await;
    cluster
        .execute(&[
            &format!("DELETE FROM pgsql_servers WHERE port = {port}"),
            LOAD,
        ])
        .await;
    stranger.kill_all();
}

async fn a_standby_that_nobody_follows_is_quarantined(Lab { cluster, a, b, .. }: &Lab) {
    b.promote();
    cluster.wait_role(b.port, "quarantined two_writable").await;
    cluster.wait_alert("split_brain_database").await;
    assert_unused(cluster, b, a).await;
}

/// No manager promotes one standby and re-points the other in the same instant: the nodes see the first step alone.
#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_the_other_follows_becomes_the_writer() {
    let Lab { cluster, a, b, c } = &Lab::start().await;
    read_from_writer_too(cluster).await;
    cluster.set_policy(FENCING).await;
    // `c` must not receive WAL that `b` never gets.
    c.set("primary_conninfo", "");
    c.wait_true("SELECT count(*) = 0 FROM pg_stat_wal_receiver");
    b.catch_up(a);
    b.promote();
    cluster.wait_role(b.port, "quarantined two_writable").await;
    let ledger = Ledger::start(cluster);
    ledger.wait_acknowledged(&cluster.nodes).await;
    c.follow(b);
    cluster.wait_writer(b.port).await;
    ledger.wait_acknowledged(&cluster.nodes).await;
    assert_eq!(
        writers_in_turn(&ledger.finish().await, &[a, b].map(ledger_rows).join("\n")),
        [a.port, b.port]
    );
    cluster
        .wait_role(a.port, "quarantined stale_timeline 1")
        .await;
    cluster.wait_alert("split_brain_database").await;
    assert_unused(cluster, a, b).await;
    step!(a_standby_of_the_quarantined_primary_serves_no_reads(cluster, a, b).await);
    assert_one_history(cluster).await;
}

async fn a_standby_of_the_quarantined_primary_serves_no_reads(
    cluster: &Cluster,
    old: &Postgres,
    writer: &Postgres,
) {
    let mut standby = old.standby();
    let port = standby.port;
    cluster.execute(&[&format!("INSERT INTO pgsql_servers (hostgroup_id, hostname, port) VALUES (20, '127.0.0.1', {port})"), LOAD]).await;
    cluster.wait_role(port, "quarantined diverged").await;
    cluster
        .wait(
            &format!("SELECT status FROM runtime_pgsql_servers WHERE port = {port}"),
            "SHUNNED",
        )
        .await;
    assert_unused(cluster, &standby, writer).await;
    standby.kill_all();
}
