//! Links are cut between nodes, and between nodes and servers: who may decide, and who may still write.

use std::time::Instant;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::network::Network;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::contains;
use quorumsql_topology::promotion::TESTIMONY_TIME;

use crate::history::assert_one_history;
use crate::ledger::{Ledger, writers_in_turn};
use crate::mariadb::{LOAD, Pair};
use crate::support::{LIMIT, eventually, execute, mysql, pg_one, pgsql};

const FENCE_WRITES: &str = "minority_policy = 'fence_writes'";
const FENCED: &str = "are fenced on this node";

async fn start(nodes: usize) -> (Pair, Network) {
    let mut pair = Pair::start(nodes).await;
    let network = Network::of(&mut pair.cluster.demo, nodes);
    pair.wait_settled().await;
    (pair, network)
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_that_sees_no_database_decides_nothing() {
    let (mut pair, network) = start(5).await;
    let version = pair.cluster.role_version().await;
    let leader = pair.cluster.leader().await;
    let minority = [leader, leader % 5 + 1];
    for node in minority {
        network.cut_server(node, pair.writer.port);
        network.cut_server(node, pair.replica.port);
    }
    pair.cluster
        .wait_rounds("read_only", pair.writer.port, 5)
        .await;
    pair.cluster.nodes.retain(|node| !minority.contains(node));
    pair.wait_settled().await;
    assert_eq!(pair.cluster.role_version().await, version);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_that_only_some_nodes_reach() {
    let (mut pair, network) = start(3).await;
    let version = pair.cluster.role_version().await;
    let old = pair.writer.port;
    let status = format!(
        "SELECT status FROM runtime_mysql_servers WHERE hostgroup_id = 10 AND port = {old}"
    );
    network.cut_server(1, old);
    pair.cluster
        .wait_node(1, &status, "SHUNNED", |status| status == "SHUNNED")
        .await;
    pair.cluster
        .wait_node(2, &status, "ONLINE", |status| status == "ONLINE")
        .await;
    pair.cluster.wait_alert("writer_partially_visible").await;

    network.cut_server(2, old);
    pair.wait_verdict(old, "contested").await;
    assert_eq!(pair.cluster.role_version().await, version);
    let ledger = Ledger::start(&pair.cluster);
    // The replica goes on replicating. A replica without node 3's writes would be held back as
    // `stale_data`.
    let _writable = pair.replica.root("SET GLOBAL read_only = 0");
    pair.cluster
        .wait_rounds("read_only", pair.replica.port, 2)
        .await;
    ledger.wait_acknowledged(&[3]).await;
    pair.cluster.wait_role(old, "writer").await;

    pair.cluster
        .set_policy(&format!("{FENCE_WRITES}, partial_visibility = 'majority'"))
        .await;
    pair.swap();
    pair.cluster.wait_writer(pair.writer.port).await;
    ledger.wait_acknowledged(&[1, 2, 3]).await;
    assert_eq!(
        writers_in_turn(&ledger.finish().await, &pair.rows()),
        [old, pair.writer.port]
    );
    assert_one_history(&pair.cluster).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_the_minority_policy_holds() {
    const INSERT: &str = "INSERT INTO fenced VALUES (1)";
    let (pair, network) = start(3).await;
    let cluster = &pair.cluster;
    let host = pair.cluster.demo.host(1);
    let postgres = Postgres::start(&[]);
    cluster.demo.add_domain("pgsql", &postgres.address());
    let mut client = mysql(&host).await;
    let pg_client = pgsql(&host).await;
    pg_one(&pg_client, "CREATE TABLE fenced (n INT)").await;
    // Each on a new connection: a write that is under way when the lease ends loses its own.
    let pg_write = async || pgsql(&host).await.batch_execute(INSERT).await;
    let is_fence =
        |error: tokio_postgres::Error| error.code().is_some_and(|code| code.code() == "25006");
    let ledger = Ledger::start(cluster);

    // The fence of PostgreSQL's domain shows that the lease has ended while MySQL's domain goes on.
    let policy = "INSERT INTO failover_domains (protocol, writer_hostgroup, minority_policy) VALUES ('pgsql', 10, 'fence_writes')";
    cluster.execute(&[policy, "LOAD FAILOVER TO RUNTIME"]).await;
    network.isolate(&[1]);
    eventually("PostgreSQL's writes to be fenced", LIMIT, async || {
        pg_write().await.is_err_and(is_fence)
    })
    .await;
    assert!(pg_client.batch_execute(INSERT).await.is_err_and(is_fence));
    assert_eq!(pg_one(&pg_client, "SELECT 7").await, "7");
    ledger.wait_acknowledged(&[1, 2, 3]).await;
    network.heal();
    eventually("PostgreSQL's writes to resume", LIMIT, async || {
        pg_write().await.is_ok()
    })
    .await;
    cluster.execute(&["DELETE FROM failover_domains"]).await;

    for (policy, reads) in [("fence_writes", true), ("fence_all", false)] {
        cluster
            .set_policy(&format!("minority_policy = '{policy}'"))
            .await;
        network.isolate(&[1]);
        network.isolate(&[2]);
        ledger.wait_error(&[1, 2, 3], "ERROR 1290").await;
        assert_eq!(
            client
                .query_drop("SELECT COUNT(*) FROM ledger")
                .await
                .is_ok(),
            reads,
            "{policy}"
        );
        network.heal();
        ledger.wait_acknowledged(&[1, 2, 3]).await;
    }
    let writes = ledger.finish().await;
    assert_eq!(writers_in_turn(&writes, &pair.rows()), [pair.writer.port]);
    let fenced = writes.iter().filter(|write| {
        write
            .error
            .as_ref()
            .is_some_and(|error| error.contains("ERROR 1290"))
    });
    let ids = fenced
        .map(|write| write.id.to_string())
        .collect::<Vec<_>>()
        .join(",");
    assert_eq!(
        pair.writer
            .root(&format!("SELECT id FROM demo.ledger WHERE id IN ({ids})")),
        "",
        "a fenced write changes nothing"
    );
}

const RISK: &str = "writes stop on a node that loses the leader";
/// The node that loses the leader in the following steps.
const CUT_OFF: usize = 3;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_leader_writes_need_the_servers_word() {
    let (mut pair, network) = start(3).await;
    (pair.cluster.set(&["connect_timeout_server_max = 2000"])).await;
    let ledger = Ledger::start(&pair.cluster);
    step!(a_second_name_and_a_stopped_replica_stop_nothing(&mut pair, &network, &ledger).await);
    step!(the_servers_are_asked_with_the_monitor_off(&mut pair, &network, &ledger).await);
    step!(the_advice_for_a_dead_replica_works(&mut pair, &network, &ledger).await);
}

/// Cuts a node off, and returns when its lease has ended.
async fn cut_off(pair: &mut Pair, network: &Network) {
    let policy = "INSERT OR IGNORE INTO failover_domains (protocol, writer_hostgroup, minority_policy) \
        VALUES ('mysql', 90, 'fence_writes')";
    // The fence of another domain, which has no servers, shows the end of the lease.
    let domain = "REPLACE INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (90, 91)";
    (pair
        .cluster
        .execute(&[domain, LOAD, policy, "LOAD FAILOVER TO RUNTIME"]))
    .await;
    let status = "SHOW FAILOVER STATUS HOSTGROUP 90";
    let has_lease = |status: &str| status.contains("fence_writes") && !status.contains("fenced:");
    (pair
        .cluster
        .wait_node(CUT_OFF, status, "a lease", has_lease))
    .await;
    pair.cluster.nodes = vec![1, 2];
    network.isolate(&[CUT_OFF]);
    let has_none = |status: &str| status.contains("fenced:");
    (pair
        .cluster
        .wait_node(CUT_OFF, status, "no lease", has_none))
    .await;
}

fn heal(pair: &mut Pair, network: &Network) {
    network.heal();
    pair.cluster.nodes = vec![1, 2, 3];
}

async fn a_second_name_and_a_stopped_replica_stop_nothing(
    pair: &mut Pair,
    network: &Network,
    ledger: &Ledger,
) {
    let port = pair.writer.port;
    let alias = format!(
        "INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES (20, 'localhost', {port})"
    );
    pair.cluster.execute(&[&alias, LOAD]).await;
    pair.cluster
        .wait_rounds("read_only", pair.replica.port, 3)
        .await;
    cut_off(pair, network).await;
    ledger.wait_acknowledged(&[CUT_OFF]).await;

    let _stopped = pair.replica.root("STOP SLAVE");
    // The replica's last word of a stream proves the primary for a while longer.
    let stream_ends = Instant::now() + TESTIMONY_TIME;
    while Instant::now() < stream_ends {
        ledger.wait_acknowledged(&[CUT_OFF]).await;
    }
    ledger.wait_acknowledged(&[CUT_OFF]).await;

    let _promoted = pair.replica.root("SET GLOBAL read_only = 0");
    ledger.wait_error(&[CUT_OFF], FENCED).await;
    let _demoted = pair.replica.root("SET GLOBAL read_only = 1; START SLAVE");
    heal(pair, network);
    let delete = "DELETE FROM mysql_servers WHERE hostname = 'localhost'";
    pair.cluster.execute(&[delete, LOAD]).await;
    pair.wait_settled().await;
}

async fn the_servers_are_asked_with_the_monitor_off(
    pair: &mut Pair,
    network: &Network,
    ledger: &Ledger,
) {
    pair.cluster.set(&["monitor_enabled = false"]).await;
    cut_off(pair, network).await;
    ledger.wait_acknowledged(&[CUT_OFF]).await;
    heal(pair, network);
    pair.cluster.set(&["monitor_enabled = true"]).await;
}

async fn the_advice_for_a_dead_replica_works(pair: &mut Pair, network: &Network, ledger: &Ledger) {
    let status = pair.cluster.ask_node(1, "SHOW FAILOVER STATUS").await;
    assert!(!status.contains(RISK), "{status}");
    pair.replica.process.kill();
    let cause = format!("{} does not answer the monitor", pair.replica.address());
    for command in [&["upgrade", "finalize"][..], &["doctor"]] {
        eventually("the risk", LIMIT, async || {
            contains(ctl(pair, 1, command), &format!("{RISK}, because {cause}"))
        })
        .await;
    }

    cut_off(pair, network).await;
    ledger.wait_error(&[CUT_OFF], FENCED).await;
    ledger.wait_acknowledged(&[1, 2]).await;
    let advice = format!(
        "SET LOCAL OVERRIDE WRITER OF HOSTGROUP 10 '{}'",
        pair.writer.address()
    );
    for command in [&["status"][..], &["failover", "status"]] {
        eventually("the advice", LIMIT, async || {
            let status = ctl(pair, CUT_OFF, command);
            assert!(!status.contains("serve_unproven"), "{status}");
            status.contains(&cause) && status.contains(&advice)
        })
        .await;
    }
    pair.cluster.demo.admin(CUT_OFF, &advice);
    ledger.wait_acknowledged(&[CUT_OFF]).await;
    pair.cluster.demo.admin(CUT_OFF, "RESET LOCAL OVERRIDES");

    heal(pair, network);
    let policy = "REPLACE INTO failover_domains (protocol, writer_hostgroup, minority_policy) \
        VALUES ('mysql', 10, 'serve_unproven')";
    (pair.cluster.execute(&[policy, "LOAD FAILOVER TO RUNTIME"])).await;
    let sql = "SELECT minority_policy FROM runtime_failover_domains WHERE writer_hostgroup = 10";
    let is_in_force = |policy: &str| policy == "serve_unproven";
    (pair
        .cluster
        .wait_node(CUT_OFF, sql, "the policy", is_in_force))
    .await;
    cut_off(pair, network).await;
    ledger.wait_acknowledged(&[CUT_OFF]).await;
}

/// All that a command of `ctl` prints on a node.
fn ctl(pair: &Pair, node: usize, command: &[&str]) -> String {
    let output = pair.cluster.demo.ctl(node).args(command).output();
    let output = output.expect("ctl runs");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8")
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_cut_off_with_the_old_writer_stops_before_the_new_one_opens() {
    let (mut pair, network) = start(3).await;
    pair.cluster.set_policy(FENCE_WRITES).await;
    let inside = pair.cluster.leader().await;
    let old = pair.writer.port;
    let ledger = Ledger::start(&pair.cluster);
    ledger.wait_acknowledged(&[1, 2, 3]).await;
    let mut transaction = mysql(&pair.cluster.demo.host(inside)).await;
    execute(
        &mut transaction,
        &["BEGIN", "INSERT INTO beats VALUES (127)"],
    )
    .await;

    pair.cluster.nodes.retain(|&node| node != inside);
    pair.cluster
        .nodes
        .iter()
        .for_each(|&node| network.cut_server(node, old));
    network.cut_server(inside, pair.replica.port);
    network.isolate(&[inside]);
    pair.fail_over().await;
    assert!(transaction.query_drop("COMMIT").await.is_err());
    assert_eq!(
        pair.replica
            .root("SELECT COUNT(*) FROM demo.beats WHERE n = 127")
            .trim(),
        "0"
    );
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    ledger.wait_error(&[inside], FENCED).await;

    // On the node's disk, the old writer still has the role.
    pair.cluster.demo.kill(inside);
    pair.cluster.demo.restart(inside);
    ledger.wait_error(&[inside], FENCED).await;
    network.heal();
    ledger.wait_acknowledged(&[1, 2, 3]).await;
    assert_eq!(
        writers_in_turn(&ledger.finish().await, &pair.rows()),
        [old, pair.writer.port]
    );
    assert_one_history(&pair.cluster).await;
}
