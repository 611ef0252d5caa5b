//! Two consumers of the ledger's changes, which reach the writer through a node: a subscriber and
//! `pg_recvlogical`. Each has a logical slot with `failover`.

use std::collections::BTreeSet;

use quorumsql_harness::process::Process;
use quorumsql_harness::servers::Postgres;
use tempfile::TempDir;

use super::lab::Lab;
use crate::ledger::CREATE_LEDGER;
use crate::support::{LIMIT, PGSQL, eventually};

pub(super) struct Consumers {
    subscriber: Postgres,
    /// `pg_recvlogical`, which prints the changes and exits when the connection ends.
    reader: Option<Process>,
    conninfo: String,
    dir: TempDir,
}

impl Consumers {
    /// Creates the slots `subscriber` and `reader`. The ledger must be empty.
    pub(super) fn create(lab: &Lab) -> Self {
        let host = lab.cluster.demo.host(lab.cluster.nodes[0]);
        let conninfo = format!("host={host} port={PGSQL} user=demo password=demo dbname=demo");
        let writer = &lab[lab.writer];
        writer.query("CREATE PUBLICATION ledger FOR TABLE ledger");
        writer.query(
            "SELECT pg_create_logical_replication_slot('reader', 'test_decoding', failover => true)",
        );
        let subscriber = Postgres::start_with_pgvector(&[
            "wal_retrieve_retry_interval=200ms",
            "wal_receiver_status_interval=1s",
        ]);
        let subscribe = format!(
            "CREATE SUBSCRIPTION subscriber CONNECTION '{conninfo}' PUBLICATION ledger \
             WITH (failover, copy_data = false)"
        );
        for sql in [CREATE_LEDGER, &subscribe] {
            let _done = subscriber.root("demo", sql);
        }
        Self {
            subscriber,
            reader: None,
            conninfo,
            dir: TempDir::new().expect("a temporary directory"),
        }
    }

    /// Starts `pg_recvlogical` if necessary, and returns the output of all runs. A new process
    /// knows no position, and so starts at the slot's position.
    fn read(&mut self) -> String {
        if !self.reader.as_mut().is_some_and(Process::running) {
            let program = self.subscriber.program("pg_recvlogical");
            let options =
                "--slot=reader --start --no-loop --file=- --status-interval=1 --fsync-interval=1";
            let argv = [&*program, "--dbname", &self.conninfo].into_iter();
            let argv: Vec<_> = argv.chain(options.split(' ')).map(String::from).collect();
            let log = self.dir.path().join("changes");
            self.reader = Some(Process::start("pg_recvlogical", None, &argv, &log));
        }
        self.reader
            .as_ref()
            .map(Process::output)
            .unwrap_or_default()
    }

    /// The ids of the rows that each consumer has received.
    pub(super) fn ids(&mut self) -> [BTreeSet<i64>; 2] {
        let printed = self.read();
        let inserts = printed.split("INSERT: id[bigint]:").skip(1);
        let read = inserts.filter_map(|rest| rest.split_once(' ')?.0.parse().ok());
        let subscribed = ids(&self.subscriber.root("demo", "SELECT id FROM ledger"));
        [read.collect(), subscribed]
    }

    /// Waits until both have all rows of the idle writer, and asserts that they have no other.
    pub(super) async fn check(&mut self, lab: &Lab) {
        let rows = ids(&lab[lab.writer].query("SELECT id FROM ledger"));
        let have_all = async || self.ids().iter().all(|ids| ids.is_superset(&rows));
        eventually("consumers with all rows", LIMIT, have_all).await;
        assert_eq!(self.ids(), [rows.clone(), rows]);
    }

    /// Waits until both are connected, and every standby has usable copies of both slots.
    pub(super) async fn wait_copied(&mut self, lab: &Lab) {
        let count = |server: usize, condition: &str| {
            let slots = "pg_replication_slots WHERE failover AND wal_status <> 'lost'";
            lab[server].query(&format!("SELECT count(*) FROM {slots} AND {condition}"))
        };
        let are_copied = async || {
            self.read();
            // A copy becomes usable when its original has passed a snapshot that the standby knows.
            lab[lab.writer].query("SELECT pg_log_standby_snapshot()");
            let has_both = |standby| count(standby, "synced AND NOT temporary") == "2";
            count(lab.writer, "active") == "2" && lab.replicas().into_iter().all(has_both)
        };
        eventually("copies of the slots", LIMIT, are_copied).await;
    }

    /// Ends the consumers, and drops the slots.
    pub(super) async fn remove(self, lab: &Lab) {
        drop(self.reader);
        let _dropped = self.subscriber.root("demo", "DROP SUBSCRIPTION subscriber");
        let drop_slot = "SELECT slot_name, pg_drop_replication_slot(slot_name) \
            FROM pg_replication_slots WHERE slot_name = 'reader' AND NOT active";
        let is_dropped = async || !lab[lab.writer].query(drop_slot).is_empty();
        eventually("the reader's end", LIMIT, is_dropped).await;
    }
}

fn ids(lines: &str) -> BTreeSet<i64> {
    (lines.lines().map(|id| id.parse().expect("an id"))).collect()
}
