//! Members that stop, freeze, are cut off, and return.

use mysql_async::prelude::Queryable as _;
use rustix::process::Signal;

use super::{A, B, C, Site};
use crate::support::{FENCING, LIMIT, MYSQL, SERVING, eventually, try_mysql};

#[has_steps]
pub(super) async fn basic(site: &mut Site) {
    site.cluster.set_policy(FENCING).await;
    step!(an_isolated_writer_is_replaced_from_the_majority(site).await);
    site.cluster.set_policy(SERVING).await;
    step!(a_killed_writer_is_replaced(site).await);
}

#[has_steps]
pub(super) async fn all(site: &mut Site) {
    site.cluster.set_policy(FENCING).await;
    step!(an_isolated_writer_is_replaced_from_the_majority(site).await);
    step!(a_writer_that_was_frozen_gets_nothing_while_it_has_its_old_view(site).await);
    site.cluster.set_policy(SERVING).await;
    stage!(a_killed_writer_is_replaced(site).await);
    stage!(a_writer_that_becomes_a_donor_stays(site).await);
    step!(
        readers_among_three =
            readers_follow_writer_is_also_reader(site, [&[A], &[A, B, C], &[B, C]]).await
    );
    stage!(a_stopped_writer_is_replaced_with_evidence(site).await);
    step!(
        readers_among_two = readers_follow_writer_is_also_reader(site, [&[B], &[B, C], &[C]]).await
    );
    site.galera.servers[C].process.stop();
    stage!(
        the_last_member_reads =
            readers_follow_writer_is_also_reader(site, [&[B], &[B], &[B]]).await
    );
    site.cluster.wait_alert("readers_empty").await;
    stage!(a_cluster_that_is_bootstrapped_again_has_no_stale_view(site).await);
    step!(a_member_of_another_cluster_is_quarantined(site).await);
}

async fn an_isolated_writer_is_replaced_from_the_majority(site: &Site) {
    let ledger = site.start_writes().await;
    site.set_global(&[A], "wsrep_provider_options = 'gmcast.isolate=1'");
    site.wait_role(A, "offline not_primary_component").await;
    site.finish_on_b(ledger).await;
    site.set_global(&[A], "wsrep_provider_options = 'gmcast.isolate=0'");
    site.wait_role(A, "backup").await;
    site.restore().await;
}

async fn a_writer_that_was_frozen_gets_nothing_while_it_has_its_old_view(site: &Site) {
    site.configure("writer_is_also_reader = 1").await;
    // The guard would send the question for a member's view to the writer.
    site.cluster.set(&["routing_guard = 'off'"]).await;
    let ledger = site.start_writes().await;
    let old_view = site.galera.status(A, "cluster_conf_id");
    site.galera.servers[A].process.signal(Signal::STOP);
    site.wait_writer(B).await;
    let closed = format!(
        "SELECT reason FROM failover_roles WHERE protocol = 'mysql' AND port = {}",
        site.ports[A]
    );
    assert!(["writer_down", "stale_view"].contains(&site.cluster.ask(&closed).await.as_str()));
    ledger.wait_acknowledged(&site.cluster.nodes).await;
    site.galera.servers[A].process.signal(Signal::CONT);
    // While the frozen member rejoins, Galera may lose the primary component for seconds:
    // statements may fail, and any member may write.
    let view = "SELECT @@port, variable_value FROM information_schema.global_status WHERE variable_name = 'wsrep_cluster_conf_id'";
    let read = async || {
        try_mysql(&site.cluster.demo.host(1), MYSQL, "demo", "demo", None)
            .await?
            .query_first::<(u16, String), _>(view)
            .await
    };
    eventually("a read from the old writer", LIMIT, async || {
        let Ok(Some((port, view))) = read().await else {
            return false;
        };
        assert_ne!(view, old_view, "port {port} answered");
        port == site.ports[A]
    })
    .await;
    ledger.wait_acknowledged(&site.cluster.nodes).await;
    assert!(
        site.writers_in_turn(&ledger.finish().await)
            .starts_with(&site.ports[..2])
    );
    site.cluster.set(&["routing_guard = 'redirect'"]).await;
    site.restore().await;
}

async fn a_killed_writer_is_replaced(site: &mut Site) {
    let ledger = site.start_writes().await;
    site.galera.servers[A].process.kill();
    site.finish_on_b(ledger).await;
    assert_eq!(site.last_move("action, reason").await, "move writer_down");
}

async fn a_writer_that_becomes_a_donor_stays(site: &mut Site) {
    let last = site.last_move("seq").await;
    let since = site
        .cluster
        .ask("SELECT MAX(time_start_us) FROM monitor.mysql_server_galera_log")
        .await;
    site.cluster
        .set(&["monitor_galera_healthcheck_interval = 100"])
        .await;
    site.galera.forget_state(A);
    site.galera.rejoin_with(A, &["--wsrep-sst-donor=n2"]);
    site.wait_role(A, "backup").await;
    let as_donor = format!(
        "port = {} AND wsrep_local_state = 2 AND time_start_us > {since}",
        site.ports[B]
    );
    site.cluster
        .wait(
            &format!("SELECT COUNT(*) > 0 FROM monitor.mysql_server_galera_log WHERE {as_donor}"),
            "1",
        )
        .await;
    assert_eq!(
        site.last_move("seq").await,
        last,
        "{}",
        site.cluster.report().await
    );
    site.cluster
        .set(&["monitor_galera_healthcheck_interval = 500"])
        .await;
    site.restore().await;
}

/// The reader hostgroup with `writer_is_also_reader` 0, 1 and 2.
async fn readers_follow_writer_is_also_reader(site: &Site, expected: [&[usize]; 3]) {
    for (value, readers) in expected.into_iter().enumerate() {
        site.configure(&format!("writer_is_also_reader = {value}"))
            .await;
        site.cluster
            .wait(
                "SELECT writer_is_also_reader FROM runtime_mysql_galera_hostgroups",
                &value.to_string(),
            )
            .await;
        site.wait_online(20, readers).await;
    }
}

async fn a_stopped_writer_is_replaced_with_evidence(site: &mut Site) {
    let ledger = site.start_writes().await;
    site.galera.servers[A].process.stop();
    site.finish_on_b(ledger).await;
    let columns = "action, result, writers_before, writers_after, role_version_after - role_version_before, actor LIKE 'auto:%', \
                   token > 0 AND \"index\" > token AND proposed_at_unix_ms > 0 AND decision_id <> '' AND reason <> ''";
    let [old, new] = [A, B].map(|member| format!("[\"127.0.0.1:{}\"]", site.ports[member]));
    assert_eq!(
        site.last_move(columns).await,
        format!("move committed {old} {new} 1 1 1")
    );
    let evidence = site.last_move("evidence").await;
    let parsed: serde_json::Value = serde_json::from_str(&evidence).expect("evidence is JSON");
    for server in [A, B, C].map(|at| &parsed["servers"][at]) {
        let observers = server["observers"].as_array().expect("a list");
        let complete = observers.iter().filter(|one| {
            ["node", "vote", "age_ms", "facts"]
                .iter()
                .all(|key| !one[key].is_null())
        });
        assert!(
            complete.count() >= 2 && server["why"].is_string(),
            "{evidence}"
        );
    }
}

async fn a_cluster_that_is_bootstrapped_again_has_no_stale_view(site: &mut Site) {
    site.galera.servers[B].process.stop();
    site.wait_role(B, "offline").await;
    let since = site.last_move("seq").await;
    site.galera.bootstrap(B, &[]);
    assert_eq!(site.galera.status(B, "cluster_conf_id"), "1");
    site.wait_writer(B).await;
    site.galera.rejoin(C);
    site.wait_role(C, "backup").await;
    assert_eq!(
        site.cluster.ask(&format!("SELECT COUNT(*) FROM failover_decisions WHERE seq > {since} AND reason = 'stale_view'")).await,
        "0"
    );
}

async fn a_member_of_another_cluster_is_quarantined(site: &mut Site) {
    site.galera.forget_state(A);
    site.galera.bootstrap(A, &["--wsrep-cluster-name=other"]);
    site.wait_role(A, "quarantined wrong_cluster").await;
    site.cluster
        .wait(
            &format!(
                "SELECT hostgroup_id, status FROM runtime_mysql_servers WHERE port = {}",
                site.ports[A]
            ),
            "40 OFFLINE_HARD",
        )
        .await;
    site.cluster.wait_alert("correct or delete its row").await;
    let refusal = site
        .cluster
        .ask(&format!(
            "FAILOVER PROMOTE '127.0.0.1:{}' IN HOSTGROUP 10 FORCE",
            site.ports[A]
        ))
        .await;
    assert!(
        refusal.contains("ERROR") && refusal.contains("wrong_cluster"),
        "{refusal}"
    );
    site.wait_writer(B).await;
}
