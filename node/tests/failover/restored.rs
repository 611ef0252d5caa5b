//! A cluster that was made from a backup.

use quorumsql_harness::cluster::{Demo, binary};
use quorumsql_harness::process;

use crate::support::{Cluster, run};

#[test]
fn a_restored_cluster_says_that_it_has_not_decided_yet() {
    const PHASE: &str = "SELECT phase FROM failover_state WHERE protocol = 'mysql'";
    let mut cluster = Cluster {
        demo: Demo::start(1, &[]),
        protocol: "mysql",
        nodes: vec![1],
    };
    let directory = cluster.demo.node_dir(1);
    let [binary, backup, config] = [
        binary(),
        directory.join("backup"),
        directory.join("quorumsql.toml"),
    ]
    .map(|path| path.display().to_string());
    run(async {
        cluster.wait(PHASE, "open").await;
        // The freeze is restored too, and keeps the new cluster from deciding at once.
        cluster.execute(&["FAILOVER FREEZE HOSTGROUP 10"]).await;
        let endpoint = format!("{}:6034", cluster.demo.host(1));
        let _created = process::run(&[
            &binary,
            "ctl",
            "--endpoint",
            &endpoint,
            "backup",
            "create",
            &backup,
        ]);
        cluster.demo.kill(1);
        std::fs::remove_dir_all(directory.join("data")).expect("a data directory");
        let _restored = process::run(&[&binary, "restore", &backup, "--config", &config]);
        cluster.demo.restart(1);

        cluster
            .wait_alert("undecided: this cluster has not decided yet")
            .await;
        cluster.wait(PHASE, "closed").await;
        cluster.execute(&["FAILOVER UNFREEZE HOSTGROUP 10"]).await;
        cluster.wait(PHASE, "open").await;
        cluster.wait_no_alert("undecided").await;
    });
}
