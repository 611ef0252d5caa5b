//! Clients that send on without waiting for answers, by the thousand or past an error, and what their statements leave meanwhile.

use quorumsql_config::rules::{Multiplex, RuleRow};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{
    Target, bind, close, describe, execute, flush, function_call, parse, query, run_prepared,
    run_unnamed, sync,
};

use crate::support::{Plane, SLEEPERS, Setup, directly, in_front_of_server, one, run};

/// The value of `app.user` that a new client reads.
async fn strangers_user(plane: &Plane) -> String {
    one(
        &plane.client().await,
        "SELECT current_setting('app.user', true)",
    )
    .await
}

/// `fetchval()` of asyncpg asks for one row, and is told that there may be more.
#[test]
async fn a_setting_is_its_client_s_though_only_one_row_was_asked_for() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    raw.send(&[
        parse("", "SELECT set_config('app.user', $1, false)"),
        bind("", "", &["alice"]),
        execute("", 1),
        sync(),
    ])
    .await;
    assert_eq!(raw.tags().await, "12DsZI");
    assert_eq!(strangers_user(&plane).await, "NULL");
}

#[test]
async fn a_setting_is_not_taken_for_undone_by_what_was_sent_behind_it() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    assert_eq!(raw.ask("LISTEN news").await, "CZI");
    raw.send(&[
        query("SELECT set_config('app.user', 'alice', false)"),
        query("ROLLBACK"),
        query("UNLISTEN news"),
    ])
    .await;
    assert_eq!(
        (raw.tags().await, raw.tags().await, raw.tags().await),
        ("TDCZI".into(), "CZI".into(), "CZI".into())
    );
    assert_eq!(strangers_user(&plane).await, "NULL");
}

/// The statement that was held back when its transaction was lost is not what the next one is taken for.
#[test]
async fn a_temporary_table_behind_a_lost_transaction_is_its_client_s() {
    let (server, plane) = in_front_of_server(1);
    let _made = server.root(
        "demo",
        "CREATE FUNCTION mine() RETURNS int LANGUAGE sql AS 'SELECT 1'",
    );
    let mut raw = plane.raw_client().await;
    assert_eq!(raw.ask("BEGIN").await, "CZT");
    raw.send(&[query("SELECT pg_sleep(60)"), query("SELECT mine()")])
        .await;
    let kill = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pg_sleep%'";
    while directly(&server, kill) != "t" {}
    assert_eq!(
        (raw.tags().await, raw.tags().await),
        ("TEZE".into(), "EZE".into())
    );
    for sql in ["ROLLBACK", "CREATE TEMPORARY TABLE secret (a int)"] {
        assert_eq!(raw.ask(sql).await, "CZI", "{sql}");
    }
    assert_eq!(plane.used(), 1);
}

#[test]
async fn a_rule_speaks_for_its_own_statement_of_a_batch() {
    let server = Postgres::start(&[]);
    let rule = |rule_id, pattern: &str, multiplex| RuleRow {
        rule_id,
        match_pattern: Some(pattern.into()),
        multiplex: Some(multiplex),
        apply: true,
        ..RuleRow::default()
    };
    let plane = Setup::writer(&server, 3)
        .rule(rule(1, "harmless", Multiplex::AssumeStateless))
        .rule(rule(2, "triggers", Multiplex::Pin))
        .start();
    for (first, second) in [
        // The second statement may leave state although the first does not.
        (
            "SELECT 1 AS harmless",
            "CREATE TEMPORARY TABLE secret (a int)",
        ),
        // pgjdbc begins a transaction in this way.
        ("BEGIN", "SELECT 1 AS triggers"),
    ] {
        let mut raw = plane.raw_client().await;
        raw.send(&[
            run_unnamed(first),
            run_unnamed(second),
            sync(),
            query("COMMIT"),
        ])
        .await;
        let _seen = (raw.tags().await, raw.tags().await);
        assert_eq!(plane.used(), 1, "{second} keeps the connection");
        drop(raw);
        plane.await_used(0, "the client has left").await;
    }
}

#[test]
async fn cursors_that_were_closed_do_not_keep_the_connection() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    let cursors = (0..100).flat_map(|number| {
        let portal = format!("C_{number}");
        [
            parse("", "SELECT generate_series(1, 3)"),
            bind(&portal, "", &[]),
            execute(&portal, 2),
            close(Target::Portal, &portal),
        ]
        .concat()
    });
    raw.send(&[query("BEGIN"), cursors.collect(), sync(), query("COMMIT")])
        .await;
    assert_eq!(
        (raw.tags().await, raw.tags().await),
        ("CZT".into(), format!("{}ZT", "12DDs3".repeat(100)))
    );
    assert_eq!(raw.tags().await, "CZI");
    plane.await_used(0, "the connection is free").await;
}

/// A Flush behind a Parse ends nothing for the client: what is behind an error does not run.
#[test]
async fn nothing_runs_behind_an_error_that_was_flushed() {
    let (_server, plane) = in_front_of_server(2);
    let other = plane.client().await;
    run(&other, "CREATE TABLE skipped (i int)").await;
    for (begin, status) in [("LISTEN news", "I"), ("BEGIN", "E")] {
        let mut raw = plane.raw_client().await;
        let _begun = raw.ask(begin).await;
        raw.send(&[
            parse("a", "SELECT nonsense"),
            flush(),
            run_unnamed("INSERT INTO skipped VALUES (1)"),
            sync(),
        ])
        .await;
        assert_eq!(raw.tags().await, format!("EZ{status}"), "{begin}");
    }
    assert_eq!(one(&other, "SELECT count(*) FROM skipped").await, "0");
}

/// `executemany()` of psycopg.
#[test]
async fn a_statement_is_executed_thousands_of_times_in_the_batch_that_prepares_it() {
    const COUNT: usize = 3000;
    let (_server, plane) = in_front_of_server(1);
    for name in ["", "mine"] {
        let mut raw = plane.raw_client().await;
        raw.send(&[
            parse(name, "SELECT 1"),
            run_prepared(name, &[]).repeat(COUNT),
            sync(),
        ])
        .await;
        assert_eq!(raw.tags().await, format!("1{}ZI", "2DC".repeat(COUNT)));
    }
}

/// Otherwise each part of it that comes would be read again with all that came before.
#[test]
async fn a_long_batch_is_passed_on_before_its_end_is_seen() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    let columns = vec![format!("1 AS {}", "x".repeat(60)); 1600];
    raw.send(&[
        parse("", format!("SELECT {}", columns.join(", "))),
        // The description is longer than the server's output buffer.
        describe(Target::Statement, ""),
        b"P\0\0\x80\0 a part of the next one".to_vec(),
    ])
    .await;
    assert_eq!(raw.next().await.unwrap().0, b'1');
}

#[test]
async fn no_memory_is_kept_for_a_message_that_is_too_long_for_its_kind() {
    let (_server, plane) = in_front_of_server(1);
    for message in [
        &b"S\x7f\xff\xff\xff"[..],
        b"H\x7f\xff\xff\xff",
        b"E\x7f\xff\xff\xff",
    ] {
        let mut raw = plane.raw_client().await;
        raw.send(&[message.to_vec()]).await;
        assert!(raw.next().await.is_none(), "{message:?}");
    }
}

/// lib/pq prepares and executes in two steps.
#[test]
async fn an_unnamed_statement_outlives_a_stranger_s_write_on_its_connection() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    let mut other = plane.raw_client().await;
    assert_eq!(other.ask("CREATE TABLE written (i int)").await, "CZI");
    other
        .send(&[parse("write", "INSERT INTO written VALUES (1)"), sync()])
        .await;
    assert_eq!(other.tags().await, "1ZI");
    for _ in 0..2 {
        raw.send(&[
            parse("", "INSERT INTO written VALUES ($1) RETURNING i"),
            describe(Target::Statement, ""),
            sync(),
        ])
        .await;
        assert_eq!(raw.tags().await, "1tTZI");
        other.send(&[run_prepared("write", &[]), sync()]).await;
        assert_eq!(other.tags().await, "2CZI");
        raw.send(&[bind("", "", &["5"]), execute("", 0), sync()])
            .await;
        assert_eq!(raw.tags().await, "2DCZI");
    }
}

/// No driver sends such a call, but the call gets an answer.
#[test]
async fn a_function_call_behind_a_statement_that_a_rule_answers_is_answered() {
    let server = Postgres::start(&[]);
    let rule = RuleRow {
        rule_id: 1,
        match_pattern: Some("quiet".into()),
        ok_msg: Some("done".into()),
        apply: true,
        ..RuleRow::default()
    };
    let plane = Setup::writer(&server, 1).rule(rule).start();
    let mut raw = plane.raw_client().await;
    raw.send(&[parse("", "SELECT quiet"), function_call(1, &[])])
        .await;
    assert_eq!(raw.tags().await, "1EZI");
}

/// The error's context names the statement that ran. The node inspects only the start of so long an
/// error, and must pass the rest on without a gap.
#[test]
async fn a_very_long_error_of_a_cancelled_statement_is_whole() {
    let (server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    let sql = format!(
        "DO $a$ BEGIN EXECUTE $b$SELECT pg_sleep(60) /* {} */$b$; END $a$",
        "x".repeat(100_000)
    );
    raw.query(&sql).await;
    while directly(&server, SLEEPERS) != "1" {}
    raw.cancel().await;
    assert_eq!(raw.tags().await, "EZI");
}
