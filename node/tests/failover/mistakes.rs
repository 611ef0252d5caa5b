//! Mistakes of operators and failover managers in a MariaDB pair. The domain fences writes.

use quorumsql_harness::process::Signal;

use crate::holders::rebuild_replica;
use crate::ledger::{Ledger, assert_no_errors, writers_in_turn};
use crate::mariadb::{LOAD, Pair};

#[has_steps]
pub(crate) async fn all(pair: &mut Pair) {
    step!(a_writer_that_refuses_the_monitor_stays(pair).await);
    step!(a_replica_that_restarts_writable_gets_no_write(pair).await);
    stage!(a_replica_that_lacks_transactions_waits_for_force(pair).await);
    stage!(an_old_primary_that_cannot_replicate_serves_no_reads(pair).await);
}

/// Ends the writes, and asserts that the writer has taken every write without an error.
async fn assert_undisturbed(pair: &Pair, ledger: Ledger) {
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    let writes = ledger.finish().await;
    assert_no_errors(&writes);
    assert_eq!(writers_in_turn(&writes, &pair.rows()), [pair.writer.port]);
}

async fn a_writer_that_refuses_the_monitor_stays(pair: &Pair) {
    let Pair {
        cluster, writer, ..
    } = pair;
    let ledger = Ledger::start(cluster);
    let version = cluster.role_version().await;
    for (change, error) in [
        ("IDENTIFIED BY 'rotated'", "Access denied"),
        (
            "IDENTIFIED BY 'monitor' WITH MAX_USER_CONNECTIONS 1",
            "max_user_connections",
        ),
    ] {
        let _changed = writer.root(&format!(
            "SET sql_log_bin = 0; ALTER USER monitor {change}; KILL USER monitor"
        ));
        cluster.wait_alert(error).await;
        cluster.wait_rounds("read_only", writer.port, 4).await;
        ledger.wait_acknowledged(&cluster.nodes).await;
    }
    let _restored =
        writer.root("SET sql_log_bin = 0; ALTER USER monitor WITH MAX_USER_CONNECTIONS 0");
    assert_undisturbed(pair, ledger).await;
    assert_eq!(cluster.role_version().await, version);
}

async fn a_replica_that_restarts_writable_gets_no_write(pair: &mut Pair) {
    pair.replica.catch_up(&pair.writer);
    pair.replica.process.stop();
    let ledger = Ledger::start(&pair.cluster);
    pair.replica.restart();
    pair.cluster
        .wait_role(pair.replica.port, "quarantined two_writable")
        .await;
    assert_undisturbed(pair, ledger).await;
    let _corrected = pair.replica.root("SET GLOBAL read_only = 1");
    pair.wait_settled().await;
}

/// Leaves the old writer writable, with transactions of its own, and quarantined by an operator.
async fn a_replica_that_lacks_transactions_waits_for_force(pair: &mut Pair) {
    let _stopped = pair.replica.root("STOP SLAVE");
    let ledger = Ledger::start(&pair.cluster);
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    // A jump of the sequence numbers makes the position recognisable.
    let _jumped = pair
        .writer
        .root("SET gtid_seq_no = 70000000; INSERT INTO demo.beats VALUES (33)");
    pair.cluster
        .wait_rounds("read_only", pair.writer.port, 2)
        .await;
    pair.writer.process.signal(Signal::STOP);
    let noted = "SELECT last_position FROM failover_state WHERE protocol = 'mysql'";
    pair.cluster
        .wait_node(1, noted, "the jump", |position| position.contains("-7000"))
        .await;

    (1..=3).for_each(|node| pair.cluster.demo.kill(node));
    (1..=3).for_each(|node| pair.cluster.demo.restart(node));
    pair.replica.promote();
    pair.swap();
    let Pair {
        cluster,
        writer: new,
        replica: old,
    } = &*pair;
    cluster.wait_alert("stale_data").await;

    // Neither a local write with a higher number nor the end of the old writer's role makes up for
    // the missing transactions.
    let _direct = new.root("SET gtid_seq_no = 80000000; INSERT INTO demo.beats VALUES (38)");
    cluster
        .execute(&[&format!("FAILOVER QUARANTINE '{}'", old.address())])
        .await;
    cluster
        .wait_node(
            1,
            "SHOW FAILOVER VERDICTS",
            "the direct write",
            |verdicts| verdicts.contains("-80000000"),
        )
        .await;
    cluster.wait_alert("stale_data").await;
    cluster.wait_online(10, &[]).await;

    cluster
        .execute(&[&format!(
            "FAILOVER PROMOTE '{}' IN HOSTGROUP 10 FORCE",
            new.address()
        )])
        .await;
    cluster.wait(noted, "NULL").await;
    old.process.signal(Signal::CONT);
    ledger.wait_acknowledged(&cluster.nodes).await;
    assert_eq!(
        writers_in_turn(&ledger.finish().await, &pair.rows()),
        [old.port, new.port]
    );
}

async fn an_old_primary_that_cannot_replicate_serves_no_reads(pair: &Pair) {
    let Pair {
        cluster,
        writer,
        replica,
    } = pair;
    // The operator's quarantine outlasts the row. After a release, the monitor finds the server
    // writable.
    cluster
        .execute(&[
            &format!("DELETE FROM mysql_servers WHERE port = {}", replica.port),
            &format!("{LOAD} FORCE"),
        ])
        .await;
    cluster.wait_rounds("read_only", writer.port, 2).await;
    let ledger = Ledger::start(cluster);
    let row = format!(
        "INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES (10, '127.0.0.1', {})",
        replica.port
    );
    cluster.execute(&[&row, LOAD]).await;
    let _demoted = replica.root("SET GLOBAL read_only = 1");
    cluster.wait_rounds("read_only", replica.port, 3).await;
    (cluster.wait_role(replica.port, "quarantined operator")).await;
    let release = format!("FAILOVER RELEASE '{}'", replica.address());
    cluster.execute(&[&release]).await;
    let _writable = replica.root("SET GLOBAL read_only = 0");
    cluster
        .wait_role(replica.port, "quarantined two_writable")
        .await;

    replica.follow(writer);
    cluster
        .wait_node(1, "SHOW FAILOVER VERDICTS", "error 1236", |verdicts| {
            verdicts.contains(r#""error":1236"#)
        })
        .await;
    cluster.wait_rounds("read_only", replica.port, 2).await;
    cluster
        .wait_role(replica.port, "quarantined diverged")
        .await;
    cluster.wait_online(20, &[writer.port]).await;
    assert_undisturbed(pair, ledger).await;
    rebuild_replica(pair);
    pair.wait_settled().await;
}

/// The two servers are writable and neither replicates. One server is quarantined under the old
/// name.
pub(crate) async fn new_names_for_two_writable_servers_open_neither(
    Pair {
        cluster,
        writer,
        replica,
    }: &Pair,
) {
    cluster
        .execute(&[
            "UPDATE mysql_servers SET hostname = 'localhost'",
            &format!("{LOAD} FORCE"),
        ])
        .await;
    cluster.wait_alert("ambiguous_writer").await;
    cluster.wait_online(10, &[]).await;
    let _demoted = replica.root("SET GLOBAL read_only = 1");
    cluster.wait_writer(writer.port).await;
}
