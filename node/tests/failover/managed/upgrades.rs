//! A major upgrade of MySQL or MariaDB by switchover, with the manual's statements.

use quorumsql_harness::servers::{ManagedServer, Product};

use super::lab::Lab;
use super::rehearsal::{wait_prepare, wait_rehearsal};
use crate::ledger::assert_no_errors;
use crate::support::{LIMIT, admin, eventually, text};

const PAGE: &str = include_str!("../../../../docs/operate/database-upgrade.md");
const PATIENT_DRAIN: &str = "drain_ms = 120000";

/// The first primary, which is upgraded after a failover.
const LOST: usize = 0;
/// The replica that is upgraded first.
const NEW: usize = 1;
/// The replica that keeps the old version.
const OLD: usize = 2;

/// The blocks of the manual's section, in order.
#[derive(Clone, Copy)]
enum Block {
    Downtime,
    Prepare,
    Switchover,
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_is_upgraded_by_switchover() {
    let mut lab = Lab::start(Product::MariaDb, 1, 3).await;
    let version = lab[OLD].query("SELECT @@version");
    assert!(
        version.starts_with("10."),
        "the MariaDB 10.11 of Debian 12 is needed, not {version}"
    );
    stage!(a_replica_is_upgraded = upgrade_a_replica(&mut lab).await);
    stage!(a_failover_prefers_the_old_version(&mut lab).await);
    wait_prepare(&lab, "put SOURCE_SSL=0 into").await;
    lab.set_policy(&format!(
        "{PATIENT_DRAIN}, replication_options = 'SOURCE_SSL=0'"
    ))
    .await;
    steps!(warnings_block_no_switchover(&mut lab, "character_set_collations is").await);
}

mod long {
    use super::*;

    #[test(flavor = "multi_thread", worker_threads = 2)]
    async fn mysql_is_upgraded_by_switchover() {
        let mut lab = Lab::start_on(Product::Mysql, 1, ManagedServer::older_mysql(3)).await;
        lab[LOST].query("CREATE USER shop IDENTIFIED WITH mysql_native_password BY 'shop'");
        stage!(a_replica_is_upgraded = upgrade_a_replica(&mut lab).await);
        stage!(a_failover_prefers_the_old_version(&mut lab).await);
        lab.wait_whole().await;

        let user = "INSERT INTO mysql_users (username, password, default_hostgroup) VALUES ('shop', 'shop', 10)";
        lab.cluster
            .execute(&[user, "LOAD MYSQL USERS TO RUNTIME"])
            .await;
        wait_prepare(&lab, "mysql_native_password").await;
        lab.assert_refused(lab.switchover_to(NEW), "refuses the login of shop")
            .await;
        lab[OLD].query("ALTER USER shop IDENTIFIED WITH caching_sha2_password BY 'shop'");
        lab[NEW].query("SET GLOBAL time_zone = '+01:00'");
        steps!(warnings_block_no_switchover(&mut lab, "time_zone is").await);
    }
}

/// Runs a block for `server`, and returns the last answer.
async fn run_block(lab: &Lab, block: Block, server: usize) -> String {
    let (_, section) = PAGE
        .split_once("## MySQL and MariaDB\n")
        .expect("the section");
    let block = section.split("```text\n").nth(block as usize + 1);
    let lines = block.expect("the block").lines();
    let mut session = admin(&lab.cluster.demo.host(1)).await;
    let mut answer = Vec::new();
    for line in lines.take_while(|line| *line != "```") {
        answer = text(
            &mut session,
            &line.replace("db2:3306", &lab[server].address()),
        )
        .await;
    }
    answer.concat().join(" ")
}

/// The warning about a server that is older than [`NEW`].
fn version_warning(lab: &Lab) -> String {
    format!("so its replication from {} could stop", lab[NEW].address())
}

async fn upgrade_a_replica(lab: &mut Lab) {
    lab.manage(PATIENT_DRAIN).await;
    let ledger = lab.start_ledger().await;
    run_block(lab, Block::Downtime, NEW).await;
    lab.wait_protected(&[OLD]).await;
    lab.servers[NEW].shut_down();
    lab.servers[NEW].upgrade();
    run_block(lab, Block::Prepare, NEW).await;
    assert_no_errors(&lab.check(ledger).await);
    lab.wait_whole().await;
    wait_prepare(lab, &version_warning(lab)).await;
}

async fn a_failover_prefers_the_old_version(lab: &mut Lab) {
    let row = format!(
        "INSERT INTO failover_servers (protocol, hostname, port, promotion_rule) VALUES ('mysql', '127.0.0.1', {}, 'prefer')",
        lab[NEW].port()
    );
    lab.cluster
        .execute(&[&row, "LOAD FAILOVER TO RUNTIME"])
        .await;
    let position =
        "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('gtid_binlog_pos', 'gtid_executed')";
    let has_all = async || lab[OLD].query(position) == lab[LOST].query(position);
    eventually("the writer's position", LIMIT, has_all).await;
    lab.servers[LOST].shut_down();
    lab.wait_writer(&[OLD]).await;
    lab.servers[LOST].upgrade();
}

#[has_steps]
async fn warnings_block_no_switchover(lab: &mut Lab, difference: &str) {
    lab.wait_whole().await;
    let warnings = [&version_warning(lab), difference];
    wait_prepare(lab, difference).await;
    let answer = switch_over(lab, NEW).await;
    for warning in warnings {
        assert!(answer.contains(warning), "{warning}: {answer}");
        wait_prepare(lab, warning).await;
        lab.wait_alert(&[" managed degraded", warning]).await;
    }
    stage!(the_printed_statements_make_tables_equal(lab).await);
    switch_over(lab, OLD).await;
}

async fn switch_over(lab: &mut Lab, target: usize) -> String {
    wait_rehearsal(lab, "degraded").await;
    let ledger = lab.start_ledger().await;
    let answer = run_block(lab, Block::Switchover, target).await;
    lab.wait_writer(&[target]).await;
    assert_no_errors(&lab.check(ledger).await);
    lab.wait_whole().await;
    answer
}

async fn the_printed_statements_make_tables_equal(lab: &Lab) {
    let mut session = admin(&lab.cluster.demo.host(1)).await;
    let prepare = format!("FAILOVER PREPARE {}", lab.domain());
    eventually("equal defaults", LIMIT, async || {
        let rows = text(&mut session, &prepare).await;
        let Some(row) = rows.iter().find(|row| row[1].contains("defaults differ")) else {
            // The warning about the version shows that there is a rehearsal.
            return rows
                .iter()
                .any(|row| row[1].contains(&version_warning(lab)));
        };
        let server = lab.servers.iter().find(|one| one.address() == row[0]);
        server.expect("a member").query(&row[2]);
        false
    })
    .await;
    lab[NEW].query("CREATE TABLE words (word TEXT) CHARACTER SET utf8mb4");
    let collation =
        "SELECT table_collation FROM information_schema.tables WHERE table_name = 'words'";
    let is_equal = async || lab[OLD].query(collation) == lab[NEW].query(collation);
    eventually("one collation", LIMIT, is_equal).await;
}
