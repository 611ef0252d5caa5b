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
    fast_forward::check(&lab).await;
    fast_forward::check_mysql(&lab, &first).await;
    options::check_isolation(&lab).await;
    options::check_schema_lock(&lab).await;
    options::check_version(&lab, &first).await;
    binlog::check_reader(&lab, &first).await;
    let replica = binlog::start_replica(&lab, &first);
    let stream = binlog::follow;
    endings::check_kill_and_firewall(&lab, stream).await;
    endings::check_switchover(&lab, stream, || first.switch_over_to(&second)).await;
    binlog::check_replica_follows(replica, &second);
    endings::check_drain_and_fence(&mut lab, stream).await;
}

#[test]
async fn replication_clients_of_postgresql() {
    let first = Postgres::start(&["wal_level=logical"]);
    let second = first.standby();
    let mut lab = Lab::start(Pgsql, &[first.port, second.port]).await;
    fast_forward::check(&lab).await;
    fast_forward::check_pgsql(&lab, &first).await;
    options::check_isolation(&lab).await;
    wal::check_base_backup(&lab, &first).await;
    wal::check_logical(&lab, &first);
    endings::check_kill_and_firewall(&lab, wal::follow_physical).await;
    let switch_over = || {
        first.set("default_transaction_read_only", "on");
        second.catch_up(&first);
        second.promote();
    };
    let (logical, _) = lab.begin_stream(1, wal::follow_logical).await;
    endings::check_switchover(&lab, wal::follow_physical, switch_over).await;
    logical.ends_with("the writer of hostgroup 10 changed");
    endings::check_drain_and_fence(&mut lab, wal::follow_physical).await;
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
