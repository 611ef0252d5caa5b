//! The node names the things that a promotion does not carry over: connection settings and
//! scheduled events.

use quorumsql_harness::servers::{ManagedServer, Product};

use super::lab::Lab;
use super::rehearsal::{ctl, wait_prepare, wait_rehearsal};
use crate::support::{LIMIT, eventually};

/// A setting of a replica's connection with which it still reaches the lab's servers.
fn setting(product: Product) -> &'static str {
    match product {
        Product::Postgres => "sslrootcert='/etc/lab-ca.pem'",
        Product::MariaDb => "MASTER_SSL_VERIFY_SERVER_CERT=1",
        Product::Mysql => "SOURCE_TLS_VERSION='TLSv1.3'",
    }
}

fn add_setting(lab: &Lab, replica: usize) {
    let setting = setting(lab.product);
    let change = match &lab[replica] {
        ManagedServer::Postgres(server) => {
            let conninfo = format!("{} {setting}", lab[replica].query("SHOW primary_conninfo"));
            let conninfo = conninfo.replace('\'', "''");
            lab[replica].query(&format!("ALTER SYSTEM SET primary_conninfo = '{conninfo}'"));
            lab[replica].query("SELECT pg_reload_conf()");
            return server.wait_true("SELECT current_setting('primary_conninfo') ~ 'lab-ca'");
        }
        ManagedServer::MariaDb(_) => "CHANGE MASTER TO",
        ManagedServer::Mysql(_) => "CHANGE REPLICATION SOURCE TO",
    };
    lab[replica].query(&format!("STOP REPLICA; {change} {setting}; START REPLICA"));
}

fn has_setting(lab: &Lab, replica: usize) -> bool {
    match lab.product {
        Product::Postgres => (lab[replica].query("SHOW primary_conninfo")).contains("lab-ca"),
        // The client prints no names. `Master_SSL_Verify_Server_Cert` is the 34th column.
        Product::MariaDb => {
            let status = lab[replica].query("SHOW SLAVE STATUS");
            status.split('\t').nth(33) == Some("Yes")
        }
        Product::Mysql => (lab[replica].query("SHOW REPLICA STATUS")).contains("TLSv1.3"),
    }
}

/// Hands the domain over.
pub(super) async fn a_standby_keeps_its_settings_at_the_handover(lab: &Lab) {
    let standby = lab.replicas()[0];
    add_setting(lab, standby);
    wait_prepare(lab, setting(lab.product)).await;
    lab.set_policy("min_copies = 2").await;
    lab.wait_protected(&lab.replicas()).await;
    assert!(has_setting(lab, standby));
    wait_rehearsal(lab, &format!("degraded {}", lab[standby].address())).await;
    list_setting(lab).await;
}

async fn list_setting(lab: &Lab) {
    let text = setting(lab.product).replace('\'', "''");
    lab.set_policy(&format!("replication_options = '{text}'"))
        .await;
}

/// Once `replication_options` has the setting, the former primary gets the setting too.
pub(super) async fn connection_settings_are_named_until_they_are_kept(lab: &mut Lab) {
    let [old, target, other] = lab.roles();
    let setting = setting(lab.product);
    // The executor must not attach the replica halfway through the change.
    lab.set_policy("active = 0").await;
    add_setting(lab, other);
    lab.set_policy("min_copies = 2").await;
    lab.wait_whole().await;
    wait_prepare(lab, &format!("put {setting} into")).await;
    let dry_run = format!("{} DRY RUN", lab.switchover_to(target));
    let is_named = |answer: &str| answer.contains(setting);
    (lab.cluster.wait_node(1, &dry_run, setting, is_named)).await;

    list_setting(lab).await;
    wait_rehearsal(lab, "ready").await;
    let report = ctl(lab, "doctor");
    assert!(!report.contains("replication_options"), "{report}");
    let plan = ctl(
        lab,
        &format!("failover switchover {} --dry-run", lab[target].address()),
    );
    let plan = Vec::from_iter(plan.split_whitespace()).join(" ");
    for (server, roles) in [
        (old, "writer quarantined"),
        (target, "reader writer"),
        (other, "reader reader"),
    ] {
        assert!(
            plan.contains(&format!("{} {roles}", lab[server].address())),
            "{plan}"
        );
    }
    lab.command(lab.switchover_to(target)).await;
    lab.wait_writer(&[target]).await;
    lab.rejoin_after_switchover(old).await;
    assert!(has_setting(lab, old) && has_setting(lab, other));
}

/// Leaves a former MariaDB primary with extra commits from a scheduled event.
pub(super) async fn a_running_event_scheduler_is_named(lab: &mut Lab) {
    let [old, target, _] = lab.roles();
    // A scheduler without events, as MySQL has by default, refuses nothing.
    lab[old].query("SET GLOBAL event_scheduler = ON");
    let plain = format!("{} DRY RUN", lab.switchover_to(target));
    let is_planned = |answer: &str| answer.contains("dry_run");
    (lab.cluster.wait_node(1, &plain, "a plan", is_planned)).await;
    lab[old].query(
        "CREATE TABLE ticks (server INT); \
         CREATE EVENT tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO ticks VALUES (@@server_id)",
    );
    let named = "the event scheduler runs, and its events do not move";
    wait_prepare(lab, named).await;
    for command in [lab.switchover_to(target), lab.promote(target)] {
        lab.assert_refused(command, "say ACCEPT 'events'").await;
    }
    let switchover = format!("{} ACCEPT 'events'", lab.switchover_to(target));
    let dry_run = format!("{switchover} DRY RUN");
    let is_named = |answer: &str| answer.contains(named) && answer.contains("ALTER DEFINER");
    (lab.cluster.wait_node(1, &dry_run, named, is_named)).await;
    wait_rehearsal(lab, "ready").await;

    let answer = lab.cluster.ask(&switchover).await;
    assert!(answer.contains(" open ") && is_named(&answer), "{answer}");
    lab.wait_writer(&[target]).await;
    if lab.product == Product::MariaDb {
        // Whether the event commits before the server is attached or afterwards, an alert tells.
        let sql = "SHOW FAILOVER STATUS";
        let address = lab[old].address();
        let is_told = |status: &str| {
            status.contains(&format!("{address}: it has errant transactions"))
                || status.contains("needs_rejoin") && status.contains("the event scheduler runs")
        };
        lab.cluster.wait_node(1, sql, "an alert", is_told).await;
    }

    let definer = "SELECT definer FROM information_schema.events";
    let definer = lab[target].query(definer);
    lab[target].query(&format!(
        "ALTER DEFINER = {definer} EVENT demo.tick ENABLE; SET GLOBAL event_scheduler = ON"
    ));
    let own = "SELECT COUNT(*) > 0 FROM ticks WHERE server = @@server_id";
    let runs = async || lab[target].query(own) == "1";
    eventually("the event to run on the new writer", LIMIT, runs).await;
}
