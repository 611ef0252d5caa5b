//! Aurora according to the documentation: instances without visible replication, each of which
//! lists all instances.

use std::time::Duration;

use quorumsql_harness::depth;
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::{MariaDb, Postgres, Relay};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::Site;
use crate::support::{LIMIT, eventually, mysql, one, pg_one, pgsql};

const FIRST: &str = "db1.rds.test";
const SECOND: &str = "db2.rds.test";

/// No server lets a test add to `information_schema`, so [`renaming_relay`] replaces the name
/// by one of the same length.
const LIST: [&[u8]; 2] = [
    b"information_schema.replica_host_status",
    b"aurora_information.replica_host_status",
];
/// `gone` is an instance of the cluster from which this one was cloned.
const MYSQL_LIST: &str = "CREATE DATABASE aurora_information; USE aurora_information; \
    CREATE TABLE instances (id TEXT, lag DOUBLE, age INT) ENGINE = MyISAM; \
    INSERT INTO instances VALUES ('db1', 12.5, 0), ('db2', 12.5, 0), ('gone', 0, 600); \
    CREATE VIEW replica_host_status AS SELECT id AS SERVER_ID, id AS SESSION_ID, \
      lag AS REPLICA_LAG_IN_MILLISECONDS, NOW() - INTERVAL age SECOND AS LAST_UPDATE_TIMESTAMP \
      FROM instances; \
    GRANT SELECT ON replica_host_status TO monitor@'%'; GRANT SLAVE MONITOR ON *.* TO monitor@'%'; \
    FLUSH TABLES";
/// Aurora's own function, and Aurora's refusals of PostgreSQL's functions.
const PGSQL_FUNCTIONS: &str = "CREATE TABLE instances (id text, age int); \
    INSERT INTO instances VALUES ('db1', NULL), ('db2', 0), ('gone', 600); \
    CREATE FUNCTION pg_catalog.aurora_replica_status() RETURNS TABLE (server_id text, \
      session_id text, replica_lag_in_msec real, last_update_timestamp timestamptz) \
      SECURITY DEFINER LANGUAGE sql \
      AS $$SELECT id, id, 12.5::real, now() - age * interval '1 s' FROM public.instances$$; \
    ALTER FUNCTION pg_current_wal_lsn RENAME TO hidden_wal_lsn; \
    CREATE FUNCTION pg_catalog.pg_current_wal_lsn() RETURNS pg_lsn LANGUAGE plpgsql \
      AS $$BEGIN RAISE SQLSTATE '55000' USING MESSAGE = 'wal_level must be set to ''logical'''; END$$; \
    REVOKE EXECUTE ON FUNCTION pg_last_wal_receive_lsn, pg_last_wal_replay_lsn, \
      pg_stat_get_wal_receiver FROM PUBLIC";

fn endpoint(server: usize) -> String {
    format!("db{server}.rds.test")
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn aurora_mysql_is_discovered_and_fails_over_there_and_back() {
    // Each has GTIDs that the other lacks, which is no loss on shared storage.
    let [mut first, mut second] = [1, 2].map(|id| MariaDb::start(id, &["--log-bin=binlog"]));
    let _listed = [first.root(MYSQL_LIST), second.root(MYSQL_LIST)];
    stop(&mut second);
    second.restart_with(&["--innodb-read-only"]);
    let site = Site::start(1, "mysql").await;
    site.publish(&[1, 2], endpoint);
    renaming_relay(&site.address(1), site.port, first.address()).await;
    renaming_relay(&site.address(2), site.port, second.address()).await;
    let port = site.port;
    site.cluster.execute(&[
        &format!("INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES (10, '{FIRST}', {port})"),
        &format!(
            "INSERT INTO mysql_aws_aurora_hostgroups (writer_hostgroup, reader_hostgroup, aurora_port, \
             domain_name, max_lag_ms, check_interval_ms, check_timeout_ms, new_reader_weight) \
             VALUES (10, 20, {port}, '.rds.test', 100, 100, 3000, 7)"
        ),
        "LOAD MYSQL SERVERS TO RUNTIME",
    ])
    .await;
    site.wait_places(FIRST, &[SECOND]).await;
    let rows = "SELECT hostname, weight FROM mysql_servers ORDER BY 1";
    let expected = format!("{FIRST} 1; {SECOND} 7");
    site.cluster.wait(rows, &expected).await;

    // The lag is below the limit only without `add_lag_ms`.
    let _lagging = second.root("UPDATE aurora_information.instances SET lag = 80");
    site.wait_places(FIRST, &[FIRST]).await;
    let _caught_up = second.root("UPDATE aurora_information.instances SET lag = 1");
    site.wait_places(FIRST, &[SECOND]).await;

    fail_over(&site, &mut first, &mut second, [FIRST, SECOND]).await;
    fail_over(&site, &mut second, &mut first, [SECOND, FIRST]).await;
    let mut client = mysql(&site.cluster.demo.host(1)).await;
    assert_eq!(one(&mut client, "SELECT @@server_id FOR UPDATE").await, "1");

    // An absence takes 30 s here.
    if depth(false, true) {
        let _deleted = first.root("DELETE FROM aurora_information.instances WHERE id = 'db2'");
        site.wait_rows(&[FIRST]).await;
    }
}

/// The writer goes away, a reader restarts as the writer, and the former writer returns as a reader.
async fn fail_over(site: &Site, old: &mut MariaDb, new: &mut MariaDb, names: [&str; 2]) {
    stop(old);
    stop(new);
    new.restart();
    site.wait_places(names[1], &[names[1]]).await;
    old.restart_with(&["--innodb-read-only"]);
    site.wait_places(names[1], &[names[0]]).await;
}

/// A read-only InnoDB starts only after a clean shutdown.
fn stop(server: &mut MariaDb) {
    server.process.signal(Signal::TERM);
    let ended = server.process.wait_exit(Duration::from_secs(60));
    ended.expect("MariaDB ends");
}

/// Passes connections on to `target`, with the name of [`LIST`] replaced.
async fn renaming_relay(host: &str, port: u16, target: String) {
    let listener = TcpListener::bind((host, port)).await.expect("a free port");
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(pass_on(client, target.clone()));
        }
    });
}

async fn pass_on(mut client: TcpStream, target: String) -> std::io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    let mut sent = vec![0; 1 << 16];
    let mut answered = vec![0; 1 << 16];
    loop {
        tokio::select! {
            read = client.read(&mut sent) => {
                let bytes = &mut sent[..read?];
                if bytes.is_empty() {
                    return Ok(());
                }
                if let Some(at) = bytes.windows(LIST[0].len()).position(|it| it == LIST[0]) {
                    bytes[at..][..LIST[1].len()].copy_from_slice(LIST[1]);
                }
                server.write_all(bytes).await?;
            }
            read = server.read(&mut answered) => match read? {
                0 => return Ok(()),
                length => client.write_all(&answered[..length]).await?,
            },
        }
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn aurora_postgresql_is_discovered_and_fails_over_there_and_back() {
    let mut first = Postgres::start(&["wal_retrieve_retry_interval=100ms"]);
    let _created = first.root("postgres", PGSQL_FUNCTIONS);
    let mut second = first.standby();
    let site = Site::start(1, "pgsql").await;
    site.publish(&[1, 2], endpoint);
    let port = site.port;
    let _relays = [(1, &first), (2, &second)]
        .map(|(number, server)| Relay::start(&site.address(number), port, &server.address()));
    let cluster = &site.cluster;
    cluster
        .set(&["monitor_writer_is_also_reader = 'false'"])
        .await;
    // Without the lag of Aurora's list, `max_replication_lag` would shun the reader.
    cluster.execute(&[
        &format!("INSERT INTO pgsql_servers (hostgroup_id, hostname, port) VALUES (10, '{FIRST}', {port})"),
        "INSERT INTO pgsql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20)",
        &format!(
            "INSERT INTO discovery_sources (protocol, hostgroup_id, name, port, kind, check_interval_ms, \
             remove_after_ms, max_replication_lag) VALUES ('pgsql', 20, '.rds.test', {port}, 'aurora', 100, 1000, 5)"
        ),
        "LOAD ALL TO RUNTIME",
    ])
    .await;
    site.wait_places(FIRST, &[SECOND]).await;
    site.wait_rows(&[FIRST, SECOND]).await;

    promote(&site, &mut first, &second, [FIRST, SECOND]).await;
    promote(&site, &mut second, &first, [SECOND, FIRST]).await;
    let client = pgsql(&cluster.demo.host(1)).await;
    let written = pg_one(&client, "SELECT inet_server_port() FOR UPDATE").await;
    assert_eq!(written, first.port.to_string());
    // A feature that Aurora lacks raises no alert, since the operator cannot grant the feature.
    eventually("a status without alerts", LIMIT, async || {
        let status = cluster.ask("SHOW FAILOVER STATUS PGSQL HOSTGROUP 10").await;
        status.starts_with("pgsql") && !status.contains("up_unknown")
    })
    .await;

    let _deleted = first.root("postgres", "DELETE FROM instances WHERE id = 'db2'");
    site.wait_rows(&[FIRST]).await;
}

/// Like [`fail_over`]. The standby streams, but the monitor cannot see that.
async fn promote(site: &Site, old: &mut Postgres, new: &Postgres, names: [&str; 2]) {
    // The old writer's WAL must have arrived, or it could not follow the new timeline.
    old.wait_true("SELECT count(*) = 1 FROM pg_stat_replication WHERE state = 'streaming'");
    old.shut_down(Signal::INT);
    new.promote();
    site.wait_places(names[1], &[names[1]]).await;
    old.restart_as_standby_of(new);
    site.wait_places(names[1], &[names[0]]).await;
}
