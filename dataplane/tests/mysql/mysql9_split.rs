//! The read/write split in front of MySQL's replicas, whose GTIDs differ from MariaDB's.

use quorumsql_harness::installed::is_chosen;
use quorumsql_harness::servers::Mysql9;

use crate::fixtures::block_on;
use crate::split::{Member, any_product, directly, is_avoided, start};
use crate::support::{Proxy, run};

const OPTIONS: &[&str] = &[
    "--log-bin=binlog",
    "--relay-log=relay",
    "--log-bin-trust-function-creators=1",
];
const SCHEMA: &[&str] = &[
    "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
    "INSERT INTO t VALUES (1, 0), (2, 0)",
    "CREATE TABLE log (a INT)",
    "CREATE TABLE tickets (id SERIAL)",
    "CREATE FUNCTION take() RETURNS INT BEGIN INSERT INTO tickets VALUES (); RETURN LAST_INSERT_ID(); END",
    "CREATE VIEW next_ticket AS SELECT take() AS ticket",
];

#[test]
fn to_its_client_the_proxy_is_one_server() {
    let [source, replica, slow] = &[1, 2, 3].map(|id| Mysql9::start(id, OPTIONS));
    block_on(async { run(&mut directly(source).await, SCHEMA).await });
    follow(replica, source);
    follow(slow, source);
    block_on(async {
        let proxy = start(&[source, replica], "monitor");
        steps!(any_product(&proxy, [source, replica, slow]).await);
        step!(a_replica_with_a_filter_is_avoided(&proxy, replica).await);
    });
}

async fn a_replica_with_a_filter_is_avoided(proxy: &Proxy, replica: &Mysql9) {
    replica.stop_applying();
    let _filtered = replica.root("CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = (demo.t)");
    replica.resume();
    is_avoided(proxy, "the replica has the replication filter").await;
}

/// Makes a read-only replica, and waits until it has all that `source` has.
fn follow(replica: &Mysql9, source: &Mysql9) {
    let change = format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {}, SOURCE_USER = 'demo', \
         SOURCE_PASSWORD = 'demo', SOURCE_AUTO_POSITION = 1, GET_SOURCE_PUBLIC_KEY = 1; \
         START REPLICA; SET GLOBAL super_read_only = 1",
        source.port
    );
    administer(replica, &change);
    let gtids = source.root("SELECT @@global.gtid_executed");
    let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{}', 60)", gtids.trim());
    assert_eq!(replica.root(&wait).trim(), "0");
}

/// Runs statements of replication, for which MySQL 5.7 has other words.
fn administer(server: &Mysql9, sql: &str) {
    let mut sql = sql.to_owned();
    if is_chosen("mysql-5.7") {
        sql = sql
            .replace(", GET_SOURCE_PUBLIC_KEY = 1", "")
            .replace("REPLICATION ", "")
            .replace("SOURCE", "MASTER")
            .replace("REPLICA", "SLAVE");
    }
    let _done = server.root(&sql);
}

impl Member for Mysql9 {
    fn port(&self) -> u16 {
        self.port
    }

    fn stop_applying(&self) {
        administer(self, "STOP REPLICA SQL_THREAD");
    }

    fn resume(&self) {
        administer(self, "START REPLICA");
    }
}
