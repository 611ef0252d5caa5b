//! Running copies of a replica, and the manual's runbook for a restore.

use std::fs;
use std::path::{Path, PathBuf};

use quorumsql_harness::installed::give_to_server;
use quorumsql_harness::own_file;
use quorumsql_harness::process::run;
use quorumsql_harness::servers::{ManagedServer, Postgres, Product};

use super::lab::Lab;
use crate::support::{LIMIT, eventually};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_is_cheated_by_no_copy_and_no_restore() {
    let (mut lab, copy) = start_with_outsider(Product::Postgres).await;
    stage!(a_copy_with_a_standbys_name_ends_the_protection(&mut lab, copy).await);
    let backup = lab[0].data().with_file_name("backup");
    base_backup(&lab[0], &backup, &[]);
    let recovery =
        "restore_command = false\nrecovery_target = immediate\nrecovery_target_action = promote\n";
    let settings = backup.join("postgresql.auto.conf");
    fs::write(
        &settings,
        own_file::read_to_string(&settings).unwrap() + recovery,
    )
    .unwrap();
    fs::write(backup.join("recovery.signal"), "").unwrap();
    step!(a_restore_outlasts_the_next_failover(&mut lab, backup).await);
}

async fn a_copy_with_a_standbys_name_ends_the_protection(lab: &mut Lab, copy: ManagedServer) {
    let ManagedServer::Postgres(standby) = &copy else {
        unreachable!("the product is PostgreSQL")
    };
    let conninfo = lab[1].query("SHOW primary_conninfo");
    standby.set("primary_conninfo", &conninfo.replace('\'', "''"));
    let ledger = lab.start_ledger().await;
    lab.wait_alert(&["unprotected", "under the name of", &lab[1].address()])
        .await;
    lab.wait_state("protected", "0").await;
    drop(copy);
    lab.check(ledger).await;
    lab.wait_whole().await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_is_cheated_by_no_copy_and_no_restore() {
    let (mut lab, copy) = start_with_outsider(Product::MariaDb).await;
    stage!(a_copy_with_a_replicas_id_ends_the_protection(&mut lab, copy).await);
    let backup = stage!(a_writer_reopens_after_a_cold_backup_in_a_downtime(&mut lab).await);
    step!(a_restore_outlasts_the_next_failover(&mut lab, backup).await);
}

async fn a_copy_with_a_replicas_id_ends_the_protection(lab: &mut Lab, copy: ManagedServer) {
    // The freeze keeps the replica away, so the number of connections stays right.
    lab.command(format!("FAILOVER FREEZE {}", lab.domain()))
        .await;
    lab[1].query("STOP SLAVE IO_THREAD");
    copy.query(
        "STOP SLAVE; SET GLOBAL server_id = 2, GLOBAL rpl_semi_sync_slave_enabled = 1; START SLAVE",
    );
    let ledger = lab.start_ledger().await;
    lab.wait_alert(&["unprotected", "stop any copy"]).await;
    lab.wait_state("protected", "0").await;
    lab.check(ledger).await;
    drop(copy);
    lab.command(format!("FAILOVER UNFREEZE {}", lab.domain()))
        .await;
    lab.wait_whole().await;
}

/// A protected domain of two servers, and a further replica that is no member.
async fn start_with_outsider(product: Product) -> (Lab, ManagedServer) {
    let mut servers = product.replicated(3);
    let outsider = servers.remove(2);
    let lab = Lab::start_on(product, 1, servers).await;
    lab.manage("min_copies = 1").await;
    (lab, outsider)
}

async fn a_writer_reopens_after_a_cold_backup_in_a_downtime(lab: &mut Lab) -> PathBuf {
    let address = lab[0].address();
    let data = lab[0].data();
    let backup = data.with_file_name("backup");
    lab.command(format!(
        "FAILOVER DOWNTIME '{address}' FOR 600 REASON 'backup'"
    ))
    .await;
    lab.servers[0].shut_down();
    let _copied = run(&[
        "cp",
        "-a",
        &data.to_string_lossy(),
        &backup.to_string_lossy(),
    ]);
    lab.servers[0].restart();
    lab.cluster
        .wait_role(lab[0].port(), "writer went_back")
        .await;
    lab.wait_whole().await;
    lab.command(format!("FAILOVER END DOWNTIME '{address}'"))
        .await;
    backup
}

/// Takes the steps of `docs/operate/failover.md#restore-the-primary-from-a-backup` after all rows were deleted.
async fn a_restore_outlasts_the_next_failover(lab: &mut Lab, backup: PathBuf) {
    let is_postgres = lab.product == Product::Postgres;
    lab[0].query("DELETE FROM ledger");
    lab.command(format!("FAILOVER FREEZE {}", lab.domain()))
        .await;
    lab.servers.iter_mut().for_each(ManagedServer::shut_down);
    start_from(&mut lab.servers[0], &backup);
    if is_postgres {
        lab.wait_alert(&["unprotected", "is on timeline 2", "FORCE"])
            .await;
        lab.wait_state("protected, highest_timeline", "0 1").await;
        lab[0].query("ALTER SYSTEM RESET recovery_target");
    }
    let [writer, replica] = &mut lab.servers[..] else {
        unreachable!("there are two servers")
    };
    if is_postgres {
        base_backup(writer, &backup, &["-R"]);
        start_from(replica, &backup);
    } else {
        replica.rebuild(writer);
    }
    // The command is refused until the cluster has seen the server.
    let adopt = async || {
        lab.begin(lab.promote(0) + " FORCE")
            .await
            .expect("the task ends")
            .is_ok()
            && lab[0].is_writable()
    };
    eventually("the adoption", LIMIT, adopt).await;
    lab.command(format!("FAILOVER UNFREEZE {}", lab.domain()))
        .await;
    lab.wait_whole().await;
    lab.check(lab.start_ledger().await).await;

    lab.servers[0].kill();
    lab.wait_writer(&[1]).await;
    lab.check(lab.start_ledger().await).await;
}

fn base_backup(source: &ManagedServer, to: &Path, options: &[&str]) {
    let program = Postgres::client_program("pg_basebackup");
    let to = to.to_string_lossy();
    let login = format!(
        "host=127.0.0.1 port={} user=executor password=executor",
        source.port()
    );
    let command: [&str; 7] = [
        &program,
        "-d",
        &login,
        "-D",
        &to,
        "--checkpoint=fast",
        "--no-sync",
    ];
    let _copied = run(&[&command, options].concat());
}

/// Replaces the data of a stopped server, and starts the server.
fn start_from(server: &mut ManagedServer, backup: &Path) {
    fs::remove_dir_all(server.data()).expect("the directory is ours");
    fs::rename(backup, server.data()).expect("the directory is ours");
    give_to_server(&server.data().display().to_string());
    server.restart();
}
