//! PostgreSQL's replication slots: the members' physical slots, and logical slots with `failover`.

use quorumsql_harness::depth;
use quorumsql_harness::servers::{ManagedServer, Postgres, Product};
use quorumsql_harness::wait::equal;

use super::consumers::Consumers;
use super::lab::{Lab, PATIENT_MS};
use super::reports;
use crate::support::{LIMIT, eventually};

const MEMBER_SLOTS: &str = "FROM pg_replication_slots WHERE slot_name LIKE 'quorumsql%'";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn members_keep_their_wal_by_slots() {
    let mut lab = Lab::start(Product::Postgres, 1, 3).await;
    stage!(another_managers_slots_are_replaced_and_named(&lab).await);
    step!(a_former_primarys_wal_is_kept_until_it_rejoins(&mut lab).await);
    step!(a_dead_members_slot_is_dropped_at_the_cap(&mut lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_of_failover_slots_get_exactly_the_writers_rows() {
    let servers = ManagedServer::newest_postgres(3, &["wal_level=logical"]);
    let mut lab = Lab::start_on(Product::Postgres, 1, servers).await;
    let has_failover_slots = "SELECT current_setting('server_version_num')::int >= 170000";
    assert_eq!(
        lab[0].query(has_failover_slots),
        "t",
        "PostgreSQL 17 is needed, which deploy/test installs by micromamba"
    );
    let mut consumers = stage!(the_grants_are_asked_for_when_a_slot_needs_them(&lab).await);
    stage!(no_consumer_gets_a_commit_that_the_failover_loses(&mut lab, &mut consumers).await);
    stage!(a_switchover_names_the_slots_that_it_loses(&mut lab, &mut consumers).await);
    if depth(false, true) {
        // The standbys' workers that copy slots wait for the silent primary.
        consumers.wait_copied(&lab).await;
        stage!(reports::a_waiting_commit_holds_up_no_failover(&mut lab).await);
        consumers.check(&lab).await;
    }
    step!(feedback_ends_with_the_last_slot(&lab, consumers).await);
}

impl Lab {
    pub(super) fn postgres(&self, server: usize) -> &Postgres {
        let ManagedServer::Postgres(server) = &self[server] else {
            panic!("only PostgreSQL has slots");
        };
        server
    }

    pub(super) fn set_everywhere(&self, name: &str, value: &str) {
        (0..self.servers.len()).for_each(|server| self.postgres(server).set(name, value));
    }

    async fn wait_answer(&self, server: usize, sql: &str, expected: &str) {
        let what = format!("{expected} from {sql} on server {server}");
        eventually(&what, LIMIT, async || {
            equal(self[server].query(sql), expected)
        })
        .await;
    }

    /// Waits until a server has this number of the executor's slots for which `condition` holds.
    async fn wait_member_slots(&self, server: usize, condition: &str, count: usize) {
        let sql = format!("SELECT count(*) {MEMBER_SLOTS} AND {condition}");
        self.wait_answer(server, &sql, &count.to_string()).await;
    }

    /// Waits until `FAILOVER PREPARE` shows all `texts`, or no row if `texts` is empty.
    async fn wait_prepare(&self, texts: &[&str]) {
        let sql = format!("FAILOVER PREPARE {}", self.domain());
        let fits = |rows: &str| {
            rows.is_empty() == texts.is_empty() && texts.iter().all(|text| rows.contains(text))
        };
        let node = self.cluster.nodes[0];
        let expected = texts.join(" … ");
        self.cluster.wait_node(node, &sql, &expected, fits).await;
    }

    /// Runs the grant once `FAILOVER PREPARE` asks for the grant.
    async fn grant_as_asked(&self, parameters: &str) {
        let grant = format!("GRANT ALTER SYSTEM ON PARAMETER {parameters} TO ");
        self.wait_prepare(&[&grant]).await;
        self[self.writer].query(&format!("{grant} executor"));
    }

    /// Lets the writer fill WAL segments, and remove the segments that nothing keeps.
    fn pass_segments(&self, count: usize) {
        for _ in 0..count {
            self[self.writer]
                .query("SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal()");
        }
        self[self.writer].query("CHECKPOINT");
    }
}

/// Each standby streams through a slot with the standby's name, as under Patroni.
async fn another_managers_slots_are_replaced_and_named(lab: &Lab) {
    for standby in [1, 2] {
        let name = format!("node{standby}");
        lab[0].query(&format!(
            "SELECT pg_create_physical_replication_slot('{name}')"
        ));
        lab.postgres(standby).set("primary_slot_name", &name);
    }
    lab[1].query("SELECT pg_create_physical_replication_slot('node0', true)");
    lab.grant_as_asked("primary_slot_name").await;
    lab.wait_prepare(&["max_slot_wal_keep_size is -1", "physical slot node1"])
        .await;
    lab.set_everywhere("max_slot_wal_keep_size", "1GB");
    lab.set_policy("min_copies = 2").await;
    lab.wait_protected(&[1, 2]).await;
    lab.wait_member_slots(0, "active", 2).await;

    let drop_slot = |name| format!("SELECT pg_drop_replication_slot('{name}')");
    for (server, name) in [(0, "node1"), (0, "node2"), (1, "node0")] {
        lab.wait_prepare(&[&drop_slot(name)]).await;
        lab[server].query(&drop_slot(name));
    }
    lab.wait_prepare(&[]).await;
}

async fn a_former_primarys_wal_is_kept_until_it_rejoins(lab: &mut Lab) {
    let [old, first, second] = lab.roles();
    for standby in [first, second] {
        lab.wait_member_slots(standby, "restart_lsn IS NOT NULL", 2)
            .await;
        lab.postgres(standby).set("wal_keep_size", "0");
    }
    let ledger = lab.start_ledger().await;
    lab.servers[old].kill();
    lab.wait_writer(&[first, second]).await;
    lab.check(ledger).await;
    let position = lab[lab.writer].query("SELECT pg_current_wal_lsn()");
    lab.pass_segments(2);
    lab.rejoin(old).await;
    lab.wait_member_slots(lab.writer, "active", 2).await;

    // The standbys' slots keep no WAL that every member has.
    let has_moved = format!("restart_lsn > '{position}'");
    for standby in lab.replicas() {
        lab.postgres(standby).catch_up(lab.postgres(lab.writer));
        lab[standby].query("CHECKPOINT");
        lab.wait_member_slots(standby, &has_moved, 2).await;
    }
}

/// The member then returns to a writer that has no free slot.
async fn a_dead_members_slot_is_dropped_at_the_cap(lab: &mut Lab) {
    let [writer, other, dead] = lab.roles();
    lab.set_everywhere("wal_keep_size", "256MB");
    lab.servers[dead].kill();
    lab.set_timeout(1000).await;
    lab.wait_protected(&[other]).await;
    lab.set_timeout(PATIENT_MS).await;
    lab.wait_member_slots(writer, "true", 2).await;
    lab.postgres(writer).set("max_slot_wal_keep_size", "32MB");
    lab.pass_segments(3);
    for server in [writer, other] {
        lab.wait_member_slots(server, "true", 1).await;
    }

    lab[writer].query(
        "SELECT pg_create_physical_replication_slot('filler' || n) \
         FROM generate_series(2, current_setting('max_replication_slots')::int) AS n",
    );
    lab.servers[dead].restart();
    lab.wait_whole().await;
    lab.set_timeout(1000).await;
    lab.wait_prepare(&["raise max_replication_slots"]).await;
    lab.set_timeout(PATIENT_MS).await;
    lab[writer].query("SELECT pg_drop_replication_slot('filler2')");
    lab.wait_member_slots(writer, "active", 2).await;
}

async fn the_grants_are_asked_for_when_a_slot_needs_them(lab: &Lab) -> Consumers {
    lab.set_everywhere("max_slot_wal_keep_size", "1GB");
    lab.manage("min_copies = 2").await;
    lab.wait_prepare(&[]).await;
    lab.postgres(2).set("hot_standby_feedback", "on");
    let mut consumers = Consumers::create(lab);
    lab.wait_prepare(&["would lose reader, subscriber"]).await;
    let parameters = "primary_slot_name, sync_replication_slots, synchronized_standby_slots, hot_standby_feedback";
    lab.grant_as_asked(parameters).await;
    consumers.wait_copied(lab).await;
    lab.wait_prepare(&[]).await;
    consumers
}

async fn no_consumer_gets_a_commit_that_the_failover_loses(
    lab: &mut Lab,
    consumers: &mut Consumers,
) {
    let [old, first, second] = lab.roles();
    let ledger = lab.start_ledger().await;
    let block = lab.cut_off(&[first, second]);
    let commit = lab.begin_waiting_commit(-1).await;
    let waiting =
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'WaitForStandbyConfirmation'";
    lab.wait_answer(old, waiting, "2").await;
    lab.servers[old].kill();
    drop(block);
    lab.wait_writer(&[first, second]).await;
    lab.check(ledger).await;
    assert!(commit.await.expect("no panic").is_err());
    assert!(!lab.rows(lab.writer).starts_with("-1"));
    consumers.check(lab).await;
    lab.rejoin(old).await;
}

/// The target is the former primary, whose original slots have been replaced by copies.
async fn a_switchover_names_the_slots_that_it_loses(lab: &mut Lab, consumers: &mut Consumers) {
    let old = lab.writer;
    let target = 0;
    consumers.wait_copied(lab).await;
    lab[old].query("SELECT pg_create_logical_replication_slot('plain', 'test_decoding')");
    let loss = "would lose the logical slot plain";
    lab.wait_alert(&[loss]).await;
    let ledger = lab.start_ledger().await;
    let answer = lab.cluster.ask(&lab.switchover_to(target)).await;
    assert!(answer.contains(loss), "{answer}");
    lab.wait_writer(&[target]).await;
    lab.check(ledger).await;
    consumers.check(lab).await;
    lab.rejoin_after_switchover(old).await;
}

/// Server 2 has `hot_standby_feedback` from the operator, and keeps that setting.
async fn feedback_ends_with_the_last_slot(lab: &Lab, consumers: Consumers) {
    consumers.remove(lab).await;
    let state = "SELECT current_setting('sync_replication_slots'), \
        current_setting('hot_standby_feedback'), count(*) FROM pg_replication_slots WHERE failover";
    for (server, expected) in ["off|off|0", "off|off|0", "off|on|0"].iter().enumerate() {
        // A reload wakes the worker that drops the copies, which may sleep for 30 seconds.
        lab[server].query("SELECT pg_reload_conf()");
        lab.wait_answer(server, state, expected).await;
    }
    lab.wait_prepare(&[]).await;
}
