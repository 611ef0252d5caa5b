//! Servers that come back.

use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::ManagedServer;

use super::lab::{Lab, PATIENT_MS};
use crate::support::{LIMIT, eventually};

/// MySQL and MariaDB need no operator if the writer was idle when it died.
pub(super) async fn a_former_primary_without_extra_commits_is_attached(lab: &mut Lab) {
    let old = lab.writer;
    let replicas = lab.replicas();
    lab.servers[old].kill();
    lab.wait_writer(&replicas).await;
    lab.wait_alert(&["needs_rejoin", &lab[old].address()]).await;
    lab.check(lab.start_ledger().await).await;
    lab.servers[old].restart();
    lab.wait_whole().await;
}

/// MariaDB's recovery drops a commit that waited, although the replicas have received it. The
/// former primary must fetch that commit again, which has its own `server_id`.
pub(super) async fn a_former_primary_gets_its_own_dropped_commit_back(lab: &mut Lab) {
    let old = lab.writer;
    let replicas = lab.replicas();
    let signal_replicas =
        |lab: &Lab, signal| replicas.iter().for_each(|it| lab[*it].signal(signal));
    // The sockets of the stopped replicas still take the commit.
    signal_replicas(lab, Signal::STOP);
    let commit = lab.begin_waiting_commit(-4).await;
    let unsent = "SELECT COUNT(*) FROM information_schema.processlist \
        WHERE command = 'Binlog Dump' AND state NOT LIKE '%sent all%'";
    let is_sent = async || lab[old].query(unsent) == "0";
    eventually("the commit to be sent", LIMIT, is_sent).await;
    lab.servers[old].kill();
    signal_replicas(lab, Signal::CONT);
    assert!(commit.await.expect("no panic").is_err());
    lab.wait_writer(&replicas).await;
    lab.check(lab.start_ledger().await).await;
    assert!(lab.rows(lab.writer).starts_with("-4"));
    lab.rejoin(old).await;
    lab[lab.writer].query("DELETE FROM ledger WHERE id = -4");
    lab.wait_whole().await;
}

/// Kills the writer of a frozen domain, so that `start` has it back before any failover.
async fn restart_writer(lab: &mut Lab, start: fn(&mut ManagedServer)) {
    let old = lab.writer;
    lab.command(format!("FAILOVER FREEZE {}", lab.domain()))
        .await;
    lab.servers[old].kill();
    start(&mut lab.servers[old]);
    lab.wait_rounds(old).await;
    assert!(!lab[old].is_writable());
    lab.command(format!("FAILOVER UNFREEZE {}", lab.domain()))
        .await;
}

/// MariaDB starts read-only, and without semi-sync.
pub(super) async fn a_restarted_writer_goes_back(lab: &mut Lab) {
    let old = lab.writer;
    let ledger = lab.start_ledger().await;
    restart_writer(lab, ManagedServer::restart).await;
    lab.cluster
        .wait_role(lab[old].port(), "writer went_back")
        .await;
    lab.check(ledger).await;
    lab.wait_whole().await;
}

/// `init_rpl_role=SLAVE` can drop commits that were acknowledged.
pub(super) async fn a_writer_that_may_have_dropped_commits_is_replaced(lab: &mut Lab) {
    let replicas = lab.replicas();
    let ledger = lab.start_ledger().await;
    restart_writer(lab, |server| server.rejoin("")).await;
    lab.wait_writer(&replicas).await;
    lab.check(ledger).await;
    lab.wait_whole().await;
}

/// The log says that the domain is unprotected before a commit ends without a replica.
pub(super) async fn with_min_copies_1_commits_outlast_the_replica(lab: &mut Lab) {
    let replica = lab.replicas()[0];
    let ledger = lab.start_ledger().await;
    lab.servers[replica].kill();
    lab.set_timeout(1000).await;
    lab.wait_writes(&ledger).await;
    let protected = "/* linearizable */ SELECT MAX(protected) FROM failover_state";
    assert_eq!(lab.cluster.ask(protected).await, "0");
    lab.wait_alert(&["unprotected", &lab[replica].address()])
        .await;
    lab.set_timeout(PATIENT_MS).await;

    lab.servers[replica].restart();
    lab.wait_protected(&[replica]).await;
    lab.check(ledger).await;
    lab.wait_whole().await;
}
