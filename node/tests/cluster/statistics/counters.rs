//! Known traffic through node 2 gives exact counts there, and none elsewhere.

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_harness::client::Protocol;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::nodes::Nodes;

use super::{PATIENCE, configure, shows};
use crate::support::{
    ADMIN_MYSQL, MYSQL, PGSQL, admin, eventually, execute, mysql, one, pgsql, try_mysql, try_pgsql,
};

async fn globals(conn: &mut Conn, protocol: &str, expected: &[(&str, &str)]) {
    for (name, value) in expected {
        shows(
            conn,
            &format!(
                "SELECT Variable_Value FROM stats_{protocol}_global WHERE Variable_Name = '{name}'"
            ),
            value,
        )
        .await;
    }
}

pub(super) async fn of_mysql(demo: &Demo) {
    let limited =
        "INSERT INTO mysql_users (username, password, max_connections) VALUES ('none', 'none', 0)";
    configure(demo, &[limited, "LOAD MYSQL USERS TO RUNTIME"]).await;
    let mut client = mysql(&demo.host(2)).await;
    let stats = &mut admin(&demo.host(2)).await;
    for user in ["demo", "none"] {
        try_mysql(&demo.host(2), MYSQL, user, "none", None)
            .await
            .expect_err("a wrong password, and no place");
    }
    execute(
        &mut client,
        &[
            "CREATE TABLE counted (id INT PRIMARY KEY)",
            "SET time_zone = '+03:00'",
            "BEGIN",
        ],
    )
    .await;
    for (id, is_new) in [(1, true), (1, false), (1, false)] {
        assert_eq!(
            client
                .exec_drop("INSERT INTO counted VALUES (?)", (id,))
                .await
                .is_ok(),
            is_new
        );
    }
    let commands = "SELECT Command, Total_cnt FROM stats_mysql_commands_counters WHERE Total_cnt AND Command NOT IN ('SELECT', 'SET') ORDER BY 1";
    shows(stats, commands, "BEGIN 1; CREATE_TABLE 1; INSERT 3").await;
    shows(&mut admin(&demo.host(1)).await, commands, "").await;
    let errors = "SELECT hostgroup, username, schemaname, errno, count_star, last_error FROM stats_mysql_errors";
    shows(
        stats,
        errors,
        "10 demo demo 1062 2 Duplicate entry '1' for key 'PRIMARY'",
    )
    .await;
    let account = try_mysql(&demo.host(2), ADMIN_MYSQL, "stats", "stats", None).await;
    let account = &mut account.expect("the stats account");
    shows(account, errors, "10 demo demo 1062 2 ***").await;
    let prepared = "SELECT ref_count_client, ref_count_server, num_columns, num_params, query FROM stats_mysql_prepared_statements_info";
    shows(stats, prepared, "1 1 0 1 INSERT INTO counted VALUES (?)").await;
    shows(
        stats,
        "SELECT * FROM stats_mysql_users",
        "demo 1 10000; none 0 0",
    )
    .await;
    let once = [
        "Active_Transactions",
        "Access_Denied_Wrong_Password",
        "Access_Denied_Max_User_Connections",
        "Com_frontend_stmt_prepare",
        "Stmt_Client_Active_Total",
    ];
    globals(stats, "mysql", &once.map(|name| (name, "1"))).await;
    execute(&mut client, &["COMMIT", "DO SLEEP(1.01)"]).await;
    globals(
        stats,
        "mysql",
        &[
            ("Active_Transactions", "0"),
            ("Com_commit", "1"),
            ("Com_frontend_stmt_execute", "3"),
        ],
    )
    .await;
    let slow = "SELECT slow > 0, slow - Variable_Value FROM stats_mysql_global, \
        (SELECT sum(cnt_5s + cnt_10s + cnt_INFs) slow FROM stats_mysql_commands_counters) WHERE Variable_Name = 'Slow_queries'";
    shows(stats, slow, "1 0").await;
    execute(&mut client, &["SELECT id FROM counted"]).await;
    shows(stats, "SELECT DISTINCT user, schema, autocommit FROM stats_mysql_free_connections WHERE time_zone = '+03:00'", "demo demo 1")
        .await;
    let gtids = one(&mut client, "SELECT @@gtid_current_pos").await;
    shows(
        stats,
        "SELECT gtid_executed, events FROM stats_mysql_gtid_executed",
        &format!("{gtids} NULL"),
    )
    .await;
}

/// Through node 3, which has had no clients.
pub(super) async fn of_mysql_by_kind(demo: &Demo) {
    Nodes::of(demo, Protocol::Mysql).await_verdict(3, 10).await;
    let mut client = mysql(&demo.host(3)).await;
    let stats = &mut admin(&demo.host(3)).await;
    execute(
        &mut client,
        &[
            "COMMIT",
            "ROLLBACK",
            "ROLLBACK",
            "SET NAMES latin1",
            "SET autocommit = 0",
        ],
    )
    .await;
    execute(
        &mut client,
        &[
            "SELECT id FROM counted FOR UPDATE",
            "COMMIT",
            "SET autocommit = 1",
            "SELECT id FROM counted FOR UPDATE",
        ],
    )
    .await;
    // The pooled connection still speaks latin1, and the session no longer.
    client.reset().await.expect("a reset");
    execute(&mut client, &["SET rand_seed1 = 1"]).await;
    let statement = client.prep("SELECT ?").await.expect("it is prepared");
    for value in 0..3 {
        client
            .exec_drop(&statement, (value,))
            .await
            .expect("it runs");
    }
    let expected = [
        ("Com_autocommit", "2"),
        ("Com_autocommit_filtered", "2"),
        ("Com_commit_filtered", "1"),
        ("Com_rollback_filtered", "2"),
        ("Com_frontend_set_names", "1"),
        ("Selects_for_update__autocommit0", "1"),
        ("hostgroup_locked_set_cmds", "1"),
        ("Com_backend_stmt_prepare", "1"),
        ("Com_backend_stmt_execute", "3"),
    ];
    globals(stats, "mysql", &expected).await;
    let sent = "SELECT Variable_Name FROM stats_mysql_global WHERE Variable_Name IN ('Com_backend_init_db', 'Com_backend_set_names') \
        AND Variable_Value <> '0'";
    shows(stats, sent, "Com_backend_init_db; Com_backend_set_names").await;
}

pub(super) async fn of_pgsql(demo: &Demo) {
    let client = pgsql(&demo.host(2)).await;
    let stats = &mut admin(&demo.host(2)).await;
    try_pgsql(&demo.host(2), PGSQL, "nobody", "demo")
        .await
        .expect_err("no such user");
    try_pgsql(&demo.host(2), PGSQL, "demo", "nowhere")
        .await
        .expect_err("no such database");
    for sql in ["CREATE TABLE counted (id INT PRIMARY KEY)", "BEGIN"] {
        client.batch_execute(sql).await.expect(sql);
    }
    let insert = client
        .prepare("INSERT INTO counted VALUES ($1)")
        .await
        .expect("it is prepared");
    for is_new in [true, false] {
        assert_eq!(client.execute(&insert, &[&1]).await.is_ok(), is_new);
    }
    let commands = "SELECT Command, Total_cnt FROM stats_pgsql_commands_counters WHERE Total_cnt AND Command <> 'SELECT' ORDER BY 1";
    shows(stats, commands, "BEGIN 1; CREATE_TABLE 1; INSERT 2").await;
    shows(
        stats,
        "SELECT DISTINCT username, database, sqlstate FROM stats_pgsql_errors ORDER BY 3",
        "demo demo 23505; demo nowhere 3D000",
    )
    .await;
    shows(stats, "SELECT database, ref_count_client, ref_count_server FROM stats_pgsql_prepared_statements_info", "demo 1 1").await;
    shows(stats, "SELECT * FROM stats_pgsql_users", "demo 1 10000").await;
    globals(
        stats,
        "pgsql",
        &[
            ("Active_Transactions", "1"),
            ("Access_Denied_Wrong_Password", "1"),
        ],
    )
    .await;
    client.batch_execute("ROLLBACK").await.expect("it ends");
    globals(
        stats,
        "pgsql",
        &[("Active_Transactions", "0"), ("Rollback", "1")],
    )
    .await;
    shows(stats, "SELECT DISTINCT user, database, pgsql_info ->> 'backend_pid' > 0 FROM stats_pgsql_free_connections", "demo demo 1").await;

    let _refused = client
        .batch_execute(r#"ALTER ROLE demo PASSWORD "hush""#)
        .await;
    let account = try_mysql(&demo.host(2), ADMIN_MYSQL, "stats", "stats", None).await;
    let account = &mut account.expect("the stats account");
    let texts = "SELECT DISTINCT digest_text FROM stats_pgsql_query_digest WHERE digest_text LIKE 'ALTER ROLE%'";
    shows(account, texts, "ALTER ROLE demo PASSWORD ...").await;
    shows(
        account,
        "SELECT DISTINCT last_error FROM stats_pgsql_errors",
        "***",
    )
    .await;
}

/// Through node 2, in both protocols: a server is taken out under a statement.
pub(super) async fn of_lost_servers(demo: &Demo) {
    let mut my = mysql(&demo.host(2)).await;
    let pg = pgsql(&demo.host(2)).await;
    let stats = &mut admin(&demo.host(2)).await;
    let take_out = async {
        for protocol in ["mysql", "pgsql"] {
            shows(
                stats,
                &format!("SELECT count(*) FROM stats_{protocol}_processlist WHERE command <> 'Connect' AND info LIKE '%sleep%'"),
                "1",
            )
            .await;
            let out = format!("UPDATE {protocol}_servers SET status = 'OFFLINE_HARD'");
            let load = format!("LOAD {protocol} SERVERS TO RUNTIME FORCE");
            configure(
                demo,
                &[
                    &out,
                    &load,
                    &format!("UPDATE {protocol}_servers SET status = 'ONLINE'"),
                    &load,
                ],
            )
            .await;
        }
    };
    let (of_mysql, of_pgsql, ()) = tokio::join!(
        my.query_drop("SELECT SLEEP(300) FOR UPDATE"),
        pg.batch_execute("BEGIN; SELECT pg_sleep(300)"),
        take_out
    );
    assert!(of_mysql.is_err() && of_pgsql.is_err());
    for protocol in ["mysql", "pgsql"] {
        globals(stats, protocol, &[("backend_offline_during_query", "1")]).await;
        let returned =
            "Variable_Name GLOB '*connpoll_push' OR Variable_Name GLOB '*connpoll_destroy'";
        shows(
            stats,
            &format!("SELECT count(*) FROM stats_{protocol}_global WHERE Variable_Name GLOB 'Queries_*_bytes_*' AND Variable_Value <> '0'"),
            "4",
        )
        .await;
        shows(stats, &format!("SELECT count(*) FROM stats_{protocol}_global WHERE ({returned}) AND Variable_Value <> '0'"), "2").await;
    }
    for protocol in ["mysql", "pgsql"] {
        let sources = format!(
            "SELECT DISTINCT hostgroup = -1, hostname = '' FROM stats_{protocol}_errors WHERE username = 'demo' \
             AND (hostgroup = -1 OR last_error = 'the connection to the server was lost') ORDER BY 1"
        );
        shows(stats, &sources, "0 0; 1 1").await;
    }
    let page = one(stats, "SHOW PROMETHEUS METRICS").await;
    for (protocol, code) in [("mysql", "2013"), ("pgsql", "08006")] {
        let is_meant = |line: &str| {
            line.starts_with(&format!("proxysql_{protocol}_error_total{{"))
                && line.contains(&format!("code=\"{code}\"}} "))
        };
        assert!(page.lines().any(is_meant), "{protocol} in\n{page}");
    }
}

pub(super) async fn resets_leave_metrics_alone(demo: &Demo) {
    let stats = &mut admin(&demo.host(2)).await;
    let counters = async |stats: &mut Conn| {
        let is_meant = |line: &&str| {
            ["_error_total{", "_queries_total{", "_commit_cnt_total{"]
                .iter()
                .any(|name| line.contains(name))
        };
        one(stats, "SHOW PROMETHEUS METRICS")
            .await
            .lines()
            .filter(is_meant)
            .collect::<Vec<_>>()
            .join("\n")
    };
    let before = counters(stats).await;
    assert!(before.contains("code=\"1062\"} 2"), "{before}");
    for (table, count) in [
        ("mysql_errors", "count_star"),
        ("pgsql_errors", "count_star"),
        ("mysql_connection_pool", "Queries"),
        ("pgsql_connection_pool", "Queries + MaxConnUsed"),
    ] {
        let both = format!(
            "SELECT total({count}) > 0 AND total({count}) = (SELECT total({count}) FROM stats_{table}_reset) FROM stats_{table}"
        );
        assert_eq!(one(stats, &both).await, "1", "{table}");
        shows(
            stats,
            &format!("SELECT count(*) FROM stats_{table} WHERE {count}"),
            "0",
        )
        .await;
    }
    // The node has warned of the demo's password at its start, more than a second ago.
    let first: u64 = one(
        stats,
        "SELECT min(first_seen) FROM stats_proxysql_message_metrics_reset",
    )
    .await
    .parse()
    .expect("a time");
    shows(
        stats,
        &format!("SELECT count(*) FROM stats_proxysql_message_metrics WHERE first_seen <= {first}"),
        "0",
    )
    .await;
    let digests = one(stats, "SELECT count(*) FROM stats_pgsql_query_digest").await;
    assert_ne!(digests, "0");
    for (until, purged) in [
        (1_u64, "0"),
        (9_000_000_000, &digests),
        (9_000_000_000, "0"),
    ] {
        execute(
            stats,
            &[&format!("PURGE stats_pgsql_query_digest TO {until}")],
        )
        .await;
        assert_eq!(stats.affected_rows().to_string(), purged);
    }
    execute(stats, &["SAVE MYSQL DIGEST TO DISK"]).await;
    shows(stats, "SELECT count(*) FROM stats_mysql_query_digest", "0").await;
    assert_eq!(counters(stats).await, before);
}

pub(super) async fn history(demo: &Demo) {
    let other = &mut admin(&demo.host(1)).await;
    let stats = &mut admin(&demo.host(2)).await;
    let every_second = "UPDATE global_variables SET variable_value = 1 WHERE variable_name GLOB 'admin-stats_[mps]*'";
    execute(other, &[every_second, "LOAD ADMIN VARIABLES TO RUNTIME"]).await;
    let client = pgsql(&demo.host(2)).await;
    let kept = client.simple_query("SELECT 1 AS last_night").await;
    kept.expect("an answer");
    for samples in [
        "mysql_connections WHERE Questions > 5 AND GTID_consistent_queries IS NULL",
        "myhgm_connections_hour WHERE MyHGM_myconnpoll_get_ok > 0",
        "system_cpu_day WHERE tms_utime > 0",
        "system_memory WHERE allocated > 1000000 AND resident > allocated",
        "history_stats_mysql_connection_pool WHERE hostgroup = 10 AND Queries > 5",
        "history_stats_pgsql_connection_pool WHERE hostgroup = 10 AND Queries > 0",
        "history_pgsql_query_digest WHERE digest_text LIKE '%last_night'",
        "history_mysql_query_digest WHERE digest_text = 'SELECT SLEEP(?)'",
        "history_pgsql_status_variables NATURAL JOIN history_pgsql_status_variables_lookup WHERE variable_name = 'Rollback' AND variable_value",
    ] {
        shows(
            stats,
            &format!("SELECT count(*) > 0 FROM stats_history.{samples}"),
            "1",
        )
        .await;
    }
}

pub(super) async fn history_outlives_the_process(demo: &mut Demo) {
    demo.restart(2);
    let host = demo.host(2);
    eventually("node 2 to be back", PATIENCE, async || {
        try_mysql(&host, ADMIN_MYSQL, "admin", "admin", None)
            .await
            .is_ok()
    })
    .await;
    shows(
        &mut admin(&host).await,
        "SELECT count_star FROM history_mysql_query_digest WHERE digest_text LIKE 'INSERT%'",
        "3",
    )
    .await;
}
