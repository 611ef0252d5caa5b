//! A cluster that was made from a backup.

use quorumsql_harness::cluster::Demo;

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
