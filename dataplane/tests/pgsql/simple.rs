//! The simple query protocol, COPY, cancelling.

use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, TryStreamExt};
use tokio_postgres::NoTls;

use crate::support::{in_front_of_server, one, rows, run, sqlstate, told};

#[test]
async fn several_statements_errors_and_transactions() {
    let (_server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    let sql = "SELECT 1; SELECT 2; CREATE TABLE t (i int)";
    assert_eq!(rows(&run(&client, sql).await).len(), 2);
    assert_eq!(sqlstate(&client, "SELECT nonsense").await, "42703");
    run(&client, "BEGIN").await;
    run(&client, "INSERT INTO t VALUES (1)").await;
    assert_eq!(sqlstate(&client, "SELECT nonsense").await, "42703");
    assert_eq!(sqlstate(&client, "SELECT 1").await, "25P02");
    run(&client, "ROLLBACK").await;
    assert_eq!(one(&client, "SELECT count(*) FROM t").await, "0");
    assert!(rows(&run(&client, "-- nothing").await).is_empty());
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn a_large_answer_and_a_large_statement() {
    let (_server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    let sql = "SELECT i, repeat('x', i % 500) FROM generate_series(1, 50000) i";
    assert_eq!(rows(&run(&client, sql).await).len(), 50_000);
    assert_eq!(
        one(&client, "SELECT length(repeat('x', 3000000))").await,
        "3000000"
    );
    assert_eq!(
        one(&client, "SELECT repeat('x', 3000000)").await.len(),
        3_000_000
    );
    let long = format!("SELECT length('{}')", "y".repeat(1_000_000));
    assert_eq!(one(&client, &long).await, "1000000");
}

#[test]
async fn copy_in_and_out() {
    let (_server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    run(&client, "CREATE TABLE c (i int, t text)").await;
    let sink = client
        .copy_in::<_, Bytes>("COPY c FROM STDIN")
        .await
        .unwrap();
    let mut sink = Box::pin(sink);
    for block in 0..200 {
        let rows: String = (0..100)
            .map(|row| format!("{}\t{}\n", block * 100 + row, "z".repeat(50)))
            .collect();
        sink.send(Bytes::from(rows)).await.unwrap();
    }
    assert_eq!(sink.as_mut().finish().await.unwrap(), 20_000);
    let rows = client.copy_out("COPY c TO STDOUT").await.unwrap();
    let size = rows
        .try_fold(0, |sum, part| async move { Ok(sum + part.len()) })
        .await
        .unwrap();
    assert!(size > 20_000 * 52, "{size}");
    let sink = Box::pin(
        client
            .copy_in::<_, Bytes>("COPY c FROM STDIN")
            .await
            .unwrap(),
    );
    let mut sink = sink;
    sink.send(Bytes::from_static(b"nonsense\n")).await.unwrap();
    assert_eq!(told(&sink.as_mut().finish().await.unwrap_err()).0, "22P02");
    assert_eq!(one(&client, "SELECT count(*) FROM c").await, "20000");
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn a_cancel_request_stops_the_statement_and_no_other() {
    let (_server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    let token = client.cancel_token();
    let running = client.simple_query("SELECT pg_sleep(60)");
    let cancel = async {
        let watcher = plane.client().await;
        while one(&watcher, "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pg_sleep%'").await != "1" {
        }
        token.cancel_query(NoTls).await.unwrap();
    };
    let (result, ()) = tokio::join!(running, cancel);
    assert_eq!(
        told(&result.unwrap_err()),
        (
            "57014".into(),
            "canceling statement due to user request".into()
        )
    );
    assert_eq!(one(&client, "SELECT 1").await, "1");
}

/// Before it cancels a write, the node asks over a second connection whether the commit waits.
#[test]
async fn cancelled_writes_cost_no_login_once_the_pool_has_a_second_connection() {
    let (server, plane) = in_front_of_server(2);
    let mut raw = plane.raw_client().await;
    let sleepers = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    raw.ask("CREATE TABLE slow (n text)").await;
    for _ in 0..5 {
        raw.query("INSERT INTO slow SELECT pg_sleep(60)").await;
        while server.root("demo", sleepers).trim() != "1" {}
        raw.cancel().await;
        assert_eq!(raw.tags().await, "EZI");
    }
    assert_eq!(raw.ask("SELECT 1").await, "TDCZI");
    assert_eq!(plane.opened(), 2, "the writer and the one that has asked");
}

/// The cancel request races with the end of the statement.
#[test]
async fn a_cancel_request_that_comes_late_stops_nothing_and_costs_no_login() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    for turn in 0..60 {
        raw.query("SELECT pg_sleep(0.004)").await;
        tokio::time::sleep(Duration::from_micros(100 * turn)).await;
        raw.cancel().await;
        let first = raw.tags().await;
        // The server looks for a request at each step of the answer, also behind the last row.
        assert!(
            ["EZI", "TEZI", "TDEZI", "TDCZI"].contains(&&*first),
            "{first}"
        );
        assert_eq!(
            raw.ask("SELECT pg_sleep(0.002)").await,
            "TDCZI",
            "turn {turn}"
        );
    }
    assert_eq!(plane.opened(), 1);
}
