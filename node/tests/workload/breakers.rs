//! A replica falls behind and catches up; the breakers of all nodes open and close.

use quorumsql_harness::client::Form;

use crate::lab::{Lab, NODES, Role};

const STATE: &str = "SELECT state, level FROM stats_workload_breakers";

/// Every statement fails with a duplicate key.
async fn a_clients_errors_open_no_breaker(lab: &Lab<'_>) {
    lab.workload(&["breakers (breaker_id, protocol, protected_hostgroups, error_rate_limit, lag_limit_ms, p99_factor, queue_limit_ms, window_ms, min_samples) \
         VALUES ('errors', '{p}', '10', 0.05, 0, 0, 0, 100, 1)"]).await;
    let mut client = lab.client(2).await;
    let measured = "SELECT state, error_rate > 0 FROM stats_workload_breakers WHERE samples > 0";
    loop {
        let duplicate = "INSERT INTO accounts SELECT * FROM accounts WHERE id = 9";
        client.query(duplicate).await.unwrap_err();
        if let Some(row) = lab.admin(2, measured).await.pop() {
            break assert_eq!(row, ["closed", "0"]);
        }
    }
    lab.emptied().await;
}

#[has_steps]
pub(crate) async fn check(lab: &Lab<'_>) {
    step!(a_clients_errors_open_no_breaker(lab).await);
    step!(lag_opens_and_closes_the_breakers(lab).await);
}

async fn lag_opens_and_closes_the_breakers(lab: &Lab<'_>) {
    lab.set("monitor_replication_lag_timeout", "10000").await;
    lab.set("monitor_replication_lag_interval", "200").await;
    lab.workload(&[
        "breakers (breaker_id, protocol, protected_hostgroups, lag_limit_ms, p99_factor, queue_limit_ms, window_ms, step_ms, close_windows) \
         VALUES ('{p}', '{p}', '10', 1500, 0, 0, 100, 100, 3)",
    ])
    .await;
    let mut client = lab.client(2).await;
    assert_eq!(client.values(Form::Text, lab.nearest()).await, "1,2,3");

    let mut blocker = lab.direct(Role::Replica).await;
    if lab.protocol.name() == "mysql" {
        blocker.query("LOCK TABLES accounts READ").await.unwrap();
    } else {
        lab.root(Role::Replica, "SELECT pg_wal_replay_pause()");
    }
    client
        .query("UPDATE accounts SET balance = balance + 1 WHERE id = 9")
        .await
        .unwrap();
    for node in NODES {
        lab.await_admin(node, STATE, "open,3").await;
    }
    let error = client.query(lab.nearest()).await.unwrap_err();
    let text = lab.protocol.expand(
        "Workload class 'vector' is limited on hostgroup 10: breaker '{p}' level 3 (replica lag ",
    );
    assert!(error.message.starts_with(&text), "{error:?}");
    assert!(
        error.message.ends_with("ms > 1500ms); retry after 100ms"),
        "{error:?}"
    );
    assert_eq!(error.code, lab.limited());
    assert_eq!(
        client
            .values(Form::Text, "SELECT balance FROM accounts WHERE id = 9")
            .await,
        "101"
    );
    assert!(
        lab.metrics(2).contains(
            &lab.protocol
                .expand(r#"quorumsql_breaker_level{breaker="{p}"} 3"#)
        )
    );

    drop(blocker);
    if lab.protocol.name() == "pgsql" {
        lab.root(Role::Replica, "SELECT pg_wal_replay_resume()");
    }
    for node in NODES {
        lab.await_admin(node, STATE, "closed,0").await;
    }
    assert_eq!(client.values(Form::Text, lab.nearest()).await, "1,2,3");
    let moves = "SELECT to_state || to_level || ' ' || cause FROM stats_workload_events WHERE breaker_id = '{p}'";
    let moves = lab.admin(2, moves).await.concat().join(", ");
    // A probe that is late on a busy machine may add a step down and up.
    assert!(
        moves.starts_with("open1 lag") && moves.contains("open3 lag"),
        "{moves}"
    );
    assert!(
        moves.ends_with("half_open1 recovered, closed0 recovered"),
        "{moves}"
    );
    let series = r#"quorumsql_breaker_transitions_total{breaker="{p}",to="level_3",reason="lag"} "#;
    assert!(lab.metrics(2).contains(&lab.protocol.expand(series)));
    assert!(
        lab.demo.logs(2).contains(
            &lab.protocol
                .expand("breaker '{p}' is open at level 3: replica lag")
        )
    );
    lab.set("monitor_replication_lag_interval", "10000").await;
}
