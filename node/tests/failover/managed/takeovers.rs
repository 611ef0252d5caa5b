//! Replicas that work under their own account, at the handover.

use quorumsql_harness::depth;
use quorumsql_harness::servers::{ManagedServer, Product};

use super::lab::Lab;
use crate::support::{LIMIT, eventually};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_standbys_are_put_back() {
    run(Product::Postgres, "sslmode=verify-full").await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_replicas_are_put_back() {
    run(
        Product::MariaDb,
        "SOURCE_SSL=1,SOURCE_SSL_VERIFY_SERVER_CERT=1",
    )
    .await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_replicas_are_put_back() {
    run(Product::Mysql, "SOURCE_SSL_VERIFY_SERVER_CERT=1").await;
}

/// No replica can connect with `bad_options`.
async fn run(product: Product, bad_options: &str) {
    let servers = if product == Product::Mysql {
        depth(2, 3)
    } else {
        3
    };
    let mut lab = Lab::start(product, 1, servers).await;
    lab[0].query(match product {
        Product::Postgres => "CREATE ROLE own_account LOGIN REPLICATION PASSWORD 'own'",
        _ => "CREATE USER own_account IDENTIFIED BY 'own'; GRANT REPLICATION SLAVE ON *.* TO own_account",
    });
    assert_replicated(&mut lab).await;
    for replica in lab.replicas() {
        use_own_account(&lab, replica);
    }
    assert_replicated(&mut lab).await;
    interrupt_trial(&lab, *lab.replicas().last().expect("a replica"));

    let row = format!(
        "REPLACE INTO failover_domains (protocol, writer_hostgroup, executor, replication_options) \
         VALUES ('{}', 10, 'managed', '{bad_options}')",
        product.protocol()
    );
    lab.cluster
        .execute(&[&row, "LOAD FAILOVER TO RUNTIME"])
        .await;
    for replica in lab.replicas() {
        let named = format!("{}: \"replicate from", lab[replica].address());
        lab.wait_alert(&["ineffective", &named, "settings back"])
            .await;
    }
    assert_replicated(&mut lab).await;
    // The executor repeats the trial, during which a standby has the executor's account.
    let are_put_back = async || lab.replicas().iter().all(|it| has_own_account(&lab, *it));
    eventually("the replicas' own account", LIMIT, are_put_back).await;

    let ledger = lab.start_ledger().await;
    lab.set_policy("replication_options = ''").await;
    lab.wait_protected(&lab.replicas()).await;
    lab.check(ledger).await;
    lab.wait_whole().await;
    assert!(!lab.replicas().iter().any(|it| has_own_account(&lab, *it)));
}

async fn assert_replicated(lab: &mut Lab) {
    lab.check(lab.start_ledger().await).await;
    for replica in lab.replicas() {
        let is_equal = async || lab.rows(replica) == lab.rows(0);
        eventually("a replica with the writer's rows", LIMIT, is_equal).await;
    }
}

/// The servers form a chain, and MariaDB's first replica uses no GTIDs.
fn use_own_account(lab: &Lab, replica: usize) {
    let port = lab[replica - 1].port();
    let account = "SOURCE_USER = 'own_account', SOURCE_PASSWORD = 'own'";
    let change = match &lab[replica] {
        ManagedServer::Postgres(server) => {
            let conninfo = format!("host=127.0.0.1 port={port} user=own_account password=own");
            return server.set("primary_conninfo", &conninfo);
        }
        ManagedServer::MariaDb(_) => {
            let source = if replica == 1 {
                "SOURCE_USE_GTID = no".into()
            } else {
                format!("SOURCE_PORT = {port}")
            };
            format!("CHANGE MASTER TO {account}, {source}").replace("SOURCE", "MASTER")
        }
        ManagedServer::Mysql(_) => {
            format!("CHANGE REPLICATION SOURCE TO {account}, SOURCE_PORT = {port}")
        }
    };
    lab[replica].query(&format!("STOP REPLICA; {change}; START REPLICA"));
}

/// Leaves a replica as a leader does that dies in a trial.
fn interrupt_trial(lab: &Lab, replica: usize) {
    let changes = match lab.product {
        Product::Postgres => return,
        Product::MariaDb => {
            "CHANGE MASTER TO MASTER_HOST = '127.0.0.1.quorumsql.invalid'; CHANGE MASTER TO MASTER_HOST"
        }
        Product::Mysql => "CHANGE REPLICATION SOURCE TO SOURCE_HOST",
    };
    lab[replica].query(&format!(
        "STOP REPLICA; {changes} = '127.0.0.1' FOR CHANNEL 'quorumsql_trial'"
    ));
}

fn has_own_account(lab: &Lab, replica: usize) -> bool {
    let sql = match lab.product {
        Product::Postgres => "SHOW primary_conninfo",
        _ => "SHOW REPLICA STATUS",
    };
    lab[replica].query(sql).contains("own_account")
}
