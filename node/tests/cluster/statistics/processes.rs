//! Sessions of node 2, listed and ended on the admin ports of the others.

use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::Demo;
use rustix::process::Signal;
use tokio_postgres::error::SqlState;

use super::{PATIENCE, configure, shows};
use crate::support::{ADMIN_PGSQL, admin, eventually, execute, mysql, one, pgsql, text, try_pgsql};

pub(super) async fn of_mysql(demo: &Demo) {
    let nowhere = "INSERT INTO mysql_query_rules (rule_id, active, match_digest, destination_hostgroup, apply) VALUES (90, 1, '^DO', 77, 1)";
    let patient = "SET mysql-connect_timeout_server_max = 300000";
    configure(
        demo,
        &[
            nowhere,
            "LOAD MYSQL QUERY RULES TO RUNTIME",
            patient,
            "LOAD MYSQL VARIABLES TO RUNTIME",
        ],
    )
    .await;
    let mut client = mysql(&demo.host(2)).await;
    let operator = &mut admin(&demo.host(1)).await;
    let id = client.id();
    let row =
        |columns| format!("SELECT {columns} FROM stats_mysql_processlist WHERE SessionID = {id}");
    shows(
        operator,
        &row("node, user, db, cli_port > 0, hostgroup, command, info"),
        "node2 demo demo 1 -1 Sleep NULL",
    )
    .await;
    for (sql, expected) in [
        ("DO 'secret'", "Connect 1 NULL DO ?"),
        ("SELECT SLEEP(300)", "Query 0 1 SELECT SLEEP(?)"),
    ] {
        let kill = async {
            shows(
                operator,
                &(row("command, hostgroup = 77, l_srv_port > 0, info") + " AND time_ms >= 500"),
                expected,
            )
            .await;
            execute(operator, &[&format!("KILL QUERY {id}")]).await;
        };
        let (ended, ()) = tokio::join!(client.query_drop(sql), kill);
        assert!(
            ended.is_err_and(|error| error.to_string().contains("1317")),
            "{sql}"
        );
    }
    execute(&mut client, &["LOCK TABLES counted READ"]).await;
    shows(
        operator,
        &row("hostgroup, command, status_flags & 16"),
        "10 Sleep 16",
    )
    .await;
    eventually("SHOW to list it", PATIENCE, async || {
        text(operator, "SHOW PROCESSLIST")
            .await
            .iter()
            .any(|row| row[0] == id.to_string())
    })
    .await;
    execute(operator, &[&format!("KILL CONNECTION {id}")]).await;
    shows(operator, &row("user"), "").await;
    client.ping().await.expect_err("it was ended");
    let again = operator
        .query_drop(format!("KILL {id}"))
        .await
        .expect_err("it is gone");
    assert!(again.to_string().contains("Unknown thread id"), "{again}");
}

pub(super) async fn of_pgsql(demo: &Demo) {
    let client = pgsql(&demo.host(2)).await;
    let watcher = &mut admin(&demo.host(1)).await;
    let operator = try_pgsql(&demo.host(3), ADMIN_PGSQL, "admin", "admin")
        .await
        .expect("a login");
    client.batch_execute("BEGIN").await.expect("it begins");
    let activity = "SELECT node, usename, hostgroup, backend_pid > 0, state, query FROM stats_pgsql_stat_activity";
    shows(
        watcher,
        activity,
        "node2 demo 10 1 idle in transaction NULL",
    )
    .await;
    let id = one(
        &mut admin(&demo.host(2)).await,
        "SELECT pid FROM stats_pgsql_stat_activity",
    )
    .await;
    let kill = async {
        shows(
            watcher,
            &format!("{activity} WHERE duration_ms >= 500"),
            "node2 demo 10 1 active SELECT pg_sleep(?)",
        )
        .await;
        operator
            .batch_execute(&format!("KILL QUERY {id}"))
            .await
            .expect("the session is there");
    };
    let (ended, ()) = tokio::join!(client.execute("SELECT pg_sleep(300)", &[]), kill);
    assert_eq!(
        ended.expect_err("it was cancelled").code(),
        Some(&SqlState::QUERY_CANCELED)
    );
    operator
        .batch_execute(&format!("KILL {id}"))
        .await
        .expect("the session is there");
    eventually("the session to end", PATIENCE, async || client.is_closed()).await;
    shows(watcher, "SHOW FULL PGSQL PROCESSLIST", "").await;
}

/// Leaves node 2 killed.
pub(super) async fn a_silent_member_is_named(demo: &mut Demo) {
    let clients = [
        mysql(&demo.host(1)).await,
        mysql(&demo.host(2)).await,
        mysql(&demo.host(3)).await,
    ];
    let operator = &mut admin(&demo.host(1)).await;
    let nodes = "SELECT node FROM stats_mysql_processlist ORDER BY 1";
    shows(operator, nodes, "node1; node2; node3").await;
    let totals = "SELECT count(DISTINCT hostname), min(port), sum(Client_Connections_connected) FROM stats_proxysql_servers_metrics";
    shows(operator, totals, "3 6032 3").await;
    let checksums = "SELECT count(*), count(DISTINCT checksum), sum(diff_check) FROM stats_proxysql_servers_checksums \
        JOIN runtime_checksums_values USING (name, checksum) WHERE name = 'mysql_users'";
    shows(operator, checksums, "3 1 0").await;
    demo.signal(2, Signal::STOP);
    shows(operator, nodes, "node1; node3").await;
    let warnings = text(operator, "SHOW WARNINGS").await.concat().join(" ");
    assert!(
        warnings.contains("member node2 does not answer"),
        "{warnings}"
    );
    demo.kill(2);
    let error = operator
        .query_drop(format!("KILL {}", clients[1].id()))
        .await
        .expect_err("its node is gone");
    assert!(
        error.to_string().contains("member node2 does not answer"),
        "{error}"
    );
}
