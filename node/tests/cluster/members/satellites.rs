//! Satellites follow, refuse changes on every port, and come and go.

use std::fs;
use std::process::Command;

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;
use rustix::process::Signal;
use serde_json::json;

use super::{
    LIMIT, SLOW_TIMINGS, allow_for_a_busy_machine, config, ctl, grpc, printed, ready, refused,
};
use crate::support::{
    ADMIN_PGSQL, admin, eventually, execute, joined, one, pg_one, pgsql, refusal_of, shows, text,
    try_pgsql,
};

const REFUSAL: &str = "node2 is a satellite";
const ROLES: &str = "SELECT group_concat(role) FROM stats_cluster_nodes";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_satellite_only_follows_and_may_come_and_go() {
    let environment = [SLOW_TIMINGS, &[("QUORUMSQL_DEMO_NO_MCP", "false")]].concat();
    let mut demo = Demo::start_with(1, &[], &environment);
    allow_for_a_busy_machine(&demo).await;
    let voter = grpc(&demo, 1);
    let peer = demo.host(1);
    let token = printed(&[
        "token",
        "create",
        "--endpoint",
        &voter,
        "--role",
        "satellite",
    ]);
    demo.configure(2).expect("a bootstrap file");
    let file = config(&demo, 2);
    let join = [
        "join", "--config", &file, "--peer", &peer, "--token", &token,
    ];
    enter(&mut demo, &join).await;
    step!(follows(&demo).await);
    step!(sql_ports_refuse(&demo).await);
    step!(grpc_refuses(&demo));
    step!(http_ports_refuse(&demo).await);

    demo.kill(2);
    stage!(absence_holds_up_nothing(&demo).await);
    stage!(a_new_sidecar_inherits_name_and_address(&mut demo, &join).await);

    step!(is_removed_comes_back_and_leaves(&mut demo, &join).await);
}

async fn a_new_sidecar_inherits_name_and_address(demo: &mut Demo, join: &[&str]) {
    assert!(refused(join).contains("already belongs"));
    fs::remove_dir_all(demo.node_dir(2).join("data")).expect("a data directory");
    enter(demo, join).await;
}

/// The satellite stays away, learns of its removal, and comes back with its data directory.
async fn is_removed_comes_back_and_leaves(demo: &mut Demo, join: &[&str]) {
    let mut conn = admin(&demo.host(1)).await;
    let load = "LOAD ADMIN VARIABLES TO RUNTIME";
    demo.signal(2, Signal::STOP);
    execute(&mut conn, &["SET admin-satellite_timeout_sec = 5", load]).await;
    shows(&mut conn, ROLES, "leader").await;
    execute(&mut conn, &["SET admin-satellite_timeout_sec = 600", load]).await;
    demo.signal(2, Signal::CONT);
    assert_eq!(demo.exit_code(2, LIMIT), Some(78));
    enter(demo, join).await;

    printed(&ctl(&grpc(demo, 2), &["leave"]));
    assert_eq!(demo.exit_code(2, LIMIT), Some(78));
    shows(&mut conn, ROLES, "leader").await;
}

async fn enter(demo: &mut Demo, join: &[&str]) {
    printed(join);
    demo.restart_with(2, SLOW_TIMINGS);
    ready(demo, 2).await;
    assert_eq!(pg_one(&pgsql(&demo.host(2)).await, "SELECT 42").await, "42");
    shows(&mut admin(&demo.host(1)).await, ROLES, "leader,satellite").await;
}

async fn follows(demo: &Demo) {
    let script = [
        "UPDATE mysql_servers SET comment = 'a'",
        "UPDATE pgsql_users SET comment = 'b'",
        "SAVE CONFIG TO DISK",
        "UPDATE mysql_servers SET comment = ''",
        "UPDATE pgsql_users SET comment = ''",
        "LOAD CONFIG FROM DISK",
    ];
    execute(&mut admin(&demo.host(1)).await, &script).await;
    let both = "SELECT s.comment || u.comment FROM mysql_servers s, pgsql_users u";
    shows(&mut admin(&demo.host(2)).await, both, "ab").await;
}

async fn console(demo: &Demo, node: usize) -> tokio_postgres::Client {
    let login = try_pgsql(&demo.host(node), ADMIN_PGSQL, "admin", "pgbouncer").await;
    login.expect("a login to the console")
}

async fn sql_ports_refuse(demo: &Demo) {
    let mut conn = admin(&demo.host(2)).await;
    let console = console(demo, 2).await;
    for sql in [
        "DELETE FROM mysql_servers",
        "SET mysql-max_connections = 7",
        "LOAD ALL TO RUNTIME",
        "SAVE CONFIG TO DISK",
        "PROXYSQL READONLY",
        "PROXYSQL FLUSH QUERY CACHE",
        "KILL CONNECTION 16777217",
        "FAILOVER FREEZE",
        "FAILOVER PREPARE HOSTGROUP 10 TO 'a:1' COMPARE",
    ] {
        let error = refusal_of(&mut conn, sql).await;
        assert!(
            error.contains("1290") && error.contains(REFUSAL),
            "{sql}: {error}"
        );
    }
    execute(
        &mut conn,
        &["LOAD ALL TO RUNTIME DRY RUN", "PROXYSQL FLUSH LOGS"],
    )
    .await;
    for sql in [
        "PAUSE",
        "RESUME",
        "RECONNECT",
        "RELOAD",
        "BEGIN; DELETE FROM pgsql_users",
    ] {
        let error = format!("{:?}", console.simple_query(sql).await.expect_err(sql));
        assert!(
            error.contains("25006") && error.contains(REFUSAL),
            "{sql}: {error}"
        );
    }
}

fn grpc_refuses(demo: &Demo) {
    let voter = grpc(demo, 1);
    let satellite = grpc(demo, 2);
    for command in [
        ctl(&voter, &["promote", "node2"]),
        ctl(&voter, &["demote", "node2"]),
        ctl(&voter, &["replace", "node1", "--with", "node2"]),
        ctl(&satellite, &["remove", "node1"]),
        ctl(&satellite, &["transfer-leadership"]),
        ctl(&satellite, &["upgrade", "finalize"]),
        ctl(
            &satellite,
            &["sql", "-e", "BEGIN; DELETE FROM mysql_users; COMMIT"],
        ),
        vec!["token", "create", "--endpoint", &satellite],
    ] {
        let error = refused(&command);
        assert!(error.contains("is a satellite"), "{command:?}: {error}");
    }
    printed(&ctl(&satellite, &["rotate-peer-key"]));
}

async fn http_ports_refuse(demo: &Demo) {
    let token = own_file::read_to_string(demo.node_dir(1).with_file_name("mcp-token"));
    let bearer = format!(
        "Authorization: Bearer {}",
        token.expect("the demo's token").trim()
    );
    let harvest = json!({"name": "discovery.run_static", "arguments": {"target_id": "shop"}});
    let host = demo.host(2);
    for (url, [option, login], body) in [
        (
            format!("http://{host}:6080/api/v1/sql"),
            ["-u", "admin:admin"],
            json!({"sql": "DELETE FROM mysql_users"}),
        ),
        (
            format!("https://{host}:6071/mcp"),
            ["-H", &bearer],
            json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": harvest}),
        ),
    ] {
        // These ports open after the node is ready.
        eventually(&url, LIMIT, async || {
            let mut curl = Command::new("curl");
            curl.args(["-sk", "--noproxy", "*", "-m", "60", option, login, &url]);
            let output = curl.args(["--json", &body.to_string()]).output();
            let answer =
                String::from_utf8(output.expect("curl is installed").stdout).expect("text");
            println!("{answer}");
            answer.contains(REFUSAL)
        })
        .await;
    }
}

async fn absence_holds_up_nothing(demo: &Demo) {
    let mut conn = admin(&demo.host(1)).await;
    let voter = grpc(demo, 1);
    shows(&mut conn, ROLES, "leader,absent").await;
    execute(&mut conn, &["LOAD ALL TO RUNTIME WAIT ALL 3600000"]).await;
    let warnings = joined(&text(&mut conn, "SHOW WARNINGS").await);
    assert!(warnings.contains("absent satellites"), "{warnings}");
    let console = console(demo, 1).await;
    for sql in ["PAUSE", "RESUME", "RECONNECT", "WAIT_CLOSE"] {
        console.simple_query(sql).await.expect(sql);
    }
    printed(&ctl(&voter, &["upgrade", "finalize"]));
    eventually(
        "a status that only lists the satellite",
        LIMIT,
        async || printed(&ctl(&voter, &["status"])).matches("node2").count() == 1,
    )
    .await;
    assert_eq!(one(&mut conn, ROLES).await, "leader,absent");
}
