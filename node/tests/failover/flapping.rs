//! Bursts and the opening budget through whole nodes. The servers are the demo's: these cases are about the cluster, not the databases.

use quorumsql_harness::cluster::Demo;

use crate::support::{Cluster, execute, try_mysql};

const BUDGET: &str =
    "SELECT openings_in_window, blocked FROM failover_state WHERE protocol = 'mysql'";

/// A cluster with a budget of one failover, and the ports of its servers, the writer first.
async fn start() -> (Cluster, Vec<u16>) {
    let cluster = Cluster {
        demo: Demo::start(3, &[]),
        protocol: "mysql",
        nodes: vec![1, 2, 3],
    };
    let ports = cluster
        .ask("SELECT port FROM mysql_servers ORDER BY comment")
        .await;
    let ports: Vec<u16> = ports
        .split("; ")
        .map(|port| port.parse().expect("a port"))
        .collect();
    cluster.wait_writer(ports[0]).await;
    cluster
        .execute(&[
            "SET failover-openings_max = 1",
            "LOAD FAILOVER VARIABLES TO RUNTIME",
        ])
        .await;
    (cluster, ports)
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_block_ends_with_its_window() {
    let (cluster, ports) = start().await;
    exceed_the_budget(&cluster, &ports).await;
    cluster
        .execute(&[
            "SET failover-openings_window_ms = 1000",
            "LOAD FAILOVER VARIABLES TO RUNTIME",
        ])
        .await;
    cluster.wait_writer(ports[2]).await;
    cluster.wait(BUDGET, "0 0").await;
    cluster.wait_no_alert("blocked").await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn bursts_spread_a_change_and_the_budget_stops_flapping() {
    let (cluster, ports) = start().await;
    stage!(orderly_switchovers_are_outside_the_budget(&cluster, &ports).await);
    stage!(nodes_that_never_probe_by_themselves_see_the_change(&cluster, &ports).await);
    step!(an_operator_ends_a_block(&cluster, &ports).await);
    step!(state_tables_are_shown_and_cannot_be_written(&cluster).await);
}

pub(crate) async fn switch_over(from: u16, to: u16) {
    for (port, sql) in [
        (from, "SET GLOBAL read_only = 1"),
        (to, "SET GLOBAL read_only = 0"),
    ] {
        execute(
            &mut try_mysql("127.0.0.1", port, "demo", "demo", None)
                .await
                .expect("a login"),
            &[sql],
        )
        .await;
    }
}

/// The server ends without a word to its other connections, and the demo promotes the next.
async fn crash(port: u16) {
    let conn = try_mysql("127.0.0.1", port, "demo", "demo", None).await;
    execute(&mut conn.expect("a login"), &["SHUTDOWN"]).await;
}

async fn orderly_switchovers_are_outside_the_budget(cluster: &Cluster, ports: &[u16]) {
    for from in 0..2 {
        switch_over(ports[from], ports[from + 1]).await;
        cluster.wait_writer(ports[from + 1]).await;
    }
    cluster.wait(BUDGET, "0 0").await;
}

async fn exceed_the_budget(cluster: &Cluster, ports: &[u16]) {
    crash(ports[0]).await;
    cluster.wait_writer(ports[1]).await;
    crash(ports[1]).await;
    cluster.wait(BUDGET, "1 1").await;
    cluster.wait_alert("blocked").await;
    cluster.wait_online(10, &[]).await;
    cluster.wait_held(1, "blocked").await;
}

async fn an_operator_ends_a_block(cluster: &Cluster, ports: &[u16]) {
    exceed_the_budget(cluster, ports).await;
    cluster.execute(&["FAILOVER ACK HOSTGROUP 10"]).await;
    cluster.wait_writer(ports[2]).await;
    cluster.wait(BUDGET, "1 0").await;
    assert_eq!(cluster.ask("SELECT count(*) FROM failover_decisions WHERE protocol = 'mysql' AND result = 'blocked'").await, "1");
}

async fn nodes_that_never_probe_by_themselves_see_the_change(cluster: &Cluster, ports: &[u16]) {
    let name = "mysql-monitor_read_only_interval";
    let week = "604800000";
    for node in [2, 3] {
        let id = cluster
            .ask(&format!(
                "SELECT node_id FROM stats_cluster_nodes WHERE slot = {node}"
            ))
            .await;
        cluster
            .execute(&[&format!("SET NODE {id} {name} = {week}")])
            .await;
        let in_force = format!(
            "SELECT variable_value FROM runtime_global_variables WHERE variable_name = '{name}'"
        );
        cluster
            .wait_node(node, &in_force, week, |value| value == week)
            .await;
    }
    switch_over(ports[2], ports[0]).await;
    cluster.wait_writer(ports[0]).await;
    let newest = format!(
        "SELECT read_only FROM mysql_server_read_only_log WHERE port = {} ORDER BY time_start_us DESC LIMIT 1",
        ports[0]
    );
    cluster.wait(&newest, "0").await;
}

async fn state_tables_are_shown_and_cannot_be_written(cluster: &Cluster) {
    for (sql, expected) in [
        ("SHOW TABLES", "failover_decisions"),
        ("SHOW CREATE TABLE failover_locks", "token INTEGER"),
        ("SHOW FIELDS FROM failover_roles", "latched"),
        (
            "UPDATE failover_roles SET role = 'writer'",
            "written by decisions only",
        ),
    ] {
        let answer = cluster.ask(sql).await;
        assert!(answer.contains(expected), "{sql}: {answer}");
    }
}
