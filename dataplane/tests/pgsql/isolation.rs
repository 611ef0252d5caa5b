//! Two clients that share server connections never see each other's state.

use quorumsql_harness::wire::pgsql::function_call;

use crate::support::{in_front_of_server, one, run, sqlstate, told};

#[test]
async fn a_plain_set_follows_its_client_without_a_pin() {
    let (_server, plane) = in_front_of_server(1);
    let first = plane.client().await;
    let second = plane.client().await;
    let looks = [
        "SHOW search_path",
        "SHOW work_mem",
        "SHOW DateStyle",
        "SHOW app.tenant",
    ];
    run(&second, "SET app.tenant = 'other'").await;
    let mut theirs = Vec::new();
    for look in looks {
        theirs.push(one(&second, look).await);
    }
    for set in [
        "SET search_path = a, \"B c\"",
        "SET work_mem TO '8MB'",
        "SET datestyle = ISO, DMY",
        "SET app.tenant = 'it''s'",
    ] {
        run(&first, set).await;
    }
    assert_eq!(sqlstate(&first, "SET work_mem = nonsense").await, "22023");
    for _ in 0..3 {
        for ((look, mine), theirs) in looks
            .iter()
            .zip(["a, \"B c\"", "8MB", "ISO, DMY", "it's"])
            .zip(&theirs)
        {
            assert_eq!(one(&first, look).await, mine);
            assert_eq!(one(&second, look).await, *theirs, "{look}");
        }
    }
    assert_eq!(
        plane.opened(),
        2,
        "one for each client before it has named app.tenant"
    );
    run(&first, "DISCARD ALL").await;
    assert_eq!(one(&first, "SHOW work_mem").await, "4MB");
}

#[test]
async fn discard_all_unpins() {
    let (_server, plane) = in_front_of_server(1);
    let mut config = plane.config();
    config.application_name("keeper");
    let first = crate::support::connect(&config).await.unwrap();
    run(&first, "SET work_mem = '8MB'; CREATE TEMP TABLE t (i int)").await;
    run(&first, "DISCARD ALL").await;
    let second = plane.client().await;
    assert_eq!(one(&second, "SHOW work_mem").await, "4MB");
    assert_eq!(one(&first, "SHOW application_name").await, "keeper");
}

#[test]
async fn a_transaction_that_its_client_leaves_is_rolled_back() {
    let (_server, plane) = in_front_of_server(1);
    let first = plane.client().await;
    run(&first, "CREATE TABLE left_open (i int)").await;
    run(&first, "BEGIN; INSERT INTO left_open VALUES (1)").await;
    drop(first);
    let second = plane.client().await;
    assert_eq!(one(&second, "SELECT count(*) FROM left_open").await, "0");
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn notifications_reach_an_idle_listener() {
    let (_server, plane) = in_front_of_server(2);
    let (client, mut connection) = plane.config().connect(tokio_postgres::NoTls).await.unwrap();
    let (sender, mut notifications) = tokio::sync::mpsc::channel(10);
    tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {
            if let tokio_postgres::AsyncMessage::Notification(notification) = message {
                let _ = sender.send(notification.payload().to_owned()).await;
            }
        }
    });
    run(&client, "LISTEN news").await;
    let other = plane.client().await;
    run(&other, "NOTIFY news, 'hello'").await;
    assert_eq!(notifications.recv().await.unwrap(), "hello");
}

#[test]
async fn a_waiter_gets_the_connection_when_a_transaction_ends() {
    let (_server, plane) = in_front_of_server(1);
    let first = plane.client().await;
    let second = plane.client().await;
    run(&first, "BEGIN").await;
    let waiting = one(&second, "SELECT 5");
    let ending = first.simple_query("COMMIT");
    let (value, ended) = tokio::join!(waiting, ending);
    ended.unwrap();
    assert_eq!(value, "5");
    run(&first, "BEGIN").await;
    let (code, text) = told(&second.simple_query("SELECT 6").await.unwrap_err());
    assert_eq!(code, "08001");
    assert!(
        text.starts_with("Max connect timeout reached while reaching hostgroup 10 after"),
        "{text}"
    );
}

/// Functions that are called by OID, as libpq's `PQfn` does.
#[test]
async fn what_a_function_call_leaves_is_seen_by_nobody_else() {
    let (_server, plane) = in_front_of_server(1);
    let other = plane.client().await;
    let make = "CREATE FUNCTION hide() RETURNS text LANGUAGE sql AS $$SELECT set_config('work_mem', '8MB', false)$$";
    run(&other, make).await;
    let oid = async |function: &str| -> u32 {
        let sql = format!("SELECT '{function}'::regproc::oid");
        one(&other, &sql).await.parse().unwrap()
    };
    for (number, arguments, keeps) in [
        (oid("hide").await, &[][..], 1),
        (oid("set_config").await, &["work_mem", "8MB", "f"], 1),
        (oid("lo_creat").await, &["-1"], 0),
    ] {
        let mut raw = plane.raw_client().await;
        raw.send(&[function_call(number, arguments)]).await;
        assert_eq!(
            (raw.tags().await, plane.used()),
            ("VZI".into(), keeps),
            "{arguments:?}"
        );
        drop(raw);
        assert_eq!(one(&other, "SHOW work_mem").await, "4MB", "{arguments:?}");
    }
}

/// A failed transaction has no answer to what a function leaves: the call fails as any statement does there.
#[test]
async fn a_function_is_called_first_in_a_failed_transaction() {
    let (_server, plane) = in_front_of_server(1);
    let client = plane.client().await;
    run(
        &client,
        "CREATE FUNCTION five() RETURNS int LANGUAGE sql AS 'SELECT 5'",
    )
    .await;
    run(&client, "BEGIN").await;
    client.simple_query("SELECT 1/0").await.unwrap_err();
    assert_eq!(sqlstate(&client, "SELECT five()").await, "25P02");
    run(&client, "ROLLBACK").await;
    assert_eq!(one(&client, "SELECT five()").await, "5");
}
