//! Sessions of a `fast_forward` user.

use std::process::{Command, Stdio};

use mysql_async::ChangeUserOpts;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::client::{Client, FORMS, Form};
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::{eventually, wait_for};
use tokio_postgres::NoTls;

use crate::lab::{Lab, PATIENCE};

const COMMAND: &str = "Fast forward";

#[has_steps]
pub(crate) async fn on_mariadb(lab: &Lab, server: &MariaDb) {
    stage!(each_session_has_its_own_connection(lab).await);
    step!(digests_are_counted_on_request(lab).await);
    step!(only_the_nodes_accounts_and_ids_count(lab, server).await);
    lab.set_user("fast_forward = 0").await;
}

#[has_steps]
pub(crate) async fn on_postgresql(lab: &Lab, server: &Postgres) {
    stage!(each_session_has_its_own_connection(lab).await);
    step!(digests_are_counted_on_request(lab).await);
    step!(cancel_requests_reach_the_server(lab, server).await);
    step!(a_client_that_does_not_read_stops_the_server(lab, server).await);
    lab.set_user("fast_forward = 0").await;
}

/// The user keeps `fast_forward` afterwards.
async fn each_session_has_its_own_connection(lab: &Lab) {
    let server_id = lab.pick("SELECT @@pseudo_thread_id", "SELECT pg_backend_pid()");
    let mut seen = vec![lab.client(1).await.values(Form::Text, server_id).await];
    lab.set_user("fast_forward = 1").await;
    let refuse = "INSERT INTO {p}_query_rules (active, error_msg) VALUES (1, 'ruled')";
    lab.load("QUERY RULES", &[refuse]).await;
    for node in [1, 1, 2, 3] {
        let mut client = lab.client(node).await;
        let id = client.values(Form::Text, server_id).await;
        for form in FORMS {
            assert_eq!(client.values(form, server_id).await, id);
        }
        assert!(!seen.contains(&id), "connection {id} has served another");
        assert!(lab.session(node, COMMAND).await.is_some());
        seen.push(id);
    }
    let steps = lab
        .admin(1, "EXPLAIN {p} RULES 'SELECT 1' USER 'demo'")
        .await;
    assert!(steps[0].concat().contains("has fast_forward"), "{steps:?}");
    lab.load("QUERY RULES", &["DELETE FROM {p}_query_rules"])
        .await;

    let mut client = lab.client(1).await;
    let others = format!(
        "SELECT COUNT(*) FROM {} IN ({})",
        lab.pick(
            "information_schema.processlist WHERE id",
            "pg_stat_activity WHERE pid"
        ),
        seen[1..].join(",")
    );
    let are_closed = async || (client.values(Form::Text, &others).await == "0").then_some(());
    eventually("their server connections to close", PATIENCE, are_closed).await;
}

async fn digests_are_counted_on_request(lab: &Lab) {
    let (mode, observed) = lab.pick(
        (
            "SET sql_mode = 'NO_BACKSLASH_ESCAPES'",
            "SELECT 'a\\' AS observed",
        ),
        (
            "SET standard_conforming_strings = off",
            "SELECT 'a\\'b' AS observed",
        ),
    );
    let counted = async || {
        let mut client = lab.client(2).await;
        client.query(mode).await.unwrap();
        let long = format!("SELECT '{}' AS observed_long", "x".repeat(200));
        for form in FORMS {
            client.values(form, observed).await;
            client.values(form, &long).await;
        }
        // This statement is planned only after the earlier statements have been counted.
        client.values(Form::Text, "SELECT 1").await;
        let sql = "SELECT digest_text, count_star, sum_rows_sent FROM stats_{p}_query_digest_reset \
                   WHERE digest_text LIKE '%observed%'";
        lab.admin(2, sql).await.concat().join("|")
    };
    assert_eq!(counted().await, "");
    lab.set("ffto_enabled", "true").await;
    lab.set("ffto_max_buffer_size", "100").await;
    assert_eq!(counted().await, "SELECT ? AS observed|2|2");

    // The second text is scanned before the server has reported the new mode.
    if let Client::Pgsql(client) = lab.client(2).await {
        let text = r"SELECT 1 AS piped, 'a\', secret, ' -- '";
        let (set, select) =
            futures::future::join(client.batch_execute(mode), client.batch_execute(text)).await;
        set.and(select).unwrap();
        client.batch_execute("SELECT 1").await.unwrap();
        let sql = "SELECT digest_text FROM stats_{p}_query_digest WHERE digest_text LIKE '%piped%'";
        let shown = lab.admin(2, sql).await.concat().join("|");
        assert!(
            shown.contains("piped") && !shown.contains("secret"),
            "{shown}"
        );
    }
}

async fn only_the_nodes_accounts_and_ids_count(lab: &Lab, server: &MariaDb) {
    let Client::Mysql(mut conn) = lab.client(1).await else {
        unreachable!()
    };
    let mut killer = lab.client(2).await;
    let kill = format!("KILL QUERY {}", conn.id());
    let (slept, ()) = tokio::join!(conn.query_drop("SELECT SLEEP(600)"), async {
        let sleeps =
            "SELECT COUNT(*) FROM information_schema.processlist WHERE state = 'User sleep'";
        let look = async || (server.root(sleeps).trim() == "1").then_some(());
        eventually("the statement to run", PATIENCE, look).await;
        killer.query(&kill).await.unwrap();
    });
    assert!(slept.unwrap_err().to_string().contains("interrupted"));

    for _ in 0..2 {
        let left: Option<Option<u8>> = conn.query_first("SELECT @left").await.unwrap();
        assert_eq!(left, Some(None));
        conn.query_drop("SET @left = 1").await.unwrap();
        assert!(lab.session(1, COMMAND).await.is_some());
        conn.reset().await.unwrap();
    }
    // The server has this account, and the node has not.
    let monitor = ChangeUserOpts::default()
        .with_user(Some("monitor".into()))
        .with_pass(Some("monitor".into()))
        .with_db_name(None);
    let refused = conn.change_user(monitor).await.unwrap_err();
    assert!(refused.to_string().contains("1045"), "{refused}");
}

async fn cancel_requests_reach_the_server(lab: &Lab, server: &Postgres) {
    let Client::Pgsql(client) = lab.client(1).await else {
        unreachable!()
    };
    let cancelled = async |sql: &str, wait_event: &str| {
        let (outcome, ()) = tokio::join!(client.simple_query(sql), async {
            let look = async || waits(server, wait_event).then_some(());
            eventually(wait_event, PATIENCE, look).await;
            client.cancel_token().cancel_query(NoTls).await.unwrap();
        });
        outcome.unwrap_err().code().unwrap().code().to_owned()
    };
    assert_eq!(cancelled("SELECT pg_sleep(600)", "PgSleep").await, "57014");
    // A server would call this commit a success.
    let _done = server.root("demo", "CREATE TABLE unacknowledged (id INT)");
    server.set("synchronous_standby_names", "nobody");
    let insert = "INSERT INTO unacknowledged VALUES (1)";
    assert_eq!(cancelled(insert, "SyncRep").await, "08007");
    server.set("synchronous_standby_names", "");
}

async fn a_client_that_does_not_read_stops_the_server(lab: &Lab, server: &Postgres) {
    let (host, port) = lab.address(3);
    let login = format!("host={host} port={port} user=demo password=demo");
    let endless = "COPY (SELECT generate_series(1, 1e9::int), repeat('x', 99999)) TO STDOUT";
    let mut psql = Command::new(Postgres::client_program("psql"));
    let psql = psql.args([&login, "-Xc", endless]).stdout(Stdio::piped());
    let mut psql = psql.spawn().unwrap();
    let received = "SELECT SUM(Bytes_data_recv) FROM stats_{p}_connection_pool";
    let mut before = 0;
    let bytes = eventually("the server to be stopped", PATIENCE, async || {
        let is_waiting = waits(server, "ClientWrite");
        let bytes: u64 = lab.admin(3, received).await[0][0].parse().unwrap();
        (std::mem::replace(&mut before, bytes) == bytes && is_waiting).then_some(bytes)
    });
    assert!(bytes.await < 100 << 20);
    psql.kill().unwrap();
    psql.wait().unwrap();
    wait_for("the COPY to end", PATIENCE, || {
        !waits(server, "ClientWrite")
    });
}

fn waits(server: &Postgres, event: &str) -> bool {
    let sql = format!("SELECT count(*) FROM pg_stat_activity WHERE wait_event = '{event}'");
    server.root("demo", &sql).trim() != "0"
}
