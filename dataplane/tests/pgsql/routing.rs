//! Rules, guard, limits.

use quorumsql_config::Protocol;
use quorumsql_config::rules::{Multiplex, RuleRow};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{
    Target, describe, flush, parse, query, run_prepared, run_unnamed, sync,
};

use crate::support::{READER, Setup, directly, one, run, sqlstate, told, value};

pub(crate) fn to_reader() -> RuleRow {
    RuleRow {
        rule_id: 1,
        match_digest: Some("^SELECT".into()),
        destination_hostgroup: Some(READER),
        apply: true,
        caseless: true,
        ..RuleRow::default()
    }
}

#[test]
async fn reads_go_to_the_standby_and_what_must_not_goes_to_the_writer() {
    let server = Postgres::start(&["wal_level=replica"]);
    let standby = server.standby();
    let plane = Setup::writer(&server, 5)
        .reader(&standby, 5)
        .rule(to_reader())
        .start();
    let mut client = plane.client().await;
    run(&client, "CREATE TABLE r (i int); INSERT INTO r VALUES (1)").await;
    let place = &format!(
        "SELECT CASE inet_server_port() WHEN {} THEN 'reader' ELSE 'writer' END AS place",
        standby.port
    );
    assert_eq!(one(&client, place).await, "reader");
    let prepared = client.prepare(place).await.unwrap();
    assert_eq!(value::<String>(&client, &prepared, &[]).await, "reader");
    run(&client, "SELECT 1 FROM r FOR UPDATE").await;
    let transaction = client.transaction().await.unwrap();
    assert_eq!(value::<String>(&transaction, place, &[]).await, "writer");
    assert_eq!(
        value::<String>(&transaction, &prepared, &[]).await,
        "writer"
    );
    transaction.commit().await.unwrap();
    run(&client, "SELECT pg_advisory_lock(1)").await;
    assert_eq!(
        one(&client, place).await,
        "writer",
        "a pinned session stays"
    );
    let rules = plane.plane.stats().rules(Protocol::Pgsql).to_vec();
    assert!(rules[0].hits >= 4 && rules[0].guarded == 2, "{rules:?}");

    // The first call of a function goes to the writer, which is asked about it; the second goes where the answer allows.
    let client = plane.client().await;
    for (name, body, expected) in [
        ("reads", "PERFORM 1 FROM r", "t"),
        ("shares", "PERFORM 1 FROM r FOR SHARE", "f"),
        ("grants", "GRANT SELECT ON r TO demo", "f"),
        ("stores", "PERFORM lo_from_bytea(0, 'x')", "f"),
        ("locks", "PERFORM pg_try_advisory_xact_lock(5)", "f"),
    ] {
        let definition = format!(
            "CREATE FUNCTION {name}() RETURNS bool LANGUAGE plpgsql AS $$BEGIN {body}; RETURN inet_server_port() = {}; END$$",
            standby.port
        );
        run(&client, &definition).await;
        standby.catch_up(&server);
        let call = format!("SELECT {name}()");
        assert_eq!(one(&client, &call).await, "f", "{body}");
        plane
            .await_used(1, "only the pinned session has a connection")
            .await;
        // A statement is routed by the catalog that its predecessor has seen.
        run(&client, "SELECT 1").await;
        assert_eq!(one(&client, &call).await, expected, "{body}");
    }
}

/// asyncpg asks for a statement's description with Flush, and sends Sync only with the execution.
#[test]
async fn what_was_only_prepared_holds_no_read_on_the_writer() {
    let server = Postgres::start(&[]);
    let reader = Postgres::start(&[]);
    let plane = Setup::writer(&server, 5)
        .reader(&reader, 5)
        .rule(to_reader())
        .start();
    let mut raw = plane.raw_client().await;
    raw.send(&[
        parse("a", "SELECT current_setting('port')"),
        describe(Target::Statement, "a"),
        flush(),
    ])
    .await;
    assert_eq!(raw.tags_until(b'T').await, "1tT");
    raw.send(&[run_prepared("a", &[]), sync()]).await;
    assert_eq!(raw.tags_until(b'2').await, "2");
    let (_, row) = raw.next().await.unwrap();
    assert_eq!(
        String::from_utf8_lossy(&row[6..]),
        directly(&reader, "SHOW port")
    );
    assert_eq!(raw.tags().await, "CZI");
}

#[test]
async fn a_transaction_on_a_reader_does_not_begin_to_write() {
    let server = Postgres::start(&[]);
    let reader = Postgres::start(&[]);
    let begin = RuleRow {
        match_digest: Some("^BEGIN READ ONLY".into()),
        multiplex: Some(Multiplex::AssumeStateless),
        ..to_reader()
    };
    let plane = Setup::writer(&server, 5)
        .reader(&reader, 5)
        .rule(begin)
        .start();
    for database in [&server, &reader] {
        let _made = database.root("demo", "CREATE TABLE w (i int)");
    }
    let client = plane.client().await;
    for turn in [
        "SET TRANSACTION READ WRITE",
        "SET LOCAL transaction_read_only = off",
        "SELECT set_config('app.x', '1', true)",
    ] {
        run(&client, "BEGIN READ ONLY").await;
        run(&client, turn).await;
        let expected = (
            "25006".to_owned(),
            "cannot execute INSERT in a read-only transaction".to_owned(),
        );
        assert_eq!(
            told(
                &client
                    .simple_query("INSERT INTO w VALUES (1)")
                    .await
                    .unwrap_err()
            ),
            expected,
            "{turn}"
        );
        let failed = client.simple_query("SELECT 1").await.unwrap_err();
        assert_eq!(told(&failed).0, "25P02", "{turn}");
        run(&client, "ROLLBACK").await;
        run(&client, "BEGIN READ ONLY").await;
        run(&client, turn).await;
        assert_eq!(
            told(
                &client
                    .query("INSERT INTO w VALUES (1)", &[])
                    .await
                    .unwrap_err()
            ),
            expected,
            "{turn}, by the extended protocol"
        );
        run(&client, "ROLLBACK").await;
    }
    // Behind a backslash that escapes, a quote is no end.
    for sql in [
        "BEGIN READ ONLY",
        "SET LOCAL standard_conforming_strings = off",
        "SET TRANSACTION READ WRITE",
    ] {
        run(&client, sql).await;
    }
    let hidden = client
        .simple_query(r"SELECT '\''; INSERT INTO w VALUES (1); --'")
        .await
        .unwrap_err();
    assert_eq!(told(&hidden).0, "25006");
    run(&client, "ROLLBACK").await;
    run(&client, "INSERT INTO w VALUES (1)").await;
    assert_eq!(
        [&server, &reader].map(|database| directly(database, "SELECT count(*) FROM w")),
        ["1", "0"]
    );
}

#[test]
async fn what_follows_a_read_without_waiting_does_not_write_on_its_reader() {
    let server = Postgres::start(&[]);
    let reader = Postgres::start(&[]);
    let begin = RuleRow {
        rule_id: 2,
        match_digest: Some("^BEGIN READ ONLY".into()),
        multiplex: Some(Multiplex::AssumeStateless),
        ..to_reader()
    };
    let plane = Setup::writer(&server, 5)
        .reader(&reader, 5)
        .rule(to_reader())
        .rule(begin)
        .start();
    for database in [&server, &reader] {
        let _made = database.root("demo", "CREATE TABLE w (i int)");
    }
    for first in ["SELECT 1", "BEGIN READ ONLY"] {
        let mut raw = plane.raw_client().await;
        raw.send(&[run_unnamed(first), flush()]).await;
        let _answers = raw.tags_until(b'C').await;
        raw.send(&[
            run_unnamed("SET TRANSACTION READ WRITE"),
            run_unnamed("INSERT INTO w VALUES (1)"),
            sync(),
        ])
        .await;
        assert_eq!(
            raw.tags_until(b'Z').await.get(..7),
            Some("12C12CZ"),
            "{first}: a batch whose end is not known goes to the writer"
        );
    }
    let client = plane.client().await;
    for text in [
        "SET TRANSACTION READ WRITE; INSERT INTO w VALUES (1)",
        "COMMIT; INSERT INTO w VALUES (1)",
        "CREATE TABLE x (i int)",
    ] {
        run(&client, "BEGIN READ ONLY").await;
        run(&client, "SET TRANSACTION READ WRITE").await;
        assert_eq!(sqlstate(&client, text).await, "25006", "{text}");
        run(&client, "ROLLBACK").await;
    }
    let mut raw = plane.raw_client().await;
    raw.send(&[query("SELECT 1"), query("INSERT INTO w VALUES (1)")])
        .await;
    assert_eq!(raw.tags_until(b'Z').await, "TDCZI");
    assert_eq!(
        raw.tags_until(b'Z').await,
        "CZI",
        "a Query waits for what is before it, and goes its own way"
    );
    raw.send(&[
        run_unnamed("SELECT 1"),
        sync(),
        run_unnamed("INSERT INTO w VALUES (1)"),
        sync(),
    ])
    .await;
    assert_eq!(raw.tags_until(b'Z').await, "12DCZI");
    assert_eq!(raw.tags_until(b'Z').await, "12CZI", "and so does a batch");
    assert_eq!(
        [&server, &reader].map(|database| directly(database, "SELECT count(*) FROM w")),
        ["3", "0"]
    );
}

#[test]
async fn error_and_ok_rules() {
    let server = Postgres::start(&[]);
    let forbid = RuleRow {
        rule_id: 1,
        match_digest: Some("forbidden".into()),
        error_msg: Some("not here".into()),
        apply: true,
        ..RuleRow::default()
    };
    let accept = RuleRow {
        rule_id: 2,
        match_digest: Some("^UPDATE harmless".into()),
        ok_msg: Some("fine".into()),
        apply: true,
        caseless: true,
        ..RuleRow::default()
    };
    let plane = Setup::writer(&server, 2).rule(forbid).rule(accept).start();
    let client = plane.client().await;
    let refused = || ("42501".to_owned(), "not here".to_owned());
    assert_eq!(
        told(
            &client
                .simple_query("SELECT * FROM forbidden")
                .await
                .unwrap_err()
        ),
        refused()
    );
    assert_eq!(
        told(
            &client
                .query("SELECT * FROM forbidden", &[])
                .await
                .unwrap_err()
        ),
        refused()
    );
    let before = plane.queries();
    run(&client, "UPDATE harmless SET i = 1").await;
    let counted = plane.queries() - before;
    assert_eq!(
        client
            .execute("UPDATE harmless SET i = 1", &[])
            .await
            .unwrap(),
        0
    );
    let digests = plane.plane.digests(Protocol::Pgsql, false).await;
    let updates = digests
        .iter()
        .find(|row| row.text.starts_with(b"UPDATE"))
        .unwrap();
    assert_eq!((counted, updates.count), (1, 2), "each is counted once");
    run(&client, "BEGIN").await;
    assert_eq!(
        told(
            &client
                .query("SELECT * FROM forbidden", &[])
                .await
                .unwrap_err()
        ),
        refused()
    );
    assert_eq!(
        sqlstate(&client, "SELECT 1").await,
        "25P02",
        "the batch failed, and with it the transaction"
    );
    run(&client, "ROLLBACK").await;
    assert_eq!(one(&client, "SELECT 1").await, "1");
}
