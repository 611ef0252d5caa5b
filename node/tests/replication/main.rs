//! Binlog readers, replication connections, `fast_forward` and the other options of users: real
//! programs, directly and through three nodes in front of a writer and its replica.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod binlog;
mod endings;
mod fast_forward;
mod lab;
mod options;
mod wal;

use lab::Lab;
use quorumsql_harness::client::Protocol::{Mysql, Pgsql};
use quorumsql_harness::depth;
use quorumsql_harness::runner::main;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres};

#[test]
async fn replication_clients_of_mariadb() {
    let [first, second] = MariaDb::replicated();
    let mut lab = Lab::start(Mysql, &[first.port, second.port]).await;
    lab.set("fast_forward_grace_close_ms", "60000").await;
    steps!(fast_forward = fast_forward::on_mariadb(&lab, &first).await);
    step!(options::the_default_isolation_survives_a_reset(&lab).await);
    step!(options::a_locked_schema_cannot_be_left(&lab).await);
    step!(options::the_version_is_forwarded_as_set(&lab, &first).await);
    stage!(binlog::a_reader_gets_the_servers_bytes(&lab, &first).await);
    let replica = stage!(a_replicas_acknowledgements_arrive = binlog::start_replica(&lab, &first));
    let stream = binlog::follow;
    step!(endings::a_reader_holds_a_connection_until_it_is_killed(&lab, stream).await);
    lab.set_user("fast_forward = 1").await;
    step!(endings::the_firewall_ends_readers_and_sessions(&lab, stream).await);
    let switch_over = || first.switch_over_to(&second);
    stage!(endings::a_switchover_ends_readers_and_sessions(&lab, stream, switch_over).await);
    stage!(binlog::a_replica_follows_the_new_writer(replica, &second));
    step!(endings::a_drain_and_a_fence_end_readers(&mut lab, stream).await);
}

#[test]
async fn replication_clients_of_postgresql() {
    // An automatic ANALYZE between the creation of two slots would reach only one of them.
    let first = Postgres::start(&["wal_level=logical", "autovacuum=off"]);
    let second = first.standby();
    let mut lab = Lab::start(Pgsql, &[first.port, second.port]).await;
    steps!(fast_forward = fast_forward::on_postgresql(&lab, &first).await);
    step!(options::the_default_isolation_survives_a_reset(&lab).await);
    stage!(wal::a_base_backup_has_the_servers_bytes(&lab, &first).await);
    stage!(wal::a_reader_gets_the_servers_changes(&lab, &first));
    step!(
        endings::a_reader_holds_a_connection_until_it_is_killed(&lab, wal::follow_physical).await
    );
    lab.set_user("fast_forward = 1").await;
    step!(endings::the_firewall_ends_readers_and_sessions(&lab, wal::follow_physical).await);
    let switch_over = || {
        first.set("default_transaction_read_only", "on");
        second.catch_up(&first);
        second.promote();
    };
    let (logical, _) = lab.begin_stream(1, wal::follow_logical).await;
    stage!(
        endings::a_switchover_ends_readers_and_sessions(&lab, wal::follow_physical, switch_over)
            .await
    );
    step!(the_logical_reader_ends_too = logical.ends_with("the writer of hostgroup 10 changed"));
    step!(endings::a_drain_and_a_fence_end_readers(&mut lab, wal::follow_physical).await);
}

/// MySQL's replicas ask by COM_BINLOG_DUMP_GTID.
#[test]
async fn a_replica_of_mysql_9_follows_through_a_node() {
    let options = [
        "--log-bin=b",
        "--gtid-mode=ON",
        "--enforce-gtid-consistency=ON",
    ];
    let [source, replica] = [1, 2].map(|id| Mysql9::start(id, &options));
    let lab = Lab::start(Mysql, &[source.port]).await;
    binlog::check_mysql_replica(&lab, &source, &replica, depth(3, 300));
}
