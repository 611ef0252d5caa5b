//! Two tenants wait for one limit. The server's table `turns` records in which order they ran.

use crate::lab::{Lab, Role};

#[has_steps]
pub(crate) async fn check(lab: &Lab<'_>) {
    step!(weights_and_priorities_decide_the_order(lab).await);
    step!(a_tenant_may_be_denied_searches(lab).await);
}

async fn weights_and_priorities_decide_the_order(lab: &Lab<'_>) {
    let by_weight = turns(
        lab,
        "('{p}', 'ann', 'a', 300, 0), ('{p}', 'b*', 'b', 100, 0)",
    )
    .await;
    let of_bob = by_weight[..8].iter().filter(|who| *who == "bob").count();
    assert!(
        (1..=3).contains(&of_bob),
        "a quarter, though bob came first: {by_weight:?}"
    );
    let by_priority = turns(lab, "('{p}', 'ann', 'a', 1, 1), ('{p}', 'b*', 'b', 100, 0)").await;
    assert_eq!(by_priority[..8], ["ann"; 8]);
    let series = r#"quorumsql_tenant_statements_total{protocol="{p}",tenant="b",outcome="run"} 16"#;
    assert!(lab.metrics(1).contains(&lab.protocol.expand(series)));
}

async fn a_tenant_may_be_denied_searches(lab: &Lab<'_>) {
    lab.workload(&[
        "tenants (protocol, username, tenant, vector_enabled) VALUES ('{p}', 'ann', 'a', 0)",
    ])
    .await;
    let error = lab
        .client_as(1, "ann")
        .await
        .query(lab.nearest())
        .await
        .unwrap_err();
    assert!(
        error.message.contains("not allowed for tenant 'a'"),
        "{error:?}"
    );
    lab.client_as(1, "bob")
        .await
        .query(lab.nearest())
        .await
        .unwrap();
}

/// Eight statements of `bob` and then eight of `ann` wait behind one of `demo`.
async fn turns(lab: &Lab<'_>, tenants: &str) -> Vec<String> {
    let mut direct = lab.direct(Role::Primary).await;
    direct.query("DELETE FROM turns").await.unwrap();
    lab.workload(&[
        &format!("tenants (protocol, username, tenant, weight, priority) VALUES {tenants}"),
        "limits (protocol, max_concurrency, queue_timeout_ms) VALUES ('{p}', 1, 60000)",
    ])
    .await;
    let lock = lab.lock("accounts").await;
    let mut sent = vec![lab.send(1, "demo", "SELECT id FROM accounts").await];
    lab.await_admin(1, "SELECT running FROM stats_workload_limits", "1")
        .await;
    for who in ["bob", "ann"].map(|who| [who; 8]).concat() {
        sent.push(
            lab.send(1, who, &format!("INSERT INTO turns (who) VALUES ('{who}')"))
                .await,
        );
    }
    lab.await_admin(1, "SELECT queued FROM stats_workload_tenants", "8,8")
        .await;
    drop(lock);
    for one in sent {
        one.await.unwrap().unwrap();
    }
    direct
        .query("SELECT who FROM turns ORDER BY id")
        .await
        .unwrap()
        .concat()
}
