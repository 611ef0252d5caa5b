//! The queries of monitoring tools, and the parts of the answers that the tools need.

use std::collections::BTreeSet;
use std::path::Path;

use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::process::{python_program, run};

use super::shows;
use crate::support::{ADMIN_MYSQL, MYSQL, admin, mysql, one, text, try_mysql};

pub(super) async fn dolphie(demo: &Demo) {
    let mut near = mysql(&demo.host(1)).await;
    let mut far = mysql(&demo.host(3)).await;
    near.query_drop("SELECT * FROM missing")
        .await
        .expect_err("an error for its panel");
    // deploy/testing/install.sh puts dolphie's environment beside the environment of the client libraries.
    let clients = python_program();
    let python = Path::new(&clients).with_file_name("../../dolphie/bin/python");
    let _printed = run(&[
        &python.to_string_lossy(),
        "-c",
        include_str!("dolphie_queries.py"),
        &demo.host(1),
        &far.id().to_string(),
    ]);
    shows(
        &mut admin(&demo.host(3)).await,
        "SELECT sum(frontend_connections) FROM stats_mysql_users",
        "0",
    )
    .await;
    far.ping().await.expect_err("dolphie has killed it");
}

/// Datadog's check and the Prometheus exporters log in with a stats account, and fail on NULL.
pub(super) async fn collectors(demo: &Demo) {
    let _without_schema = try_mysql(&demo.host(2), MYSQL, "demo", "demo", None)
        .await
        .expect("a login");
    let _before_login = std::net::TcpStream::connect((demo.host(3), MYSQL)).expect("it listens");
    let mut stats = try_mysql(&demo.host(2), ADMIN_MYSQL, "stats", "stats", None)
        .await
        .expect("a login");
    for sql in [
        "SELECT * FROM stats.stats_mysql_global",
        "SELECT * FROM main.stats_mysql_global",
        "SELECT Command, Total_time_us, Total_cnt, cnt_100us, cnt_500us, cnt_1ms, cnt_5ms, cnt_10ms, cnt_50ms, cnt_100ms, cnt_500ms, \
         cnt_1s, cnt_5s, cnt_10s, cnt_INFs FROM stats.stats_mysql_commands_counters",
        "SELECT hostgroup, srv_host, srv_port, status, ConnUsed, ConnFree, ConnOK, ConnERR, Queries, Bytes_data_sent, Bytes_data_recv, \
         Latency_us FROM stats.stats_mysql_connection_pool",
        "SELECT username, frontend_connections, frontend_max_connections FROM stats.stats_mysql_users",
        "SELECT * FROM stats.stats_memory_metrics",
        "SELECT rule_id, hits FROM stats.stats_mysql_query_rules",
        "SELECT Variable_Name, Variable_Value FROM stats_mysql_global",
        "SELECT hostgroup, srv_host, srv_port, * FROM stats_mysql_connection_pool",
        "SELECT COUNT(cli_host) as connection_count, cli_host FROM stats_mysql_processlist GROUP BY cli_host",
        "SELECT user, db, cli_host, hostgroup, COUNT(*) as count from stats_mysql_processlist group by user, db, cli_host, hostgroup",
        "select Variable_Name, Variable_Value  from stats_memory_metrics",
        "select variable_value from global_variables where variable_name = 'admin-version'",
    ] {
        let values = text(&mut stats, sql).await.concat();
        assert!(
            !values.is_empty() && !values.contains(&"NULL".to_owned()),
            "{sql}: {values:?}"
        );
    }
}

/// `proxysql-status` prints every table through the command-line client, by the table's bare name.
pub(super) fn proxysql_status(demo: &Demo) {
    let host = demo.host(3);
    let client = |schema, sql: &str| {
        run(&[
            "mariadb",
            "--no-defaults",
            "-BN",
            "-uadmin",
            "-padmin",
            "-P6032",
            "-h",
            &host,
            "-D",
            schema,
            "-e",
            sql,
        ])
    };
    for (schema, list, expected) in [
        ("main", "SHOW TABLES ", "admin-version"),
        ("main", "SHOW TABLES  LIKE 'runtime_%'", "ONLINE"),
        ("stats", "SHOW TABLES FROM stats", "ProxySQL_Uptime"),
        ("monitor", "SHOW TABLES FROM monitor", "127."),
    ] {
        let selects: Vec<_> = client(schema, list)
            .lines()
            .map(|table| format!("SELECT * FROM {table};"))
            .collect();
        assert!(
            client(schema, &selects.concat()).contains(expected),
            "{list}"
        );
    }
}

/// Dashboards made for ProxySQL find the expected metrics.
pub(super) async fn dashboards(demo: &Demo) {
    let stats = &mut admin(&demo.host(2)).await;
    let questions = one(
        stats,
        "SELECT Variable_Value FROM stats_mysql_global WHERE Variable_Name = 'Questions'",
    )
    .await;
    let version = one(
        stats,
        "SELECT version FROM runtime_checksums_values WHERE name = 'mysql_servers'",
    )
    .await;
    for page in [
        demo.http(2, "/metrics").expect("an answer").1,
        one(stats, "SHOW PROMETHEUS METRICS").await,
    ] {
        let mut seen = BTreeSet::new();
        for (series, _) in page.lines().filter_map(|line| line.rsplit_once(' ')) {
            assert!(seen.insert(series), "Prometheus refuses {series} twice");
        }
        for series in [
            "uptime_seconds_total ",
            &format!("questions_total{{protocol='mysql'}} {questions}\n"),
            "client_connections_connected{protocol='pgsql'} ",
            "mysql_max_connections{protocol='pgsql'} ",
            "client_connections_total{protocol='mysql',status='aborted'} ",
            "server_connections_total{protocol='mysql',status='delayed'} 0",
            "connpool_conns{protocol='mysql',endpoint='127.",
            "connpool_conns_status{protocol='pgsql',endpoint='127.",
            "queries_backends_bytes_total{protocol='mysql',traffic_flow='received'} ",
            "active_transactions{protocol='mysql'} 0",
            "com_frontend_stmt_total{protocol='mysql',op='execute'} 3",
            "com_backend_stmt_total{protocol='mysql',op='execute'} 3",
            "selects_for_update__autocommit0_total{protocol='mysql'} 0",
            "access_denied_wrong_password_total{protocol='pgsql'} 1",
            "jemalloc_allocated_bytes_total ",
            "jemalloc_bytes{type='resident'} ",
            "mysql_killed_backend_queries_total{protocol='mysql'} 1",
            "mysql_monitor_read_only_check_total{protocol='mysql',status='ok'} ",
            "mysql_monitor_history_timeout_seconds{protocol='mysql'} 7200\n",
            &format!(
                "servers_metrics_queries_total{{hostname='{}',port='6032'}} ",
                demo.host(2)
            ),
            &format!(
                "servers_checksums_version_total{{hostname='{}',port='6032',name='mysql_servers'}} {version}\n",
                demo.host(2)
            ),
            &format!("servers_table_version_total {version}\n"),
        ] {
            assert!(
                page.contains(&format!("\nproxysql_{}", series.replace('\'', "\""))),
                "{series} in\n{page}"
            );
        }
    }
}
