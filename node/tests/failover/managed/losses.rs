//! Writers and targets that are lost in other ways than by a plain death.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::PathBuf;

use quorumsql_harness::cluster::SmallDisk;
use quorumsql_harness::network::Network;
use quorumsql_harness::process::{self, Signal};
use quorumsql_harness::servers::{ManagedServer, Mysql9, Product};

use super::lab::{Lab, PATIENT_MS};
use crate::support::{LIMIT, eventually};

/// The free space of a small disk, in MiB.
const ROOM: u32 = 128;

/// PostgreSQL's commits have waited all the time, so the standbys have every acknowledged write.
pub(super) async fn a_stall_before_the_death_needs_no_force(lab: &mut Lab) {
    let old = lab.writer;
    let standbys = lab.replicas();
    let ledger = lab.start_ledger().await;
    let block = lab.cut_off(&standbys);
    lab.set_timeout(1000).await;
    lab.wait_alert(&["unprotected", "Commits wait"]).await;
    lab.wait_state("protected, position IS NOT NULL", "1 1")
        .await;
    lab.set_timeout(PATIENT_MS).await;
    lab.servers[old].kill();
    lab.wait_writer(&standbys).await;
    drop(block);
    lab.check(ledger).await;
    lab.rejoin(old).await;
}

/// PostgreSQL tells its sessions of a shutdown. The grace time is the executor's timeout.
pub(super) async fn a_restart_is_no_failover(lab: &mut Lab) {
    let old = lab.writer;
    let standbys = lab.replicas();
    let shut_down = |lab: &mut Lab| match &mut lab.servers[old] {
        ManagedServer::Postgres(server) => server.shut_down(Signal::INT),
        _ => panic!("only PostgreSQL announces its shutdown to idle sessions"),
    };
    let ledger = lab.start_ledger().await;
    shut_down(lab);
    lab.wait_alert(&["no_writable_server"]).await;
    lab.servers[old].restart();
    lab.wait_writes(&ledger).await;
    lab.wait_writer(&[old]).await;
    lab.wait_protected(&standbys).await;

    shut_down(lab);
    lab.set_timeout(1000).await;
    lab.wait_writer(&standbys).await;
    lab.set_timeout(PATIENT_MS).await;
    lab.check(ledger).await;
    lab.rejoin(old).await;
}

/// Takes three nodes, and ends the test.
pub(super) async fn a_writer_that_only_one_node_reaches_is_replaced(lab: &mut Lab) {
    let old = lab.writer;
    let replicas = lab.replicas();
    let network = Network::of(&mut lab.cluster.demo, 3);
    lab.set_silence(2000).await;
    lab.set_timeout(3000).await;
    let ledger = lab.start_ledger().await;
    for node in [1, 2] {
        network.cut_server(node, lab[old].port());
    }
    let verdicts = format!("SHOW FAILOVER VERDICTS {}", lab.domain());
    let is_contested = |rows: &str| rows.contains("contested");
    (lab.cluster
        .wait_node(3, &verdicts, "contested", is_contested))
    .await;
    ledger.wait_acknowledged(&[3]).await;
    let _block = lab.cut_off(&replicas);
    lab.wait_writer(&replicas).await;
    network.heal();
    lab.check(ledger).await;
}

/// Takes four servers, and ends the test.
pub(super) async fn a_target_that_dies_is_replaced(lab: &mut Lab) {
    let old = lab.writer;
    let mut replicas = lab.replicas();
    lab.check(lab.start_ledger().await).await;
    lab.wait_whole().await;
    let blocks: Vec<_> = replicas
        .iter()
        .map(|it| lab[*it].block_replicas(&lab.servers))
        .collect();
    lab.servers[old].kill();
    lab.wait_state("step", "promote").await;
    let address = lab.cluster.ask("SELECT target FROM failover_state").await;
    let target = replicas.iter().position(|it| lab[*it].address() == address);
    let target = replicas.remove(target.expect("a replica is the target"));
    lab.servers[target].kill();
    drop(blocks);
    lab.wait_writer(&replicas).await;
    lab.check(lab.start_ledger().await).await;
}

/// Moves the writer's data to a separate file system, before the domain is managed. Returns the
/// disk and a path there.
pub(super) async fn move_to_small_disk(lab: &mut Lab) -> (SmallDisk, PathBuf) {
    let (disk, data) = move_data(lab, SmallDisk::mount).await;
    (disk, data.join("ballast"))
}

/// Moves the writer's data to the file system that `mount` makes at a path, with a size in MiB.
/// Returns the file system and that path.
pub(super) async fn move_data<D>(lab: &mut Lab, mount: fn(PathBuf, u32) -> D) -> (D, PathBuf) {
    let writer = lab.writer;
    let mut data = match lab.product {
        Product::Postgres => lab[writer].query("SHOW data_directory"),
        _ => lab[writer].query("SELECT TRIM(TRAILING '/' FROM @@datadir)"),
    };
    if !PathBuf::from(&data).exists() {
        data = format!("{}{data}", Mysql9::chroot().display());
    }
    lab.servers[writer].kill();
    let usage = process::run(&["du", "-sm", "--apparent-size", &data]);
    let size = usage
        .split_whitespace()
        .find_map(|word| word.parse::<u32>().ok());
    let saved = format!("{data}.saved");
    std::fs::rename(&data, &saved).expect("the directory is ours");
    let disk = mount(data.clone().into(), size.expect("a size") + ROOM);
    // A hole in the redo log would crash MariaDB, and the failover would be a plain one.
    let files = format!("{saved}/.");
    let _quiet = process::run(&["cp", "-a", "--sparse=never", &files, &data]);
    lab.servers[writer].restart();
    lab[writer].open_primary();
    lab.wait_writer(&[writer]).await;
    (disk, PathBuf::from(data))
}

/// A client's writes keep failing with the code of a full disk, while nothing else is written.
pub(super) async fn a_clients_error_deposes_no_writer(lab: &Lab) {
    let set = [
        "SET failover-write_stall_ms = 1000",
        "LOAD FAILOVER VARIABLES TO RUNTIME",
    ];
    lab.cluster.execute(&set).await;
    let writer = &lab[lab.writer];
    let mut client = lab.client(1).await;
    // Each probe changes the answer to `progress`.
    let (progress, probes) = if lab.product == Product::Postgres {
        writer.query("CREATE FUNCTION over_quota() RETURNS int LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END'");
        ("SELECT pg_snapshot_xmax(pg_current_snapshot())", 5)
    } else {
        for server in &lab.servers {
            server.query("SET GLOBAL log_bin_trust_function_creators = 1");
        }
        client.query("CREATE FUNCTION over_quota() RETURNS int DETERMINISTIC BEGIN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1021; RETURN 0; END").await;
        ("SHOW GLOBAL STATUS LIKE 'Com_flush'", 2)
    };
    let version = lab.cluster.role_version().await;
    let mut seen = BTreeSet::new();
    let is_probed = async || {
        let write = client.try_query("INSERT INTO ledger VALUES (over_quota(), 0)");
        assert!(write.await.is_err());
        seen.insert(writer.query(progress));
        seen.len() > probes
    };
    eventually("the executor's probes", LIMIT, is_probed).await;
    assert_eq!(lab.cluster.role_version().await, version);
}

/// PostgreSQL refuses writes, and the others wait for room in the binary log. All answer health
/// checks. Leaves a former primary of MySQL as it is.
pub(super) async fn a_writer_with_a_full_disk_is_replaced(lab: &mut Lab, ballast: PathBuf) {
    let old = lab.writer;
    let replicas = lab.replicas();
    let ledger = lab.start_ledger().await;
    let mut file = std::fs::File::create(&ballast).expect("the directory is ours");
    let chunk = vec![1; 1 << 20];
    while file.write_all(&chunk).is_ok() {}
    lab.wait_writer(&replicas).await;
    lab.check(ledger).await;
    let reason =
        "SELECT reason FROM failover_decisions WHERE action = 'revoke' ORDER BY seq LIMIT 1";
    assert_eq!(lab.cluster.ask(reason).await, "rejects_queries");
    if lab.product != Product::Mysql {
        lab.servers[old].kill();
        drop(file);
        std::fs::remove_file(ballast).expect("the directory is ours");
        lab.rejoin(old).await;
    }
}
