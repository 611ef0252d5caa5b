//! Transactions that last too long are found, and ended.

use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::lab::{Lab, Role};

const LONG: &str = "14400000";

#[has_steps]
pub(crate) async fn check(lab: &Lab<'_>) {
    step!(long_transactions_are_listed_and_ended(lab).await);
    step!(an_idle_transaction_is_ended(lab).await);
}

async fn long_transactions_are_listed_and_ended(lab: &Lab<'_>) {
    let mut leak = begin(lab, 3, "ann").await;
    let mut pinned = lab.client_as(2, "bob").await;
    pinned
        .query("CREATE TEMPORARY TABLE mine (id INT)")
        .await
        .unwrap();
    let holders = "SELECT user, substr(reason, 1, 7), transaction_ms IS NULL, node \
                   FROM stats_{p}_connection_holders WHERE held_ms > 0 AND user <> 'demo' ORDER BY user";
    lab.await_admin(1, holders, "ann,idle in,0,node3,bob,pinned:,1,node2")
        .await;

    let sleep = lab.pick("SELECT SLEEP(600)", "SELECT pg_sleep(600)");
    let mut sleeper = lab.client(3).await;
    sleeper.query("BEGIN").await.unwrap();
    let sleeping = tokio::spawn(async move { sleeper.query(sleep).await });
    lab.await_on_server(sleep, 1).await;
    lab.set("max_transaction_time", "3000").await;
    // The first would be ended before the second if a chain were one transaction.
    let mut chained = lab.client(3).await;
    let mut busy = lab.client(3).await;
    chained.query("BEGIN").await.unwrap();
    busy.query("BEGIN").await.unwrap();
    eventually("the end of a busy transaction", PATIENCE, async || {
        chained.query("COMMIT AND CHAIN").await.unwrap();
        busy.query("SELECT id FROM accounts").await.is_err()
    })
    .await;
    chained.query("COMMIT").await.unwrap();
    await_rollback(lab).await;
    assert!(leak.query("COMMIT").await.is_err());
    let error = sleeping.await.unwrap().unwrap_err();
    assert_eq!(error.code, lab.pick("", "25P04"), "{error:?}");
    lab.await_on_server(sleep, 0).await;
    assert!(
        lab.demo
            .logs(3)
            .contains("because of (possible) transaction running for")
    );
    assert_eq!(
        pinned.values(Form::Text, "SELECT count(*) FROM mine").await,
        "0"
    );
    lab.set("max_transaction_time", LONG).await;
}

async fn an_idle_transaction_is_ended(lab: &Lab<'_>) {
    let mut idle = begin(lab, 1, "ann").await;
    lab.set("max_transaction_idle_time", "1000").await;
    idle.query("SELECT id FROM accounts").await.unwrap();
    await_rollback(lab).await;
    assert!(idle.query("COMMIT").await.is_err());
    lab.set("max_transaction_idle_time", LONG).await;
}

async fn begin(lab: &Lab<'_>, node: usize, user: &str) -> Client {
    let mut client = lab.client_as(node, user).await;
    client.query("BEGIN").await.unwrap();
    client
        .query("UPDATE accounts SET balance = 0 WHERE id = 7")
        .await
        .unwrap();
    client
}

async fn await_rollback(lab: &Lab<'_>) {
    let sql = "SELECT balance FROM accounts WHERE id = 7 FOR UPDATE SKIP LOCKED";
    lab.direct(Role::Primary)
        .await
        .await_values(sql, "100")
        .await;
}
