//! The monitor's findings and tables, on real servers.

use std::time::{Duration, Instant};

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::depth;
use quorumsql_harness::servers::{MariaDb, Mysql9, Toxiproxy};

use crate::support::shows;
use crate::support::*;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn the_monitor_reports_health_and_lag_of_a_mariadb_pair() {
    let [writer, mut replica] = MariaDb::replicated();
    let cluster = Cluster::start(3, "mysql", &[writer.port, replica.port]);
    cluster.wait_writer(writer.port).await;
    cluster.wait_role(replica.port, "reader").await;
    step!(values_out_of_range_are_refused(&cluster).await);
    step!(the_log_has_a_row_for_each_check_and_forgets_old_ones(&cluster, &writer, &replica).await);
    limit_lag(&cluster).await;
    stage!(a_stopped_sql_thread_counts_as_lag(&cluster, &writer, &replica).await);
    step!(
        a_monitor_without_privileges_raises_an_alert_and_changes_nothing(&cluster, &replica).await
    );
    stage!(lag_is_read_from_a_heartbeat_table(&cluster, &writer, &replica).await);
    step!(lag_that_flaps_makes_no_log_entry(&cluster, &writer, &replica).await);
    step!(all_rows_of_a_server_agree_on_its_lag(&cluster, &writer, &replica).await);
    step!(lag_falls_back_to_the_chosen_channels(&cluster, &replica).await);
    step!(a_server_slower_than_the_timeout_is_down(&cluster, &writer).await);
    step!(an_idle_server_returns_without_traffic(&cluster, &mut replica).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn the_monitor_reports_lag_and_hung_commits_of_a_mysql_9_pair() {
    let plugins = [
        &Mysql9::plugin_dir(),
        "--plugin-load-add=semisync_source.so;semisync_replica.so",
    ];
    let [writer, replica] = [1, 2].map(|id| Mysql9::start(id, &plugins));
    let _started = replica.root(&format!(
        "SET GLOBAL read_only = 1, GLOBAL rpl_semi_sync_replica_enabled = 1, GLOBAL log_output = 'TABLE', GLOBAL log_raw = 1, GLOBAL general_log = 1; \
         CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {}, SOURCE_USER = 'demo', SOURCE_PASSWORD = 'demo', \
         SOURCE_AUTO_POSITION = 1, GET_SOURCE_PUBLIC_KEY = 1; START REPLICA",
        writer.port
    ));
    let cluster = Cluster::start(1, "mysql", &[writer.port, replica.port]);
    cluster.wait_writer(writer.port).await;
    limit_lag(&cluster).await;
    step!(lag_is_read_with_show_replica_status(&cluster, &replica).await);
    step!(
        a_writer_whose_commits_hang_has_one_monitor_connection(&cluster, &writer, &replica).await
    );
    step!(a_writer_in_offline_mode_is_replaced(&cluster, &writer, &replica).await);
}

async fn limit_lag(cluster: &Cluster) {
    cluster
        .set(&["monitor_replication_lag_interval = 200"])
        .await;
    cluster
        .execute(&[
            "UPDATE mysql_servers SET max_replication_lag = 2",
            "LOAD MYSQL SERVERS TO RUNTIME",
        ])
        .await;
}

/// The statement for columns of a server's newest row in the log of a check.
fn newest(columns: &str, check: &str, port: u16) -> String {
    format!(
        "SELECT {columns} FROM monitor.mysql_server_{check}_log WHERE port = {port} ORDER BY time_start_us DESC LIMIT 1"
    )
}

async fn wait_status(cluster: &Cluster, port: u16, status: &str) {
    cluster.wait(&format!("SELECT status FROM stats_mysql_connection_pool WHERE hostgroup = 20 AND srv_port = {port}"), status).await;
}

/// SET changes MEMORY only; LOAD checks the values.
async fn values_out_of_range_are_refused(cluster: &Cluster) {
    for (name, values) in [
        ("history", ["999", "604800001"]),
        ("connect_timeout", ["99", "600001"]),
        ("ping_max_failures", ["0", "1000001"]),
        ("read_only_interval", ["99", "604800001"]),
        ("replication_lag_count", ["0", "11"]),
        ("slave_lag_when_null", ["-1", "604801"]),
        ("galera_healthcheck_interval", ["49", "604800001"]),
        (
            "groupreplication_max_transactions_behind_for_read_only",
            ["-1", "3"],
        ),
    ] {
        let read = format!(
            "SELECT variable_value FROM runtime_global_variables WHERE variable_name = 'mysql-monitor_{name}'"
        );
        let before = cluster.ask(&read).await;
        for value in values {
            cluster
                .execute(&[&format!("SET mysql-monitor_{name} = {value}")])
                .await;
            let answer = cluster.ask("LOAD MYSQL VARIABLES TO RUNTIME").await;
            assert!(
                answer.contains(&format!("invalid value '{value}' for mysql-monitor_{name}")),
                "{name} = {value}: {answer}"
            );
            assert_eq!(cluster.ask(&read).await, before);
        }
        cluster
            .execute(&[&format!("SET mysql-monitor_{name} = {before}")])
            .await;
    }
}

async fn the_log_has_a_row_for_each_check_and_forgets_old_ones(
    cluster: &Cluster,
    writer: &MariaDb,
    replica: &MariaDb,
) {
    for (server, read_only) in [(writer, 0), (replica, 1)] {
        let sql = newest(
            "hostname, success_time_us > 0, read_only, error IS NULL",
            "read_only",
            server.port,
        );
        cluster
            .wait(&sql, &format!("127.0.0.1 1 {read_only} 1"))
            .await;
    }
    let rows = format!(
        "FROM monitor.mysql_server_read_only_log WHERE port = {}",
        writer.port
    );
    let last = cluster
        .ask(&format!("SELECT MAX(time_start_us) {rows}"))
        .await;
    // The demo checks every 500 ms.
    cluster.set(&["monitor_history = 2250"]).await;
    cluster
        .wait(
            &format!("SELECT COUNT(*), MIN(time_start_us) > {last} {rows}"),
            "5 1",
        )
        .await;
    cluster.set(&["monitor_history = 600000"]).await;

    let counted = "SELECT Variable_Value + 0 >= 10 FROM stats_mysql_global WHERE Variable_Name = 'MySQL_Monitor_read_only_check_OK'";
    cluster.wait(counted, "1").await;
    let lines = [
        r#"quorumsql_monitor_votes{domain="mysql:10",vote="up"} 2"#,
        r#"quorumsql_monitor_probe_seconds_count{protocol="mysql",check="ping""#,
    ];
    let are_shown = async || {
        cluster
            .demo
            .http(1, "/metrics")
            .is_some_and(|(_, text)| lines.iter().all(|line| text.contains(line)))
    };
    eventually("the monitor's metrics", LIMIT, are_shown).await;
}

async fn a_stopped_sql_thread_counts_as_lag(
    cluster: &Cluster,
    writer: &MariaDb,
    replica: &MariaDb,
) {
    let _stopped = replica.root("STOP SLAVE SQL_THREAD");
    let _written =
        writer.root("CREATE TABLE demo.beat (ts DATETIME(6)); INSERT INTO demo.beat VALUES (NOW(6)); GRANT SELECT ON demo.beat TO monitor");
    wait_status(cluster, replica.port, "SHUNNED_REPLICATION_LAG").await;
    cluster
        .wait(
            &format!(
                "SELECT status FROM runtime_mysql_servers WHERE port = {}",
                replica.port
            ),
            "SHUNNED",
        )
        .await;
    cluster
        .wait(
            &newest(
                "repl_lag IS NULL, error IS NULL",
                "replication_lag",
                replica.port,
            ),
            "1 1",
        )
        .await;
    for (assumed, status) in [(2, "ONLINE"), (60, "SHUNNED_REPLICATION_LAG")] {
        cluster
            .set(&[&format!("monitor_slave_lag_when_null = {assumed}")])
            .await;
        wait_status(cluster, replica.port, status).await;
    }
    let line = format!(
        "Shunning server {} from HG 20 on this node: its replication lag is NULL",
        replica.address()
    );
    assert!(cluster.demo.logs(1).contains(&line));
    let _started = replica.root("START SLAVE");
    wait_status(cluster, replica.port, "ONLINE").await;
}

async fn a_monitor_without_privileges_raises_an_alert_and_changes_nothing(
    cluster: &Cluster,
    replica: &MariaDb,
) {
    let version = cluster.role_version().await;
    let _revoked =
        replica.root("SET sql_log_bin = 0; REVOKE SLAVE MONITOR, BINLOG MONITOR, PROCESS ON *.* FROM monitor; KILL USER monitor");
    cluster
        .wait(
            &newest("error LIKE '1227%'", "replication_lag", replica.port),
            "1",
        )
        .await;
    cluster.wait_alert("grant REPLICA MONITOR").await;
    cluster.wait_rounds("read_only", replica.port, 3).await;
    wait_status(cluster, replica.port, "ONLINE").await;
    assert_eq!(cluster.role_version().await, version);
    let _granted = replica.root("SET sql_log_bin = 0; GRANT REPLICA MONITOR ON *.* TO monitor");
    cluster
        .wait_node(1, "SHOW FAILOVER STATUS", "no alert", |answer| {
            !answer.contains("REPLICA MONITOR")
        })
        .await;
}

/// Sets the last heartbeat to so many seconds ago. One in the future stands for a heartbeat that keeps running.
fn beat(writer: &MariaDb, seconds_ago: i32) {
    let _written = writer.root(&format!(
        "UPDATE demo.beat SET ts = NOW(6) - INTERVAL {seconds_ago} SECOND"
    ));
}

async fn lag_is_read_from_a_heartbeat_table(
    cluster: &Cluster,
    writer: &MariaDb,
    replica: &MariaDb,
) {
    beat(writer, 0);
    cluster
        .set(&["monitor_replication_lag_use_percona_heartbeat = 'demo.beat'"])
        .await;
    wait_status(cluster, replica.port, "SHUNNED_REPLICATION_LAG").await;
    // The writer's own heartbeat is as old, but lag never removes a writer.
    cluster
        .wait(&newest("repl_lag > 2", "replication_lag", writer.port), "1")
        .await;
    cluster.wait_online(10, &[writer.port]).await;
    beat(writer, -3600);
    wait_status(cluster, replica.port, "ONLINE").await;
}

async fn lag_that_flaps_makes_no_log_entry(cluster: &Cluster, writer: &MariaDb, replica: &MariaDb) {
    // The log's index moves without any change, too: the leader adds empty entries. Every entry of failover leaves a decision.
    let entries = "SELECT COUNT(*) FROM failover_decisions";
    let mut conn = admin(&cluster.demo.host(1)).await;
    let version = cluster.role_version().await;
    let before = text(&mut conn, entries).await;
    let goes_on = full_length(60);
    for _ in (0..).take_while(|round| *round < 10 || goes_on()) {
        for (seconds_ago, status) in [(3, "SHUNNED_REPLICATION_LAG"), (-3600, "ONLINE")] {
            beat(writer, seconds_ago);
            wait_status(cluster, replica.port, status).await;
        }
    }
    assert_eq!(text(&mut conn, entries).await, before);
    assert_eq!(cluster.role_version().await, version);
}

async fn all_rows_of_a_server_agree_on_its_lag(
    cluster: &Cluster,
    writer: &MariaDb,
    replica: &MariaDb,
) {
    let port = replica.port;
    let row = format!(
        "INSERT INTO mysql_servers (hostgroup_id, hostname, port, max_replication_lag) VALUES (77, '127.0.0.1', {port}, 2)"
    );
    cluster
        .execute(&[&row, "LOAD MYSQL SERVERS TO RUNTIME"])
        .await;
    for (seconds_ago, statuses) in [(3, "SHUNNED; SHUNNED"), (-3600, "ONLINE; ONLINE")] {
        beat(writer, seconds_ago);
        cluster
            .wait(
                &format!("SELECT status FROM runtime_mysql_servers WHERE port = {port}"),
                statuses,
            )
            .await;
    }
}

async fn lag_falls_back_to_the_chosen_channels(cluster: &Cluster, replica: &MariaDb) {
    let _idle =
        replica.root("CHANGE MASTER 'archive' TO MASTER_HOST = '127.0.0.1', MASTER_PORT = 1");
    cluster
        .set(&["monitor_replication_lag_use_percona_heartbeat = 'demo.missing'"])
        .await;
    wait_status(cluster, replica.port, "SHUNNED_REPLICATION_LAG").await;
    cluster.wait_alert("cannot read the heartbeat table").await;
    cluster
        .set(&["monitor_replication_channels = 'default'"])
        .await;
    wait_status(cluster, replica.port, "ONLINE").await;
}

async fn a_server_slower_than_the_timeout_is_down(cluster: &Cluster, writer: &MariaDb) {
    let proxy = Toxiproxy::start(&writer.address());
    cluster.remove_servers().await;
    cluster
        .set(&[
            "monitor_read_only_timeout = 800",
            "monitor_connect_timeout = 350",
            "monitor_connect_interval = 1000",
        ])
        .await;
    let server = format!(
        "INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES (10, '127.0.0.1', {})",
        proxy.port
    );
    let pair = "INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20)";
    cluster
        .execute(&[&server, pair, "LOAD MYSQL SERVERS TO RUNTIME"])
        .await;
    cluster.wait_writer(proxy.port).await;
    proxy.add_toxic("latency", "latency", 900);
    cluster
        .wait_node(1, "SHOW FAILOVER VERDICTS", "three votes", |answer| {
            answer.matches("down_silent").count() == 3
        })
        .await;
    cluster.wait_online(10, &[]).await;
    cluster
        .wait(
            &newest("error", "read_only", proxy.port),
            "timeout after 800 ms",
        )
        .await;
    cluster
        .wait(
            &newest("connect_error", "connect", proxy.port),
            "timeout after 350 ms",
        )
        .await;
    assert!(cluster.demo.logs(1).contains(&format!(
        "Server {} missed 3 read_only checks, shunning it",
        proxy.address()
    )));
    proxy.heal();
    cluster.wait_writer(proxy.port).await;
}

async fn an_idle_server_returns_without_traffic(cluster: &Cluster, server: &mut MariaDb) {
    cluster.remove_servers().await;
    cluster
        .set(&["monitor_ping_interval = 200", "shun_recovery_time_sec = 2"])
        .await;
    let row = format!(
        "INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES (20, 'localhost', {})",
        server.port
    );
    cluster
        .execute(&[&row, "LOAD MYSQL SERVERS TO RUNTIME"])
        .await;
    cluster
        .wait(&newest("ping_error IS NULL", "ping", server.port), "1")
        .await;
    server.process.kill();
    cluster.wait_online(20, &[]).await;
    server.restart();
    cluster.wait_online(20, &[server.port]).await;
}

async fn lag_is_read_with_show_replica_status(cluster: &Cluster, replica: &Mysql9) {
    cluster
        .wait(
            &newest("repl_lag, error IS NULL", "replication_lag", replica.port),
            "0 1",
        )
        .await;
    let has_all =
        |answer: &str| answer.contains("gtid_set") && answer.contains(r#""receiving":true"#);
    cluster
        .wait_node(
            1,
            "SHOW FAILOVER VERDICTS",
            "a position and a source",
            has_all,
        )
        .await;
    // With `log_raw` the log has statements with syntax errors, too.
    let shown = "SET GLOBAL general_log = 0; SELECT DISTINCT CONVERT(argument USING utf8mb4) FROM mysql.general_log WHERE argument LIKE 'SHOW%'";
    assert_eq!(replica.root(shown).trim(), "SHOW REPLICA STATUS");
}

/// For one minute; `QUORUMSQL_D11_MINUTES=10` is the whole statement.
async fn a_writer_whose_commits_hang_has_one_monitor_connection(
    cluster: &Cluster,
    writer: &Mysql9,
    replica: &Mysql9,
) {
    let _set = writer.root(
        "CREATE TABLE demo.beat (ts DATETIME(6)); GRANT SELECT ON demo.beat TO monitor; \
         SET GLOBAL rpl_semi_sync_source_timeout = 3600000, GLOBAL rpl_semi_sync_source_enabled = 1",
    );
    let _stopped = replica.root("STOP REPLICA");
    let connect = async || {
        try_mysql("127.0.0.1", writer.port, "demo", "demo", Some("demo"))
            .await
            .expect("the writer runs")
    };
    let mut client = connect().await;
    let mut observer = connect().await;
    // The commit that hangs holds the heartbeat table, so that every lag check hangs, too.
    execute(&mut client, &["LOCK TABLES beat WRITE"]).await;
    let write =
        tokio::spawn(async move { client.query_drop("INSERT INTO beat VALUES (NOW())").await });
    cluster
        .set(&[
            "monitor_replication_lag_use_percona_heartbeat = 'demo.beat'",
            "monitor_replication_lag_interval = 3000",
        ])
        .await;
    cluster
        .wait(
            &newest("error LIKE 'timeout%'", "replication_lag", writer.port),
            "1",
        )
        .await;

    let length = minutes("QUORUMSQL_HANG_MINUTES").unwrap_or(Duration::from_secs(depth(10, 60)));
    let end = Instant::now() + length;
    while Instant::now() < end {
        cluster.wait_rounds("read_only", writer.port, 4).await;
        // The server lists a closed connection until the server notices the close.
        let count = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'monitor'";
        shows(&mut observer, count, "1").await;
    }
    // Now the server does not end the wait by itself. The one statement that hangs is not joined by others.
    cluster
        .set(&[
            "monitor_replication_lag_timeout = 600000",
            "monitor_replication_lag_interval = 100",
        ])
        .await;
    cluster.wait_rounds("replication_lag", writer.port, 4).await;
    let hanging =
        "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'SELECT MAX%'";
    assert_eq!(one(&mut observer, hanging).await, "1");
    assert!(!write.is_finished(), "the commit hangs");
    cluster.wait_writer(writer.port).await;
    let _freed = writer.root("SET GLOBAL rpl_semi_sync_source_enabled = 0");
    write.await.expect("no panic").expect("the commit ends");
    cluster
        .wait(
            &newest("error IS NULL", "replication_lag", writer.port),
            "1",
        )
        .await;
}

/// The monitor is refused like any client, and never sees the old writer read-only.
async fn a_writer_in_offline_mode_is_replaced(cluster: &Cluster, old: &Mysql9, new: &Mysql9) {
    let _fenced = old.root("SET GLOBAL offline_mode = ON");
    let position = old.root("SELECT @@gtid_executed");
    let _promoted = new.root(&format!(
        "START REPLICA; DO WAIT_FOR_EXECUTED_GTID_SET('{}', 60); STOP REPLICA; RESET REPLICA ALL; \
         SET GLOBAL read_only = 0",
        position.trim()
    ));
    cluster.wait_writer(new.port).await;
    let budget = "SELECT openings_in_window FROM failover_state WHERE protocol = 'mysql'";
    assert_eq!(cluster.ask(budget).await, "0");
}
