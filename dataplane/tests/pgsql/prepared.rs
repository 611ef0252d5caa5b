//! The meaning of a prepared statement is fixed at Parse. Clients that take turns on one server
//! connection, or use several, get the results of a direct connection.

use quorumsql_harness::wire::pgsql::{
    Connection, Target, describe, flush, parse, run_prepared, sync,
};

use crate::support::{in_front_of_server, one, raw_client_at, run};

/// Prepares a statement in a separate batch.
async fn prepare(raw: &mut Connection, name: &str, sql: &str) {
    prepare_in(raw, name, sql, 'I').await;
}

/// Like [`prepare`], and expects this transaction status.
async fn prepare_in(raw: &mut Connection, name: &str, sql: &str, status: char) {
    raw.send(&[parse(name, sql), sync()]).await;
    assert_eq!(raw.tags().await, format!("1Z{status}"), "{sql}");
}

/// Executes a prepared statement in a separate batch.
async fn run_with(raw: &mut Connection, name: &str, values: &[&str]) -> String {
    raw.send(&[run_prepared(name, values), sync()]).await;
    raw.tags().await
}

/// A new client that has made one setting.
async fn client(plane: &crate::support::Plane, setting: &str) -> Connection {
    let mut raw = plane.raw_client().await;
    assert_eq!(raw.ask(setting).await, "CZI", "{setting}");
    raw
}

#[test]
async fn parameters_have_the_types_of_their_clients_own_table() {
    let (server, plane) = in_front_of_server(1);
    let admin = plane.client().await;
    let tables = "CREATE SCHEMA t1; CREATE TABLE t1.ev (at date); CREATE SCHEMA t2; CREATE TABLE t2.ev (at timestamp)";
    run(&admin, tables).await;
    let insert = "INSERT INTO ev VALUES ($1)";
    let mut first = client(&plane, "SET search_path = t1").await;
    let mut second = client(&plane, "SET search_path = t2").await;
    for raw in [&mut first, &mut second] {
        prepare(raw, "s", insert).await;
    }
    for raw in [&mut first, &mut second] {
        assert_eq!(run_with(raw, "s", &["2024-01-02 03:04:05"]).await, "2CZI");
    }
    assert_eq!(
        one(&admin, "SELECT at::text FROM t2.ev").await,
        "2024-01-02 03:04:05"
    );
    // The table changes without the proxy's knowledge. A client that prepares afterwards gets the
    // new definition.
    let _changed = server.root("demo", "ALTER TABLE t1.ev ALTER at TYPE timestamp");
    let mut third = client(&plane, "SET search_path = t1").await;
    prepare(&mut third, "s", insert).await;
    assert_eq!(
        run_with(&mut third, "s", &["2024-05-06 07:08:09"]).await,
        "2CZI"
    );
    assert_eq!(
        one(&admin, "SELECT max(at)::text FROM t1.ev").await,
        "2024-05-06 07:08:09"
    );
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn a_type_that_is_made_anew_is_another_one() {
    let (_server, plane) = in_front_of_server(1);
    let client = plane.client().await;
    for end in ["ROLLBACK", "ROLLBACK", "COMMIT"] {
        run(
            &client,
            "BEGIN; CREATE TYPE mood AS ENUM ('fine'); CREATE TABLE moods (m mood)",
        )
        .await;
        for sql in [
            "SELECT 'fine'::mood::text",
            "SELECT count(*)::text FROM moods WHERE m = 'fine'",
            "SELECT $1::mood::text",
        ] {
            let statement = client.prepare(sql).await.unwrap();
            if statement.params().is_empty() {
                client.query_one(&statement, &[]).await.unwrap();
            }
        }
        run(&client, end).await;
    }
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn a_literal_means_what_its_client_has_set() {
    let (_server, plane) = in_front_of_server(1);
    let admin = plane.client().await;
    run(&admin, "CREATE TABLE seen (number int, at timestamptz)").await;
    for (number, settings, literal, expected) in [
        (
            1,
            ["SET TimeZone = 'UTC'", "SET TimeZone = 'Asia/Tokyo'"],
            "2024-01-01 12:00",
            "2024-01-01 12:00, 2024-01-01 03:00",
        ),
        (
            2,
            ["SET DateStyle = 'ISO, MDY'", "SET DateStyle = 'ISO, DMY'"],
            "03/04/2024",
            "2024-03-04 00:00, 2024-04-03 00:00",
        ),
    ] {
        let insert = format!("INSERT INTO seen VALUES ({number}, '{literal}')");
        for setting in settings {
            let mut raw = client(&plane, setting).await;
            prepare(&mut raw, "s", &insert).await;
            assert_eq!(run_with(&mut raw, "s", &[]).await, "2CZI");
        }
        let look = format!(
            "SELECT string_agg(to_char(at AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI'), ', ' ORDER BY ctid) FROM seen WHERE number = {number}"
        );
        assert_eq!(one(&admin, &look).await, expected);
    }
    // Settings that hold for one transaction only.
    for setting in [
        "SET LOCAL TimeZone = 'Asia/Tokyo'",
        "SELECT set_config('TimeZone', 'Asia/Tokyo', true)",
        "SELECT 1",
    ] {
        let mut raw = plane.raw_client().await;
        assert!(raw.ask(&format!("BEGIN; {setting}")).await.ends_with("ZT"));
        prepare_in(
            &mut raw,
            "s",
            "INSERT INTO seen VALUES (4, '2024-01-01 12:00')",
            'T',
        )
        .await;
        assert_eq!(run_with(&mut raw, "s", &[]).await, "2CZT");
        assert_eq!(raw.ask("COMMIT").await, "CZI");
    }
    let hours = "SELECT string_agg(to_char(at AT TIME ZONE 'UTC', 'HH24'), ',' ORDER BY ctid) FROM seen WHERE number = 4";
    assert_eq!(one(&admin, hours).await, "03,03,12");
    // 'now' is the moment of the client's own Parse.
    for _ in 0..2 {
        let mut raw = plane.raw_client().await;
        prepare(&mut raw, "s", "INSERT INTO seen VALUES (3, 'now')").await;
        assert_eq!(run_with(&mut raw, "s", &[]).await, "2CZI");
    }
    assert_eq!(
        one(
            &admin,
            "SELECT count(DISTINCT at) FROM seen WHERE number = 3"
        )
        .await,
        "2"
    );
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn a_statement_means_the_same_on_another_connection() {
    let (_server, plane) = in_front_of_server(2);
    let other = plane.client().await;
    run(
        &other,
        "CREATE TABLE seen (at timestamptz); CREATE TABLE typed (at date)",
    )
    .await;
    let mut raw = client(&plane, "SET TimeZone = 'Asia/Tokyo'").await;
    prepare(
        &mut raw,
        "literal",
        "INSERT INTO seen VALUES ('2024-01-01 12:00')",
    )
    .await;
    prepare(&mut raw, "typed", "INSERT INTO typed VALUES ($1)").await;
    assert_eq!(raw.ask("SET TimeZone = 'UTC'").await, "CZI");
    prepare(&mut raw, "", "SELECT $1::int + 1").await;
    run(&other, "ALTER TABLE typed ALTER at TYPE timestamp").await;
    // Takes the only connection that there is so far away from everybody else.
    run(&other, "BEGIN").await;
    for (name, values, answer) in [
        ("", &["1"][..], "2DCZI"),
        ("literal", &[], "2CZI"),
        ("typed", &["2024-01-02 03:04"], "2CZI"),
    ] {
        assert_eq!(run_with(&mut raw, name, values).await, answer, "{name}");
    }
    // The server already has a part of the batch when the next statement turns out to need a Parse.
    let mut late = client(&plane, "SET TimeZone = 'Asia/Tokyo'").await;
    run(&other, "ROLLBACK").await;
    prepare(&mut late, "a", "SELECT 'a'::text").await;
    prepare(
        &mut late,
        "b",
        "INSERT INTO seen VALUES ('2024-01-01 15:00')",
    )
    .await;
    assert_eq!(late.ask("SET TimeZone = 'UTC'").await, "CZI");
    run(&other, "DEALLOCATE ALL").await;
    late.send(&[
        run_prepared("a", &[]),
        run_prepared("b", &[]),
        run_prepared("a", &[]),
        sync(),
    ])
    .await;
    assert_eq!(late.tags().await, "2DC2C2DCZI");
    late.query("SHOW TimeZone").await;
    let zone = loop {
        match late.next().await.unwrap() {
            (b'D', body) => break String::from_utf8_lossy(&body[6..]).into_owned(),
            (tag, _) => assert_eq!(tag, b'T'),
        }
    };
    assert_eq!(zone, "UTC");
    let hours =
        "SELECT string_agg(to_char(at AT TIME ZONE 'UTC', 'HH24'), ',' ORDER BY at) FROM seen";
    assert_eq!(
        (
            one(&other, hours).await.as_str(),
            one(&other, "SELECT at::text FROM typed").await.as_str()
        ),
        ("03,06", "2024-01-02 00:00:00")
    );
}

#[test]
async fn a_long_parameter_reaches_a_statement_that_was_prepared_as_text() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    assert_eq!(
        raw.ask("PREPARE mine (text) AS SELECT length($1)").await,
        "CZI"
    );
    let long = "x".repeat(100_000);
    raw.send(&[
        parse("", "SELECT 'not me', $1::text"),
        run_prepared("mine", &[&long]),
        sync(),
    ])
    .await;
    let mut length = None;
    while let Some((tag, body)) = raw.next().await {
        match tag {
            b'D' => length = Some(String::from_utf8_lossy(&body[6..]).into_owned()),
            b'Z' => break,
            _ => assert_ne!(tag, b'E', "{}", String::from_utf8_lossy(&body)),
        }
    }
    assert_eq!(length.as_deref(), Some("100000"));
}

#[test]
async fn who_asks_for_a_description_gets_one() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    for name in ["", "s"] {
        raw.send(&[
            parse(name, "SELECT $1::int"),
            describe(Target::Statement, name),
            run_prepared(name, &["1"]),
            describe(Target::Statement, name),
            sync(),
        ])
        .await;
        assert_eq!(raw.tags().await, "1tT2DCtTZI", "{name:?}");
    }
}

#[test]
async fn a_statement_that_is_parsed_behind_discard_all_stays() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    raw.send(&[
        parse("", "DISCARD ALL"),
        run_prepared("", &[]),
        parse("s", "SELECT 's'::text"),
        flush(),
    ])
    .await;
    assert_eq!(
        (raw.tags_until(b'C').await, raw.tags_until(b'1').await),
        ("12C".into(), "1".into())
    );
    raw.send(&[sync()]).await;
    assert_eq!(raw.tags().await, "ZI");
    assert_eq!(run_with(&mut raw, "s", &[]).await, "2DCZI");
}

#[test]
async fn an_unnamed_statement_outlives_what_the_proxy_runs_in_between() {
    // asyncpg executes a text that is too long for the statement cache in this way, after a query
    // for a type.
    let (_server, plane) = in_front_of_server(1);
    let mut other = plane.raw_client().await;
    assert_eq!(
        other.ask("SELECT set_config('jit', 'off', false)").await,
        "TDCZI"
    );
    let mut raw = plane.raw_client().await;
    prepare(&mut raw, "", "SELECT $1::int4").await;
    prepare(&mut raw, "s", "SELECT set_config('jit', 'off', false)").await;
    assert_eq!(
        run_with(&mut raw, "s", &[]).await,
        "2DCZI",
        "the other client's sequence state is thrown away before"
    );
    assert_eq!(run_with(&mut raw, "", &["5"]).await, "2DCZI");
}

#[test]
async fn a_fetch_has_the_columns_of_the_cursor_that_is_open() {
    let (server, plane) = in_front_of_server(3);
    for port in [server.port, plane.port] {
        let mut raw = raw_client_at(port).await;
        let mut others = Vec::new();
        prepare(&mut raw, "early", "/* no cursor yet */ fetch c").await;
        for columns in ["1", "'a', 2"] {
            let declare = format!("BEGIN; DECLARE c CURSOR FOR VALUES ({columns}), ({columns})");
            assert_eq!(raw.ask(&declare).await, "CCZT");
            if others.is_empty() {
                prepare_in(&mut raw, "late", "FETCH ALL FROM c", 'T').await;
            }
            for name in ["early", "late"] {
                assert_eq!(run_with(&mut raw, name, &[]).await, "2DCZT", "{name}");
            }
            assert_eq!(raw.ask("COMMIT").await, "CZI");
            // Another client takes the connection that has the statements.
            let mut other = raw_client_at(port).await;
            assert_eq!(other.ask("BEGIN; SELECT 1").await, "CTDCZT");
            others.push(other);
        }
    }
}
