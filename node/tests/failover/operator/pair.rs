//! FREEZE and PROMOTE on a pair of MariaDB servers, and on a PostgreSQL server of another cluster.

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_proto::admin::ChangeRequest;
use tonic::Code;

use super::{assert_has, by, ctl, grpc};
use crate::support::Cluster;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_overrule_a_pair() {
    let [first, second] = MariaDb::replicated();
    let servers = format!("{},{}", first.address(), second.address());
    let cluster = Cluster {
        demo: Demo::start(3, &["--mysql", &servers]),
        protocol: "mysql",
        nodes: vec![1, 2, 3],
    };
    cluster.wait_writer(first.port).await;
    cluster.wait_role(second.port, "reader").await;
    stage!(no_role_changes_until_unfreeze(&cluster, &first, &second).await);
    stage!(a_lagging_or_latched_server_needs_force(&cluster, &second, &first).await);
    step!(a_repeated_call_is_carried_out_once(&cluster, &first).await);
    step!(
        force_does_not_promote_a_server_of_another_cluster(Cluster {
            protocol: "pgsql",
            ..cluster
        })
        .await
    );
}

async fn no_role_changes_until_unfreeze(cluster: &Cluster, writer: &MariaDb, replica: &MariaDb) {
    assert_has(
        &cluster
            .ask_node(2, "FAILOVER FREEZE REASON 'new switches'")
            .await,
        "pgsql 10 committed freeze",
    );
    let version = cluster.role_version().await;
    writer.switch_over_to(replica);
    cluster.wait_online(10, &[]).await;
    let held_back = format!("{} becomes writer", replica.address());
    let explains =
        |answer: &str| answer.contains("the domain is frozen") && answer.contains(&held_back);
    cluster
        .wait_node(3, "FAILOVER EVALUATE HOSTGROUP 10", &held_back, explains)
        .await;
    cluster.wait_rounds("read_only", replica.port, 3).await;
    assert_eq!(cluster.role_version().await, version);
    assert_has(
        &cluster
            .ask_node(3, "SHOW FAILOVER STATUS HOSTGROUP 10")
            .await,
        "admin@127.0.0.1 new switches",
    );
    let (_, metrics) = cluster
        .demo
        .http(cluster.leader().await, "/metrics")
        .expect("metrics");
    assert_has(
        &metrics,
        r#"quorumsql_failover_alerts{domain="mysql:10",alert="frozen"} 1"#,
    );

    ctl(cluster, 3, "failover unfreeze").expect("unfreeze");
    cluster.wait_writer(replica.port).await;
}

/// Leaves `replica` writable, behind and quarantined, and the domain without a writer.
async fn a_lagging_or_latched_server_needs_force(
    cluster: &Cluster,
    writer: &MariaDb,
    replica: &MariaDb,
) {
    let promote = format!("FAILOVER PROMOTE '{}' IN HOSTGROUP 10", replica.address());
    assert_has(
        &cluster.ask(&format!("{promote} FORCE")).await,
        "promote it there first",
    );
    cluster
        .execute(&[&format!("FAILOVER RELEASE '{}'", replica.address())])
        .await;
    cluster.wait_role(replica.port, "reader").await;

    let _stopped = replica.root("STOP SLAVE");
    let _written =
        writer.root("CREATE TABLE demo.not_replicated (n INT); SET GLOBAL read_only = 1");
    cluster
        .wait(
            "SELECT phase FROM failover_state WHERE protocol = 'mysql'",
            "closed",
        )
        .await;
    replica.promote();
    cluster.wait_alert("stale_data").await;
    assert_has(&cluster.ask(&promote).await, "Error: stale_data: ");
    let position = writer.root("SELECT @@gtid_binlog_pos");
    cluster
        .wait_alert(&format!("the last primary had {}", position.trim()))
        .await;
    cluster.wait_held(2, "stale_data").await;

    cluster
        .execute(&[&format!("FAILOVER QUARANTINE '{}'", replica.address())])
        .await;
    cluster
        .wait_role(replica.port, "quarantined operator 1")
        .await;
    assert_has(&cluster.ask(&promote).await, "its data may differ");
    cluster.wait_online(10, &[]).await;
}

async fn a_repeated_call_is_carried_out_once(cluster: &Cluster, server: &MariaDb) {
    let follower = cluster.leader().await % 3 + 1;
    let version = cluster.role_version().await;
    let call = ChangeRequest {
        protocol: "mysql".into(),
        hostgroup: Some(10),
        server: server.address(),
        force: true,
        reason: "ticket 7".into(),
        expected_role_version: Some(version),
        request_id: "once".into(),
        ..ChangeRequest::default()
    };
    let promote = async |node, call| {
        grpc(cluster, node)
            .await
            .promote(by("admin", call))
            .await
            .map(|answer| answer.into_inner().plans)
    };
    let refusal = promote(
        follower,
        ChangeRequest {
            force: false,
            ..call.clone()
        },
    )
    .await
    .expect_err("it is latched");
    assert_eq!(refusal.code(), Code::FailedPrecondition);

    let (first, second) = tokio::join!(
        promote(follower, call.clone()),
        promote(follower, call.clone())
    );
    let first = first.expect("a promotion");
    assert_eq!(
        (first[0].result.as_str(), first[0].role_version),
        ("committed", version + 1)
    );
    assert_eq!(second.expect("the same call"), first);
    cluster.wait_writer(server.port).await;

    ctl(cluster, 1, "transfer-leadership").expect("another leader");
    assert_eq!(
        promote(follower % 3 + 1, call.clone())
            .await
            .expect("the same call to the next holder"),
        first
    );
    let outdated = promote(
        follower,
        ChangeRequest {
            request_id: "another".into(),
            ..call
        },
    )
    .await
    .expect_err("an old version");
    assert_eq!(outdated.code(), Code::Aborted);
    let recorded = "SELECT actor, evidence ->> '$.request.reason' FROM failover_decisions WHERE evidence ->> '$.request.command.promote.force'";
    assert_eq!(
        cluster.ask(recorded).await,
        "operator:admin@127.0.0.1 ticket 7"
    );
}

/// The domain is that of the demo's embedded servers.
async fn force_does_not_promote_a_server_of_another_cluster(cluster: Cluster) {
    let stranger = Postgres::start(&[]);
    let port = stranger.port;
    let load = "LOAD PGSQL SERVERS TO RUNTIME";
    cluster.execute(&[&format!("INSERT INTO pgsql_servers (hostgroup_id, hostname, port) VALUES (20, '127.0.0.1', {port})"), load]).await;
    cluster.wait_role(port, "quarantined wrong_cluster").await;
    for command in ["PROMOTE", "PROMOTE FORCE", "SWITCHOVER", "RELEASE"] {
        let sql = format!("FAILOVER {command} '127.0.0.1:{port}' IN PGSQL HOSTGROUP 10");
        assert_has(&cluster.ask(&sql).await, "Error: wrong_cluster: ");
    }
    cluster
        .execute(&[
            &format!("DELETE FROM pgsql_servers WHERE port <> {port}"),
            &format!("{load} FORCE"),
        ])
        .await;
    // No trial of doctor knows the domain's identity: the remedy comes from the list of problems.
    crate::support::eventually(
        "doctor's verdict and remedy",
        crate::support::LIMIT,
        async || {
            let output = cluster
                .demo
                .ctl(2)
                .args(["doctor", "-o", "json"])
                .output()
                .expect("ctl runs");
            let report: serde_json::Value =
                serde_json::from_slice(&output.stdout).unwrap_or_default();
            let has_remedy = |list: &str, severity: &str| {
                report[list].as_array().into_iter().flatten().any(|entry| {
                    entry["severity"] == severity
                        && entry["action"]
                            .to_string()
                            .contains("FAILOVER ACCEPT IDENTITY PGSQL HOSTGROUP 10")
                })
            };
            output.status.code() == Some(8)
                && has_remedy("problems", "critical")
                && has_remedy("findings", "error")
        },
    )
    .await;
    ctl(
        &cluster,
        2,
        "failover accept-identity --protocol pgsql --hostgroup 10",
    )
    .expect("the identity of a rebuilt database");
    cluster.wait_writer(port).await;
}
