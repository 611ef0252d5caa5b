//! Under an adaptive limit, more statements wait for a row lock than the limit allows to run.

use quorumsql_harness::client::Form;

use crate::lab::Lab;

const WAITERS: usize = 12;

pub(crate) async fn check(lab: &Lab<'_>) {
    lab.workload(&["limits (protocol, hostgroup, adaptive) VALUES ('{p}', 10, 1)"])
        .await;
    lab.await_admin(1, "SELECT concurrency FROM stats_workload_limits", "4")
        .await;
    let mut holder = lab.client(1).await;
    holder.query("BEGIN").await.unwrap();
    holder
        .query("UPDATE accounts SET balance = 0 WHERE id = 5")
        .await
        .unwrap();
    let mut sent = Vec::new();
    for _ in 0..WAITERS {
        sent.push(
            lab.send(
                1,
                "demo",
                "UPDATE accounts SET balance = balance + 1 WHERE id = 5",
            )
            .await,
        );
    }
    lab.await_on_server("UPDATE accounts", WAITERS).await;
    let short = "SELECT balance FROM accounts WHERE id = 5";
    let mut other = lab.client(1).await;
    assert_eq!(
        other.values(Form::Text, short).await,
        "100",
        "short statements get past"
    );
    assert_eq!(holder.values(Form::Text, short).await, "0");
    holder.query("COMMIT").await.unwrap();
    for one in sent {
        one.await.unwrap().unwrap();
    }
    assert_eq!(other.values(Form::Text, short).await, WAITERS.to_string());
}
