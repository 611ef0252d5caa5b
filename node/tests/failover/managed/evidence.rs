//! `ready` rests on logins, access rules and settings, and `unverified` names the rest.

use std::fs;

use quorumsql_harness::servers::{ManagedServer, Product};

use super::lab::Lab;
use super::rehearsal::{ctl, wait_prepare, wait_rehearsal};
use crate::support::{LIMIT, eventually, try_mysql};

/// Waits until the rehearsal is `ready`, and nothing is unverified.
async fn wait_verified(lab: &Lab) {
    lab.cluster
        .wait(&format!("FAILOVER PREPARE {}", lab.domain()), "")
        .await;
    // The three columns after `rehearsal` are empty; one of them lists what is unverified.
    let is_verified = |status: &str| status.contains(" managed ready    ");
    (lab.cluster
        .wait_node(1, "SHOW FAILOVER STATUS", "nothing unverified", is_verified))
    .await;
}

async fn set_user(lab: &Lab, password: Option<&str>) {
    let protocol = lab.cluster.protocol;
    let change = match password {
        Some(password) => format!(
            "REPLACE INTO {protocol}_users (username, password, default_hostgroup) VALUES ('shop', '{password}', 10)"
        ),
        None => format!("DELETE FROM {protocol}_users WHERE username = 'shop'"),
    };
    lab.cluster
        .execute(&[&change, &format!("LOAD {protocol} USERS TO RUNTIME")])
        .await;
}

/// Waits until `unverified` has `text`, and asserts that nothing else follows from that.
async fn assert_only_unverified(lab: &Lab, text: &str) {
    lab.wait_alert(&[" managed ready", text]).await;
    lab.cluster
        .wait(&format!("FAILOVER PREPARE {}", lab.domain()), "")
        .await;
    lab.command(format!("{} DRY RUN", lab.switchover_to(lab.replicas()[0])))
        .await;
    let status = ctl(lab, "failover status");
    assert!(
        status.contains(text) && !status.contains("failover_at_risk"),
        "{status}"
    );
}

/// Replaces the first line of a server's `pg_hba.conf`, which is a comment at first.
fn set_first_rule(lab: &Lab, server: usize, line: &str) {
    let path = lab[server].query("SHOW hba_file");
    let rules = lab[server].query(&format!("SELECT pg_read_file('{path}')"));
    let (_, rest) = rules.split_once('\n').expect("several lines");
    fs::write(path, format!("{line}\n{rest}\n")).expect("a writable file");
    lab[server].query("SELECT pg_reload_conf()");
}

pub(super) async fn access_rules_are_checked(lab: &Lab) {
    let [writer, target, _] = lab.roles();
    assert_only_unverified(lab, "GRANT SELECT ON pg_hba_file_rules").await;
    let ManagedServer::Postgres(primary) = &lab[writer] else {
        panic!("only PostgreSQL has pg_hba.conf")
    };
    let _granted = primary.root("postgres",
        "GRANT SELECT ON pg_hba_file_rules TO executor; GRANT EXECUTE ON FUNCTION pg_hba_file_rules() TO executor",
    );
    wait_verified(lab).await;
    for (rule, problem) in [
        (
            "host replication +pg_monitor 127.0.0.0/8 reject",
            "host replication,postgres executor 127.0.0.1/32",
        ),
        ("host demo demo all reject", "refuses the login of demo"),
        (
            "host postgres executor all reject",
            "refuses the login of the failover user",
        ),
    ] {
        set_first_rule(lab, target, rule);
        wait_prepare(lab, problem).await;
        wait_rehearsal(lab, &format!("refused {}", lab[target].address())).await;
        lab.assert_refused(lab.switchover_to(target), problem).await;
    }
    set_first_rule(lab, target, "host replication all samenet reject");
    lab.cluster
        .wait(&format!("FAILOVER PREPARE {}", lab.domain()), "")
        .await;
    assert_only_unverified(lab, "whether it is allowed").await;
    set_first_rule(lab, target, "#");
    set_user(lab, Some(&format!("md5{}", "0".repeat(32)))).await;
    assert_only_unverified(lab, "the login of shop").await;
    set_user(lab, None).await;
    wait_verified(lab).await;
}

pub(super) async fn a_higher_limit_on_a_standby_is_named(lab: &mut Lab) {
    let target = lab.replicas()[0];
    lab[target].query("ALTER SYSTEM SET max_locks_per_transaction = 200");
    lab.servers[target].shut_down();
    lab.servers[target].restart();
    wait_prepare(lab, "ALTER SYSTEM SET max_locks_per_transaction = 200").await;
    lab[target].query("ALTER SYSTEM RESET max_locks_per_transaction");
    lab.servers[target].shut_down();
    lab.servers[target].restart();
    lab.wait_whole().await;
    wait_verified(lab).await;
}

/// The value is in no setting until the next start, which may be the one after a crash.
pub(super) async fn a_lowered_limit_on_the_primary_is_named(lab: &Lab) {
    let writer = &lab[lab.writer];
    writer.query("ALTER SYSTEM SET max_locks_per_transaction = 32");
    wait_prepare(lab, "max_locks_per_transaction is lowered to 32").await;
    wait_rehearsal(lab, &format!("degraded {}", writer.address())).await;
    writer.query("ALTER SYSTEM RESET max_locks_per_transaction");
    writer.query("SELECT pg_reload_conf()");
    wait_verified(lab).await;
}

/// The replica locks the account after three wrong passwords.
pub(super) async fn a_refused_user_is_named_and_not_locked(lab: &Lab) {
    let target = lab.replicas()[0];
    let (create, unlock, lock) = match lab.product {
        Product::Mysql => (
            "CREATE USER shop IDENTIFIED BY 'shop' FAILED_LOGIN_ATTEMPTS 3 PASSWORD_LOCK_TIME 1",
            "SET GLOBAL super_read_only = 0",
            "SET GLOBAL super_read_only = 1",
        ),
        _ => (
            "CREATE USER shop IDENTIFIED BY 'shop'",
            "SET GLOBAL max_password_errors = 3",
            "DO 0",
        ),
    };
    let set_password = |password| {
        lab[target].query(&format!(
            "SET sql_log_bin = 0; {unlock}; ALTER USER shop IDENTIFIED BY '{password}'; {lock}"
        ))
    };
    lab[lab.writer].query(create);
    for replica in lab.replicas() {
        let has_it = async || {
            lab[replica].query("SELECT COUNT(*) FROM mysql.user WHERE user = 'shop'") == "1"
        };
        eventually("the account on a replica", LIMIT, has_it).await;
    }
    set_password("other");
    set_user(lab, Some("shop")).await;
    wait_prepare(lab, "refuses the login of shop").await;
    for _ in 0..4 {
        lab.assert_refused(lab.switchover_to(target), "refuses the login of shop")
            .await;
    }
    let login = try_mysql("127.0.0.1", lab[target].port(), "shop", "other", None).await;
    drop(login.expect("the account is not locked"));
    set_password("shop");
    wait_verified(lab).await;

    set_user(lab, Some("wrong")).await;
    assert_only_unverified(lab, "the login of shop (it fails on the primary").await;
    set_user(lab, None).await;
    wait_verified(lab).await;
}
