//! Faults of database servers and connection pools.

use futures::future::join_all;
use quorumsql_harness::client::Client;
use quorumsql_harness::client::Protocol::Pgsql;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::eventually;

use super::replay::Recording;
use crate::lab::{Lab, POLLING};

pub(super) const RULES: [&str; 14] = [
    "BreakerOpen",
    "FailoverAlert",
    "HostgroupEmpty",
    "NoServerConnection",
    "NoWriter",
    "PoolFull",
    "PoolNearLimit",
    "ReplicaLagging",
    "ReplicaStopped",
    "ServerOutOfUse",
    "StatementsBlocked",
    "StatementsFailing",
    "StatementsWait",
    "WriterChanged",
];

const WRITE: &str = "INSERT INTO t VALUES (1)";

#[test]
async fn faults_of_servers_fire_their_rules() {
    let mut primary = Postgres::start(&[]);
    let standby = primary.standby();
    let servers = format!("{},{}", primary.address(), standby.address());
    let lab = Lab::start(1, &["--pgsql", &servers], &Vec::new());
    lab.set(Pgsql, "connect_timeout_server_max", "500").await;
    lab.set(Pgsql, "monitor_replication_lag_interval", "500")
        .await;
    lab.sql(
        "UPDATE pgsql_servers SET max_connections = 1, max_replication_lag = 1; \
         LOAD PGSQL SERVERS TO RUNTIME; \
         INSERT INTO workload_breakers (breaker_id, protocol, protected_hostgroups, lag_limit_ms, \
         p99_factor, queue_limit_ms, window_ms) VALUES ('lag', 'pgsql', '10', 1500, 0, 0, 200); \
         LOAD WORKLOAD TO RUNTIME",
    )
    .await;
    let mut client = lab.client(1, Pgsql).await;
    client.query("CREATE TABLE t (i int)").await.unwrap();
    let mut recording = Recording::start(&lab, 1, &RULES).await;

    let direct = Client::connect(Pgsql, ("127.0.0.1", primary.port), ("demo", "demo"), "demo");
    let mut holder = direct.await.unwrap();
    holder.query("BEGIN").await.unwrap();
    holder.query("LOCK t IN EXCLUSIVE MODE").await.unwrap();
    let release = async {
        recording.fires(&lab, &["StatementsBlocked"]).await;
        holder.query("COMMIT").await.unwrap();
    };
    tokio::join!(client.query(WRITE), release).0.unwrap();

    let mut waiters = join_all([(); 8].map(|()| lab.client(1, Pgsql))).await;
    client.query("BEGIN").await.unwrap();
    client.query(WRITE).await.unwrap();
    let full = [
        "NoServerConnection",
        "PoolFull",
        "PoolNearLimit",
        "StatementsFailing",
        "StatementsWait",
    ];
    let time_out = async || {
        let results = join_all(waiters.iter_mut().map(|it| it.query(WRITE))).await;
        assert!(results.iter().all(Result::is_err));
    };
    recording.fires_while(&lab, &full, time_out).await;

    standby.set("recovery_min_apply_delay", "10min");
    client.query("COMMIT").await.unwrap();
    let write = async || drop(client.query(WRITE).await);
    (recording.fires_while(&lab, &["ReplicaLagging", "BreakerOpen"], write)).await;
    let _paused = standby.root("postgres", "SELECT pg_wal_replay_pause()");
    recording.fires(&lab, &["ReplicaStopped"]).await;
    standby.set("recovery_min_apply_delay", "0");
    let _resumed = standby.root("postgres", "SELECT pg_wal_replay_resume()");
    standby.catch_up(&primary);

    lab.sql(&format!(
        "INSERT INTO pgsql_servers (hostgroup_id, hostname, port) VALUES (30, 'localhost', {}); \
         INSERT INTO pgsql_query_rules (rule_id, active, match_digest, destination_hostgroup) \
         VALUES (900, 1, 'reports', 30); \
         LOAD PGSQL SERVERS TO RUNTIME; LOAD PGSQL QUERY RULES TO RUNTIME",
        primary.port
    ))
    .await;
    primary.kill_all();
    recording.fires(&lab, &["NoWriter", "HostgroupEmpty"]).await;
    standby.promote();
    (recording.fires(&lab, &["WriterChanged", "ServerOutOfUse"])).await;
    // The former primary comes back unchanged.
    primary.restart();
    recording.fires(&lab, &["FailoverAlert"]).await;
    recording.finish();
}

#[test]
async fn stopped_writes_page_once() {
    let mut primary = Postgres::start(&[]);
    let standby = primary.standby();
    let servers = format!("{},{}", primary.address(), standby.address());
    let lab = Lab::start(1, &["--pgsql", &servers], &Vec::new());
    let mut client = lab.client(1, Pgsql).await;
    let mut other = lab.client(1, Pgsql).await;
    client.query("CREATE TABLE t (i int)").await.unwrap();
    lab.set(Pgsql, "connect_timeout_server_max", "500").await;
    let mut recording = Recording::start(&lab, 1, &["NoWriter"]).await;

    primary.set("synchronous_standby_names", "nobody");
    let hang = async {
        loop {
            drop(client.query(WRITE).await);
        }
    };
    tokio::select! {
        () = hang => {}
        () = recording.pages_once(&lab, async || {}) => {}
    }

    primary.kill_all();
    let mut write = async || drop(other.query(WRITE).await);
    let effects = "SELECT 1 FROM stats_problems WHERE kind = 'no_writer' \
                   AND consequences LIKE '%statements fail%'";
    eventually("failing statements", POLLING, async || {
        write().await;
        !lab.sql(effects).await.is_empty()
    })
    .await;
    recording.pages_once(&lab, write).await;
}
