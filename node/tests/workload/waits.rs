//! A place under a limit is for a statement that can run, and each statement that runs needs one.

use quorumsql_harness::client::{Client, Form};

use crate::lab::{Lab, Role};
use crate::limits::LIMIT;

const READ: &str = "SELECT count(*) FROM accounts";

#[has_steps]
pub(crate) async fn check(lab: &Lab<'_>) {
    let row = "limits (protocol, max_concurrency, queue_timeout_ms) VALUES ('{p}', 1, 60000)";
    lab.workload(&[row]).await;
    step!(a_full_pool_takes_no_place(lab).await);
    step!(a_query_needs_room_behind_any_keyword(lab).await);
    if lab.protocol.name() == "pgsql" {
        step!(a_pause_takes_no_place(lab).await);
    }
}

async fn a_full_pool_takes_no_place(lab: &Lab<'_>) {
    lab.add_server(40, lab.port(Role::Primary)).await;
    let one = "UPDATE {p}_servers SET max_connections = 1 WHERE hostgroup_id = 40";
    lab.load("SERVERS", &[one]).await;
    lab.set("connect_timeout_server_max", "120000").await;
    lab.rules(&["username = 'ann', destination_hostgroup = 40"])
        .await;
    let mut holder = lab.client_as(1, "ann").await;
    holder.query("BEGIN").await.unwrap();
    holder.query(READ).await.unwrap();
    let waiting = [
        lab.send(1, "ann", READ).await,
        lab.send(1, "ann", READ).await,
    ];
    let sessions = "SELECT count(*) FROM stats_{p}_processlist WHERE hostgroup = 40";
    lab.await_admin(1, sessions, "3").await;
    lab.await_admin(1, LIMIT, "0,0").await;

    // The limit is full when the connection comes, so the connection goes back.
    let lock = lab.lock("items").await;
    let running = lab.send(1, "demo", lab.nearest()).await;
    lab.await_on_server("SELECT id FROM items", 1).await;
    holder.query("COMMIT").await.unwrap();
    lab.await_admin(1, LIMIT, "1,2").await;
    let used = "SELECT ConnUsed FROM stats_{p}_connection_pool WHERE hostgroup = 40";
    lab.await_admin(1, used, "0").await;
    drop(lock);
    for one in waiting.into_iter().chain([running]) {
        one.await.unwrap().unwrap();
    }
    lab.rules(&[]).await;
    lab.set("connect_timeout_server_max", "10000").await;
    let remove = "DELETE FROM {p}_servers WHERE hostgroup_id = 40";
    lab.load("SERVERS", &[remove]).await;
}

async fn a_query_needs_room_behind_any_keyword(lab: &Lab<'_>) {
    let (before, query) = lab.pick(
        ("DO 1", "SET @n = (SELECT count(*) FROM accounts)"),
        (
            "DECLARE c CURSOR WITH HOLD FOR TABLE accounts",
            "FETCH ALL c",
        ),
    );
    let mut client = lab.client(1).await;
    client.query(before).await.unwrap();
    let lock = lab.lock("items").await;
    let running = lab.send(1, "demo", lab.nearest()).await;
    lab.await_on_server("SELECT id FROM items", 1).await;
    let setting = lab.pick(
        "SET sql_mode = CONCAT(@@sql_mode, ',NO_ZERO_DATE')",
        "SET work_mem = '8MB'",
    );
    client.query(setting).await.unwrap();
    let waiting = tokio::spawn(async move { client.query(query).await });
    lab.await_admin(1, LIMIT, "1,1").await;
    drop(lock);
    for one in [running, waiting] {
        one.await.unwrap().unwrap();
    }
}

async fn a_pause_takes_no_place(lab: &Lab<'_>) {
    let host = lab.demo.host(1);
    let connect = async |port, user, database| {
        Client::pgsql((&host, port), (user, user), database)
            .await
            .unwrap()
    };
    let mut console = connect(6132, "admin", "pgbouncer").await;
    let mut paused = connect(6133, "bob", "postgres").await;
    paused.query("SELECT 1").await.unwrap();
    console.query("PAUSE postgres").await.unwrap();
    let waiting = tokio::spawn(async move { paused.query("SELECT 1").await });
    let sessions =
        "SELECT count(*) FROM stats_pgsql_processlist WHERE user = 'bob' AND hostgroup = 10";
    lab.await_admin(1, sessions, "1").await;
    assert_eq!(lab.client(1).await.values(Form::Text, READ).await, "10");
    assert!(!waiting.is_finished());
    console.query("RESUME postgres").await.unwrap();
    waiting.await.unwrap().unwrap();
}
