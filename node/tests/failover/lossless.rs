//! Failovers of a MariaDB pair that lose nothing need no operator, and none goes back to a server
//! that lacks writes.

use mysql_async::prelude::Queryable as _;

use crate::history::assert_one_history;
use crate::holders::rebuild_replica;
use crate::ledger::{Ledger, writers_in_turn};
use crate::mariadb::Pair;
use crate::names;
use crate::support::{LIMIT, eventually, execute, mysql};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn only_evidence_of_loss_stops_writes() {
    let mut pair = Pair::start(3).await;
    step!(a_promotion_that_clears_gtid_slave_pos_is_followed(&mut pair).await);
    step!(commits_that_wait_for_the_replica_are_not_missed(&mut pair).await);
    step!(the_quorum_returns_to_two_writable_servers(&mut pair).await);
    assert_one_history(&pair.cluster).await;
    steps!(names = names::all(&mut pair).await);
    assert_eq!(pair.cluster.commands().await, "0");
}

/// Once with the transactions in the replica's binary log, and once with no trace of them.
async fn a_promotion_that_clears_gtid_slave_pos_is_followed(pair: &mut Pair) {
    for reset in ["", "RESET MASTER;"] {
        let mut client = mysql(&pair.cluster.demo.host(1)).await;
        execute(&mut client, &["BEGIN", "SELECT * FROM ledger FOR UPDATE"]).await;
        let _demoted = pair.writer.root("SET GLOBAL read_only = 1");
        let refusal = client.query_drop("INSERT INTO beats VALUES (0)").await;
        let refusal = refusal.expect_err("it is read-only").to_string();
        assert!(
            refusal.contains("rolled back: the writer of hostgroup 10"),
            "{refusal}"
        );

        pair.replica.catch_up(&pair.writer);
        let _promoted = pair.replica.root(&format!(
            "STOP SLAVE; RESET SLAVE ALL; {reset} SET GLOBAL gtid_slave_pos = ''; SET GLOBAL read_only = 0"
        ));
        pair.swap();
        pair.cluster.wait_writer(pair.writer.port).await;
        rebuild_replica(pair);
        pair.wait_settled().await;
    }
    let last = pair
        .cluster
        .ask("SHOW FAILOVER HISTORY MYSQL LIMIT 1")
        .await;
    let placed = format!("{} becomes reader", pair.replica.address());
    assert!(last.contains(&placed), "{last}");
}

async fn commits_that_wait_for_the_replica_are_not_missed(pair: &mut Pair) {
    let _acknowledging =
        (pair.replica).root("SET GLOBAL rpl_semi_sync_slave_enabled = 1; STOP SLAVE; START SLAVE");
    let _waiting = pair.writer.root(
        "SET GLOBAL rpl_semi_sync_master_wait_point = AFTER_SYNC, \
         GLOBAL rpl_semi_sync_master_timeout = 3600000, GLOBAL rpl_semi_sync_master_enabled = 1",
    );
    let ledger = Ledger::start(&pair.cluster);
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    let _stopped = pair.replica.root("STOP SLAVE IO_THREAD");
    pair.cluster
        .wait_rounds("read_only", pair.writer.port, 2)
        .await;
    pair.cluster.wait_alert("replica_stopped").await;

    pair.writer.process.kill();
    pair.replica.promote();
    pair.swap();
    pair.cluster.wait_writer(pair.writer.port).await;
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    let writes = ledger.finish().await;
    assert_eq!(
        writers_in_turn(
            &writes,
            &pair.writer.root("SELECT id, port FROM demo.ledger")
        ),
        [pair.replica.port, pair.writer.port]
    );
    pair.cluster.wait_alert("replica_down").await;
    pair.replica.restart_with(&["--read-only=1"]);
    rebuild_replica(pair);
    pair.wait_settled().await;
    pair.cluster.wait_no_alert("replica_").await;
}

async fn the_quorum_returns_to_two_writable_servers(pair: &mut Pair) {
    (2..=3).for_each(|node| pair.cluster.demo.kill(node));
    pair.replica.promote();
    let cluster = &pair.cluster;
    let named = pair.replica.address();
    let promote = format!("FAILOVER PROMOTE '{named}' IN HOSTGROUP 10 FORCE");
    let advises = |answer: &str| answer.contains("SET LOCAL OVERRIDE WRITER");
    cluster.wait_node(1, &promote, "the way out", advises).await;
    cluster
        .execute(&[&format!(
            "SET LOCAL OVERRIDE WRITER OF HOSTGROUP 10 '{named}'"
        )])
        .await;
    let mut client = mysql(&cluster.demo.host(1)).await;
    eventually("a write on the named server", LIMIT, async || {
        let port = client.query_first("SELECT @@port FOR UPDATE").await;
        port.ok().flatten() == Some(pair.replica.port)
    })
    .await;
    execute(&mut client, &["INSERT INTO beats VALUES (2)"]).await;
    let seen = format!(
        "SELECT read_only FROM monitor.mysql_server_read_only_log WHERE port = {} \
         ORDER BY time_start_us DESC LIMIT 1",
        pair.replica.port
    );
    cluster.wait_node(1, &seen, "0", |flag| flag == "0").await;

    (2..=3).for_each(|node| pair.cluster.demo.restart(node));
    pair.swap();
    let cluster = &pair.cluster;
    cluster
        .wait("SELECT COUNT(*) FROM local_overrides", "0")
        .await;
    cluster.wait_online(10, &[]).await;
    cluster.wait_held(2, "ambiguous_writer").await;
    pair.replica.follow(&pair.writer);
    pair.wait_settled().await;
}
