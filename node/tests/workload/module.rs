//! WORKLOAD is replicated, saved and rolled back like any other module.

use quorumsql_harness::client::Form;

use crate::lab::{Lab, NODES, READER, Role, SPLIT, VECTOR};

const IN_FORCE: &str = "SELECT (SELECT count(*) FROM runtime_workload_routes), \
    (SELECT sum(max_concurrency) FROM runtime_workload_limits), \
    (SELECT max(tenant) FROM runtime_workload_tenants), \
    (SELECT max(close_ratio) FROM runtime_workload_breakers)";

#[has_steps]
pub(crate) async fn check(lab: &Lab<'_>) {
    stage!(rows_reach_all_nodes(lab).await);
    step!(rows_are_saved_and_rolled_back(lab).await);
    step!(bad_rows_change_nothing(lab).await);
}

async fn rows_reach_all_nodes(lab: &Lab<'_>) {
    let route = format!(
        "routes (protocol, class, source_hostgroup, destination_hostgroup) \
         VALUES ('{{p}}', 'vector', {READER}, {VECTOR})"
    );
    lab.rules(SPLIT).await;
    lab.workload(&[
        &route,
        "limits (protocol, class, max_concurrency) VALUES ('{p}', 'vector', 7)",
        "tenants (protocol, username, tenant) VALUES ('{p}', 'ann', 'shop')",
        "breakers (breaker_id, protocol, protected_hostgroups) VALUES ('b', '{p}', '10')",
    ])
    .await;
    for node in NODES {
        assert_eq!(lab.admin(node, IN_FORCE).await, [["1", "7", "shop", "0.8"]]);
    }
    let found = lab.client(2).await.values(Form::Text, lab.nearest()).await;
    let mut replica = lab.direct(Role::Replica).await;
    assert_eq!(found, replica.values(Form::Text, lab.nearest()).await);
    assert_eq!(
        found,
        lab.root(Role::Primary, lab.nearest()).replace('\n', ",")
    );
}

async fn rows_are_saved_and_rolled_back(lab: &Lab<'_>) {
    lab.admin(2, "SAVE WORKLOAD TO DISK").await;
    let revision = lab.admin(3, "SHOW CONFIG HISTORY LIMIT 1").await[0].remove(0);
    lab.workload(&[]).await;
    lab.await_admin(3, IN_FORCE, "0,NULL,NULL,NULL").await;
    let saved = lab.admin(3, "SELECT class FROM disk.workload_limits").await;
    assert_eq!(saved, [["vector"]]);
    let rollback = format!("ROLLBACK CONFIG TO {revision} FOR WORKLOAD");
    lab.admin(2, &rollback).await;
    lab.await_admin(3, IN_FORCE, "1,7,shop,0.8").await;
}

async fn bad_rows_change_nothing(lab: &Lab<'_>) {
    let routes = "routes (protocol, class, source_hostgroup, destination_hostgroup) VALUES";
    for (row, reason) in [
        (
            format!("{routes} ('{{p}}', 'vector', 20, 30), ('{{p}}', 'vector', 30, 20)"),
            "workload_routes ({p}, vector, 20): destination_hostgroup leads in a circle: 20 -> 30 -> 20",
        ),
        (format!("{routes} ('{{p}}', 'vector', 20, 77)"), "hostgroup 77, which does not exist"),
        (
            "breakers (breaker_id, protocol, protected_hostgroups, classes) VALUES ('b', '{p}', '10', 'oltp')".into(),
            "workload_breakers (b): classes names oltp, which is never shed",
        ),
    ] {
        let error = lab.try_workload(&[&row]).await.unwrap_err();
        assert!(error.message.contains(&lab.protocol.expand(reason)), "{error:?}");
        assert_eq!(lab.admin(2, IN_FORCE).await, [["1", "7", "shop", "0.8"]]);
    }
}
