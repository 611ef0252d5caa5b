//! The demo as a script sees it: ready, queries on every node, a rule replicated, the writer moved, a clean stop.

use std::process::Command;
use std::time::Duration;

use mysql_async::prelude::Queryable;
use quorumsql_harness::admin::run_blocking;
use quorumsql_harness::cluster::{Demo, PATIENT, binary};
use quorumsql_harness::own_file;
use quorumsql_harness::process::Signal;
use quorumsql_harness::wait::{PATIENCE, Polling, wait_for};

use super::support::{
    ADMIN_PGSQL, admin, eventually, execute, mysql, one, pg_one, pgsql, run, text, try_mysql,
    try_pgsql,
};

#[test]
fn the_demo_starts_although_a_change_gets_no_answer() {
    let mut environment = PATIENT.to_vec();
    environment.push(("QUORUMSQL_DEMO_NO_MCP", "false"));
    let mut demo = Demo::spawn(&binary(), 3, &[], &environment);
    let host = demo.host(1);
    let first = |sql| run_blocking(&host, sql);
    let signal_others = |signal| {
        for node in [2, 3] {
            demo.signal(node, signal);
        }
    };

    wait_for("the first change", Polling::every_ms(5, PATIENCE), || {
        first("SELECT 1 FROM mysql_servers").is_ok_and(|rows| !rows.is_empty())
    });
    signal_others(Signal::STOP);
    // The demo's change began before these, so its time runs out first.
    for _ in 0..2 {
        first("SET mysql-long_query_time = 7").expect_err("there is no quorum");
    }
    signal_others(Signal::CONT);

    demo.wait_ready();
    let servers = first("SELECT count(*) FROM mysql_servers").unwrap();
    assert_eq!(servers, [["3"]]);
    demo.process.signal(Signal::TERM);
    assert_eq!(demo.process.wait_exit(PATIENCE), Some(0));
}

#[test]
fn the_demo_serves_replicates_follows_its_writer_and_stops() {
    let environment = [
        ("QUORUMSQL_DEMO_NO_MCP", "false"),
        ("QUORUMSQL_ENDPOINT", "127.0.0.1:1"),
        ("QUORUMSQL_ADMIN_USER", "other"),
        ("QUORUMSQL_ADMIN_PASSWORD", "other"),
    ];
    let mut demo = Demo::start_with(3, &[], &environment);
    step!(the_first_steps_move_a_query_to_the_writer(&demo));
    step!(the_printed_mcp_settings_work(&demo));
    run(async {
        stage!(every_node_serves_both_protocols(&demo).await);
        step!(a_rule_is_replicated(&demo).await);
        step!(the_advice_shows_a_rewritten_and_a_cached_statement(&demo));
        step!(sessions_return_to_the_replicas(&demo).await);
        step!(the_writer_is_followed(&demo).await);
        step!(grpc_answers(&demo));
    });
    assert_eq!(
        demo.interrupt(),
        Some(0),
        "Ctrl-C stops the demo with exit code 0"
    );
}

/// Leaves the table `visits`.
async fn every_node_serves_both_protocols(demo: &Demo) {
    for node in 1..=3 {
        let mut client = mysql(&demo.host(node)).await;
        execute(
            &mut client,
            &["CREATE TABLE IF NOT EXISTS visits (id INT PRIMARY KEY, who TEXT)"],
        )
        .await;
        execute(
            &mut client,
            &[&format!(
                "REPLACE INTO visits VALUES ({node}, 'node {node}')"
            )],
        )
        .await;
        let row = pgsql(&demo.host(node))
            .await
            .query_one("SELECT 40 + $1::int4", &[&2_i32])
            .await
            .expect("a prepared query");
        assert_eq!(row.get::<_, i32>(0), 42);
    }
    assert_eq!(
        text(
            &mut mysql(&demo.host(2)).await,
            "SELECT * FROM visits FOR UPDATE"
        )
        .await
        .len(),
        3
    );
    assert_eq!(
        pg_one(&pgsql(&demo.host(1)).await, "SELECT count(*) FROM visits").await,
        "3"
    );
}

#[test]
fn the_managed_demo_promotes_as_its_advice_says() {
    let mut demo = Demo::start(1, &["--managed"]);
    let advice = demo.process.output() + &tour(&demo);
    let command = |part: &str| {
        let mut commands = advice.lines().filter(|line| line.starts_with(' '));
        commands
            .find(|line| line.contains(part))
            .expect(part)
            .trim()
    };
    let shell = |line: &str| quorumsql_harness::process::run(&["sh", "-ec", line]);
    let write = advice.split_once("; do\n").expect("a loop").1;
    let write = write.split_once("\n  done").expect("its end").0;
    let status = "SELECT protected || ' ' || json_array_length(ackers) || ' ' || phase || ' ' || \
                  (writers LIKE '%:6142%') FROM failover_state WHERE protocol = 'pgsql'";
    let wait = |wanted: &str| {
        run(eventually(wanted, PATIENCE, async || {
            one(&mut admin(&demo.host(1)).await, status).await == wanted
        }));
    };
    assert_eq!(shell(write).trim(), "1|on port 6141");
    shell(command(" switchover "));
    assert_eq!(shell(write).trim(), "2|on port 6142");
    shell(command(" rejoin "));
    wait("1 2 open 1");
    shell(command("postgres.sh kill"));
    wait("1 1 open 0");
    assert!(shell(write).starts_with("3|"));

    let script = command("postgres.sh kill").trim_end_matches(" kill");
    assert_eq!(demo.interrupt(), Some(0));
    assert!(!std::path::Path::new(script).exists());
    assert!(std::net::TcpStream::connect((demo.host(1), 6143)).is_err());
}

/// Runs the command of the demo's paragraph that begins with `start`.
fn follow_advice(demo: &Demo, start: &str) -> String {
    let output = demo.process.output();
    let mut paragraphs = output.split("\n\n");
    let found = paragraphs.find_map(|text| text.strip_prefix(start)?.split_once('\n'));
    let (_, command) = found.expect(start);
    quorumsql_harness::process::run(&["sh", "-ec", command])
}

fn tour(demo: &Demo) -> String {
    follow_advice(demo, "More to try")
}

fn the_first_steps_move_a_query_to_the_writer(demo: &Demo) {
    let is_writer = || follow_advice(demo, "In another terminal").ends_with("\n1\n");
    wait_for("a reader", PATIENCE, || !is_writer());
    follow_advice(demo, "Add a rule");
    wait_for("the writer", PATIENCE, is_writer);
}

fn the_printed_mcp_settings_work(demo: &Demo) {
    let log = tour(demo);
    let line = |start: &str| {
        let mut lines = log.lines().map(str::trim);
        lines.find(|line| line.starts_with(start)).expect(start)
    };
    let settings: serde_json::Value = serde_json::from_str(line(r#"{"mcpServers""#)).expect("JSON");
    let server = &settings["mcpServers"]["quorumsql"];
    let arguments = server["args"].as_array().expect("a list").iter();
    let arguments: String = arguments.map(|word| format!(" {word}")).collect();
    let call = r#"{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"sample_rows","arguments":{"target_id":"shop_pg","table":"orders","limit":3}}}"#;
    let bridge = format!("echo '{call}' | {}{arguments}", server["command"]);
    let search = log
        .lines()
        .find(|line| line.contains(" rag query "))
        .expect("a search");
    let hits = quorumsql_harness::process::run(&["sh", "-c", search]);
    assert!(
        hits.lines()
            .nth(1)
            .is_some_and(|best| best.contains("Disk full")),
        "{hits}"
    );
    for command in [line("curl -s --cacert"), &bridge] {
        let answer = quorumsql_harness::process::run(&["env", "no_proxy=*", "sh", "-c", command]);
        assert!(answer.contains(r#""row_count":3"#), "{command}: {answer}");
    }
}

async fn sessions_return_to_the_replicas(demo: &Demo) {
    const WRITE: &str = "UPDATE visits SET who = who";
    let mut my = mysql(&demo.host(1)).await;
    let pg = pgsql(&demo.host(1)).await;
    execute(&mut my, &[WRITE]).await;
    pg.batch_execute(WRITE).await.expect("a write");
    let on_writer = |sql| format!("/* hostgroup=10 */ {sql}");
    let sql = "SELECT @@port";
    let writer = one(&mut my, &on_writer(sql)).await;
    eventually("a replica", PATIENCE, async || {
        one(&mut my, sql).await != writer
    })
    .await;
    let sql = "SELECT current_setting('port')";
    let writer = pg_one(&pg, &on_writer(sql)).await;
    eventually("a standby", PATIENCE, async || {
        pg_one(&pg, sql).await != writer
    })
    .await;
}

async fn a_rule_is_replicated(demo: &Demo) {
    execute(
        &mut admin(&demo.host(2)).await,
        &[
            "INSERT INTO mysql_query_rules (rule_id, active, match_digest, destination_hostgroup, apply) VALUES (777, 1, '^SELECT 777', 20, 1)",
            "LOAD MYSQL QUERY RULES TO RUNTIME",
        ],
    )
    .await;
    for node in 1..=3 {
        let sql = "SELECT destination_hostgroup FROM runtime_mysql_query_rules WHERE rule_id = 777";
        assert_eq!(one(&mut admin(&demo.host(node)).await, sql).await, "20");
        let client = try_pgsql(&demo.host(node), ADMIN_PGSQL, "admin", "admin")
            .await
            .expect("an admin login over PostgreSQL");
        assert_eq!(
            pg_one(
                &client,
                "SELECT count(*) FROM runtime_mysql_query_rules WHERE rule_id = 777"
            )
            .await,
            "1"
        );
    }
    let error = admin(&demo.host(3))
        .await
        .query_drop("INSERT INTO mysql_query_rules (rule_id, active) VALUES (778, 5)")
        .await
        .expect_err("a bad value");
    assert!(
        error.to_string().contains("ProxySQL Admin Error"),
        "{error}"
    );
}

fn the_advice_shows_a_rewritten_and_a_cached_statement(demo: &Demo) {
    let advice = tour(demo);
    let lines = advice
        .lines()
        .skip_while(|line| !line.starts_with("a rewritten"));
    let commands: Vec<_> = lines
        .skip(1)
        .take_while(|line| line.starts_with(' '))
        .collect();
    let output = quorumsql_harness::process::run(&["sh", "-ec", &commands.join("\n")]);
    let lines: Vec<_> = output.lines().collect();
    let [_, count, _, first, _, second, _, hits] = lines[..] else {
        panic!("{output}");
    };
    assert_eq!((count, first), ("500", second));
    assert_eq!(hits, "Query_Cache_count_GET_OK\t1");
}

/// The embedded writer becomes read-only and another server writable: every node's routing follows.
async fn the_writer_is_followed(demo: &Demo) {
    let servers = backends(demo);
    let old = &servers[0];
    let new = &servers[1];
    for (server, value) in [(old, 1), (new, 0)] {
        let (host, port) = server.rsplit_once(':').expect("host:port");
        let mut direct = try_mysql(host, port.parse().expect("a port"), "demo", "demo", None)
            .await
            .expect("a direct login");
        execute(&mut direct, &[&format!("SET GLOBAL read_only = {value}")]).await;
    }
    for node in 1..=3 {
        eventually(
            "a node to follow the new writer",
            Duration::from_secs(30),
            async || {
                let mut client = mysql(&demo.host(node)).await;
                client
                    .query_drop(format!(
                        "REPLACE INTO visits VALUES ({}, 'after the switch')",
                        100 + node
                    ))
                    .await
                    .is_ok()
            },
        )
        .await;
        let (host, port) = new.rsplit_once(':').expect("host:port");
        let sql = format!(
            "SELECT hostgroup_id FROM runtime_mysql_servers WHERE hostname = '{host}' AND port = {port} ORDER BY hostgroup_id"
        );
        assert_eq!(one(&mut admin(&demo.host(node)).await, &sql).await, "10");
        assert_eq!(
            one(
                &mut admin(&demo.host(node)).await,
                &sql.replace("runtime_mysql_servers", "mysql_servers")
            )
            .await,
            "20",
            "intent is not changed"
        );
    }
}

/// MySQL addresses of DIR/backends.json, the first is the writer at the start.
fn backends(demo: &Demo) -> Vec<String> {
    let file = demo
        .node_dir(1)
        .parent()
        .expect("a node's directory has a parent")
        .join("backends.json");
    let json: serde_json::Value =
        serde_json::from_str(&own_file::read_to_string(file).expect("backends.json"))
            .expect("JSON");
    json["mysql"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|address| address.as_str().expect("an address").to_owned())
        .collect()
}

fn grpc_answers(demo: &Demo) {
    let grpcurl = std::env::var("QUORUMSQL_GRPCURL")
        .expect("QUORUMSQL_GRPCURL names grpcurl; deploy/test sets it");
    for node in 1..=3 {
        let address = format!("{}:6034", demo.host(node));
        for (arguments, expected) in [
            (
                vec!["-plaintext", &address, "list"],
                "quorumsql.admin.v1.ClusterAdmin",
            ),
            (
                vec![
                    "-plaintext",
                    &address,
                    "quorumsql.admin.v1.ClusterAdmin/Status",
                ],
                "\"members\"",
            ),
            (
                vec!["-plaintext", &address, "grpc.health.v1.Health/Check"],
                "SERVING",
            ),
        ] {
            let output = Command::new(&grpcurl)
                .args(&arguments)
                .output()
                .expect("grpcurl runs");
            let stdout = String::from_utf8_lossy(&output.stdout);
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success() && stdout.contains(expected),
                "grpcurl {arguments:?}: {stdout}{stderr}"
            );
        }
    }
}
