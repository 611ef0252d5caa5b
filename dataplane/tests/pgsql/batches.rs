//! Batches that are not, or not yet, ended by Sync, and what becomes of what a client has sent when it leaves.

use quorumsql_config::Protocol;
use quorumsql_config::rules::RuleRow;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{
    Connection, Target, bind, close, describe, execute, flush, parse, query, run_prepared,
    run_unnamed, sync, terminate,
};
use quorumsql_servers::fence::{Fence, FenceScope};
use tokio::io::AsyncWriteExt as _;

use crate::support::{Setup, WRITER, in_front_of_server, one, raw_client_at, run};

/// An INSERT of `value` in a batch without Sync, all of which is answered.
async fn insert_and_flush(raw: &mut Connection, value: u8) {
    let sql = format!("INSERT INTO flushed VALUES ({value})");
    raw.send(&[run_unnamed(&sql), flush()]).await;
    assert_eq!(raw.tags_until(b'C').await, "12C");
}

#[test]
async fn a_flushed_batch_is_one_transaction_until_its_sync() {
    let (_server, plane) = in_front_of_server(2);
    let other = plane.client().await;
    run(&other, "CREATE TABLE flushed (i int PRIMARY KEY)").await;
    let count = || one(&other, "SELECT count(*) FROM flushed");
    let mut raw = plane.raw_client().await;
    insert_and_flush(&mut raw, 1).await;
    assert_eq!(
        count().await,
        "0",
        "nobody else is on the connection of a transaction that is open"
    );
    insert_and_flush(&mut raw, 2).await;
    raw.send(&[sync()]).await;
    assert_eq!((raw.tags().await, count().await), ("ZI".into(), "2".into()));
    insert_and_flush(&mut raw, 3).await;
    raw.send(&[parse("", "SELECT nothing"), sync()]).await;
    assert_eq!(
        (raw.tags().await, count().await),
        ("EZI".into(), "2".into()),
        "what came before the error is undone with it"
    );
    insert_and_flush(&mut raw, 4).await;
    raw.send(&[terminate()]).await;
    assert!(raw.next().await.is_none());
    assert_eq!(
        count().await,
        "2",
        "a batch without Sync is undone when its client leaves"
    );
}

/// A cursor of node-postgres leaves the batch open. PostgreSQL 15 commits the batch with the Query;
/// 18 keeps the transaction open.
#[test]
async fn a_query_ends_the_batch_before_it_and_belongs_to_its_transaction() {
    let (server, plane) = in_front_of_server(2);
    let other = plane.client().await;
    run(&other, "CREATE TABLE flushed (i int PRIMARY KEY)").await;
    let mut seen = Vec::new();
    for port in [server.port, plane.port] {
        run(&other, "TRUNCATE flushed").await;
        let mut raw = raw_client_at(port).await;
        let mut steps = Vec::new();
        for (value, sql) in (1..).zip(["SELECT 1", "SELECT 1/0", "BEGIN", "COMMIT"]) {
            insert_and_flush(&mut raw, value).await;
            let answer = raw.ask(sql).await;
            let count = one(&other, "SELECT count(*) FROM flushed").await;
            steps.push(format!("{answer} {count}"));
        }
        seen.push(steps.join(", "));
    }
    assert_eq!(seen[1], seen[0], "as on a direct connection");
    let known = [
        "TDCZI 1, EZI 1, CZT 1, CZI 3",
        "TDCZT 0, EZI 0, CZT 0, CZI 2",
    ];
    assert!(known.contains(&seen[0].as_str()), "{}", seen[0]);

    // 18 now reports no transaction, but has one, and would fail the next client's statement.
    let mut raw = plane.raw_client().await;
    insert_and_flush(&mut raw, 5).await;
    raw.send(&[query("SELECT 1"), close(Target::Portal, ""), sync()])
        .await;
    assert!(raw.tags().await.starts_with("TDCZ"));
    assert_eq!(raw.tags().await, "3ZI");
    run(&other, "SET lock_timeout = '20s'; TRUNCATE flushed").await;
}

/// A client leaves without the Sync of the last batch.
#[test]
async fn what_was_not_synced_is_undone_however_its_client_leaves() {
    let (_server, plane) = in_front_of_server(2);
    let other = plane.client().await;
    run(&other, "CREATE TABLE unsynced (i int PRIMARY KEY)").await;
    let mut raw = plane.raw_client().await;
    raw.send(&[
        run_unnamed("INSERT INTO unsynced VALUES (1)"),
        sync(),
        run_unnamed("INSERT INTO unsynced VALUES (2)"),
        run_unnamed("INSERT INTO unsynced SELECT 3 FROM pg_sleep(0.2)"),
        terminate(),
    ])
    .await;
    while raw.next().await.is_some() {}
    let mut raw = plane.raw_client().await;
    raw.send(&[
        run_unnamed("INSERT INTO unsynced VALUES (4)"),
        run_unnamed("SELECT nothing"),
        run_unnamed("INSERT INTO unsynced VALUES (5)"),
        terminate(),
    ])
    .await;
    while raw.next().await.is_some() {}
    let mut raw = plane.raw_client().await;
    raw.send(&[run_unnamed("INSERT INTO unsynced VALUES (6)")])
        .await;
    raw.send(&[run_unnamed(
        "INSERT INTO unsynced SELECT 7 FROM pg_sleep(0.2)",
    )])
    .await;
    raw.socket.shutdown().await.unwrap();
    while raw.next().await.is_some() {}
    // The lock is free once all three sessions are gone from the server.
    run(&other, "BEGIN; LOCK TABLE unsynced; COMMIT").await;
    assert_eq!(
        one(&other, "SELECT string_agg(i::text, ',') FROM unsynced").await,
        "1"
    );
}

/// Nobody is told that another statement of the batch was done, whether the node sees it at once or not.
#[test]
async fn an_answer_of_the_node_is_for_its_own_statement() {
    let server = Postgres::start(&[]);
    let accept = RuleRow {
        rule_id: 2,
        match_digest: Some("harmless".into()),
        ok_msg: Some("fine".into()),
        apply: true,
        ..RuleRow::default()
    };
    let plane = Setup::writer(&server, 2).rule(accept).start();
    let other = plane.client().await;
    run(&other, "CREATE TABLE flushed (i int)").await;
    let mut raw = plane.raw_client().await;
    // The length of the values does not matter.
    let value = "x".repeat(3 << 16);
    raw.send(&[
        parse("", "UPDATE harmless SET t = $1"),
        bind("", "", &[&value]),
        execute("", 0),
        sync(),
    ])
    .await;
    assert_eq!(raw.tags().await, "12CZI");
    for is_flushed in [false, true] {
        raw.send(&[
            parse("", "UPDATE harmless"),
            if is_flushed { flush() } else { Vec::new() },
            run_unnamed("INSERT INTO flushed VALUES (8)"),
            sync(),
        ])
        .await;
        assert_eq!(raw.tags().await, if is_flushed { "112CZI" } else { "EZI" });
        let rows = if is_flushed { "1" } else { "0" };
        assert_eq!(
            one(&other, "SELECT count(*) FROM flushed WHERE i = 8").await,
            rows
        );
    }
}

#[test]
async fn what_a_client_has_sent_before_its_goodbye_is_done_though_it_does_not_wait() {
    let (_server, plane) = in_front_of_server(2);
    let other = plane.client().await;
    run(&other, "CREATE TABLE done (i int)").await;
    let opened = plane.opened();
    for (number, rows) in [
        (1, "SELECT 1"),
        (2, "SELECT repeat('x', 10000) FROM generate_series(1, 3000)"),
    ] {
        let mut raw = plane.raw_client().await;
        raw.send(&[
            query(format!(
                "INSERT INTO done SELECT {number} FROM pg_sleep(0.2); {rows}"
            )),
            query(format!(
                "INSERT INTO done SELECT {number} FROM pg_sleep(0.1)"
            )),
            run_unnamed(format!("INSERT INTO done VALUES ({number})")),
            sync(),
            terminate(),
        ])
        .await;
        drop(raw);
        let done = format!("SELECT count(*) FROM done WHERE i = {number}");
        let limit = tokio::time::Instant::now() + std::time::Duration::from_secs(20);
        while one(&other, &done).await != "3" {
            assert!(
                tokio::time::Instant::now() < limit,
                "statement {number} was not finished"
            );
        }
    }
    assert!(
        plane.opened() <= opened + 1,
        "its connection goes back to the pool"
    );
}

/// A statement that never runs pins no session. A statement that runs does, whatever else the batch
/// has.
#[test]
async fn only_what_has_run_ties_a_session_to_its_connection() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    for (hidden, makes) in [
        ("DO $$BEGIN LISTEN news; END$$", true),
        ("SELECT setseed(0.5)", true),
        ("LOAD 'plpgsql'", true),
        // The node reads the value from the server, and tracks the setting from then on.
        ("SET TIME ZONE -7", false),
        ("SELECT set_config('app' || '.x', 'y', false)", true),
        ("LISTEN news", true),
        ("SELECT pg_advisory_lock(1)", true),
        ("SELECT 1", false),
    ] {
        // A DO block may be DDL, after which the connection waits for the catalog's verdict.
        let is_released = || plane.await_used(0, hidden);
        raw.send(&[run_unnamed("SELECT 1/0"), run_unnamed(hidden), sync()])
            .await;
        assert_eq!(raw.tags().await, "1EZI", "{hidden}: skipped");
        is_released().await;
        raw.send(&[run_unnamed("SELECT 1/0"), query(hidden), sync()])
            .await;
        assert_eq!(raw.tags().await, "1EZI", "{hidden}: skipped as a Query");
        is_released().await;
        raw.send(&[
            parse("", hidden),
            describe(Target::Statement, ""),
            bind("", "", &[]),
            sync(),
        ])
        .await;
        assert!(raw.tags().await.ends_with("2ZI"), "{hidden}");
        assert_eq!(plane.used(), 0, "{hidden}: bound, but not executed");
        raw.send(&[run_unnamed("SELECT 1"), run_unnamed(hidden), sync()])
            .await;
        assert!(raw.tags().await.ends_with("ZI"), "{hidden}");
        // The node's internal query after that answer ends before this query does.
        assert_eq!(raw.ask("SELECT 1").await, "TDCZI", "{hidden}");
        assert_eq!(plane.used(), u64::from(makes), "{hidden}: run");
        assert_eq!(raw.ask("DISCARD ALL").await, "CZI", "{hidden}");
        is_released().await;
    }
    // A statement after DISCARD ALL, and a second batch that is sent before the first is answered.
    raw.send(&[
        run_unnamed("DISCARD ALL"),
        run_unnamed("LISTEN news"),
        sync(),
        parse("", "DO $$BEGIN SET work_mem = '8MB'; END$$"),
        bind("", "", &[]),
        flush(),
    ])
    .await;
    assert_eq!(
        (raw.tags().await, raw.tags_until(b'2').await),
        ("12C12CZI".into(), "12".into())
    );
    raw.send(&[execute("", 0), sync()]).await;
    assert_eq!((raw.tags().await, plane.used()), ("CZI".into(), 1));
    assert_eq!(raw.ask("UNLISTEN *").await, "CZI");
    // The setting of the DO block follows the session, and reaches no other client.
    plane.await_used(0, "nothing ties it").await;
    assert_eq!(one(&plane.client().await, "SHOW work_mem").await, "4MB");
    let row_if_kept = "SELECT 1 WHERE current_setting('work_mem') = '8MB'";
    assert_eq!(raw.ask(row_if_kept).await, "TDCZI");
}

/// After an error, the rest of a batch has no effect on prepared statements.
#[test]
async fn statements_outlive_what_was_skipped() {
    let (server, plane) = in_front_of_server(1);
    let cases = [
        ("a Query", query("SELECT 1")),
        ("another unnamed one", parse("", "SELECT 2")),
        ("a Close of the unnamed one", close(Target::Statement, "")),
        ("a Close", close(Target::Statement, "s")),
        (
            "another in its place",
            [close(Target::Statement, "s"), parse("s", "SELECT 3")].concat(),
        ),
    ];
    for (what, skipped) in cases {
        for port in [server.port, plane.port] {
            let mut raw = raw_client_at(port).await;
            raw.send(&[
                parse("s", "SELECT 'named'::text"),
                parse("bad", "SELECT 1/0 FROM generate_series(1, 1)"),
                parse("", "SELECT 'unnamed'::text"),
                sync(),
                run_prepared("bad", &[]),
                skipped.clone(),
                sync(),
                run_prepared("s", &[]),
                run_prepared("", &[]),
                sync(),
            ])
            .await;
            let answers = (raw.tags().await, raw.tags().await, raw.tags().await);
            assert_eq!(
                answers,
                ("111ZI".into(), "EZI".into(), "2DC2DCZI".into()),
                "{what} at {port}"
            );
        }
    }
}

#[test]
async fn a_write_that_was_prepared_as_text_passes_no_fence_behind_a_read() {
    let (server, plane) = in_front_of_server(1);
    let _created = server.root("demo", "CREATE TABLE t (i int)");
    let mut raw = plane.raw_client().await;
    assert_eq!(
        raw.ask("PREPARE w AS INSERT INTO t VALUES (1)").await,
        "CZI"
    );
    let protocol = Protocol::Pgsql;
    let scope = FenceScope::Writes;
    let lease = std::time::Duration::ZERO;
    plane.plane.set_fences(vec![Fence {
        protocol,
        writer: WRITER,
        hostgroups: vec![WRITER],
        scope,
        renewed: None,
        lease,
    }]);
    raw.send(&[run_unnamed("SELECT 1"), run_prepared("w", &[]), sync()])
        .await;
    assert_eq!(raw.tags().await, "EZI");
    assert_eq!(server.root("demo", "SELECT i FROM t"), "");
}
