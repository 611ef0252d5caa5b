//! Failovers beside a replica that is errant, paused or stuck.

use quorumsql_harness::depth;
use quorumsql_harness::servers::Product;

use super::lab::{Lab, PATIENT_MS};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_on_a_replica_reaches_no_other_server() {
    // Only on MySQL can the errant replica confirm the next writer's commits.
    for (product, min_copies) in [(Product::Mysql, 2), (Product::MariaDb, 1)] {
        let mut lab = Lab::start(product, depth(1, 3), 3).await;
        lab.manage(&format!("min_copies = {min_copies}")).await;
        lab.check(lab.start_ledger().await).await;
        lab.wait_whole().await;
        let [old, errant, sound] = lab.roles();
        if product == Product::Mysql {
            lab[errant].query("SET GLOBAL super_read_only = 0");
        }
        lab[errant].query("DELETE FROM ledger");
        lab.servers[old].kill();
        lab.wait_writer(&[sound]).await;
        lab.check(lab.start_ledger().await).await;
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_and_blocked_standbys_hold_up_only_a_target_that_needs_them() {
    let mut lab = Lab::start(Product::Postgres, 1, 4).await;
    let [old, paused, blocked, sound] = [0, 1, 2, 3];
    lab[old].query("CREATE TABLE stock (); CREATE ROLE boss LOGIN SUPERUSER PASSWORD 'boss'");
    lab[blocked].query("ALTER SYSTEM SET max_standby_streaming_delay = -1");
    lab.manage("min_copies = 2").await;
    lab.check(lab.start_ledger().await).await;
    lab.wait_whole().await;
    let pause = lab.hold_replay(paused).await;
    let boss = lab.connect("127.0.0.1", lab[blocked].port(), "boss").await;
    let mut boss = boss.expect("a login on the standby");
    boss.query("BEGIN; LOCK stock IN ACCESS SHARE MODE").await;
    lab[old].query("TRUNCATE stock");
    lab.check(lab.start_ledger().await).await;
    // The last writes reach only the sound standby.
    let block = lab.cut_off(&[paused, blocked]);
    lab.check(lab.start_ledger().await).await;
    lab.servers[old].kill();
    lab.wait_state("step", "revoke").await;
    drop(block);

    lab.set_timeout(1000).await;
    lab.wait_alert(&[
        "promotion_waits",
        "its startup process waits in",
        "pg_wal_replay_resume",
        "or set min_copies = 1",
    ])
    .await;
    lab.set_timeout(PATIENT_MS).await;
    lab.set_policy("min_copies = 1").await;
    lab.wait_writer(&[sound]).await;
    lab.check(lab.start_ledger().await).await;

    pause.release(&lab).await;
    boss.query("COMMIT").await;
    lab.wait_protected(&[paused, blocked]).await;
}
