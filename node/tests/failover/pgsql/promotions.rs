//! The primary ends or hangs, somebody else promotes a standby, and the old primary comes back.

use quorumsql_harness::process::{Signal, signal_pid};
use tokio_postgres::error::SqlState;

use super::{Lab, assert_unused, ledger_rows, primary, read_from_writer_too, sql};
use crate::history::assert_one_history;
use crate::ledger::{Ledger, writers_in_turn};
use crate::support::{Cluster, FENCING, LIMIT, full_length, pg_one, pgsql};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn promoted_standbys_lead_and_old_timelines_stay_out() {
    let mut lab = Lab::start().await;
    read_from_writer_too(&lab.cluster).await;
    stage!(a_restarted_standby_is_still_ahead(&mut lab).await);
    stage!(a_leader_in_recovery_is_not_opened(&lab).await);
    stage!(a_promoted_standby_becomes_the_writer(&lab).await);
    step!(the_decision_has_its_evidence(&lab.cluster, lab.b.port).await);
    lab.cluster.set_policy(FENCING).await;
    stage!(the_old_primary_is_quarantined(&mut lab).await);
    step!(an_old_timeline_does_not_lead_when_the_writer_is_away(&mut lab).await);
    stage!(a_diverged_standby_serves_no_reads(&mut lab).await);
    step!(clients_of_a_frozen_primary_are_told(&lab).await);
    assert_one_history(&lab.cluster).await;
}

async fn a_restarted_standby_is_still_ahead(Lab { cluster, a, b, c }: &mut Lab) {
    sql(a, "INSERT INTO notes VALUES ('on both')");
    c.catch_up(a);
    c.set("primary_conninfo", "");
    c.wait_true("SELECT count(*) = 0 FROM pg_stat_wal_receiver");
    sql(a, "INSERT INTO notes VALUES ('on b only')");
    b.catch_up(a);
    a.shut_down(Signal::QUIT);
    b.shut_down(Signal::INT);
    b.restart();
    // The position that `b` reports as received is the start of a segment at this point.
    b.wait_true(&format!(
        "SELECT pg_last_wal_receive_lsn() < '{}'",
        sql(c, "SELECT pg_last_wal_receive_lsn()")
    ));
    cluster.wait_online(20, &[b.port, c.port]).await;
    cluster.wait_rounds("read_only", b.port, 2).await;
    let is_ahead = |answer: &str| {
        answer
            .split("; pgsql")
            .any(|row| row.contains(&b.address()) && row.contains("most advanced"))
    };
    cluster
        .wait_node(
            1,
            "FAILOVER EVALUATE PGSQL HOSTGROUP 10",
            "b is the most advanced",
            is_ahead,
        )
        .await;
}

async fn a_leader_in_recovery_is_not_opened(Lab { cluster, b, c, .. }: &Lab) {
    c.follow(b);
    cluster.wait_rounds("read_only", c.port, 4).await;
    let answer = cluster
        .ask(&format!(
            "FAILOVER PROMOTE '{}' IN PGSQL HOSTGROUP 10 FORCE",
            b.address()
        ))
        .await;
    assert!(answer.contains("ERROR"), "{answer}");
    cluster.wait_role(b.port, "reader").await;
    cluster.wait_online(10, &[]).await;
}

async fn a_promoted_standby_becomes_the_writer(Lab { cluster, b, c, .. }: &Lab) {
    // A checkpoint cannot end while the checkpointer is stopped.
    let checkpointer = sql(
        b,
        "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'",
    )
    .parse()
    .expect("a process id");
    signal_pid(checkpointer, Signal::STOP);
    let ledger = Ledger::start(cluster);
    b.promote();
    cluster.wait_writer(b.port).await;
    ledger.wait_acknowledged(&cluster.nodes).await;
    let timeline = sql(b, "SELECT timeline_id FROM pg_control_checkpoint()");
    signal_pid(checkpointer, Signal::CONT);
    assert_eq!(timeline, "1");
    assert_eq!(
        writers_in_turn(&ledger.finish().await, &ledger_rows(b)),
        [b.port]
    );
    assert_eq!(
        cluster
            .ask("SELECT COUNT(*) FROM failover_decisions WHERE action = 'quarantine'")
            .await,
        "0"
    );
    cluster.wait_online(20, &[b.port, c.port]).await;
}

async fn the_decision_has_its_evidence(cluster: &Cluster, writer: u16) {
    let opening = format!(
        "FROM failover_decisions WHERE writers_after <> writers_before AND writers_after LIKE '%:{writer}%'"
    );
    let row = cluster.ask(&format!("SELECT * {opening}")).await;
    assert!(!row.contains("NULL") && row.contains("auto:"), "{row}");
    let evidence = cluster.ask(&format!("SELECT evidence {opening}")).await;
    let of_writer = evidence
        .split("\"observers\":")
        .find(|entry| entry.contains("\"role\":\"writer\""))
        .expect("the writer's entry");
    assert!(
        of_writer.matches("\"age_ms\":").count() >= 2 && of_writer.contains("\"timeline\":2"),
        "{evidence}"
    );
}

async fn the_old_primary_is_quarantined(Lab { cluster, a, b, .. }: &mut Lab) {
    a.restart();
    assert_unused(cluster, a, b).await;
    cluster
        .wait_role(a.port, "quarantined stale_timeline 1")
        .await;
    assert_eq!(
        sql(
            a,
            "SELECT count(*) FROM pg_stat_activity WHERE usename = 'demo'"
        ),
        "0"
    );
}

async fn an_old_timeline_does_not_lead_when_the_writer_is_away(
    Lab { cluster, a, b, .. }: &mut Lab,
) {
    b.shut_down(Signal::INT);
    let ledger = Ledger::start(cluster);
    cluster.wait_alert("no_writable_server").await;
    cluster.wait_rounds("read_only", a.port, 3).await;
    b.restart();
    ledger.wait_acknowledged(&cluster.nodes).await;
    assert_eq!(
        writers_in_turn(&ledger.finish().await, &ledger_rows(b)),
        [b.port]
    );
}

async fn a_diverged_standby_serves_no_reads(Lab { cluster, a, b, .. }: &mut Lab) {
    sql(a, "INSERT INTO notes VALUES ('never replicated')");
    a.shut_down(Signal::INT);
    a.restart_as_standby_of(b);
    assert_unused(cluster, a, b).await;
    let goes_on = full_length(60);
    while goes_on() {
        assert_unused(cluster, a, b).await;
    }
    cluster.wait_role(a.port, "quarantined").await;
}

async fn clients_of_a_frozen_primary_are_told(Lab { cluster, b, c, .. }: &Lab) {
    let [open, writing, pinned] = [1, 2, 3].map(|node| cluster.demo.host(node));
    let (open, writing, pinned) = tokio::join!(pgsql(&open), pgsql(&writing), pgsql(&pinned));
    open.batch_execute("BEGIN; LOCK notes IN SHARE MODE")
        .await
        .expect("a transaction");
    pinned
        .batch_execute("CREATE TEMP TABLE mine ()")
        .await
        .expect("a temporary table");
    let writing = tokio::spawn(async move {
        writing
            .batch_execute("INSERT INTO notes VALUES ('unknown')")
            .await
    });
    let pinned = tokio::spawn(async move { pinned.batch_execute("SELECT pg_sleep(600)").await });
    b.wait_true(
        "SELECT count(*) = 2 FROM pg_stat_activity WHERE wait_event IN ('relation', 'PgSleep')",
    );
    c.catch_up(b);
    b.signal_all(Signal::STOP);
    c.promote();
    cluster.wait_writer(c.port).await;
    let told = tokio::time::timeout(LIMIT, async {
        (
            writing.await,
            pinned.await,
            open.batch_execute("COMMIT").await,
        )
    })
    .await;
    b.signal_all(Signal::CONT);
    let (writing, pinned, commit) = told.expect("nobody waits for the frozen server");
    let code = |result: Result<(), tokio_postgres::Error>| {
        result.expect_err("its server is gone").code().cloned()
    };
    assert_eq!(
        code(writing.expect("no panic")),
        Some(SqlState::TRANSACTION_RESOLUTION_UNKNOWN)
    );
    assert_eq!(
        code(pinned.expect("no panic")),
        Some(SqlState::ADMIN_SHUTDOWN)
    );
    assert_eq!(code(commit), Some(SqlState::T_R_SERIALIZATION_FAILURE));
    assert_eq!(
        pg_one(
            &open,
            "INSERT INTO notes VALUES ('next') RETURNING inet_server_port()"
        )
        .await,
        c.port.to_string()
    );
    cluster
        .wait_role(b.port, "quarantined stale_timeline 1")
        .await;
    sql(
        b,
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
    );
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn two_standbys_promoted_from_one_point() {
    let Lab { cluster, a, b, c } = &mut Lab::start().await;
    read_from_writer_too(cluster).await;
    a.shut_down(Signal::INT);
    b.promote();
    cluster.wait_writer(b.port).await;
    sql(b, "INSERT INTO notes VALUES ('on b only')");
    cluster.wait_rounds("read_only", c.port, 2).await;
    b.kill_all();
    c.promote();
    assert_eq!(
        sql(c, "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)"),
        "00000002"
    );
    cluster.wait_writer(c.port).await;
    // Once `c` has written further than `b`, `b` streams from `c` for moments.
    sql(
        c,
        "INSERT INTO notes SELECT 'on c' FROM generate_series(1, 5000)",
    );
    b.restart_as_standby_of(c);
    assert_eq!(sql(b, "SELECT note FROM notes"), "on b only");
    assert_unused(cluster, b, c).await;
    cluster.wait_role(b.port, "quarantined diverged").await;
    cluster.wait_alert("diverged").await;

    // `a` has nothing that `c` lacks.
    a.restart_as_standby_of(c);
    let ledger = Ledger::start(cluster);
    cluster.wait_online(20, &[a.port, c.port]).await;
    ledger.finish().await;
}

/// Nobody writes meanwhile, so the former primary never shows progress as a standby.
#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_database_is_switched_over_and_back() {
    let mut old = primary();
    let mut new = old.standby();
    let cluster = Cluster::start(3, "pgsql", &[old.port, new.port]);
    cluster.wait_writer(old.port).await;
    for _ in 0..2 {
        cluster.wait_role(new.port, "reader").await;
        old.shut_down(Signal::INT);
        new.promote();
        sql(&new, "CHECKPOINT");
        cluster.wait_writer(new.port).await;
        old.restart_as_standby_of(&new);
        std::mem::swap(&mut old, &mut new);
    }
    let budget = "SELECT openings_in_window FROM failover_state WHERE protocol = 'pgsql'";
    assert_eq!(cluster.ask(budget).await, "0");
}
