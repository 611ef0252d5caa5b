//! `stats_pgsql_query_digest` counts each execution once, with the rows.

use bytes::Bytes;
use futures::SinkExt as _;
use quorumsql_config::Protocol;
use quorumsql_config::rules::{Multiplex, RuleRow};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{Connection, execute, parse, run_prepared, run_unnamed, sync};

use crate::support::{Plane, Setup, in_front_of_server, one, raw_client_with, run, told};

#[test]
async fn queries_and_executions_are_counted_with_their_rows() {
    let server = Postgres::start(&[]);
    let unchecked = RuleRow {
        rule_id: 1,
        match_digest: Some("FROM unchecked".into()),
        multiplex: Some(Multiplex::AssumeStateless),
        ..RuleRow::default()
    };
    let plane = Setup::writer(&server, 4).rule(unchecked).start();
    step!(counts_are_exact_under_sixteen_clients(&plane).await);
    step!(no_mode_shows_values(&plane).await);
    step!(a_batch_changes_no_mode_unseen(&plane).await);
    step!(the_encoding_of_a_role_shows_no_value(&server).await);
    step!(a_session_keeps_the_encoding_of_its_login(&server).await);
}

async fn counts_are_exact_under_sixteen_clients(plane: &Plane) {
    run(&plane.client().await, "CREATE TABLE counted (v int)").await;
    let work = async |client: i32| {
        let conn = plane.client().await;
        let insert = conn
            .prepare("INSERT INTO counted SELECT $1 FROM generate_series(1, 2)")
            .await
            .unwrap();
        let select = conn
            .prepare("SELECT * FROM generate_series(1, $1::int)")
            .await
            .unwrap();
        for _ in 0..25 {
            assert_eq!(conn.execute(&insert, &[&client]).await.unwrap(), 2);
            // Two batches in flight at once.
            let pair =
                futures::future::join(conn.query(&select, &[&3]), conn.query(&select, &[&5])).await;
            assert_eq!((pair.0.unwrap().len(), pair.1.unwrap().len()), (3, 5));
            assert_eq!(one(&conn, "SELECT 41 + 1").await, "42");
            assert_eq!(
                told(
                    &conn
                        .query(&conn.prepare("SELECT 1 / $1::int").await.unwrap(), &[&0])
                        .await
                        .unwrap_err()
                )
                .0,
                "22012"
            );
        }
    };
    futures::future::join_all((0..16).map(work)).await;
    let rows = plane.plane.digests(Protocol::Pgsql, true).await;
    let texts = || {
        rows.iter()
            .map(|row| String::from_utf8_lossy(&row.text).into_owned())
            .collect::<Vec<_>>()
    };
    let of = |text: &str| {
        let row = rows
            .iter()
            .find(|row| row.text == text.as_bytes())
            .unwrap_or_else(|| panic!("{text}: {:?}", texts()));
        assert!(
            row.min_time <= row.max_time && row.sum_time >= row.max_time,
            "{row:?}"
        );
        (row.count, row.rows_affected, row.rows_sent)
    };
    assert_eq!(
        of("INSERT INTO counted SELECT $1 FROM generate_series(?,?)"),
        (400, 800, 0)
    );
    assert_eq!(
        of("SELECT * FROM generate_series(?,$1::int)"),
        (800, 0, 3200)
    );
    assert_eq!(of("SELECT ?+?"), (400, 0, 400));
    assert_eq!(of("SELECT ?/ $1::int"), (400, 0, 0));
    assert!(plane.plane.digests(Protocol::Pgsql, false).await.is_empty());
}

async fn no_mode_shows_values(plane: &Plane) {
    let client = plane.client().await;
    run(&client, "SELECT 'C:\\', 'secret', 'D:\\'").await;
    // In GBK, the last byte of 中 and the backslash are one character.
    run(&client, "BEGIN; SET LOCAL client_encoding = GBK").await;
    run(&client, "SELECT length(E'中\\'), 'secret' -- '").await;
    run(&client, "COMMIT").await;
    run(&client, "SET standard_conforming_strings = off").await;
    run(&client, "SELECT 'a\\' secret', $$'$$, E'\\' secret'").await;
    let rows = plane.plane.digests(Protocol::Pgsql, true).await;
    assert!(rows.iter().any(|row| row.text == b"SELECT length(?),?"));
    let selects = rows.iter().filter(|row| row.text == b"SELECT ?,?,?");
    assert_eq!(selects.map(|row| row.count).sum::<u64>(), 2);
}

/// A client that names no encoding gets that of its role.
async fn the_encoding_of_a_role_shows_no_value(server: &Postgres) {
    let _set = server.root("demo", "ALTER ROLE demo SET client_encoding = GBK");
    let plane = Setup::writer(server, 1).start();
    let mut raw = raw_client_with(plane.port, &[]).await;
    let sql = r"SELECT length(E'中\'), 'secret' -- '";
    assert_eq!(raw.ask(sql).await, "TDCZI");
    let rows = plane.plane.digests(Protocol::Pgsql, true).await;
    assert!(rows.iter().any(|row| row.text == b"SELECT length(?),?"));
}

async fn a_session_keeps_the_encoding_of_its_login(server: &Postgres) {
    const ENCODING: &str = "SHOW client_encoding";
    // In GBK, the text would call a function.
    const HIDING: &str = r"SELECT length(E'中\'), pg_backend_pid() -- ')";
    let value = async |raw: &mut Connection, sql: &str| {
        raw.query(sql).await;
        let messages = raw.messages().await;
        let row = messages.iter().find(|(tag, _)| *tag == b'D');
        String::from_utf8_lossy(&row.unwrap_or_else(|| panic!("{sql}: {messages:?}")).1[6..])
            .into_owned()
    };
    for new_default in ["GBK", "LATIN1"] {
        let _set = server.root("demo", "ALTER ROLE demo RESET client_encoding");
        let plane = Setup::writer(server, 2).start();
        let mut old = raw_client_with(plane.port, &[]).await;
        assert_eq!(value(&mut old, ENCODING).await, "UTF8");
        let change = format!("ALTER ROLE demo SET client_encoding = {new_default}");
        let _set = server.root("demo", &change);
        // This client takes the only connection from before the change.
        let mut holder = raw_client_with(plane.port, &[]).await;
        assert_eq!(holder.ask("BEGIN; SELECT 1").await, "CTDCZT");

        assert_eq!(value(&mut old, HIDING).await, "25");
        assert_eq!(value(&mut old, "SELECT length('é')").await, "1");
        assert_eq!(old.ask("SET client_encoding = BIG5").await, "CZI");
        assert_eq!(old.ask("RESET ALL").await, "CZI");
        assert_eq!(value(&mut old, ENCODING).await, "UTF8");
    }
}

/// In the mode that each batch sets, the text calls `set_config`. The scan finds only strings.
async fn a_batch_changes_no_mode_unseen(plane: &Plane) {
    const LEGACY: &str = r"SELECT 'a\' AS secret, ', set_config($$a.b$$, $$1$$, false) -- '";
    const GBK: &str = r"SELECT length(E'中\'), set_config($$a.b$$, $$1$$, false) -- ')";
    const FUNCTION: &str = "CREATE FUNCTION legacy() RETURNS void LANGUAGE plpgsql \
                            AS 'BEGIN SET standard_conforming_strings = off; END'";
    assert_eq!(plane.raw_client().await.ask(FUNCTION).await, "CZI");
    for (change, sql, tags) in [
        ("SET standard_conforming_strings = on", LEGACY, "12C12DCZI"),
        ("SET client_encoding = LATIN1", GBK, "12C12DCZI"),
        ("SET standard_conforming_strings = off", LEGACY, "12CEZI"),
        ("SELECT legacy()", LEGACY, "12DCEZI"),
        ("SET client_encoding = GBK", GBK, "12CEZI"),
    ] {
        let mut raw = plane.raw_client().await;
        raw.send(&[run_unnamed(change), run_unnamed(sql), sync()])
            .await;
        assert_eq!(raw.tags().await, tags, "{change}");
        assert_eq!(raw.ask("SELECT 1").await, "TDCZI");
    }

    // The text is known from above, but in another encoding.
    let mut raw = plane.raw_client().await;
    let begin = "BEGIN; SET LOCAL client_encoding = GBK";
    assert_eq!(raw.ask(begin).await, "CCZT");
    raw.send(&[run_unnamed("SELECT 1"), run_unnamed(GBK), sync()])
        .await;
    assert_eq!(raw.tags().await, "12DC12DCZT");
    assert_eq!(raw.ask("ROLLBACK").await, "CZI");
    let rows = plane.plane.digests(Protocol::Pgsql, true).await;
    let calls = b"SELECT length(?),set_config(";
    assert!(rows.iter().any(|row| row.text.starts_with(calls)));

    // A statement that is parsed on another connection keeps its meaning, or fails.
    drop(raw);
    let mut raw = plane.raw_client().await;
    raw.send(&[parse("s", LEGACY), sync()]).await;
    assert_eq!(raw.tags().await, "1ZI");
    let mut other = plane.raw_client().await;
    let mut holders = Vec::new();
    // A rule turns the check of this function off, so it sees the statements of all sessions.
    let lists = "CREATE FUNCTION unchecked() RETURNS SETOF text LANGUAGE sql \
                 AS 'SELECT statement FROM pg_prepared_statements'";
    assert_eq!(other.ask(lists).await, "CZI");
    let holds = "SELECT FROM unchecked() AS text WHERE text LIKE '%AS secret%'";
    while other.ask(&format!("BEGIN; {holds}")).await != "CTDCZT" {
        assert!(holders.len() < 3, "no connection has the statement");
        holders.push(std::mem::replace(&mut other, plane.raw_client().await));
    }
    drop(holders);
    let change = "SET standard_conforming_strings = off";
    assert_eq!(raw.ask(change).await, "CZI");
    raw.send(&[run_prepared("s", &[]), sync()]).await;
    assert_eq!(raw.tags().await, "EZI");
}

/// A client that sends a Sync ahead of the COPY data, which the server ignores.
#[test]
async fn what_follows_a_copy_is_counted() {
    let (_server, plane) = in_front_of_server(1);
    let client = plane.client().await;
    run(&client, "CREATE TABLE copied (v int)").await;
    run(&client, "BEGIN").await;
    for _ in 0..3 {
        let mut sink = Box::pin(
            client
                .copy_in::<_, Bytes>("COPY copied FROM STDIN")
                .await
                .unwrap(),
        );
        sink.send(Bytes::from_static(b"1\n2\n")).await.unwrap();
        assert_eq!(sink.as_mut().finish().await.unwrap(), 2);
        assert_eq!(
            one(&client, "SELECT count(*) FROM copied WHERE v > 0")
                .await
                .len(),
            1
        );
    }
    run(&client, "COMMIT").await;
    let rows = plane.plane.digests(Protocol::Pgsql, true).await;
    let count = |text: &str| {
        rows.iter()
            .find(|row| row.text == text.as_bytes())
            .map(|row| (row.count, row.rows_affected + row.rows_sent))
    };
    assert_eq!(count("COPY copied FROM STDIN"), Some((3, 6)));
    assert_eq!(
        count("SELECT count(*) FROM copied WHERE v > ?"),
        Some((3, 3))
    );
    assert_eq!(count("COMMIT"), Some((1, 0)));
}

#[test]
async fn a_portal_that_was_not_bound_counts_for_no_other_statement() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    assert_eq!(
        raw.ask("BEGIN; DECLARE c CURSOR FOR VALUES (1), (2), (3)")
            .await,
        "CCZT"
    );
    raw.send(&[execute("c", 0), run_unnamed("SELECT 1"), sync()])
        .await;
    assert_eq!(raw.tags().await, "DDDC12DCZT");
    let rows = plane.plane.digests(Protocol::Pgsql, true).await;
    assert_eq!(
        rows.iter()
            .find(|row| row.text == b"SELECT ?")
            .map(|row| (row.count, row.rows_sent)),
        Some((1, 1))
    );
}
