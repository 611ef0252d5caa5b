//! The steps of a cutover on the servers, and their undo.

use quorumsql_harness::client::pgsql_login;
use quorumsql_harness::servers::{Side, SideOptions};
use tokio::task::JoinHandle;
use tokio_postgres::Client;

use super::lab::{Lab, command};
use crate::ledger::Ledger;
use crate::plans::await_reuse;

const ABORT: &str = "FAILOVER ABORT PGSQL HOSTGROUP 10";

type Answer = JoinHandle<Result<(), String>>;

/// A session on a side's primary that has run `sql`.
async fn direct(side: &Side, user: &str, database: &str, sql: &str) -> Client {
    let port = side.primary.port;
    let login = format!("host=127.0.0.1 port={port} user={user} password={user} dbname={database}");
    let client = pgsql_login(&login).await.expect("a login");
    client.batch_execute(sql).await.expect(sql);
    client
}

/// Begins a cutover, and runs `fault` after the checks. A row of `late` is committed after that.
async fn cutover_with<T>(lab: &Lab, fault: impl Future<Output = T>) -> (Answer, T) {
    lab.wait_ready(&lab.new).await;
    let host = lab.cluster.demo.host(1);
    let login = format!("host={host} port=6133 user=demo password=demo dbname=demo");
    let slow = pgsql_login(&login).await.expect("a login");
    let write = "BEGIN; INSERT INTO late DEFAULT VALUES";
    slow.batch_execute(write).await.expect(write);
    let answer = lab.begin(command("CUTOVER", &lab.new, ""));
    lab.wait_step("drain").await;
    let fault = fault.await;
    slow.batch_execute("COMMIT").await.expect("a commit");
    (answer, fault)
}

async fn assert_undone(lab: &Lab, answer: Answer, parts: &[&str]) {
    let error = answer.await.expect("no panic").expect_err("an undo");
    assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    lab.wait_serving(&lab.old).await;
}

async fn set_timeout(lab: &Lab, seconds: u32) {
    let set = format!("SET failover-executor_timeout_ms = {seconds}000");
    (lab.cluster
        .execute(&[&set, "LOAD FAILOVER VARIABLES TO RUNTIME"]))
    .await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_that_cannot_finish_is_undone() {
    let schema = "CREATE TABLE late (id serial PRIMARY KEY)";
    let lab = &Lab::start(
        1,
        SideOptions {
            schema,
            ..SideOptions::default()
        },
    )
    .await;
    let ledger = lab.start_ledger().await;

    stage!(an_abort_ends_a_waiting_fence(lab).await);
    stage!(an_abort_ends_a_waiting_slot(lab).await);
    stage!(a_late_migration_is_found(lab).await);
    stage!(a_late_database_is_found(lab).await);
    stage!(a_lasting_obstacle_is_named(lab).await);
    step!(the_next_cutover_moves_every_row(lab, ledger).await);
}

/// The fence waits for a lock. Its statement must not outlive the undo.
async fn an_abort_ends_a_waiting_fence(lab: &Lab) {
    let old = &lab.old;
    let sql = "BEGIN; ALTER DATABASE demo CONNECTION LIMIT 200";
    let (answer, locker) = cutover_with(lab, direct(old, "postgres", "postgres", sql)).await;
    let waiting = "SELECT count(*) FROM pg_stat_activity \
        WHERE usename = 'executor' AND wait_event_type = 'Lock'";
    old.primary.wait_true(&format!("SELECT ({waiting}) = 1"));
    lab.cluster.execute(&[ABORT]).await;
    assert_undone(lab, answer, &["aborted: "]).await;
    assert_eq!(old.primary.root("postgres", waiting), "0\n");
    drop(locker);
}

/// The new slot waits for a transaction, when the subscription is already disabled.
async fn an_abort_ends_a_waiting_slot(lab: &Lab) {
    let new = &lab.new;
    let sql = "BEGIN; SELECT pg_current_xact_id()";
    let (answer, writer) = cutover_with(lab, direct(new, "postgres", "postgres", sql)).await;
    new.primary
        .wait_true("SELECT NOT subenabled FROM pg_subscription");
    lab.cluster.execute(&[ABORT]).await;
    assert_undone(lab, answer, &["aborted: "]).await;
    drop(writer);
}

/// These migrations come after the checks have found the sides equal.
async fn a_late_migration_is_found(lab: &Lab) {
    let old = &lab.old;
    let new = &lab.new;
    for (sql, object) in [
        ("GRANT SELECT (id) ON late TO monitor", "table public.late"),
        ("ALTER ROLE monitor CREATEDB", "role monitor"),
    ] {
        let (answer, _) = cutover_with(lab, async { old.query(sql) }).await;
        assert_undone(lab, answer, &["schema: ", object]).await;
        new.query(sql);
    }
}

async fn a_late_database_is_found(lab: &Lab) {
    let old = &lab.old;
    let create = async {
        direct(old, "postgres", "postgres", "CREATE DATABASE newcomer").await;
        direct(old, "postgres", "newcomer", "CREATE TABLE t ()").await;
    };
    let (answer, ()) = cutover_with(lab, create).await;
    assert_undone(lab, answer, &["newcomer"]).await;
    direct(
        old,
        "postgres",
        "postgres",
        "DROP DATABASE newcomer (FORCE)",
    )
    .await;
}

/// These two obstacles last until the timeout.
async fn a_lasting_obstacle_is_named(lab: &Lab) {
    let old = &lab.old;
    let new = &lab.new;
    for (side, sql, parts) in [
        (
            old,
            "SELECT",
            ["superuser: ", "user postgres in database demo"],
        ),
        (
            new,
            "BEGIN; LOCK late IN SHARE MODE",
            ["lag: ", "database demo"],
        ),
    ] {
        let fault = async {
            set_timeout(lab, 12).await;
            direct(side, "postgres", "demo", sql).await
        };
        let (answer, _session) = cutover_with(lab, fault).await;
        assert_undone(lab, answer, &parts).await;
        set_timeout(lab, 30).await;
    }
}

/// Each of the undone cutovers has left a row in `late`.
async fn the_next_cutover_moves_every_row(lab: &Lab, ledger: Ledger) {
    let old = &lab.old;
    let new = &lab.new;
    await_reuse(&lab.cluster, "SELECT count(*) FROM late", "7").await;
    let (answer, client) =
        cutover_with(lab, direct(old, "demo", "demo", "BEGIN; DELETE FROM late")).await;
    assert_eq!(answer.await.expect("no panic"), Ok(()));
    assert!(client.batch_execute("COMMIT").await.is_err());
    assert_eq!(new.query("SELECT count(*) FROM late"), "8");
    await_reuse(&lab.cluster, "SELECT count(*) FROM late", "8").await;
    lab.check(ledger, new).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn sequences_move_and_the_other_side_follows() {
    let schema = r#"CREATE TABLE bag (n int); ALTER TABLE bag REPLICA IDENTITY FULL;
        CREATE SCHEMA "it's"; CREATE SEQUENCE "it's"."a\""B" INCREMENT -1;
        DO $$ BEGIN FOR n IN 1..120 LOOP EXECUTE 'CREATE SEQUENCE s' || n; END LOOP; END $$"#;
    let lab = Lab::start(
        1,
        SideOptions {
            schema,
            ..SideOptions::default()
        },
    )
    .await;
    // A slot of an earlier attempt would send the old side its own rows.
    lab.new
        .query("SELECT pg_create_logical_replication_slot('cutover_0', 'pgoutput')");
    let odd = r#"'"it''s"."a\""B"'"#;
    let all = "FROM generate_series(1, 120) AS n";
    for (from, to, k) in [(&lab.old, &lab.new, 1), (&lab.new, &lab.old, 2)] {
        from.query(&format!(
            "INSERT INTO bag VALUES (0); SELECT setval({odd}, -{k}0, false); \
             SELECT setval('s' || n, n * {k}) {all}"
        ));
        lab.wait_ready(to).await;
        lab.cutover(to, "").await;
        let next = format!("SELECT nextval({odd}), every(nextval('s' || n) = n * {k} + 1) {all}");
        assert_eq!(to.query(&next), format!("-{k}0|t"));
        to.query(&format!("INSERT INTO bag VALUES ({k})"));
        // `PREPARE` passes only when the follower has every commit.
        lab.wait_ready(from).await;
        assert_eq!(from.query("SELECT count(*) FROM bag"), (k * 2).to_string());
    }

    let follower = lab.new.primary.address();
    let is_quiet = |status: &str| {
        let alerts = ["wrong_cluster", "follower_broken"];
        status.contains(&follower) && !alerts.iter().any(|alert| status.contains(alert))
    };
    for (alter, fault, repair) in [
        ("ALTER SUBSCRIPTION quorumsql_cutover", "DISABLE", "ENABLE"),
        ("ALTER DATABASE demo CONNECTION LIMIT", "-1", "0"),
    ] {
        lab.new.query(&format!("{alter} {fault}"));
        lab.cluster.wait_alert("follower_broken").await;
        lab.new.query(&format!("{alter} {repair}"));
        let status = "SHOW FAILOVER STATUS";
        lab.cluster.wait_node(1, status, "no alert", is_quiet).await;
    }
}
