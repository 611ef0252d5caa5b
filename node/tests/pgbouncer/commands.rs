//! PAUSE, RESUME, RECONNECT, WAIT_CLOSE, and what is refused.

use quorumsql_harness::process::{Signal, signal_pid};
use quorumsql_harness::wait::wait_for;

use crate::lab::{Answer, LIMIT, Lab, pid, value};

pub(crate) fn others_are_refused_by_name(lab: &Lab) {
    for (sql, text) in [
        ("SUSPEND", "PgBouncer's SUSPEND is not available"),
        ("KILL demo", "PgBouncer's KILL db is not available"),
        ("SHOW FDS", "PgBouncer's SHOW FDS is not available"),
        ("KILL_CLIENT x", "expected an id"),
        (
            "SET default_pool_size = 5",
            "PgBouncer's SET default_pool_size is not available",
        ),
        ("RESUME demo", "database demo is not paused"),
        ("BEGIN; PAUSE", "COMMIT or ROLLBACK"),
    ] {
        lab.try_console(1, sql).assert_fails(text);
    }
    for sql in ["PAUSE", "WAIT_CLOSE"] {
        Answer::of(lab.psql(1, "stats", "pgbouncer", sql)).assert_fails("admin access needed");
    }
    assert!(!Answer::of(lab.psql(1, "stats", "pgbouncer", "KILL_CLIENT 1")).is_ok);
    let misspelt = lab.try_console(1, "RECONNECT dmeo").messages;
    assert!(misspelt.contains("a database named dmeo"), "{misspelt}");
}

pub(crate) async fn reconnect_replaces_the_connections_of_one_database(lab: &Lab) {
    let idle = lab.client(2, "demo").await;
    let busy = lab.client(3, "demo").await;
    let other = lab.client(2, "sbtest").await;
    busy.batch_execute("BEGIN").await.unwrap();
    let before = [pid(&idle).await, pid(&busy).await, pid(&other).await];
    lab.console(1, "RECONNECT demo");
    lab.await_end(&before[0]);
    lab.await_row(
        1,
        "SHOW SERVERS",
        &[("remote_pid", &before[1]), ("close_needed", "1")],
    );
    let mut waits = lab.psql(1, "admin", "pgbouncer", "WAIT_CLOSE");
    lab.console(1, "WAIT_CLOSE sbtest");
    assert_eq!(pid(&busy).await, before[1]);
    assert!(waits.try_wait().unwrap().is_none());
    busy.batch_execute("COMMIT").await.unwrap();
    assert!(Answer::of(waits).is_ok);
    let servers = lab.console(1, "SHOW SERVERS");
    assert!(servers.iter().all(|row| row["remote_pid"] != before[1]));
    lab.await_end(&before[1]);
    assert_ne!(pid(&idle).await, before[0]);
    assert_eq!(pid(&other).await, before[2]);
}

/// PgBouncer's way to move a database: change the host, RELOAD, WAIT_CLOSE.
pub(crate) async fn wait_close_waits_for_a_server_that_is_replaced(lab: &Lab) {
    let busy = lab.client(3, "demo").await;
    busy.batch_execute("BEGIN").await.unwrap();
    let held = pid(&busy).await;
    lab.console(
        1,
        "INSERT INTO pgsql_servers (hostgroup_id, hostname, port) SELECT DISTINCT 77, 'localhost', port FROM pgsql_servers; \
         UPDATE pgsql_servers SET status = 'OFFLINE_SOFT' WHERE hostgroup_id != 77; \
         LOAD PGSQL SERVERS TO RUNTIME FORCE WAIT ALL 60000",
    );
    let mut waits = lab.psql(2, "admin", "pgbouncer", "WAIT_CLOSE demo");
    lab.await_row(
        1,
        "SHOW SERVERS",
        &[("remote_pid", &held), ("close_needed", "1")],
    );
    let name = lab.await_row(1, "SHOW DNS_HOSTS", &[("hostname", "localhost")]);
    assert!(name["addrs"].contains("127.0.0.1"), "{name:?}");
    assert!(waits.try_wait().unwrap().is_none());
    busy.batch_execute("COMMIT").await.unwrap();
    assert!(Answer::of(waits).is_ok);
    let servers = lab.console(1, "SHOW SERVERS");
    assert!(servers.iter().all(|row| row["database"] != "demo"));
    lab.console(
        1,
        "DELETE FROM pgsql_servers WHERE hostgroup_id = 77; UPDATE pgsql_servers SET status = 'ONLINE'; \
         LOAD PGSQL SERVERS TO RUNTIME FORCE WAIT ALL 60000",
    );
}

pub(crate) async fn pause_waits_for_transactions_and_clients_wait_for_resume(lab: &Lab) {
    let busy = lab.client(3, "demo").await;
    let late = lab.client(2, "demo").await;
    let other = lab.client(2, "sbtest").await;
    busy.batch_execute("BEGIN").await.unwrap();
    let held = pid(&busy).await;

    let given_up = lab.psql(1, "admin", "pgbouncer", "PAUSE demo");
    for node in 1..=3 {
        lab.await_row(node, "SHOW DATABASES", &[("name", "demo"), ("paused", "1")]);
    }
    let mut pause = lab.psql(2, "admin", "pgbouncer", "PAUSE demo");
    lab.await_row(1, "SHOW POOLS", &[("database", "demo"), ("sv_idle", "0")]);
    let late = tokio::spawn(async move { value(&late, "SELECT 7").await });
    lab.await_row(
        1,
        "SHOW POOLS",
        &[
            ("database", "demo"),
            ("cl_waiting", "1"),
            ("sv_active", "1"),
        ],
    );
    signal_pid(given_up.id(), Signal::INT);
    Answer::of(given_up).assert_fails("the pause stays in force");
    assert_eq!(value(&other, "SELECT 1").await, "1");
    assert_eq!(pid(&busy).await, held);
    assert!(pause.try_wait().unwrap().is_none());

    busy.batch_execute("COMMIT").await.unwrap();
    let paused = Answer::of(pause);
    assert!(paused.is_ok, "{paused:?}");
    assert!(
        lab.console(3, "SHOW SERVERS")
            .iter()
            .all(|row| row["database"] != "demo")
    );
    lab.await_end(&held);
    // A pause is no part of the configuration.
    lab.console(1, "ROLLBACK CONFIG TO 1 FOR PGSQL VARIABLES FORCE");
    lab.try_console(1, "RESUME")
        .assert_fails("still paused: demo");
    assert!(!late.is_finished());
    lab.console(3, "RESUME demo");
    assert_eq!(late.await.unwrap(), "7");
}

pub(crate) async fn a_node_that_was_down_joins_the_pause(lab: &mut Lab) {
    lab.console(1, "SET pgsql-connect_timeout_server_max = 4000; RELOAD");
    let early = lab.client(1, "sbtest").await;
    let follower = lab.console(
        1,
        "SELECT name FROM stats_cluster_nodes WHERE role = 'follower' ORDER BY name DESC",
    );
    let name = &follower[0]["name"];
    let down: usize = name.trim_start_matches("node").parse().unwrap();
    lab.demo.kill(down);
    let warned = lab.try_console(1, "SHOW POOLS");
    assert!(
        warned.is_ok
            && warned
                .messages
                .contains(&format!("member {name} does not answer")),
        "{warned:?}"
    );

    let wait_close = lab.psql(1, "admin", "pgbouncer", "WAIT_CLOSE");
    let pause = lab.psql(1, "admin", "pgbouncer", "PAUSE");
    lab.await_row(
        1,
        "SHOW DATABASES",
        &[
            ("name", "sbtest"),
            ("paused", "1"),
            ("current_connections", "0"),
        ],
    );
    lab.await_row(1, "SHOW STATE", &[("key", "paused"), ("value", "yes")]);
    let early = tokio::spawn(async move { value(&early, "SELECT 1").await });
    for command in [pause, wait_close] {
        Answer::of(command).assert_fails(&format!("not confirmed by {name}"));
    }

    lab.demo.restart(down);
    wait_for("all to confirm", LIMIT, || {
        lab.try_console(1, "PAUSE").is_ok
    });
    wait_for("the node to be ready", LIMIT, || {
        lab.demo
            .http(down, "/readyz")
            .filter(|(status, _)| *status == 200)
    });
    let late = lab.client(down, "sbtest").await;
    let late = tokio::spawn(async move { value(&late, "SELECT 2").await });
    wait_for(
        "both to wait, and one for longer than the limit",
        LIMIT,
        || {
            let mut pools = lab.console(1, "SHOW POOLS").into_iter();
            pools.find(|pool| {
                pool["cl_waiting"] == "2" && pool["maxwait"].parse::<u32>().unwrap() > 4
            })
        },
    );
    lab.console(down, "RESUME");
    assert_eq!([early.await.unwrap(), late.await.unwrap()], ["1", "2"]);
    lab.console(1, "SET pgsql-connect_timeout_server_max = 60000; RELOAD");
}
