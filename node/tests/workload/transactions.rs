//! Under limits a lone BEGIN holds nothing, and the first statement waits like any other.

use quorumsql_harness::client::{FORMS, Form};

use crate::lab::{Lab, Role, SPLIT};
use crate::limits::{LIMIT, SEARCH, limit};

const USED: &str = "SELECT sum(ConnUsed) FROM stats_{p}_connection_pool";

#[has_steps]
pub(crate) async fn check(lab: &Lab<'_>) {
    limit(lab, "max_concurrency, queue_timeout_ms", "2, 60000").await;
    for form in FORMS {
        step!(first_statements_wait(lab, form).await);
    }
    step!(a_prepare_alone_keeps_no_place(lab).await);
    step!(a_deferred_transaction_is_a_transaction(lab).await);
    step!(a_refused_first_statement_leaves_its_transaction_open(lab).await);
}

async fn first_statements_wait(lab: &Lab<'_>, form: Form) {
    let mut clients = Vec::new();
    for _ in 0..5 {
        let mut client = lab.client(1).await;
        client.values(lab.pick(Form::Text, form), "BEGIN").await;
        clients.push(client);
    }
    lab.await_admin(1, USED, "0").await;
    let lock = lab.lock("items").await;
    let sql = lab.nearest();
    let search = |mut client: quorumsql_harness::client::Client| {
        tokio::spawn(async move { (client.values(form, sql).await, client) })
    };
    let sent: Vec<_> = clients.into_iter().map(search).collect();
    lab.await_admin(1, LIMIT, "2,3").await;
    lab.await_on_server(SEARCH, 2).await;
    lab.await_admin(1, USED, "2").await;
    drop(lock);
    // No transaction has ended, and all places are free.
    let done = futures::future::try_join_all(sent).await.unwrap();
    assert!(done.iter().all(|(rows, _)| rows == "1,2,3"));
    lab.await_admin(1, LIMIT, "0,0").await;
    lab.await_admin(1, USED, "5").await;
}

async fn a_prepare_alone_keeps_no_place(lab: &Lab<'_>) {
    let mut client = lab.client(1).await;
    client.query("BEGIN").await.unwrap();
    let search = client.prepare(lab.nearest()).await.unwrap();
    lab.await_admin(1, LIMIT, "0,0").await;
    assert_eq!(client.execute(&search, &[]).await.unwrap().len(), 3);
}

async fn a_deferred_transaction_is_a_transaction(lab: &Lab<'_>) {
    const INSERT: &str = "INSERT INTO turns (who) VALUES ('deferred')";
    const COUNT: &str = "SELECT count(*) FROM turns WHERE who = 'deferred'";
    lab.rules(SPLIT).await;
    let mut client = lab.client(1).await;
    let mut direct = lab.direct(Role::Primary).await;
    client.query("BEGIN").await.unwrap();
    let port = lab.pick("SELECT @@port", "SELECT inet_server_port()");
    let primary = lab.port(Role::Primary).to_string();
    assert_eq!(client.values(Form::Text, port).await, primary);
    for (steps, rows) in [
        (&[INSERT, "ROLLBACK"][..], "0"),
        (&["BEGIN", INSERT, "ROLLBACK"], "0"),
        (&["BEGIN", "ROLLBACK", INSERT], "1"),
        (&["BEGIN", "COMMIT", INSERT], "2"),
        (&["BEGIN", "BEGIN", INSERT], "2"),
        (&["COMMIT"], "3"),
        (
            &["BEGIN", "SAVEPOINT a", INSERT, "ROLLBACK TO a", "COMMIT"],
            "3",
        ),
        (
            &["CREATE TEMPORARY TABLE pin (n INT)", "BEGIN", INSERT],
            "3",
        ),
        (&["SELECT * FROM pin", "ROLLBACK"], "3"),
    ] {
        for sql in steps {
            client.query(sql).await.expect(sql);
        }
        assert_eq!(direct.values(Form::Text, COUNT).await, rows, "{steps:?}");
    }
    client.query("START TRANSACTION READ ONLY").await.unwrap();
    let error = client.query(INSERT).await.unwrap_err();
    assert_eq!(error.code, lab.pick("1792", "25006"));
    lab.rules(&[]).await;
}

async fn a_refused_first_statement_leaves_its_transaction_open(lab: &Lab<'_>) {
    limit(lab, "max_concurrency, over_action", "1, 'reject'").await;
    let lock = lab.lock("items").await;
    let running = lab.send(1, "demo", lab.nearest()).await;
    lab.await_admin(1, LIMIT, "1,0").await;
    let mut client = lab.client(1).await;
    for form in FORMS {
        client.query("BEGIN").await.unwrap();
        let error = client.run(form, lab.nearest()).await.unwrap_err();
        assert_eq!(error.code, lab.limited());
        let next = client.query("DELETE FROM accounts").await;
        let code = next.err().map(|error| error.code);
        assert_eq!(code.as_deref(), lab.pick(None, Some("25P02")));
        client.query(lab.pick("ROLLBACK", "COMMIT")).await.unwrap();
        let count = "SELECT count(*) FROM accounts";
        assert_eq!(client.values(Form::Text, count).await, "10");
    }
    for form in FORMS {
        client.query("START TRANSACTION READ ONLY").await.unwrap();
        client.run(form, lab.nearest()).await.unwrap_err();
        let error = client.run(form, "ROLLBACK TO a").await.unwrap_err();
        assert_eq!(error.code, lab.pick("1305", "3B001"));
        client.query("ROLLBACK").await.unwrap();

        client.query("BEGIN").await.unwrap();
        client.run(form, lab.nearest()).await.unwrap_err();
        client.run(form, "ROLLBACK AND CHAIN").await.unwrap();
        client.query("DELETE FROM accounts").await.unwrap();
        client.query("ROLLBACK").await.unwrap();
        let count = "SELECT count(*) FROM accounts";
        assert_eq!(client.values(Form::Text, count).await, "10");
    }
    let copy = format!("CREATE TABLE found AS {}", lab.nearest());
    assert_eq!(client.query(&copy).await.unwrap_err().code, lab.limited());
    drop(lock);
    running.await.unwrap().unwrap();
}
