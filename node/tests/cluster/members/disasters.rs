//! Lost disks, a lost majority, a lost cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;

use super::{command, config, ctl, grpc, id, logged, printed, ready, refused, voters};
use crate::support::{admin, execute, mysql, one, shows, text};

/// The highest fencing token, once the node's own leader holds all locks.
async fn token(demo: &Demo, node: usize) -> u64 {
    let mut conn = admin(&demo.host(node)).await;
    let held = "SELECT min(holder IN (SELECT node_id FROM stats_cluster_nodes WHERE role = 'leader')) FROM failover_locks";
    shows(&mut conn, held, "1").await;
    one(&mut conn, "SELECT max(token) FROM failover_locks")
        .await
        .parse()
        .expect("a number")
}

/// Of all modules in all layers, but for the list of members.
async fn hashes(demo: &Demo, node: usize) -> Vec<Vec<String>> {
    let sql = "SELECT module, layer, hash FROM stats_cluster_config WHERE module <> 'proxysql_servers' \
               AND node_id = (SELECT node_id FROM stats_cluster_nodes WHERE contact_ms IS NULL) ORDER BY 1, 2";
    text(&mut admin(&demo.host(node)).await, sql).await
}

fn wipe(demo: &mut Demo, node: usize) {
    demo.kill(node);
    fs::remove_dir_all(demo.node_dir(node).join("data")).expect("a data directory");
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_becomes_a_new_cluster_and_a_damaged_one_is_refused() {
    let mut demo = Demo::start(1, &[]);
    let [file, damaged] =
        ["backup", "damaged"].map(|name| demo.node_dir(1).join(name).display().to_string());
    let first = grpc(&demo, 1);
    let config = config(&demo, 1);
    execute(
        &mut admin(&demo.host(1)).await,
        &["UPDATE mysql_servers SET comment = 'not loaded'"],
    )
    .await;
    let tables = hashes(&demo, 1).await;
    let mut highest = token(&demo, 1).await;
    fs::write(&damaged, "stats").expect("a password file");
    assert!(
        refused(&ctl(
            &first,
            &[
                "backup",
                "create",
                &file,
                "--user",
                "stats",
                "--password-file",
                &damaged
            ]
        ))
        .contains("may only read")
    );
    assert_eq!(
        printed(&ctl(&first, &["backup", "create", &file])),
        printed(&["ctl", "backup", "verify", &file])
    );
    assert_eq!(
        fs::metadata(&file).expect("a backup").permissions().mode() & 0o777,
        0o600
    );
    assert!(
        refused(&["restore", &file, "--config", &config]).contains("already belongs to node 1")
    );

    // The second restore knows nothing of the first.
    for _ in 0..2 {
        wipe(&mut demo, 1);
        step!(damaged_files_are_refused(
            &own_file::read(&file).expect("a backup"),
            &damaged,
            &config
        ));
        printed(&["restore", &file, "--config", &config]);
        demo.restart(1);
        ready(&demo, 1).await;
        let before = std::mem::replace(&mut highest, token(&demo, 1).await);
        assert!(highest > before.max(1 << 32), "{highest} after {before}");
    }
    for node in [2, 3] {
        demo.add_member(node, "voter", 1, &[]);
    }
    voters(&demo, 1, &[1, 2, 3]).await;
    for node in 1..=3 {
        ready(&demo, node).await;
        assert_eq!(hashes(&demo, node).await, tables);
        assert_eq!(
            one(
                &mut mysql(&demo.host(node)).await,
                "SELECT @@server_id FOR UPDATE"
            )
            .await,
            "1"
        );
    }
    execute(
        &mut admin(&demo.host(3)).await,
        &["LOAD MYSQL SERVERS TO RUNTIME"],
    )
    .await;
}

fn damaged_files_are_refused(backup: &[u8], file: &str, config: &str) {
    let mut changed = backup.to_vec();
    changed[backup.len() / 2] ^= 1;
    for (content, reason) in [
        (&changed[..], "is damaged"),
        (&backup[..backup.len() - 1], "its end is missing"),
        (&[], "no backup"),
    ] {
        fs::write(file, content).expect("a file");
        for arguments in [
            ["ctl", "backup", "verify", file],
            ["restore", file, "--config", config],
        ] {
            assert!(
                refused(&arguments).contains(reason),
                "{arguments:?}: {reason}"
            );
        }
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivor_becomes_a_new_cluster_that_old_members_never_mix_with() {
    let mut demo = Demo::start(3, &[]);
    let own = config(&demo, 1);
    let comment = "SELECT DISTINCT comment FROM mysql_servers";
    let force = ["force-new-cluster", "--config", &own, "--yes-i-understand"];
    let [backup, client_ca] = ["backup", "data/tls/client-ca.pem"]
        .map(|name| demo.node_dir(1).join(name).display().to_string());
    let trusted = own_file::read(&client_ca).expect("an authority");
    assert!(refused(&force).contains("the node is running"));
    printed(&ctl(&grpc(&demo, 1), &["backup", "create", &backup]));
    execute(
        &mut admin(&demo.host(1)).await,
        &["UPDATE mysql_servers SET comment = 'acknowledged'"],
    )
    .await;
    (2..=3).for_each(|node| demo.kill(node));
    let later = format!("{backup}.later");
    assert!(refused(&ctl(&grpc(&demo, 1), &["backup", "create", &later])).contains("--local"));
    printed(&ctl(
        &grpc(&demo, 1),
        &["backup", "create", &later, "--local"],
    ));

    // The last change is in the survivor's log but not in the tables, as after a loss of power.
    demo.kill(1);
    fs::remove_file(demo.node_dir(1).join("data/state.db-wal")).expect("a write-ahead log");
    fs::rename(backup, demo.node_dir(1).join("data/state.db")).expect("earlier tables");
    assert!(refused(&force[..3]).contains("nothing was changed"));
    printed(&force);
    assert_eq!(own_file::read(&client_ca).expect("an authority"), trusted);

    // The lost majority comes back after all, and both clusters make changes.
    (1..=3).for_each(|node| demo.restart(node));
    for node in 1..=3 {
        ready(&demo, node).await;
    }
    assert!(token(&demo, 1).await > token(&demo, 2).await);
    let mut new = admin(&demo.host(1)).await;
    let mut old = admin(&demo.host(2)).await;
    execute(
        &mut new,
        &["UPDATE mysql_servers SET comment = comment || ', new'"],
    )
    .await;
    execute(
        &mut old,
        &["UPDATE mysql_servers SET comment = comment || ', old'"],
    )
    .await;
    logged(&demo, 2, "a node of another cluster").await;
    logged(&demo, 1, "a node of another cluster").await;
    assert_eq!(
        [one(&mut new, comment).await, one(&mut old, comment).await],
        ["acknowledged, new", "acknowledged, old"]
    );
    assert!(
        text(&mut new, "SHOW CONFIG HISTORY")
            .await
            .concat()
            .iter()
            .any(|cell| cell.starts_with("force-new-cluster from cluster"))
    );

    wipe(&mut demo, 2);
    demo.add_member(2, "voter", 1, &[]);
    voters(&demo, 1, &[1, 2]).await;
    ready(&demo, 2).await;
    assert_eq!(
        one(&mut admin(&demo.host(2)).await, comment).await,
        "acknowledged, new"
    );
    step!(wiped_node_is_told_to_join(&mut demo, 2).await);
}

/// A node that has lost any part of the data directory must not take part under the old id.
async fn wiped_node_is_told_to_join(demo: &mut Demo, node: usize) {
    let id = id(demo, 1, node).await;
    let data = demo.node_dir(node).join("data");
    demo.kill(node);
    for (lost, named) in [("raft", id.as_str()), ("identity", "ID"), ("", "ID")] {
        fs::remove_dir_all(data.join(lost))
            .or_else(|_| fs::remove_file(data.join(lost)))
            .expect(lost);
        let output = command(&["run", "--config", &config(demo, node)]);
        let advised = String::from_utf8_lossy(&output.stderr)
            .contains(&format!("quorumsql join --replace {named}"));
        assert!(advised && output.status.code() == Some(78), "{output:?}");
    }
}
