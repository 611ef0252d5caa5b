//! Sessions that move between workers.

use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_dataplane::worker::kill::{KillAuthority, KillOutcome, KillRequest};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{equal, eventually};
use tokio_postgres::{Client, NoTls};

use crate::support::{POLLING, Plane, SLEEPERS, Setup, directly, one, run, sqlstate, value};

#[test]
async fn a_session_moves_with_all_that_is_its_own() {
    let server = Postgres::start(&[]);
    let plane = Setup::writer(&server, 10).start_on(2);
    plane.plane.rotate_sessions().await;
    step!(settings_statements_and_the_cancel_key_go_along(&server, &plane).await);
    eventually("it has gone", POLLING, async || sessions(&plane) == [0, 0]).await;
    step!(a_question_meets_a_moving_session_once(&plane).await);
    eventually("it has gone", POLLING, async || sessions(&plane) == [0, 0]).await;
    step!(a_session_with_a_connection_stays(&plane).await);
}

fn sessions(plane: &Plane) -> Vec<usize> {
    plane.plane.stats().workers
}

/// Runs statements until the only session is on `worker`.
async fn move_to(worker: usize, plane: &Plane, client: &Client) {
    while sessions(plane)[1 - worker] > 0 {
        assert_eq!(one(client, "SELECT 1").await, "1");
    }
}

async fn settings_statements_and_the_cancel_key_go_along(server: &Postgres, plane: &Plane) {
    let client = Arc::new(plane.client().await);
    run(&client, "SET timezone = 'Asia/Tokyo'").await;
    let sql = "SELECT ('2020-01-01 00:00'::timestamptz AT TIME ZONE 'UTC')::text || $1";
    let statement = client.prepare(sql).await.unwrap();
    run(&client, "SET timezone = 'Europe/Paris'").await;
    let opened = plane.opened();
    for worker in [1, 0, 1] {
        move_to(worker, plane, &client).await;
        let text: String = value(&*client, &statement, &[&"!"]).await;
        assert_eq!(text, "2019-12-31 15:00:00!");
        assert_eq!(one(&client, "SHOW timezone").await, "Europe/Paris");
    }
    assert_eq!(plane.opened(), opened, "its connection has come along");

    let sleeper = Arc::clone(&client);
    let sleeping = tokio::spawn(async move { sqlstate(&sleeper, "SELECT pg_sleep(60)").await });
    eventually("it runs", POLLING, async || {
        equal(directly(server, SLEEPERS), "1")
    })
    .await;
    let counts = plane.plane.stats();
    let counts = counts.sessions(Protocol::Pgsql);
    assert_eq!((counts.created, counts.connected), (1, 1));
    client.cancel_token().cancel_query(NoTls).await.unwrap();
    assert_eq!(sleeping.await.unwrap(), "57014");
}

async fn a_question_meets_a_moving_session_once(plane: &Plane) {
    let mut raw = plane.raw_client().await;
    let session = raw.key.id;
    let mut moves = 0;
    let mut before = sessions(plane)[0];
    while moves < 3 {
        assert_eq!(raw.ask("SELECT 1").await, "TDCZI");
        let authority = KillAuthority::CancelKey(Vec::new());
        let outcome = plane.plane.kill(KillRequest { session, authority }).await;
        assert_eq!(outcome, KillOutcome::Denied);
        let now = sessions(plane)[0];
        moves += usize::from(std::mem::replace(&mut before, now) != now);
    }
}

async fn a_session_with_a_connection_stays(plane: &Plane) {
    let pinned = plane.client().await;
    run(&pinned, "CREATE TEMP TABLE t AS SELECT 7").await;
    let home = sessions(plane).iter().position(|count| *count > 0).unwrap();
    // The other session starts on the other worker, and its move shows that one was due.
    let other = plane.client().await;
    while sessions(plane)[home] < 2 {
        assert_eq!(one(&pinned, "TABLE t").await, "7");
        assert_eq!(sqlstate(&other, "TABLE t").await, "42P01");
    }
    assert_eq!(one(&pinned, "TABLE t").await, "7");
}
