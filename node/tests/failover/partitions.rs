//! Links are cut between nodes, and between nodes and servers: who may decide, and who may still write.

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::network::Network;
use quorumsql_harness::servers::Postgres;

use crate::history::assert_one_history;
use crate::ledger::{Ledger, writers_in_turn};
use crate::mariadb::Pair;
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

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_leader_writes_need_a_replica_that_follows() {
    const RISK: &str = "writes stop on a node that loses the leader";
    let (mut pair, network) = start(3).await;
    (pair.cluster.set(&["connect_timeout_server_max = 2000"])).await;
    let ledger = Ledger::start(&pair.cluster);
    pair.cluster.nodes = vec![1, 2];
    let status = pair.cluster.ask_node(1, "SHOW FAILOVER STATUS").await;
    assert!(!status.contains(RISK), "{status}");
    network.isolate(&[3]);
    let _stopped = pair.replica.root("STOP SLAVE IO_THREAD");
    ledger.wait_error(&[3], FENCED).await;
    ledger.wait_acknowledged(&[1, 2]).await;
    let _started = pair.replica.root("START SLAVE IO_THREAD");
    ledger.wait_acknowledged(&[3]).await;

    network.heal();
    pair.cluster.nodes = vec![1, 2, 3];
    let _stopped = pair.replica.root("STOP SLAVE IO_THREAD");
    for command in [&["upgrade", "finalize"][..], &["doctor"]] {
        eventually("the risk", LIMIT, async || {
            let output = pair.cluster.demo.ctl(1).args(command).output();
            let output = output.expect("ctl runs");
            let printed = [output.stdout, output.stderr].concat();
            quorumsql_harness::wait::contains(String::from_utf8(printed).expect("UTF-8"), RISK)
        })
        .await;
    }

    let policy = "minority_policy = 'serve_unproven', route_lease_ms = 500";
    pair.cluster.set_policy(policy).await;
    network.isolate(&[3]);
    eventually("the loss of the leader", LIMIT, async || {
        let status = pair.cluster.ask_node(3, "SHOW FAILOVER STATUS").await;
        status.contains("no_holder")
    })
    .await;
    ledger.wait_acknowledged(&[3]).await;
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
