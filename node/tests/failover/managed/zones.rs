//! Two zones with two servers each, whose commits are confirmed from the other zone.

use quorumsql_harness::depth;
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::Product;

use super::lab::{Lab, PATIENT_MS};
use crate::support::{LIMIT, eventually};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_outlasts_a_zone() {
    steps!(cases = outlasts_a_zone(Product::Postgres).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_outlasts_a_zone() {
    for &product in depth(&[Product::MariaDb][..], &[Product::MariaDb, Product::Mysql]) {
        steps!(cases = outlasts_a_zone(product).await);
    }
}

#[has_steps]
async fn outlasts_a_zone(product: Product) {
    let mut lab = Lab::start(product, depth(1, 3), 4).await;
    lab.manage("min_copies = 2").await;
    stage!(every_server_needs_a_segment(&lab).await);
    step!(the_writers_zone_confirms_while_the_other_is_silent(&mut lab).await);
    lab.command(lab.switchover_to(1)).await;
    lab.wait_writer(&[1]).await;
    if product == Product::Postgres {
        rejoin(&mut lab, 0);
    }
    wait_covered(&lab).await;
    if product != Product::Mysql {
        step!(a_replica_beside_the_dead_writer_is_ahead(&mut lab).await);
    }
    step!(the_writers_zone_falls_silent(&mut lab).await);
}

fn rejoin(lab: &mut Lab, old: usize) {
    let source = lab[lab.writer].address();
    lab.servers[old].rejoin(&source);
}

/// Waits until the first zone writes and reads, and the second confirms.
async fn wait_covered(lab: &Lab) {
    let writer = &lab[lab.writer];
    let reader = &lab[1 - lab.writer];
    lab.cluster.wait_role(reader.port(), "reader").await;
    lab.wait_protected(&[2, 3]).await;
    // A server is a reader before the executor has attached it, which interrupts its replication.
    eventually("an attached reader", LIMIT, async || {
        reader.is_attached_to(writer)
    })
    .await;
    lab.wait_rounds(lab.writer).await;
    let is_covered = |status: &str| {
        status.contains(" managed ready")
            && status.contains(" covered")
            && !status.contains("does not replicate")
    };
    (lab.cluster
        .wait_node(1, "SHOW FAILOVER STATUS", "a covered zone", is_covered))
    .await;
}

async fn every_server_needs_a_segment(lab: &Lab) {
    let load = "LOAD FAILOVER TO RUNTIME";
    lab.cluster
        .execute(&["UPDATE failover_domains SET confirm_from = 'other_segment'"])
        .await;
    for server in 0..4 {
        lab.assert_refused(load.into(), "needs the segment of every server")
            .await;
        let protocol = lab.cluster.protocol;
        let port = lab[server].port();
        let segment = server / 2;
        let row = format!(
            "INSERT INTO failover_servers (protocol, hostname, port, segment) VALUES ('{protocol}', '127.0.0.1', {port}, {segment})"
        );
        lab.cluster.execute(&[&row]).await;
    }
    lab.cluster.execute(&[load]).await;
    wait_covered(lab).await;
    assert!(!lab[1].confirms_to(&lab[0]));
}

async fn the_writers_zone_confirms_while_the_other_is_silent(lab: &mut Lab) {
    let ledger = lab.start_ledger().await;
    lab.set_timeout(2000).await;
    (2..4).for_each(|server| lab[server].signal(Signal::STOP));
    lab.wait_alert(&["zone_at_risk", &lab[1].address(), "not_covered"])
        .await;
    lab.check(ledger).await;
    let logged =
        "SELECT COUNT(*) > 0 FROM failover_decisions WHERE instr(evidence, 'no other segment')";
    lab.cluster.wait(logged, "1").await;
    (2..4).for_each(|server| lab[server].signal(Signal::CONT));
    lab.set_timeout(PATIENT_MS).await;
    wait_covered(lab).await;
}

/// That replica could follow none of the synchronous ones.
async fn a_replica_beside_the_dead_writer_is_ahead(lab: &mut Lab) {
    let block = lab.cut_off(&[2, 3]);
    let commit = lab.begin_waiting_commit(-1).await;
    let has_row = async || lab[0].query("SELECT COUNT(*) FROM ledger WHERE id = -1") == "1";
    eventually("the unconfirmed row", LIMIT, has_row).await;
    lab.servers[1].kill();
    lab.wait_writer(&[0]).await;
    assert!(commit.await.expect("no panic").is_err());
    drop(block);
    lab[0].query("DELETE FROM ledger WHERE id = -1");
    rejoin(lab, 1);
    wait_covered(lab).await;
}

/// Of three nodes, the leader is lost too. Ends the test.
async fn the_writers_zone_falls_silent(lab: &mut Lab) {
    lab.set_silence(2000).await;
    let ledger = lab.start_ledger().await;
    (0..2).for_each(|server| lab[server].signal(Signal::STOP));
    if lab.cluster.nodes.len() > 1 {
        let leader = lab.cluster.leader().await;
        lab.cluster.demo.kill(leader);
        lab.cluster.nodes.retain(|node| *node != leader);
    }
    lab.wait_writer(&[2, 3]).await;
    lab.wait_alert(&["zone_at_risk", "not_covered"]).await;
    lab.check(ledger).await;
    (0..2).for_each(|server| lab.servers[server].kill());
}
