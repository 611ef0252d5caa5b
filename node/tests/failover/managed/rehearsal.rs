//! The rehearsal names, while the writer lives, what would refuse or delay a failover.

use quorumsql_harness::depth;
use quorumsql_harness::servers::Product;

use super::lab::{Lab, PATIENT_MS};
use super::{dropped, evidence};
use crate::support::{LIMIT, eventually};

const ERRANT: &str = "FLUSH PRIVILEGES";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_is_rehearsed_and_drops_nothing_silently() {
    let mut lab = Lab::start(Product::MariaDb, depth(1, 3), 3).await;
    lab.manage("min_copies = 2").await;
    step!(a_busy_domain_is_ready(&mut lab).await);
    step!(evidence::a_refused_user_is_named_and_not_locked(&lab).await);
    step!(an_errant_transaction_hides_no_acknowledged_write(&mut lab).await);
    step!(a_long_backlog_is_named(&mut lab).await);
    if depth(false, true) {
        step!(a_whole_writer_is_taken_back_beside_errant_transactions(&mut lab).await);
    }
    step!(dropped::connection_settings_are_named_until_they_are_kept(&mut lab).await);
    step!(dropped::a_running_event_scheduler_is_named(&mut lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_is_rehearsed_and_drops_nothing_silently() {
    let mut lab = Lab::start(Product::Postgres, 3, 3).await;
    stage!(dropped::a_standby_keeps_its_settings_at_the_handover(&lab).await);
    stage!(evidence::access_rules_are_checked(&lab).await);
    step!(evidence::a_higher_limit_on_a_standby_is_named(&mut lab).await);
    step!(evidence::a_lowered_limit_on_the_primary_is_named(&lab).await);
    step!(a_drain_that_ends_failovers_is_named_beforehand(&lab).await);
    step!(a_busy_domain_is_ready(&mut lab).await);
    step!(dropped::connection_settings_are_named_until_they_are_kept(&mut lab).await);
    step!(a_lost_replica_is_named(&mut lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_is_rehearsed_and_drops_nothing_silently() {
    let mut lab = Lab::start(Product::Mysql, 1, depth(2, 3)).await;
    lab.manage(depth("min_copies = 1", "min_copies = 2")).await;
    step!(evidence::a_refused_user_is_named_and_not_locked(&lab).await);
    step!(a_busy_domain_is_ready(&mut lab).await);
    step!(a_whole_writer_is_taken_back_beside_errant_transactions(&mut lab).await);
    if depth(false, true) {
        step!(dropped::connection_settings_are_named_until_they_are_kept(&mut lab).await);
        step!(dropped::a_running_event_scheduler_is_named(&mut lab).await);
    }
}

/// Waits until the columns `rehearsal` and `rehearsal_problems` of every node begin with `start`.
pub(super) async fn wait_rehearsal(lab: &Lab, start: &str) {
    let sql = format!("SHOW FAILOVER STATUS {}", lab.domain());
    let expected = format!(" managed {start}");
    for &node in &lab.cluster.nodes {
        let has_it = |status: &str| status.contains(&expected);
        lab.cluster.wait_node(node, &sql, &expected, has_it).await;
    }
}

/// Waits until `FAILOVER PREPARE` has `text` on every node.
pub(super) async fn wait_prepare(lab: &Lab, text: &str) {
    let sql = format!("FAILOVER PREPARE {}", lab.domain());
    for &node in &lab.cluster.nodes {
        let has_it = |rows: &str| rows.contains(text);
        lab.cluster.wait_node(node, &sql, text, has_it).await;
    }
}

/// The output of `quorumsql ctl` against the last node.
pub(super) fn ctl(lab: &Lab, arguments: &str) -> String {
    let node = *lab.cluster.nodes.last().expect("a node");
    let mut ctl = lab.cluster.demo.ctl(node);
    let output = ctl.args(arguments.split(' ')).output().expect("ctl runs");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8")
}

async fn a_busy_domain_is_ready(lab: &mut Lab) {
    wait_rehearsal(lab, "ready").await;
    let ledger = lab.start_ledger().await;
    let sql = format!("SHOW FAILOVER STATUS {}", lab.domain());
    for _ in 0..3 {
        lab.wait_rounds(lab.writer).await;
        let status = lab.cluster.ask(&sql).await;
        // There is no result while the nodes elect a leader.
        let is_quiet = |result| status.contains(&format!(" managed{result}"));
        assert!(is_quiet(" ready") || is_quiet(" NULL"), "{status}");
    }
    lab.check(ledger).await;
    lab.wait_whole().await;
}

/// `protected` stays 1, but no replica would be left to confirm the commits of the next writer.
async fn a_drain_that_ends_failovers_is_named_beforehand(lab: &Lab) {
    let replica = &lab[lab.replicas()[0]];
    let warning = format!("without {}, no failover is possible", replica.address());
    // The console sends the same statements.
    let trial = format!(
        "BEGIN; UPDATE pgsql_servers SET status = 'OFFLINE_SOFT' WHERE port = {}; \
         LOAD PGSQL SERVERS TO RUNTIME DRY RUN; ROLLBACK",
        replica.port()
    );
    let drain = || {
        let mut ctl = lab.cluster.demo.ctl(1);
        let output = ctl.args(["sql", "-e", &trial]).output().expect("ctl runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8")
    };
    let downtime = format!(
        "failover downtime {} --for 1h --reason x --dry-run",
        replica.address()
    );
    for (policy, is_needed) in [("min_copies = 1", false), ("min_copies = 2", true)] {
        lab.set_policy(policy).await;
        lab.wait_protected(&lab.replicas()).await;
        for answer in [drain(), ctl(lab, &downtime)] {
            assert_eq!(answer.contains(&warning), is_needed, "{answer}");
        }
    }
}

async fn a_lost_replica_is_named(lab: &mut Lab) {
    let [_, left, lost] = lab.roles();
    lab.servers[lost].kill();
    lab.set_timeout(1000).await;
    lab.wait_protected(&[left]).await;
    wait_rehearsal(lab, &format!("refused {}", lab[lost].address())).await;
    wait_prepare(lab, "no replica could confirm").await;
}

async fn a_long_backlog_is_named(lab: &mut Lab) {
    let slow = lab.replicas()[0];
    let hold = lab.hold_replay(slow).await;
    lab.check(lab.start_ledger().await).await;
    lab.set_timeout(1000).await;
    wait_prepare(lab, &format!("{} it has a backlog", lab[slow].address())).await;
    lab.set_timeout(PATIENT_MS).await;
    hold.release(lab).await;
    lab.wait_whole().await;
    wait_rehearsal(lab, "ready").await;
}

/// The errant transaction has the number of the next commit, which only this replica confirms.
async fn an_errant_transaction_hides_no_acknowledged_write(lab: &mut Lab) {
    let [old, errant, other] = lab.roles();
    lab[errant].query(ERRANT);
    let named = format!("{}: it has errant transactions", lab[errant].address());
    wait_rehearsal(lab, &format!("refused {named}")).await;
    wait_prepare(lab, "RESET MASTER").await;
    lab.wait_alert(&["failover_at_risk", &named]).await;
    for (command, text) in [
        ("failover status", "rehearsal of a failover: refused"),
        ("failover status -o json", r#""errant""#),
        ("doctor", named.as_str()),
    ] {
        let says_it = async || ctl(lab, command).contains(text);
        eventually(&format!("ctl {command} to say {text}"), LIMIT, says_it).await;
    }
    let problems = "SELECT cause || consequences FROM stats_problems";
    let is_listed = |causes: &str| causes.contains(&named);
    (lab.cluster.wait_node(1, problems, &named, is_listed)).await;

    let block = lab.cut_off(&[other]);
    let mut client = lab.client(1).await;
    client.query("INSERT INTO ledger VALUES (-7, 0)").await;
    lab.servers[old].kill();
    lab.wait_alert(&["promotion_refused", "cannot apply"]).await;
    drop(block);
    lab.servers[old].restart();
    lab.cluster
        .wait_role(lab[old].port(), "writer went_back")
        .await;
    assert!(lab.rows(old).starts_with("-7"));
    lab[old].query("DELETE FROM ledger WHERE id = -7");
    mend(lab, errant);
    lab.wait_whole().await;
    wait_rehearsal(lab, "ready").await;
}

async fn a_whole_writer_is_taken_back_beside_errant_transactions(lab: &mut Lab) {
    let old = lab.writer;
    let replicas = lab.replicas();
    for &replica in &replicas {
        lab[replica].query(ERRANT);
        let named = format!("{} it has errant transactions", lab[replica].address());
        wait_prepare(lab, &named).await;
    }
    lab.check(lab.start_ledger().await).await;
    // The freeze keeps a single replica from being promoted.
    let domain = lab.domain();
    lab.command(format!("FAILOVER FREEZE {domain}")).await;
    lab.servers[old].kill();
    lab.servers[old].restart();
    lab.wait_rounds(old).await;
    lab.set_timeout(3000).await;
    lab.command(format!("FAILOVER UNFREEZE {domain}")).await;
    lab.cluster
        .wait_role(lab[old].port(), "writer went_back")
        .await;
    lab.set_timeout(PATIENT_MS).await;
    lab.check(lab.start_ledger().await).await;
    replicas.iter().for_each(|replica| mend(lab, *replica));
    lab.wait_whole().await;
    wait_rehearsal(lab, "ready").await;
}

/// Applies the remedy for the one errant transaction of `replica`.
fn mend(lab: &Lab, replica: usize) {
    if lab.product == Product::MariaDb {
        lab[replica].query("RESET MASTER; START SLAVE SQL_THREAD");
        return;
    }
    let uuid = lab[replica].query("SELECT @@server_uuid");
    lab[lab.writer].query(&format!(
        "SET gtid_next = '{uuid}:1'; BEGIN; COMMIT; SET gtid_next = 'AUTOMATIC'"
    ));
}
