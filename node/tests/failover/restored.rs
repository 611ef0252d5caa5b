//! A cluster that was made from a backup.

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::servers::{MariaDb, Postgres};

use crate::mariadb::{LOAD, Pair};
use crate::support::Cluster;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_says_that_it_has_not_decided_yet() {
    const PHASE: &str = "SELECT phase FROM failover_state WHERE protocol = 'mysql'";
    let mut cluster = Cluster {
        demo: Demo::start(1, &[]),
        protocol: "mysql",
        nodes: vec![1],
    };
    let directory = cluster.demo.node_dir(1);
    cluster.wait(PHASE, "open").await;
    // The freeze is restored too, and keeps the new cluster from deciding at once.
    cluster.execute(&["FAILOVER FREEZE HOSTGROUP 10"]).await;
    cluster.demo.create_backup(1);
    cluster.demo.kill(1);
    std::fs::remove_dir_all(directory.join("data")).expect("a data directory");
    cluster.demo.restore_backup(1);

    cluster
        .wait_alert("undecided: this cluster has not decided yet")
        .await;
    cluster.wait(PHASE, "closed").await;
    cluster.execute(&["FAILOVER UNFREEZE HOSTGROUP 10"]).await;
    cluster.wait(PHASE, "open").await;
    cluster.wait_no_alert("undecided").await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_serves_a_lone_server_unless_it_shows_a_replica() {
    let postgres = Postgres::start(&[]);
    let mariadb = MariaDb::start(1, &[]);
    let mut cluster = Cluster::start(1, "mysql", &[mariadb.port]);
    cluster.demo.add_domain("pgsql", &postgres.address());
    let phases = "SELECT group_concat(phase) FROM failover_state";
    cluster.wait(phases, "open,open").await;
    cluster.demo.create_backup(1);
    let _waits = mariadb.root("SET GLOBAL rpl_semi_sync_master_enabled = 1");
    let _kept = postgres.root(
        "postgres",
        "SELECT pg_create_physical_replication_slot('a')",
    );
    cluster.demo.kill(1);
    std::fs::remove_dir_all(cluster.demo.node_dir(1).join("data")).expect("a data directory");
    cluster.demo.restore_backup(1);
    for server in [mariadb.address(), postgres.address()] {
        let alert =
            format!("{server} was the primary when the backup was made, but it shows signs");
        cluster.wait_alert(&alert).await;
    }
    cluster.wait(phases, "closed,closed").await;

    let _alone = mariadb.root("SET GLOBAL rpl_semi_sync_master_enabled = 0");
    let _dropped = postgres.root("postgres", "SELECT pg_drop_replication_slot('a')");
    cluster.wait(phases, "open,open").await;
    cluster.wait_online(10, &[mariadb.port]).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_brings_a_former_primary_back() {
    let mut pair = Pair::start(1).await;
    pair.cluster.demo.create_backup(1);
    pair.switch_over();
    pair.wait_settled().await;
    let _writable = pair.replica.root("STOP SLAVE; SET GLOBAL read_only = 0");
    step!(only_force_changes_the_rows_of_the_writes(&pair));
    step!(a_former_primary_keeps_its_quarantine_without_a_row(&pair).await);
    step!(a_backup_from_before_the_failover_opens_no_former_primary(&mut pair).await);
}

fn only_force_changes_the_rows_of_the_writes(pair: &Pair) {
    let demo = &pair.cluster.demo;
    // A confirmation of empty tables is no FORCE.
    demo.admin(
        1,
        "SET admin-force_empty_load = 'all'; LOAD ADMIN VARIABLES TO RUNTIME",
    );
    let new = pair.writer.port;
    for (change, harm) in [
        (
            "DELETE FROM mysql_replication_hostgroups".to_owned(),
            format!("could go to {}", pair.replica.address()),
        ),
        (
            format!("DELETE FROM mysql_servers WHERE port = {new}"),
            format!("would lose its primary {}", pair.writer.address()),
        ),
    ] {
        demo.admin(1, &change);
        let refusal = demo.try_admin(1, LOAD).expect_err(&change).to_string();
        assert!(refusal.contains(&harm), "{refusal}");
        demo.admin(1, &format!("{LOAD} FORCE DRY RUN"));
        demo.admin(1, "LOAD MYSQL SERVERS FROM DISK");
    }
}

async fn a_former_primary_keeps_its_quarantine_without_a_row(pair: &Pair) {
    let Pair {
        cluster,
        writer,
        replica: old,
    } = pair;
    let latch = format!(
        "SELECT latched FROM failover_roles WHERE port = {}",
        old.port
    );
    cluster.wait(&latch, "1").await;
    let delete = format!("DELETE FROM mysql_servers WHERE port = {}", old.port);
    cluster.execute(&[&delete, LOAD]).await;
    cluster.wait_rounds("read_only", writer.port, 3).await;
    assert_eq!(cluster.ask(&latch).await, "1");

    let demo = &cluster.demo;
    let without_domain =
        "DELETE FROM mysql_replication_hostgroups; UPDATE mysql_servers SET hostgroup_id = 10";
    demo.admin(1, without_domain);
    let refusal = demo.try_admin(1, LOAD).expect_err("no FORCE").to_string();
    assert!(refusal.contains("would forget the quarantine"), "{refusal}");
    demo.admin(1, "LOAD MYSQL SERVERS FROM DISK");
}

async fn a_backup_from_before_the_failover_opens_no_former_primary(pair: &mut Pair) {
    let cluster = &mut pair.cluster;
    cluster.demo.kill(1);
    std::fs::remove_dir_all(cluster.demo.node_dir(1).join("data")).expect("a data directory");
    cluster.demo.restore_backup(1);
    let rival = format!("{} is writable too", pair.writer.address());
    cluster.wait_alert(&rival).await;
    cluster.wait_online(10, &[]).await;
    let _demoted = pair.replica.root("SET GLOBAL read_only = 1");
    cluster.wait_writer(pair.writer.port).await;
}
