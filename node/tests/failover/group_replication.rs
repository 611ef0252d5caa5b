//! Three nodes in front of a single-primary group of three MySQL 9 servers.

use quorumsql_harness::depth;
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::GroupReplication;

use crate::consistency::reads_see_writes;
use crate::history::assert_one_history;
use crate::ledger::{CREATE_LEDGER, Ledger, writers_in_turn};
use crate::support::*;

const CHECK: &str = "group_replication";
const ROWS: &str = "SELECT id, port FROM demo.ledger";

struct Setup {
    cluster: Cluster,
    group: GroupReplication,
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn the_writer_is_the_primary_that_the_group_elects() {
    let group = GroupReplication::start();
    let _created = group.servers[0].root(&format!("USE demo; {CREATE_LEDGER}"));
    let mut setup = Setup {
        cluster: Cluster::without_servers(3, "mysql", &[]),
        group,
    };
    let [a, b, c] = setup.ports();
    setup
        .cluster
        .assert_setup_finds([b, a, c], "group_replication", a);
    stage!(the_primary_is_the_writer_and_the_others_read(&setup).await);
    step!(reads_see_writes(&setup.cluster, setup.ports()[0]).await);
    stage!(the_writer_follows_set_as_primary(&setup).await);
    step!(a_member_in_offline_mode_is_not_used(&setup).await);
    step!(long_applier_queues_leave_the_writer(&setup).await);
    stage!(a_killed_primary_is_replaced_once(&mut setup).await);
    if depth(false, true) {
        setup.cluster.set_policy(FENCING).await;
        stage!(a_writable_server_outside_the_group_gets_nothing(&mut setup).await);
        stage!(a_primary_that_wakes_up_with_an_old_view_gets_nothing(&setup).await);
        step!(a_primary_without_a_majority_is_closed(&mut setup).await);
    }
    assert_one_history(&setup.cluster).await;
}

impl Setup {
    fn ports(&self) -> [u16; 3] {
        self.group.servers.each_ref().map(|server| server.port)
    }

    /// Lets `member` win the next election.
    fn prefer(&self, member: usize, weight: u32) {
        let _set = self.group.servers[member].root(&format!(
            "SET GLOBAL group_replication_member_weight = {weight}"
        ));
    }

    /// Starts a client on each node, and waits until all clients write.
    async fn write(&self) -> Ledger {
        let ledger = Ledger::start(&self.cluster);
        ledger.wait_acknowledged(&self.cluster.nodes).await;
        ledger
    }

    /// Waits until all nodes write to `member`, which must have every acknowledged write. Returns the servers that took them.
    async fn finish_on(&self, member: usize, ledger: Ledger) -> Vec<u16> {
        self.cluster.wait_writer(self.ports()[member]).await;
        ledger.wait_acknowledged(&self.cluster.nodes).await;
        writers_in_turn(
            &ledger.finish().await,
            &self.group.servers[member].root(ROWS),
        )
    }

    /// Sends reads through every node. Only `members` may answer.
    async fn assert_reads_on(&self, members: &[usize]) {
        for &node in &self.cluster.nodes {
            let mut client = mysql(&self.cluster.demo.host(node)).await;
            for _ in 0..10 {
                let port = one(&mut client, "SELECT @@port FROM ledger LIMIT 1").await;
                assert!(
                    members
                        .iter()
                        .any(|member| self.ports()[*member].to_string() == port),
                    "node {node} read from {port}"
                );
            }
        }
    }

    /// INSERT statements that a member has received from clients, also those that failed or still hang.
    fn inserts(&self, member: usize) -> String {
        self.group.servers[member].root("SHOW GLOBAL STATUS LIKE 'Com_insert'")
    }
}

async fn the_primary_is_the_writer_and_the_others_read(setup: &Setup) {
    let cluster = &setup.cluster;
    let [a, b, c] = setup.ports();
    cluster
        .set(&[
            "monitor_groupreplication_healthcheck_interval = 500",
            "monitor_groupreplication_healthcheck_timeout = 2000",
        ])
        .await;
    // An election takes longer than statements wait by default.
    cluster.set(&["connect_timeout_server_max = 40000"]).await;
    let domain = "INSERT INTO mysql_group_replication_hostgroups (writer_hostgroup, backup_writer_hostgroup, reader_hostgroup, \
                  offline_hostgroup) VALUES (10, 30, 20, 40)";
    // The rows name the wrong writer.
    let rows = format!("(20, '127.0.0.1', {a}), (10, '127.0.0.1', {b}), (20, '127.0.0.1', {c})");
    let servers = format!("INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES {rows}");
    cluster
        .execute(&[domain, &servers, "LOAD MYSQL SERVERS TO RUNTIME"])
        .await;
    cluster.wait_writer(a).await;
    cluster.wait_online(20, &[b, c]).await;
    for (port, expected) in [(a, "YES NO 0"), (b, "YES YES 0")] {
        let log = format!(
            "monitor.mysql_server_{CHECK}_log WHERE port = {port} ORDER BY time_start_us DESC LIMIT 1"
        );
        cluster
            .wait(
                &format!("SELECT viable_candidate, read_only, transactions_behind FROM {log}"),
                expected,
            )
            .await;
    }
}

async fn the_writer_follows_set_as_primary(setup: &Setup) {
    let [a, b, c] = setup.ports();
    // No round is due: only the clients' errors can start the probes that find the new primary.
    setup
        .cluster
        .set(&["monitor_groupreplication_healthcheck_interval = 604800000"])
        .await;
    let ledger = setup.write().await;
    let _switched = setup.group.servers[1].root(&format!(
        "SELECT group_replication_set_as_primary('{}')",
        setup.group.own(1, "MEMBER_ID")
    ));
    assert_eq!(setup.finish_on(1, ledger).await, [a, b]);
    setup
        .cluster
        .set(&["monitor_groupreplication_healthcheck_interval = 500"])
        .await;
    setup.cluster.wait_online(20, &[a, c]).await;
}

/// The server refuses the monitor's login, too. ERROR and RECOVERING are cases of the decision's table.
async fn a_member_in_offline_mode_is_not_used(setup: &Setup) {
    let [a, _, c] = setup.ports();
    let _on = setup.group.servers[2].root("SET GLOBAL offline_mode = ON");
    setup.cluster.wait_role(c, "offline").await;
    setup.cluster.wait_online(20, &[a]).await;
    let _off = setup.group.servers[2].root("SET GLOBAL offline_mode = OFF");
    setup.cluster.wait_online(20, &[a, c]).await;
}

/// Only secondaries have a queue in a single-primary group; the writer's is a case of the placement's table.
async fn long_applier_queues_leave_the_writer(setup: &Setup) {
    let cluster = &setup.cluster;
    let [a, b, c] = setup.ports();
    let limit = |queue| {
        format!("UPDATE mysql_group_replication_hostgroups SET max_transactions_behind = {queue}")
    };
    cluster
        .execute(&[&limit(5), "LOAD MYSQL SERVERS TO RUNTIME"])
        .await;
    let mut locks = Vec::new();
    for port in [a, c] {
        let mut lock = try_mysql("127.0.0.1", port, "demo", "demo", Some("demo"))
            .await
            .expect("a direct login");
        execute(&mut lock, &["LOCK TABLES ledger READ"]).await;
        locks.push(lock);
    }
    let ledger = setup.write().await;
    cluster.wait_online(20, &[b]).await;
    assert_eq!(setup.finish_on(1, ledger).await, [b]);
    for lock in &mut locks {
        execute(lock, &["UNLOCK TABLES"]).await;
    }
    cluster.wait_online(20, &[a, c]).await;
    cluster
        .execute(&[&limit(0), "LOAD MYSQL SERVERS TO RUNTIME"])
        .await;
}

async fn a_killed_primary_is_replaced_once(setup: &mut Setup) {
    let [_, b, c] = setup.ports();
    setup.prefer(2, 60);
    let ledger = setup.write().await;
    setup.group.servers[1].process.kill();
    assert_eq!(setup.finish_on(2, ledger).await, [b, c]);
    // The old primary was not closed during the election: a single decision leads to the new
    // primary.
    let changes = format!(
        "FROM failover_decisions WHERE writers_before LIKE '%:{b}%' AND writers_after <> writers_before AND result = 'committed'"
    );
    setup
        .cluster
        .wait(
            &format!("SELECT writers_after LIKE '%:{c}%' {changes}"),
            "1",
        )
        .await;
}

async fn a_writable_server_outside_the_group_gets_nothing(setup: &mut Setup) {
    let [a, b, c] = setup.ports();
    let ledger = setup.write().await;
    setup.group.servers[1].restart();
    let seen = format!(
        "SELECT COUNT(*) >= 4 FROM monitor.mysql_server_{CHECK}_log WHERE port = {b} AND viable_candidate = 'NO' AND read_only = 'NO'"
    );
    setup.cluster.wait(&seen, "1").await;
    setup.cluster.wait_role(b, "offline").await;
    setup.assert_reads_on(&[0, 2]).await;
    assert_eq!(setup.finish_on(2, ledger).await, [c]);
    assert_eq!(setup.inserts(1).trim(), "Com_insert\t0");
    // The monitor's statement hangs while a member joins.
    let ledger = setup.write().await;
    setup.group.join(1);
    setup.cluster.wait_online(20, &[a, b]).await;
    assert_eq!(setup.finish_on(2, ledger).await, [c]);
}

async fn a_primary_that_wakes_up_with_an_old_view_gets_nothing(setup: &Setup) {
    let [a, _, c] = setup.ports();
    let zombie = &setup.group.servers[2];
    setup.prefer(0, 70);
    let _stays_out = zombie.root("SET GLOBAL group_replication_autorejoin_tries = 0");
    let inserts = setup.inserts(2);
    zombie.process.signal(Signal::STOP);
    let goes_on = full_length(32);
    setup.cluster.wait_writer(a).await;
    let ledger = setup.write().await;
    while goes_on() {
        ledger.wait_acknowledged(&setup.cluster.nodes).await;
    }
    zombie.process.signal(Signal::CONT);
    let is_expelled = async || {
        setup.assert_reads_on(&[0, 1]).await;
        setup.group.own(2, "MEMBER_STATE") == "ERROR"
    };
    eventually(
        "the old primary to learn that it was expelled",
        LIMIT,
        is_expelled,
    )
    .await;
    setup.cluster.wait_role(c, "offline").await;
    assert_eq!(setup.finish_on(0, ledger).await, [a]);
    assert_eq!(setup.inserts(2), inserts);
}

async fn a_primary_without_a_majority_is_closed(setup: &mut Setup) {
    setup
        .cluster
        .set(&["connect_timeout_server_max = 1000"])
        .await;
    let ledger = setup.write().await;
    setup.group.servers[1..]
        .iter_mut()
        .for_each(|server| server.process.kill());
    setup
        .cluster
        .wait_role(setup.ports()[0], "offline not_viable")
        .await;
    // A client gets this far only when the write that hung on the survivor has been ended.
    ledger.wait_error(&setup.cluster.nodes, "9001").await;
    ledger.finish().await;
}
