//! Several things go wrong at once.

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::network::Network;

use super::{A, B, C, LOAD, Site};
use crate::ledger::assert_no_errors;
use crate::support::{FENCING, SERVING, execute, mysql, one};

#[has_steps]
pub(super) async fn all(site: &mut Site) {
    site.cluster
        .set_policy(&format!("{FENCING}, drain_ms = 600000"))
        .await;
    step!(members_that_lock_the_monitor_out_keep_their_roles(site).await);
    step!(behind_a_fence_nothing_commits_on_the_old_writer(site).await);
    step!(neither_load_nor_a_failover_opens_a_desynced_backup(site).await);
    site.cluster.set_policy(SERVING).await;
    step!(a_node_that_is_cut_off_with_the_writer_stops_using_it(site).await);
}

async fn members_that_lock_the_monitor_out_keep_their_roles(site: &Site) {
    let ledger = site.start_writes().await;
    let last = site.last_move("seq").await;
    site.root(A, "ALTER USER monitor IDENTIFIED BY 'rotated'");
    for member in [A, B, C] {
        site.root(
            member,
            "SET wsrep_sync_wait = 1; SELECT COUNT(*) FROM demo.ledger; KILL USER monitor",
        );
    }
    site.cluster
        .wait_node(1, "SHOW FAILOVER VERDICTS", "nine votes", |votes| {
            votes.matches("=up_unknown").count() == 9
        })
        .await;
    site.cluster.wait_alert("up_unknown").await;
    site.wait_online(30, &[B, C]).await;
    ledger.wait_acknowledged(&site.cluster.nodes).await;
    assert_no_errors(&ledger.finish().await);
    assert_eq!(site.last_move("seq").await, last);
    site.root(A, "ALTER USER monitor IDENTIFIED BY 'monitor'");
    site.restore().await;
}

async fn behind_a_fence_nothing_commits_on_the_old_writer(site: &Site) {
    let mut open = mysql(&site.cluster.demo.host(1)).await;
    let mut pinned = mysql(&site.cluster.demo.host(2)).await;
    execute(
        &mut open,
        &["BEGIN", "INSERT INTO ledger VALUES (-10, @@port)"],
    )
    .await;
    execute(&mut pinned, &["SET @mine = -11, rand_seed1 = 1"]).await;
    let ledger = site.start_writes().await;
    site.set_global(&[A], "wsrep_desync = ON");
    site.wait_writer(B).await;
    open.query_drop("COMMIT")
        .await
        .expect_err("another writer is open");
    pinned
        .query_drop("INSERT INTO ledger VALUES (@mine, @@port)")
        .await
        .expect_err("another writer is open");
    assert_eq!(
        site.root(A, "SELECT id FROM demo.ledger WHERE id IN (-10, -11)"),
        ""
    );
    assert_eq!(
        site.writers_in_turn(&site.finish_on_b(ledger).await),
        site.ports[..2]
    );
    site.set_global(&[A], "wsrep_desync = OFF");
    site.restore().await;
}

/// The freeze makes the holder find both faults in one judgement.
async fn neither_load_nor_a_failover_opens_a_desynced_backup(site: &Site) {
    let cluster = &site.cluster;
    let ledger = site.start_writes().await;
    cluster.execute(&["FAILOVER FREEZE HOSTGROUP 10"]).await;
    site.set_global(&[B], "wsrep_desync = ON");
    site.set_global(&[A], "wsrep_reject_queries = ALL");
    for round in 0..5 {
        cluster
            .execute(&[
                &format!("UPDATE mysql_servers SET comment = '{round}'"),
                LOAD,
            ])
            .await;
    }
    cluster
        .wait_node(1, "SHOW FAILOVER VERDICTS", "a desynced member", |facts| {
            facts.contains(r#""desync":true"#)
        })
        .await;
    cluster.execute(&["FAILOVER UNFREEZE HOSTGROUP 10"]).await;
    site.wait_writer(C).await;
    ledger.wait_acknowledged(&cluster.nodes).await;
    site.set_global(&[B], "wsrep_desync = OFF");
    site.set_global(&[A], "wsrep_reject_queries = NONE");
    assert_eq!(
        site.writers_in_turn(&ledger.finish().await),
        [site.ports[A], site.ports[C]]
    );
    site.restore().await;
}

/// With the default policy, no decision reaches node 3 and nothing fences node 3.
async fn a_node_that_is_cut_off_with_the_writer_stops_using_it(site: &mut Site) {
    site.configure("writer_is_also_reader = 1").await;
    site.set_global(&[A], "wsrep_dirty_reads = ON");
    let network = Network::of(&mut site.cluster.demo, 3);
    site.restore().await;
    site.wait_online(20, &[A, B, C]).await;
    let ledger = site.start_writes().await;
    let mut reader = mysql(&site.cluster.demo.host(3)).await;
    network.isolate(&[3]);
    site.cluster.nodes.pop();
    site.set_global(&[A], "wsrep_provider_options = 'gmcast.isolate=1'");
    site.wait_writer(B).await;
    ledger.wait_acknowledged(&[1, 2]).await;
    let in_use = "SELECT hostgroup_id, weight FROM runtime_mysql_servers WHERE hostgroup_id <= 20 AND status = 'ONLINE' ORDER BY 1, 2";
    site.cluster
        .wait_node(3, in_use, "no writer, and the readers C and B", |rows| {
            rows == "20 1; 20 2"
        })
        .await;
    for _ in 0..10 {
        assert_ne!(
            one(&mut reader, "SELECT @@port FROM ledger LIMIT 1").await,
            site.ports[A].to_string()
        );
    }
    network.heal();
    site.cluster.nodes.push(3);
    assert_eq!(
        site.writers_in_turn(&site.finish_on_b(ledger).await),
        site.ports[..2]
    );
    site.set_global(
        &[A],
        "wsrep_dirty_reads = OFF, GLOBAL wsrep_provider_options = 'gmcast.isolate=0'",
    );
    site.restore().await;
}
