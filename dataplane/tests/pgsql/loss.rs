//! The server goes away.

use std::process::{Command, Stdio};
use std::time::Duration;

use quorumsql_config::rules::{Multiplex, RuleActions, RuleRow};
use quorumsql_config::{Protocol, ServerStatus, Variables};
use quorumsql_harness::process::signal_pid;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{Polling, equal, eventually};
use quorumsql_harness::wire::pgsql::{bind, execute, flush, run_unnamed, sync, terminate};
use rustix::process::Signal;
use tokio_postgres::Client;

use crate::phases::read;
use crate::support::{
    POLLING, Plane, Setup, directly, in_front_of_server, one, quick, run, sqlstate, told,
};

const KILL: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'demo' AND pid <> pg_backend_pid()";

#[test]
async fn an_idle_connection_that_died_is_replaced() {
    let (server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    for _ in 0..3 {
        assert_eq!(one(&client, "SELECT 1").await, "1");
        let _killed = server.root("demo", KILL);
        while directly(
            &server,
            "SELECT count(*) FROM pg_stat_activity WHERE usename = 'demo'",
        ) != "0"
        {}
    }
    assert_eq!(one(&client, "SELECT 1").await, "1");
}

#[test]
async fn a_running_statement_fails_and_the_session_goes_on() {
    let (server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    let running = client.simple_query("SELECT pg_sleep(60) FOR SHARE");
    let kill = tokio::task::spawn_blocking({
        let sql = format!("{KILL} AND query LIKE 'SELECT pg_sleep%' AND state = 'active'");
        move || {
            while directly(&server, &sql) != "t" {}
            server
        }
    });
    let (result, server) = tokio::join!(running, kill);
    assert_eq!(
        told(&result.unwrap_err()),
        (
            "08006".into(),
            "Lost connection to PostgreSQL server during query".into()
        )
    );
    assert_eq!(one(&client, "SELECT 1").await, "1");
    drop(server);
}

const ROLLED_BACK: &str = "40001";

/// A server with the empty table `lost`, a plane and the client that has created the table.
async fn start_with_table() -> (Postgres, Plane, Client) {
    let (server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    run(&client, "CREATE TABLE lost (i int)").await;
    (server, plane, client)
}

/// Begins a transaction that writes, and ends the transaction's server connection.
async fn lose_a_transaction(server: &Postgres, plane: &Plane, client: &Client) {
    run(client, "BEGIN").await;
    run(client, "INSERT INTO lost VALUES (1)").await;
    let _killed = server.root("demo", KILL);
    plane.await_used(0, "the loss is noticed").await;
}

#[test]
async fn a_lost_transaction_tells_why_and_reads_as_failed_until_it_is_ended() {
    let (server, plane, client) = start_with_table().await;
    step!(statements_fail_until_the_rollback(&server, &plane, &client).await);
    step!(a_waiting_query_does_not_run_without_its_batch(&server, &plane).await);
}

async fn statements_fail_until_the_rollback(server: &Postgres, plane: &Plane, client: &Client) {
    lose_a_transaction(server, plane, client).await;
    let (code, text) = told(&client.simple_query("SELECT 2").await.unwrap_err());
    assert_eq!(
        (code.as_str(), text.as_str()),
        (
            ROLLED_BACK,
            "transaction rolled back: the connection to its server was lost"
        )
    );
    assert_eq!(
        told(&client.query("SELECT 2", &[]).await.unwrap_err()).0,
        "25P02"
    );
    assert_eq!(sqlstate(client, "SAVEPOINT s").await, "25P02");
    run(client, "ROLLBACK").await;
    assert_eq!(one(client, "SELECT 3").await, "3");
}

async fn a_waiting_query_does_not_run_without_its_batch(server: &Postgres, plane: &Plane) {
    plane.load_rules(vec![RuleRow {
        rule_id: 1,
        match_pattern: Some("waits".into()),
        actions: RuleActions {
            delay: Some(10_000),
            ..RuleActions::default()
        },
        ..RuleRow::default()
    }]);
    let mut raw = plane.raw_client().await;
    raw.send(&[run_unnamed("INSERT INTO lost VALUES (1)"), flush()])
        .await;
    assert_eq!(raw.tags_until(b'C').await, "12C");
    let planned = || plane.plane.stats().sessions(Protocol::Pgsql).queries;
    let before = planned();
    raw.query("INSERT INTO lost VALUES (2) -- waits").await;
    eventually("the Query to wait", POLLING, async || planned() > before).await;
    plane.set_status(ServerStatus::OfflineHard);
    plane.await_used(0, "the loss is noticed").await;
    plane.set_status(ServerStatus::Online);
    assert!(raw.tags().await.starts_with('E'));
    assert_eq!(directly(server, "SELECT count(*) FROM lost"), "0");
}

#[test]
async fn a_server_answers_the_repeated_end_of_a_lost_transaction() {
    let (server, plane) = in_front_of_server(2);
    let mut raw = plane.raw_client().await;
    raw.ask("BEGIN; SELECT 1").await;
    let _killed = server.root("demo", KILL);
    plane.await_used(0, "the loss is noticed").await;
    raw.send(&[run_unnamed("ROLLBACK"), run_unnamed("ROLLBACK"), sync()])
        .await;
    // The notice says that no transaction is in progress.
    assert_eq!(read(&mut raw, 1).await.0, "12C12NCZI");
}

/// The statements behind COMMIT AND CHAIN count on a transaction, and must not commit one by one.
async fn end_the_chained(client: &Client, commit: &str) {
    if commit.ends_with("CHAIN") {
        assert_eq!(
            sqlstate(client, "INSERT INTO lost VALUES (2)").await,
            "25P02"
        );
        run(client, "ROLLBACK").await;
    }
}

#[test]
async fn a_commit_behind_the_loss_of_its_server_never_succeeds() {
    let (server, plane, client) = start_with_table().await;
    for commit in [
        "COMMIT",
        "END",
        "commit work",
        "COMMIT AND CHAIN",
        "PREPARE TRANSACTION 'x'",
    ] {
        lose_a_transaction(&server, &plane, &client).await;
        assert_eq!(sqlstate(&client, commit).await, ROLLED_BACK, "{commit}");
        end_the_chained(&client, commit).await;
        assert_eq!(
            one(&client, "SELECT count(*) FROM lost").await,
            "0",
            "{commit}: the session goes on"
        );
        lose_a_transaction(&server, &plane, &client).await;
        assert_eq!(
            told(&client.execute(commit, &[]).await.unwrap_err()).0,
            ROLLED_BACK,
            "{commit} by protocol"
        );
        end_the_chained(&client, commit).await;
        assert_eq!(
            one(&client, "SELECT count(*) FROM lost").await,
            "0",
            "{commit} by protocol: the session goes on"
        );
    }
    let prepared = client.prepare("COMMIT").await.unwrap();
    lose_a_transaction(&server, &plane, &client).await;
    assert_eq!(
        told(&client.execute(&prepared, &[]).await.unwrap_err()).0,
        ROLLED_BACK,
        "prepared before"
    );
    lose_a_transaction(&server, &plane, &client).await;
    assert_eq!(sqlstate(&client, "SELECT 1").await, ROLLED_BACK);
    assert_eq!(
        sqlstate(&client, "COMMIT").await,
        ROLLED_BACK,
        "also for who has not listened"
    );
    lose_a_transaction(&server, &plane, &client).await;
    run(&client, "ROLLBACK").await;
    assert_eq!(one(&client, "SELECT count(*) FROM lost").await, "0");
}

#[test]
async fn a_commit_behind_offline_hard_is_an_error() {
    let (_server, plane, client) = start_with_table().await;
    for is_told in [true, false] {
        run(&client, "BEGIN").await;
        run(&client, "INSERT INTO lost VALUES (1)").await;
        plane.set_status(ServerStatus::OfflineHard);
        if is_told {
            plane.await_used(0, "the connection is cut").await;
        }
        assert_eq!(sqlstate(&client, "COMMIT").await, ROLLED_BACK);
        plane.set_status(ServerStatus::Online);
    }
    assert_eq!(one(&client, "SELECT count(*) FROM lost").await, "0");
}

#[test]
async fn a_pinned_session_ends_with_its_connection() {
    let (server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    run(&client, "CREATE TEMP TABLE t (i int)").await;
    let _killed = server.root("demo", KILL);
    let error = client.simple_query("SELECT * FROM t").await.unwrap_err();
    if let Some(told) = error.as_db_error() {
        assert_eq!(
            (told.code().code(), told.message()),
            (
                "57P01",
                "connection to server lost together with connection state (temporary table)"
            )
        );
    }
    while !client.is_closed() {
        tokio::task::yield_now().await;
    }
}

/// Such a rule protects state that a trigger or view leaves, such as a lock. The client must not go
/// on after that state is lost.
#[test]
async fn a_session_that_a_rule_pins_ends_with_its_connection() {
    let server = Postgres::start(&[]);
    let plane = Setup::writer(&server, 1)
        .rule(RuleRow {
            rule_id: 1,
            multiplex: Some(Multiplex::Pin),
            ..RuleRow::default()
        })
        .start();
    let mut raw = plane.raw_client().await;
    assert_eq!(raw.ask("SELECT 1").await, "TDCZI");
    let _killed = server.root("demo", KILL);
    plane.await_used(0, "the loss is noticed").await;
    raw.send(&[terminate()]).await;
    assert_eq!(raw.final_error().await.0, "57P01");
}

/// JDBC prepares a named ROLLBACK for the rest of the session.
#[test]
async fn a_rollback_that_is_prepared_in_a_lost_transaction_ends_later_ones() {
    let (server, plane, client) = start_with_table().await;
    lose_a_transaction(&server, &plane, &client).await;
    let rollback = client.prepare("ROLLBACK").await.unwrap();
    client.execute(&rollback, &[]).await.unwrap();
    run(&client, "BEGIN; INSERT INTO lost VALUES (2)").await;
    client.execute(&rollback, &[]).await.unwrap();
    assert_eq!(one(&client, "SELECT count(*) FROM lost").await, "0");
}

/// Rails restarts a transaction in this way. After a false success, each of the next writes would
/// commit separately.
#[test]
async fn a_rollback_and_chain_whose_server_is_lost_fails() {
    let (server, plane) = in_front_of_server(2);
    let mut raw = plane.raw_client().await;
    assert_eq!(raw.ask("BEGIN").await, "CZT");
    let backend = directly(
        &server,
        "SELECT pid FROM pg_stat_activity WHERE query = 'BEGIN'",
    )
    .parse()
    .unwrap();
    signal_pid(backend, Signal::STOP);
    raw.query("ROLLBACK AND CHAIN").await;
    eventually("it is sent", POLLING, async || equal(plane.queries(), 2)).await;
    signal_pid(backend, Signal::KILL);
    assert_eq!(raw.tags().await, "EZE");
}

#[test]
async fn a_begin_whose_server_is_lost_runs_on_another_connection() {
    let (server, plane) = in_front_of_server(2);
    let mut raw = plane.raw_client().await;
    assert_eq!(raw.ask("SELECT 42").await, "TDCZI");
    let backend = directly(
        &server,
        "SELECT pid FROM pg_stat_activity WHERE query = 'SELECT 42'",
    )
    .parse()
    .unwrap();
    signal_pid(backend, Signal::STOP);
    raw.query("BEGIN").await;
    eventually("it is sent", POLLING, async || equal(plane.queries(), 2)).await;
    [Signal::TERM, Signal::CONT]
        .into_iter()
        .for_each(|signal| signal_pid(backend, signal));
    assert_eq!(raw.tags().await, "CZT");
}

#[test]
async fn pgjdbc_is_told_that_a_first_statement_is_rolled_back() {
    const PROGRAM: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/pgsql/FirstStatement.java"
    );
    const TEXTS: [&str; 3] = [
        "SELECT 0 FROM pg_sleep(60)",
        "INSERT INTO lost SELECT 1 FROM pg_sleep(60)",
        "INSERT INTO lost SELECT 2 FROM pg_sleep(60); COMMIT",
    ];
    let (server, plane, _client) = start_with_table().await;
    let classes = std::env::var("QUORUMSQL_CORPUS_JAVA").expect("deploy/test sets it");
    let java = Command::new("java")
        .args(["-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"])
        .args(["-cp", &classes, PROGRAM])
        .arg(format!("jdbc:postgresql://127.0.0.1:{}/demo", plane.port))
        .args(TEXTS)
        .stdout(Stdio::piped())
        .spawn()
        .expect("java starts");
    for (number, text) in TEXTS.iter().enumerate() {
        let kill = format!("{KILL} AND wait_event = 'PgSleep' AND query LIKE '%SELECT {number} %'");
        let polling = Polling::every_ms(200, Duration::from_secs(120));
        eventually(text, polling, async || equal(directly(&server, &kill), "t")).await;
    }
    let output = java.wait_with_output().expect("java ends");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "40001 0\n40001 0\n08007 closed\n"
    );
}

#[test]
async fn the_ping_before_a_write_leaves_the_unnamed_statement() {
    let server = Postgres::start(&[]);
    let variables = Variables {
        ping_after_silence_micros: 1,
        ..quick()
    };
    let plane = Setup::writer(&server, 1).variables(variables).start();
    let mut raw = plane.raw_client().await;
    raw.send(&[
        run_unnamed("SELECT 1 FOR SHARE"),
        sync(),
        bind("", "", &[]),
        execute("", 0),
        sync(),
    ])
    .await;
    assert_eq!(read(&mut raw, 2).await.0, "12DCZI2DCZI");
    assert_eq!(plane.plane.stats().sessions(Protocol::Pgsql).pinged, 2);
}
