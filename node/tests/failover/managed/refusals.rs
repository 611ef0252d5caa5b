//! When no server is promoted, what the operator is told, and the ways out.

use quorumsql_harness::servers::Product;

use super::lab::{Lab, PATIENT_MS};

/// The executor has an account, and the writer dies.
pub(super) async fn without_the_setting_no_server_is_touched(lab: &mut Lab) {
    let [old, replica, _] = lab.roles();
    let settings = match lab.product {
        Product::Postgres => {
            "SELECT pg_read_file('postgresql.auto.conf'), pg_is_in_recovery(), COUNT(*) \
             FROM pg_stat_activity WHERE usename = 'executor' AND backend_type = 'client backend'"
        }
        _ => {
            "SELECT @@read_only, @@rpl_semi_sync_master_enabled, @@rpl_semi_sync_slave_enabled; \
             SHOW GLOBAL STATUS WHERE Variable_name IN ('Com_change_master', 'Com_stop_slave')"
        }
    };
    let of_all = |lab: &Lab| [0, 1, 2].map(|server| lab[server].query(settings));
    let before = of_all(lab);
    lab.assert_refused(lab.switchover_to(replica), "").await;
    lab.servers[old].kill();
    lab.wait_alert(&["no_writable_server"]).await;
    lab.assert_refused(lab.promote(replica) + " FORCE", "read-only")
        .await;
    lab.wait_rounds(replica).await;
    lab.servers[old].restart();
    lab[old].open_primary();
    lab.wait_writer(&[old]).await;
    assert_eq!(of_all(lab)[1..], before[1..]);
    if lab.product == Product::Postgres {
        assert_eq!(of_all(lab)[0], before[0]);
    }
}

/// Kills the writer together with the only replica that has its last writes, which comes first in
/// the result. The other replica comes second.
async fn lose_the_last_writes(lab: &mut Lab) -> [usize; 2] {
    let [old, ahead, behind] = lab.roles();
    let _block = lab.cut_off(&[behind]);
    let ledger = lab.start_ledger().await;
    lab.check(ledger).await;
    lab.servers[ahead].kill();
    lab.servers[old].kill();
    let missing = lab[ahead].address();
    let left = lab[behind].address();
    let alert = [
        "promotion_refused",
        &missing,
        "does not answer",
        &left,
        "FORCE loses every",
    ];
    lab.wait_alert(&alert).await;
    lab.assert_refused(lab.promote(behind), &missing).await;
    assert!(!lab[behind].is_writable());
    [ahead, behind]
}

/// A standby keeps confirmed commits, so the standby only needs to return.
pub(super) async fn a_missing_acker_is_waited_for(lab: &mut Lab) {
    let old = lab.writer;
    let [ahead, _] = lose_the_last_writes(lab).await;
    lab.servers[ahead].restart();
    lab.wait_writer(&[ahead]).await;
    lab.check(lab.start_ledger().await).await;
    lab.rejoin(old).await;
}

/// Ends the test: the former primary has acknowledged writes that the writer lacks.
pub(super) async fn force_accepts_the_loss(lab: &mut Lab) {
    let old = lab.writer;
    let [ahead, behind] = lose_the_last_writes(lab).await;
    if lab.product == Product::MariaDb {
        lab.servers[ahead].restart();
        let alert = [
            "promotion_refused",
            &lab[ahead].address(),
            "semi-sync flag",
            "FORCE loses",
        ];
        lab.wait_alert(&alert).await;
        lab.servers[ahead].kill();
    }
    lab.command(lab.promote(behind) + " FORCE").await;
    lab.wait_writer(&[behind]).await;
    lab.wait_alert(&["unprotected", "Commits wait"]).await;
    lab.set_policy("min_copies = 1").await;
    let ledger = lab.start_ledger().await;

    // The old primary stays out, and loses no data.
    lab.servers[old].restart();
    let rows = lab.rows(old);
    let advice = match lab.product {
        Product::Postgres => "quorumsql rejoin",
        _ => "Rebuild it",
    };
    lab.wait_alert(&["needs_rejoin", &lab[old].address(), advice])
        .await;
    lab.wait_rounds(old).await;
    lab.cluster.wait_online(10, &[lab[behind].port()]).await;
    let is_used = format!(
        "SELECT role IN ('writer', 'reader') FROM failover_roles WHERE port = {}",
        lab[old].port()
    );
    lab.cluster.wait(&is_used, "0").await;
    ledger.finish().await;
    assert_eq!(lab.rows(old), rows);
    assert!(!lab.rows(behind).starts_with(&rows), "nothing was at stake");
}

/// A shutdown of MariaDB may have acknowledged the commits that waited.
pub(super) async fn an_unprotected_writer_is_not_replaced(lab: &mut Lab) {
    let [old, first, second] = lab.roles();
    let ledger = lab.start_ledger().await;
    let block = lab.cut_off(&[first, second]);
    lab.set_timeout(1000).await;
    lab.wait_state("protected", "0").await;
    lab.set_timeout(PATIENT_MS).await;
    lab.wait_alert(&["unprotected", "Commits wait"]).await;
    lab.servers[old].kill();
    lab.wait_alert(&[
        "promotion_refused",
        "not protected",
        &lab[old].address(),
        "FORCE loses",
    ])
    .await;
    lab.assert_refused(lab.promote(first), "not protected")
        .await;
    assert!(!lab[first].is_writable() && !lab[second].is_writable());

    drop(block);
    lab.servers[old].restart();
    lab.wait_writer(&[old]).await;
    lab.check(ledger).await;
    lab.wait_whole().await;
}

/// Each replica of MariaDB has an errant transaction, and then both have both.
pub(super) async fn forked_ackers_are_not_chosen_from(lab: &mut Lab) {
    let [old, first, second] = lab.roles();
    lab.check(lab.start_ledger().await).await;
    lab.wait_whole().await;
    let errant = |domain: u32| {
        format!(
            "SET gtid_domain_id = {domain}, server_id = {domain}; CREATE TABLE errant{domain} (id INT)"
        )
    };
    lab[first].query(&errant(71));
    lab[second].query(&errant(72));
    for replica in [first, second] {
        let named = format!("could be refused: {}", lab[replica].address());
        lab.wait_alert(&[&named]).await;
    }
    lab.servers[old].kill();
    let alert = [
        "promotion_refused",
        "has errant transactions",
        "FORCE loses",
    ];
    lab.wait_alert(&alert).await;
    assert!(!lab[first].is_writable() && !lab[second].is_writable());

    lab[first].query(&errant(72));
    lab[second].query(&errant(71));
    lab.wait_rounds(first).await;
    for replica in [first, second] {
        lab.assert_refused(lab.promote(replica), "errant transactions")
            .await;
    }
    lab[first].query("RESET MASTER");
    lab[second].query("RESET MASTER");
    lab.wait_writer(&[first, second]).await;
    lab.check(lab.start_ledger().await).await;
    lab.rejoin(old).await;
}

pub(super) async fn a_frozen_domain_promotes_only_for_an_operator(lab: &mut Lab) {
    let [old, target, other] = lab.roles();
    lab.check(lab.start_ledger().await).await;
    lab.wait_whole().await;
    lab.command(format!("FAILOVER FREEZE {}", lab.domain()))
        .await;
    let version = lab.cluster.role_version().await;
    lab.servers[old].kill();
    lab.wait_alert(&["no_writable_server"]).await;
    lab.wait_rounds(other).await;
    assert_eq!(lab.cluster.role_version().await, version);
    let source = match lab.product {
        Product::Postgres => "SHOW primary_conninfo",
        _ => "SHOW GLOBAL STATUS LIKE 'Slaves_running'; SHOW SLAVE STATUS",
    };
    for replica in [target, other] {
        let source = lab[replica].query(source);
        let is_trying = lab.product == Product::Postgres || source.contains("Connecting");
        assert!(
            is_trying && source.contains(&lab[old].port().to_string()),
            "{source}"
        );
    }

    lab.command(lab.promote(target)).await;
    lab.wait_writer(&[target]).await;
    lab.check(lab.start_ledger().await).await;
    lab.command(format!("FAILOVER UNFREEZE {}", lab.domain()))
        .await;
    lab.rejoin(old).await;
}

/// Leaves two servers with `min_copies` = 1.
pub(super) async fn a_target_without_an_acker_needs_min_copies_1(lab: &mut Lab) {
    let old = lab.writer;
    let replica = lab.replicas()[0];
    lab.wait_alert(&["unprepared", "min_copies = 1"]).await;
    let ledger = lab.start_ledger().await;
    lab.servers[old].kill();
    let alert = [
        "promotion_refused",
        &lab[replica].address(),
        "min_copies is 2",
    ];
    lab.wait_alert(&alert).await;
    assert!(!lab[replica].is_writable());

    lab.set_policy("min_copies = 1").await;
    lab.wait_writer(&[replica]).await;
    lab.wait_state("protected, ackers", "0 []").await;
    lab.check(ledger).await;
    lab.rejoin(old).await;
}
