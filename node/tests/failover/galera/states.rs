//! Running members that change state.

use mysql_async::prelude::Queryable as _;

use super::{A, B, C, LOAD, Site};
use crate::consistency::reads_see_writes;
use crate::ledger::{Ledger, assert_no_errors};
use crate::support::{execute, mysql, try_mysql};

#[has_steps]
pub(super) async fn all(site: &Site) {
    step!(equal_weights_are_ordered_by_address(site).await);
    stage!(the_heaviest_member_writes(site).await);
    step!(reads_see_writes(&site.cluster, site.ports[A]).await);
    step!(sync_wait_works_behind_a_client_that_left_state(site).await);
    step!(a_read_only_writer_reads_and_returns_only_with_fail_back(site).await);
    step!(desynced_members_leave_but_for_the_last(site).await);
    stage!(members_that_reject_queries_all_leave(site).await);
    step!(a_long_queue_takes_a_writable_backup_out(site).await);
}

async fn equal_weights_are_ordered_by_address(site: &Site) {
    // Frozen before its servers come, so that the time until the first decision can be looked at: nobody writes, and all read.
    let domain = "INSERT INTO mysql_galera_hostgroups VALUES (10, 30, 20, 40, 1, 1, 2, 0, '')";
    let rows = site
        .ports
        .map(|port| format!("(10, '127.0.0.1', {port})"))
        .join(", ");
    let servers = format!("INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES {rows}");
    site.cluster
        .execute(&[domain, LOAD, "FAILOVER FREEZE HOSTGROUP 10", &servers, LOAD])
        .await;
    site.wait_online(20, &[A, B, C]).await;
    site.wait_online(10, &[]).await;

    let ledger = Ledger::start(&site.cluster);
    let last = site.ports.into_iter().max().expect("there are three");
    site.cluster
        .execute(&["FAILOVER UNFREEZE HOSTGROUP 10"])
        .await;
    site.cluster.wait_writer(last).await;
    ledger.wait_acknowledged(&site.cluster.nodes).await;
    assert_eq!(site.writers_in_turn(&ledger.finish().await), [last]);
}

pub(super) async fn the_heaviest_member_writes(site: &Site) {
    site.create_domain([3, 2, 1]).await;
    let placement = "SELECT hostgroup_id, weight, status FROM runtime_mysql_servers ORDER BY hostgroup_id, weight DESC";
    site.cluster.wait(placement, "10 3 ONLINE; 10 2 SHUNNED; 10 1 SHUNNED; 20 2 ONLINE; 20 1 ONLINE; 30 2 ONLINE; 30 1 ONLINE").await;
}

/// MariaDB ignores `wsrep_sync_wait` on a connection that has been reset.
async fn sync_wait_works_behind_a_client_that_left_state(site: &Site) {
    // The node's own questions for the writer's position are causal reads, too.
    site.cluster.set(&["read_consistency = 'eventual'"]).await;
    let mut client = mysql(&site.cluster.demo.host(1)).await;
    for _ in 0..5 {
        execute(
            &mut client,
            &["SET @state = 1 + 0", "SET wsrep_sync_wait = 1"],
        )
        .await;
        let before = site.galera.status(A, "causal_reads");
        execute(&mut client, &["SELECT COUNT(*) FROM ledger"]).await;
        assert_ne!(site.galera.status(A, "causal_reads"), before);
        assert!(client.reset().await.expect("a reset"));
    }
    site.cluster.set(&["read_consistency = 'session'"]).await;
}

async fn a_read_only_writer_reads_and_returns_only_with_fail_back(site: &Site) {
    let ledger = site.start_writes().await;
    site.set_global(&[A], "read_only = 1");
    assert_no_errors(&site.finish_on_b(ledger).await);
    site.wait_online(20, &[A, C]).await;
    site.wait_online(30, &[C]).await;

    site.set_global(&[A], "read_only = 0");
    site.wait_role(A, "backup").await;
    site.cluster.wait_rounds("galera", site.ports[A], 2).await;
    site.wait_writer(B).await;
    let version = site.cluster.role_version().await;
    site.cluster.set_policy("fail_back = 1").await;
    site.wait_writer(A).await;
    site.cluster.wait_rounds("galera", site.ports[A], 2).await;
    assert_eq!(
        site.last_move("reason, role_version_before").await,
        format!("fail_back {version}")
    );
    site.cluster.set_policy("fail_back = 0").await;
}

async fn desynced_members_leave_but_for_the_last(site: &Site) {
    let ledger = site.start_writes().await;
    site.set_global(&[A], "wsrep_desync = ON");
    site.wait_role(A, "offline desynced").await;
    assert_eq!(site.last_move("action, reason").await, "move desynced");
    site.set_global(&[C], "wsrep_desync = ON");
    site.wait_role(C, "offline desynced").await;
    site.set_global(&[B], "wsrep_desync = ON");
    site.wait_role(B, "writer last_resort").await;
    site.cluster.wait_alert("last_resort").await;
    assert_no_errors(&site.finish_on_b(ledger).await);
    site.set_global(&[A, B, C], "wsrep_desync = OFF");
    site.restore().await;
}

async fn members_that_reject_queries_all_leave(site: &Site) {
    // Without rounds: the first 1047 that a client gets has to move the writer.
    site.cluster
        .set(&["monitor_galera_healthcheck_interval = 600000"])
        .await;
    let ledger = site.start_writes().await;
    site.set_global(&[A], "wsrep_reject_queries = ALL");
    let writes = site.finish_on_b(ledger).await;
    let errors: Vec<_> = writes
        .iter()
        .filter_map(|write| write.error.as_ref())
        .collect();
    assert!(
        errors.iter().all(|error| error.contains("1047")),
        "{errors:?}"
    );
    assert_eq!(
        site.last_move("action, reason").await,
        "move rejects_queries"
    );

    let mut client = mysql(&site.cluster.demo.host(1)).await;
    site.cluster
        .set(&[
            "monitor_galera_healthcheck_interval = 500",
            "connect_timeout_server_max = 500",
        ])
        .await;
    site.set_global(&[C, B], "wsrep_reject_queries = ALL");
    site.wait_online(40, &[A, B, C]).await;
    site.wait_online(10, &[]).await;
    let error = client
        .query_drop("DELETE FROM ledger")
        .await
        .expect_err("there is no writer");
    assert!(error.to_string().contains("9001"), "{error}");
    site.cluster
        .set(&["connect_timeout_server_max = 30000"])
        .await;
    site.set_global(&[A, B, C], "wsrep_reject_queries = NONE");
    site.restore().await;
}

async fn a_long_queue_takes_a_writable_backup_out(site: &Site) {
    site.configure("max_transactions_behind = 5").await;
    let mut backup = try_mysql("127.0.0.1", site.ports[C], "demo", "demo", None)
        .await
        .expect("a direct login");
    execute(&mut backup, &["FLUSH TABLES WITH READ LOCK"]).await;
    let ledger = site.start_writes().await;
    site.wait_role(C, "offline queue_too_long").await;
    assert_no_errors(&ledger.finish().await);
    site.wait_online(20, &[B]).await;
    execute(&mut backup, &["UNLOCK TABLES"]).await;
    site.wait_role(C, "backup").await;
    site.configure("max_transactions_behind = 0").await;
    site.restore().await;
}
