//! A node hands the sockets to a new process, and pauses and resumes.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::cluster::{Demo, binary, gone};
use quorumsql_harness::own_file;
use quorumsql_harness::ports::Ports;
use quorumsql_harness::process::{Process, Signal, connects, free_port};
use quorumsql_harness::wait::wait_for;

use super::support::{admin, eventually, execute, leader, mysql, one, pg_one, pgsql, refusal_of};

const PATIENCE: Duration = Duration::from_secs(90);
/// The old process keeps sessions open until the test ends.
const SLOW_DRAIN: (&str, &str) = ("QUORUMSQL_DRAIN__INITIAL_WAIT", "600s");
const WRITER: &str = "SELECT @@server_id FOR UPDATE";

async fn logged(demo: &Demo, node: usize, line: &str, times: usize) {
    eventually(line, PATIENCE, async || {
        demo.logs(node).matches(line).count() >= times
    })
    .await;
}

async fn writes_to(conn: &mut Conn, server: u32) {
    eventually("the writer", PATIENCE, async || {
        conn.query_first(WRITER).await.ok().flatten() == Some(server)
    })
    .await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_refuses_nobody_and_the_old_process_follows_the_cluster() {
    let mut demo = Demo::start_with(3, &[], &[SLOW_DRAIN]);
    let node = leader(&demo, &[1]).await.expect("a leader");
    let host = demo.host(node);
    let old = demo.pid(node);
    let mut other = admin(&demo.host(node % 3 + 1)).await;
    let fence = "INSERT INTO failover_domains (protocol, writer_hostgroup, minority_policy) VALUES ('mysql', 10, 'fence_writes')";
    execute(&mut other, &[fence, "LOAD FAILOVER TO RUNTIME"]).await;
    let mut staying = mysql(&host).await;
    let rounds = AtomicUsize::new(0);
    let done = AtomicBool::new(false);
    let newcomers = async {
        while !done.load(Relaxed) {
            assert_eq!(one(&mut mysql(&host).await, "SELECT 1").await, "1");
            assert_eq!(pg_one(&pgsql(&host).await, "SELECT 1").await, "1");
            assert_eq!(demo.http(node, "/readyz").map(|(code, _)| code), Some(200));
            assert!(
                [6032, 6132, 6034]
                    .iter()
                    .all(|port| connects(&format!("{host}:{port}")))
            );
            rounds.fetch_add(1, Relaxed);
        }
    };
    let restart = async {
        demo.signal(node, Signal::USR2);
        logged(&demo, node, "node drains", 1).await;
        let before = rounds.load(Relaxed);
        eventually("clients of the new process", PATIENCE, async || {
            rounds.load(Relaxed) > before + 3
        })
        .await;
        done.store(true, Relaxed);
    };
    tokio::join!(newcomers, restart);
    assert_ne!(demo.pid(node), old);
    let refusal = admin(&host)
        .await
        .query_drop("PROXYSQL RESTART")
        .await
        .expect_err("one at a time")
        .to_string();
    assert!(refusal.contains("still drains"), "{refusal}");

    let rule = "INSERT INTO mysql_query_rules (rule_id, active, match_pattern, error_msg, apply) VALUES (0, 1, '777', 'not this', 1)";
    execute(&mut other, &[rule, "LOAD MYSQL QUERY RULES TO RUNTIME"]).await;
    let obeyed = async || {
        staying
            .query_drop("SELECT 777")
            .await
            .is_err_and(|error| error.to_string().contains("not this"))
    };
    eventually("a new rule in the old process", PATIENCE, obeyed).await;
    writes_to(&mut staying, 1).await;
    let _ended = mysql(&host).await.query_drop("SHUTDOWN").await;
    writes_to(&mut staying, 2).await;

    // Without the new process, the old one would miss the next change.
    (1..=3).for_each(|node| demo.kill(node));
    eventually("the old process to end", PATIENCE, async || gone(old)).await;
}

/// Restarts node 1, and commits a change on the new process.
fn restart_fully(demo: &Demo) {
    let restarts = || demo.logs(1).matches("restart complete").count();
    let before = restarts();
    demo.admin(1, "PROXYSQL RESTART");
    wait_for("the restart", PATIENCE, || restarts() > before);
    demo.admin(1, "UPDATE mysql_servers SET weight = weight + 1");
}

#[test]
fn a_restart_moves_all_listeners_or_changes_nothing() {
    let demo = Demo::start_with(1, &[], &[("QUORUMSQL_DRAIN__INITIAL_WAIT", "0s")]);
    let host = demo.host(1);
    let old = demo.pid(1);
    let directory = demo.node_dir(1);
    let file = directory.join("quorumsql.toml");
    let first = own_file::read_to_string(&file).expect("the file is ours");
    let edit = |section: &str, values: &[(&str, String)]| {
        let mut config: toml::Table = toml::from_str(&first).expect("TOML");
        for (key, value) in values {
            config[section][*key] = value.as_str().into();
        }
        config["cluster"]["advertise"] = format!("{host}:6035").into();
        fs::write(&file, config.to_string()).expect("the file is ours");
    };
    let is_refused = |why: &str| {
        let refusal = demo.try_admin(1, "PROXYSQL RESTART").expect_err(why);
        assert!(refusal.to_string().contains(why), "{refusal}");
        demo.admin(1, "UPDATE mysql_servers SET weight = weight + 1");
        assert_eq!(demo.pid(1), old);
    };
    wait_for("the record of [listen]", PATIENCE, || {
        let is_recorded = |key| directory.join(format!("data/listen-{key}")).exists();
        ["mysql", "pgsql", "mcp"].into_iter().all(is_recorded)
    });

    demo.admin(1, "SET mcp-enabled = true; LOAD MCP VARIABLES TO RUNTIME");
    let taken = format!("{host}:7000");
    let _taken = TcpListener::bind(&taken).expect("the port is free");
    for key in "mysql pgsql admin_mysql admin_pgsql grpc peer http web mcp".split(' ') {
        edit("listen", &[(key, taken.clone())]);
        is_refused(&format!("listen.{key}: cannot listen on {taken}"));
    }
    demo.admin(1, "SET mcp-enabled = false; LOAD MCP VARIABLES TO RUNTIME");
    edit("raft", &[("log_store", "sqlite".into())]);
    is_refused("raft.log_store");
    edit("listen", &[]);
    for (port, why) in [(7000, "pgsql-interfaces: cannot"), (6032, "both name")] {
        demo.admin(1, &format!("SET pgsql-interfaces = '{host}:{port}'"));
        is_refused(why);
    }
    demo.admin(1, &format!("SET pgsql-interfaces = '{host}:6133'"));
    for name in ["local-overrides.json", "tls/mysql-rsa-key.pem"] {
        let damaged = directory.join("data").join(name);
        fs::write(&damaged, "damaged").expect("the directory is ours");
        is_refused("does not start");
        fs::remove_file(damaged).expect("it is there");
    }

    let ports = ["pgsql", "admin_pgsql", "peer", "http", "web"].map(|key| (key, free_port()));
    for (ip, is_open) in [(&*host, false), ("0.0.0.0", true), (&*host, false)] {
        edit(
            "listen",
            &ports.map(|(key, port)| (key, format!("{ip}:{port}"))),
        );
        restart_fully(&demo);
        for (key, port) in ports {
            assert!(connects(&format!("{host}:{port}")), "{key} on {ip}");
            let elsewhere = format!("{}:{port}", demo.host(2));
            wait_for(key, PATIENCE, || connects(&elsewhere) == is_open);
        }
    }
}

fn install(program: &Path, script: &str) {
    fs::write(program, format!("#!/bin/bash\n{script}\n")).expect("the directory is ours");
    fs::set_permissions(program, fs::Permissions::from_mode(0o755)).expect("the file is ours");
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_binary_that_fails_costs_no_session() {
    let mut demo = Demo::start(1, &[]);
    demo.kill(1);
    let directory = demo.node_dir(1);
    let program = directory.join("program");
    let systemd = UnixDatagram::bind(directory.join("notify")).expect("a socket");
    let start = format!(
        "cd {}; NOTIFY_SOCKET=notify QUORUMSQL_DRAIN__TRANSACTIONS=90s exec -a ./program {} run --config quorumsql.toml --pid-file quorumsql.pid",
        directory.display(),
        binary().display()
    );
    let mut old = Process::start(
        "quorumsql run",
        None,
        &["bash".into(), "-c".into(), start],
        &directory.join("log"),
    );
    Ports::of(&directory.join("quorumsql.toml"), &[]).wait_open(&mut old, &["web"]);
    old.wait_ready(PATIENCE, || {
        demo.http(1, "/readyz").is_some_and(|(code, _)| code == 200)
    });
    let host = demo.host(1);
    let mut operator = admin(&host).await;
    let mut client = mysql(&host).await;
    execute(
        &mut client,
        &[
            "CREATE TABLE kept (id INT)",
            "BEGIN",
            "INSERT INTO kept VALUES (1)",
        ],
    )
    .await;
    for (script, why) in [
        ("exit 1", "it has ended"),
        (
            r#"echo '{"build":"old","level":2}' >&0"#,
            "knows feature level 2",
        ),
    ] {
        install(&program, script);
        let refusal = refusal_of(&mut operator, "PROXYSQL RESTART").await;
        assert!(refusal.contains(why), "{refusal}");
    }
    // This program accepts the offer, and ends when it should take over. Its socket does not block.
    let broken = r#"echo '{"build":"broken","level":99}' >&0
        until head -c1 >/dev/null 2>&1; do :; done
        echo '{"Ok":null}' >&0"#;
    install(&program, broken);
    fs::write(directory.join("quorumsql.toml"), "[of_a_later_build]").expect("the file is ours");
    demo.signal(1, Signal::USR2);
    logged(&demo, 1, "the present build is started in its place", 1).await;
    logged(&demo, 1, "node drains", 1).await;
    assert_eq!(main_pid_told(&systemd), demo.pid(1));

    execute(&mut client, &["COMMIT"]).await;
    assert_eq!(old.wait_exit(PATIENCE), Some(0));
    assert_eq!(
        one(&mut mysql(&host).await, "SELECT count(*) FROM kept").await,
        "1"
    );
    execute(
        &mut admin(&host).await,
        &["UPDATE mysql_servers SET comment = 'goes on'"],
    )
    .await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_node_keeps_its_sessions_and_takes_no_others() {
    let demo = Demo::start(1, &[]);
    let host = demo.host(1);
    let mut operator = admin(&host).await;
    let mut client = mysql(&host).await;
    execute(&mut operator, &["proxysql  pause;"]).await;
    assert!(!connects(&format!("{host}:6033")) && !connects(&format!("{host}:6133")));
    assert_eq!(demo.http(1, "/readyz"), Some((503, "paused\n".into())));
    assert_eq!(one(&mut client, "SELECT 1").await, "1");
    assert!(
        operator
            .query_drop("PROXYSQL PAUSE")
            .await
            .is_err_and(|error| error.to_string().contains("already paused"))
    );
    execute(&mut operator, &["PROXYSQL RESUME"]).await;
    assert!(
        operator
            .query_drop("PROXYSQL RESUME")
            .await
            .is_err_and(|error| error.to_string().contains("not paused"))
    );
    assert_eq!(pg_one(&pgsql(&host).await, "SELECT 1").await, "1");

    execute(&mut operator, &["PROXYSQL STOP"]).await;
    eventually("the session to end", PATIENCE, async || {
        client.ping().await.is_err()
    })
    .await;
    execute(&mut operator, &["PROXYSQL START"]).await;
    assert!(
        operator
            .query_drop("PROXYSQL START")
            .await
            .is_err_and(|error| error.to_string().contains("already started"))
    );
    assert_eq!(one(&mut mysql(&host).await, "SELECT 1").await, "1");
}

/// The next process id that a supervisor is told.
pub(crate) fn main_pid_told(supervisor: &UnixDatagram) -> u32 {
    loop {
        let mut told = [0; 256];
        let length = supervisor.recv(&mut told).expect("a notification");
        if let Some(pid) = String::from_utf8_lossy(&told[..length]).strip_prefix("MAINPID=") {
            return pid.parse().expect("a process id");
        }
    }
}
