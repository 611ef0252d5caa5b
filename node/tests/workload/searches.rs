//! The searches of a transaction need a slot until the transaction has written or locked.

use quorumsql_harness::client::{Client, FORMS, Form};

use crate::lab::{Lab, Role, SPLIT, VECTOR};
use crate::limits::{LIMIT, SEARCH, limit};

const READ: &str = "SELECT count(*) FROM items";
const WRITE: &str = "UPDATE accounts SET balance = 100 WHERE id = 1";

#[has_steps]
pub(crate) async fn check(lab: &Lab<'_>) {
    step!(only_locks_exempt_a_search(lab).await);
    step!(a_search_gives_way_to_ddl(lab).await);
    step!(a_rule_leads_whole_transactions_to_the_replica(lab).await);
}

/// Begins a transaction as Python's drivers do, and reads.
async fn reader(lab: &Lab<'_>, user: &str) -> Client {
    let mut client = lab.client_as(1, user).await;
    for sql in [lab.pick("SET autocommit = 0", "BEGIN"), READ] {
        client.query(sql).await.unwrap();
    }
    client
}

/// A search that waits for a lock on `turns`, and so blocks no other.
pub(crate) fn blocked_search(lab: &Lab<'_>) -> String {
    let from = "FROM items, (SELECT count(*) FROM turns) t";
    lab.nearest().replace("FROM items", from)
}

async fn only_locks_exempt_a_search(lab: &Lab<'_>) {
    limit(lab, "max_concurrency, queue_timeout_ms", "1, 20").await;
    let lock = lab.lock("turns").await;
    let running = lab.send(1, "demo", &blocked_search(lab)).await;
    lab.await_on_server(SEARCH, 1).await;
    let setting = lab.pick(
        "SET time_zone = '+00:00'",
        "SELECT set_config('work_mem', '8MB', true)",
    );
    let advisory = lab.pick(
        "SELECT GET_LOCK('a', 60)",
        "SELECT pg_advisory_xact_lock(1)",
    );
    for (steps, is_exempt) in [
        (&[READ][..], false),
        (&[setting], false),
        (&["SAVEPOINT a; SELECT 1"], false),
        (&[WRITE, "COMMIT AND CHAIN", READ], false),
        (&[WRITE, READ], true),
        (&["SELECT 1 FROM accounts FOR UPDATE"], true),
        (&[advisory], true),
    ] {
        for form in FORMS {
            let mut client = reader(lab, "demo").await;
            for sql in steps {
                client.query(sql).await.expect(sql);
            }
            let code = client
                .run(form, lab.nearest())
                .await
                .err()
                .map(|error| error.code);
            assert_eq!(
                code.as_deref(),
                (!is_exempt).then_some(lab.limited()),
                "{steps:?}"
            );
            client.query("ROLLBACK").await.unwrap();
        }
    }
    drop(lock);
    running.await.unwrap().unwrap();
}

/// The DDL waits for the transaction, the slot's holder for the DDL, and the transaction for the
/// slot. No server can see that cycle.
async fn a_search_gives_way_to_ddl(lab: &Lab<'_>) {
    limit(lab, "max_concurrency, queue_timeout_ms", "1, 3600000").await;
    let mut client = reader(lab, "demo").await;
    let mut direct = lab.direct(Role::Primary).await;
    let alter = "ALTER TABLE items ALTER id SET DEFAULT 0";
    let altering = tokio::spawn(async move { direct.query(alter).await });
    let blocked = lab.pick(
        "SELECT count(*) FROM information_schema.processlist WHERE state LIKE '%metadata lock'",
        "SELECT count(*) FROM pg_locks WHERE NOT granted",
    );
    let mut primary = lab.direct(Role::Primary).await;
    primary.await_values(blocked, "1").await;
    let running = lab.send(1, "demo", lab.nearest()).await;
    lab.await_on_server(SEARCH, 1).await;
    let error = client.query(lab.nearest()).await.unwrap_err();
    assert!(error.contains("queue timeout 1000ms"), "{error:?}");
    client.query("ROLLBACK").await.unwrap();
    for one in [altering, running] {
        one.await.unwrap().unwrap();
    }
    lab.await_admin(1, LIMIT, "0,0").await;
}

async fn a_rule_leads_whole_transactions_to_the_replica(lab: &Lab<'_>) {
    let rule = format!("username = 'bob', destination_hostgroup = {VECTOR}, apply = 1");
    lab.rules(&[&rule, SPLIT[0]]).await;
    let sql = crate::routes::whereabouts(lab);
    for (user, role) in [("bob", Role::Replica), ("demo", Role::Primary)] {
        let port = reader(lab, user).await.values(Form::Text, &sql).await;
        assert_eq!(port, lab.port(role).to_string());
    }
}
