//! `pg_terminate_backend` and `pg_cancel_backend` of the ids that drivers show.

use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::eventually;
use quorumsql_harness::wire::pgsql::{Connection, ErrorFields, run_unnamed, sync};

use crate::support::{
    POLLING, Plane, SLEEPERS, Setup, config_at, connect, directly, one, run, sqlstate, value,
};

#[test]
async fn a_session_is_ended_by_the_id_that_its_driver_shows() {
    let server = Postgres::start(&[]);
    let _made = server.root(
        "demo",
        "CREATE ROLE guest LOGIN PASSWORD 'guest'; CREATE TABLE t (i int)",
    );
    let plane = Setup::writer(&server, 10).user("guest", "guest").start();
    step!(a_statement_is_cancelled_and_a_transaction_rolled_back(&server, &plane).await);
    step!(each_row_tells_of_its_own_session(&plane).await);
    step!(no_row_of_another_statement_is_changed(&plane).await);
    step!(who_may_not_ends_nobody(&server, &plane).await);
    step!(a_session_ends_itself(&plane).await);
    step!(a_message_that_is_being_thrown_away_delays_nothing(&plane).await);
}

async fn login(plane: &Plane) -> (Connection, i32) {
    let raw = plane.raw_client().await;
    let id = raw.key.id.cast_signed();
    (raw, id)
}

async fn a_statement_is_cancelled_and_a_transaction_rolled_back(server: &Postgres, plane: &Plane) {
    let (mut victim, id) = login(plane).await;
    let killer = plane.client().await;
    let sleeping = || directly(server, SLEEPERS) == "1";
    victim.query("SELECT pg_sleep(60)").await;
    eventually("it runs", POLLING, async || sleeping()).await;
    assert_eq!(
        one(&killer, &format!("SELECT pg_cancel_backend({id})")).await,
        "t"
    );
    assert_eq!(victim.tags().await, "TEZI");

    assert_eq!(victim.ask("BEGIN; INSERT INTO t VALUES (1)").await, "CCZT");
    victim.query("SELECT pg_sleep(60)").await;
    eventually("it runs", POLLING, async || sleeping()).await;
    run(&killer, "BEGIN").await;
    assert!(value::<bool>(&killer, "SELECT pg_terminate_backend($1)", &[&id]).await);
    assert_eq!(victim.final_error().await.0, "57P01");
    eventually("the server has stopped it", POLLING, async || !sleeping()).await;
    assert_eq!(one(&killer, "SELECT count(*) FROM t").await, "0");
}

async fn each_row_tells_of_its_own_session(plane: &Plane) {
    let (mut first, a) = login(plane).await;
    let (mut second, b) = login(plane).await;
    let (mut spared, c) = login(plane).await;
    let ids = vec![
        Some(a ^ 1 << 23),
        Some(a),
        None,
        Some(-c),
        Some(b),
        Some(99 << 24 | 1),
    ];
    let rows = plane
        .client()
        .await
        .query(
            "SELECT pg_terminate_backend(n) FROM unnest($1::int[]) n",
            &[&ids],
        )
        .await
        .unwrap();
    let results: Vec<Option<bool>> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(
        results,
        [
            Some(false),
            Some(true),
            None,
            Some(false),
            Some(true),
            Some(false)
        ]
    );
    assert_eq!(
        [first.final_error().await.0, second.final_error().await.0],
        ["57P01", "57P01"]
    );
    assert_eq!(spared.ask("SELECT 1").await, "TDCZI");
}

/// The first statement of the batch makes the call, and has no row.
async fn no_row_of_another_statement_is_changed(plane: &Plane) {
    let (_victim, id) = login(plane).await;
    let (mut killer, _) = login(plane).await;
    let call = format!("SELECT pg_cancel_backend(n) FROM unnest(ARRAY[{id}]) n OFFSET 1");
    killer
        .send(&[run_unnamed(&call), run_unnamed("SELECT false"), sync()])
        .await;
    assert_eq!(
        killer.tags_until(b'C').await + &killer.tags_until(b'2').await,
        "12C12"
    );
    assert_eq!(
        killer.next().await,
        Some((b'D', b"\0\x01\0\0\0\x01f".to_vec()))
    );
    assert_eq!(killer.tags().await, "CZI");
}

async fn who_may_not_ends_nobody(server: &Postgres, plane: &Plane) {
    let (mut victim, id) = login(plane).await;
    let guest = connect(config_at(plane.port).user("guest").password("guest"))
        .await
        .unwrap();
    let call = format!("SELECT pg_terminate_backend({id})");
    assert_eq!(one(&guest, &call).await, "f", "another user");

    let _revoked = server.root(
        "demo",
        "REVOKE EXECUTE ON FUNCTION pg_terminate_backend FROM PUBLIC",
    );
    let killer = plane.client().await;
    run(&killer, "SET ROLE guest").await;
    assert_eq!(
        sqlstate(&killer, &call).await,
        "42501",
        "the server forbids the call"
    );

    victim
        .query(&format!("SELECT pg_terminate_backend({})", id ^ 1 << 23))
        .await;
    let _columns = victim.next().await;
    let (tag, warning) = victim.next().await.unwrap();
    assert_eq!(tag, b'N');
    assert_eq!(
        ErrorFields::decode(&warning).unwrap().message,
        format!("PID {} is not a PostgreSQL backend process", id ^ 1 << 23)
    );
    assert_eq!(victim.tags().await, "DCZI");
}

async fn a_session_ends_itself(plane: &Plane) {
    let (mut raw, id) = login(plane).await;
    assert_eq!(
        raw.ask(&format!("SELECT pg_terminate_backend({id})")).await,
        "TE"
    );
}

async fn a_message_that_is_being_thrown_away_delays_nothing(plane: &Plane) {
    let (mut victim, id) = login(plane).await;
    victim.send(&[b"Q\x40\0\0\0SELECT".to_vec()]).await;
    assert_eq!(victim.tags().await, "EZI", "it is too long");
    assert_eq!(
        one(
            &plane.client().await,
            &format!("SELECT pg_terminate_backend({id})")
        )
        .await,
        "t"
    );
    assert_eq!(victim.final_error().await.0, "57P01");
}
