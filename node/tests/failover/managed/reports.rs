//! Failures that users of other failover managers have published.

use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::{ManagedServer, Product};

use super::lab::{Lab, PATIENT_MS};
use crate::support::{LIMIT, eventually};

/// Orchestrator 1312: the replica that had applied most had not received most.
pub(super) async fn the_replica_that_has_received_most_wins(lab: &mut Lab) {
    const MARK: &str = "SELECT id FROM ledger WHERE id = 0";
    let [old, ahead, behind] = lab.roles();
    let hold = lab.hold_replay(ahead).await;
    let ledger = lab.start_ledger().await;
    let has_applied_more = async || lab.rows(behind).len() > lab.rows(ahead).len();
    eventually("one replica to apply more", LIMIT, has_applied_more).await;
    let block = lab.cut_off(&[behind]);
    lab.wait_writes(&ledger).await;
    lab[old].query("INSERT INTO ledger VALUES (0, 0)");
    lab.servers[old].kill();
    lab.wait_state("step", "revoke").await;

    lab.set_timeout(1000).await;
    lab.wait_alert(&["promotion_waits", &lab[ahead].address()])
        .await;
    lab.set_timeout(PATIENT_MS).await;
    assert!(!lab[behind].is_writable());
    assert_eq!(lab[behind].query(MARK), "");
    hold.release(lab).await;
    lab.wait_writer(&[ahead]).await;
    lab.check(ledger).await;
    assert_eq!(lab[ahead].query(MARK), "0");
    drop(block);
    lab.rejoin(old).await;
}

/// Orchestrator 1363: MariaDB drops its relay log when a thread starts while both are stopped.
/// Leaves a former primary of MySQL down.
pub(super) async fn a_stopped_sql_thread_keeps_its_relay_log(lab: &mut Lab) {
    let [old, ahead, behind] = lab.roles();
    let ledger = lab.start_ledger().await;
    lab[ahead].query("STOP REPLICA SQL_THREAD");
    lab[behind].query("STOP REPLICA IO_THREAD");
    lab.wait_writes(&ledger).await;
    lab.servers[old].kill();
    lab.wait_writer(&[ahead]).await;
    lab.check(ledger).await;
    if lab.product == Product::MariaDb {
        lab.rejoin(old).await;
    }
}

/// Vitess 21092: a repair emptied the last relay log that had the acknowledged writes.
///
/// MariaDB drops such a log at the next start of a thread, so the way out is the old writer.
pub(super) async fn upkeep_empties_no_relay_log(lab: &mut Lab) {
    let [old, ahead, behind] = lab.roles();
    let ledger = lab.start_ledger().await;
    lab[ahead].query("STOP SLAVE SQL_THREAD");
    let block = lab.cut_off(&[behind]);
    lab.wait_writes(&ledger).await;
    lab[ahead].query("STOP SLAVE IO_THREAD");
    let relay_log = |lab: &Lab| lab[ahead].query("SHOW SLAVE STATUS; SHOW RELAYLOG EVENTS");
    let before = relay_log(lab);
    lab.wait_rounds(ahead).await;
    lab.servers[old].kill();
    let acker = lab[ahead].address();
    lab.wait_alert(&["promotion_refused", &acker, "cannot apply", "FORCE loses"])
        .await;
    assert!(!lab[ahead].is_writable() && !lab[behind].is_writable());
    assert_eq!(relay_log(lab), before);

    lab[ahead].query("START SLAVE SQL_THREAD");
    lab.wait_alert(&["promotion_refused", "once had", "FORCE loses every"])
        .await;
    lab.assert_refused(lab.promote(ahead), "replica has had")
        .await;
    assert!(!lab[ahead].is_writable() && !lab[behind].is_writable());

    drop(block);
    lab.servers[old].restart();
    lab.cluster
        .wait_role(lab[old].port(), "writer went_back")
        .await;
    lab.check(ledger).await;
    lab.wait_whole().await;
}

/// The SQL threads of MariaDB have failed, so only relay logs have the last acknowledged writes.
pub(super) async fn the_repair_of_an_sql_thread_keeps_its_relay_log(lab: &mut Lab) {
    let [old, first, second] = lab.roles();
    for replica in [first, second] {
        lab[replica].query("SET sql_log_bin = 0; INSERT INTO ledger VALUES (-9, 0)");
    }
    lab[old].query("INSERT INTO ledger VALUES (-9, 0); DELETE FROM ledger WHERE id = -9");
    let ledger = lab.start_ledger().await;
    lab.servers[old].kill();
    lab.wait_alert(&["promotion_refused", "leave its IO thread running"])
        .await;
    lab.wait_rounds(first).await;
    for replica in [first, second] {
        lab[replica].query("SET sql_log_bin = 0; DELETE FROM ledger WHERE id = -9");
    }
    lab[first].query("START REPLICA SQL_THREAD");
    lab.wait_writer(&[first, second]).await;
    lab.check(ledger).await;
    lab.rejoin(old).await;
}

/// Vitess 17288: the demotion of a primary hung behind a commit that waited for a replica.
///
/// The old primary is silent, and wakes with that commit. Its client is never told of success.
pub(super) async fn a_waiting_commit_holds_up_no_failover(lab: &mut Lab) {
    let [old, first, second] = lab.roles();
    let ledger = lab.start_ledger().await;
    let block = lab.cut_off(&[first, second]);
    let commit = lab.begin_waiting_commit(-3).await;

    // Only the old writer is to be found down, so the monitor is patient again once it is.
    lab[old].signal(Signal::STOP);
    lab.set_silence(1000).await;
    lab.cluster
        .wait_role(lab[old].port(), "offline writer_down 1")
        .await;
    lab.set_silence(20_000).await;
    lab.wait_writer(&[first, second]).await;
    drop(block);
    lab[old].signal(Signal::CONT);
    let advice = match lab.product {
        Product::Postgres => "quorumsql rejoin",
        _ => "kill -9",
    };
    lab.wait_alert(&["needs_rejoin", &lab[old].address(), advice])
        .await;
    lab.wait_rounds(old).await;
    lab.check(ledger).await;
    assert!(!commit.is_finished(), "{:?}", commit.await);

    lab.rejoin(old).await;
    assert!(commit.await.expect("no panic").is_err());
    assert!(!lab.rows(old).starts_with("-3"));
}

/// Patroni 2073: a rewind before the new primary's first checkpoint ruined standbys.
pub(super) async fn rejoin_needs_the_new_primarys_checkpoint(lab: &mut Lab) {
    let [old, first, second] = lab.roles();
    let ledger = lab.start_ledger().await;
    lab.servers[old].kill();
    lab.wait_writer(&[first, second]).await;
    lab.check(ledger).await;

    let (writer, ManagedServer::Postgres(server)) = (&lab[lab.writer], &lab[old]) else {
        panic!("only PostgreSQL is rewound");
    };
    writer.query("REVOKE pg_checkpoint FROM executor");
    let answer = server.run_rejoin(&writer.address());
    let is_refused =
        (answer.as_ref()).is_err_and(|error| error.to_lowercase().contains("checkpoint"));
    assert!(is_refused, "{answer:?}");
    writer.query("GRANT pg_checkpoint TO executor");
    lab.rejoin(old).await;
}
