//! Messages that no driver sends, byte by byte.

use std::time::Duration;

use quorumsql_config::Variables;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{equal, eventually};
use quorumsql_harness::wire::pgsql::{
    Connection, ErrorFields, HEADER_SIZE, SSL_REQUEST, Target, bind, close, copy_data, copy_done,
    copy_fail, describe, execute, first_message, flush, parse, query, run_prepared, run_unnamed,
    startup, sync, terminate,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{POLLING, Setup, connect, directly, in_front_of_server, quick, run, told};

#[test]
async fn noise_and_limits_before_login_are_handled() {
    let server = Postgres::start(&[]);
    let variables = Variables {
        connect_timeout_client: Duration::from_millis(1500),
        max_connections: 1,
        ..quick()
    };
    let plane = Setup::writer(&server, 2).variables(variables).start();
    for noise in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        b"\x16\x03\x01\x02",
        b"\0\0\0\x07\0\x03\0",
        b"\0\0\xff\xff\0\x03\0\0",
    ] {
        let mut raw = Connection::open(("127.0.0.1", plane.port)).await.unwrap();
        raw.socket.write_all(noise).await.unwrap();
        assert!(
            raw.next().await.is_none(),
            "{noise:?} is closed without a word"
        );
    }
    let mut silent = Connection::open(("127.0.0.1", plane.port)).await.unwrap();
    assert!(silent.next().await.is_none(), "the login deadline");
    let mut raw = Connection::open(("127.0.0.1", plane.port)).await.unwrap();
    for request in [b"\0\0\0\x08\x04\xd2\x16\x30", SSL_REQUEST] {
        raw.socket.write_all(request).await.unwrap();
        assert_eq!(raw.socket.read_u8().await.unwrap(), b'N');
    }
    raw.socket
        .write_all(b"\0\0\0\x0c\0\x02\0\0user")
        .await
        .unwrap();
    assert_eq!(
        raw.final_error().await,
        (
            "0A000".into(),
            "unsupported frontend protocol 2.0: server supports 3.0 to 3.2".into()
        )
    );
    let mut raw = Connection::open(("127.0.0.1", plane.port)).await.unwrap();
    raw.socket
        .write_all(b"\0\0\0\x1c\0\x03\x27\x0fuser\0demo\0_pq_.x\x001\0\0")
        .await
        .unwrap();
    let (tag, body) = raw.next().await.unwrap();
    assert_eq!(
        (tag, &body[..]),
        (b'v', &b"\0\x03\0\x02\0\0\0\x01_pq_.x\0"[..])
    );
    drop(raw);
    eventually("the place is free again", POLLING, async || {
        equal(plane.plane.stats().workers.iter().sum::<usize>(), 0)
    })
    .await;
    let first = plane.raw_client().await;
    let mut second = Connection::open(("127.0.0.1", plane.port)).await.unwrap();
    second.send(&[startup(&[("user", "demo")])]).await;
    assert_eq!(
        second.next().await.map(|(tag, _)| tag),
        Some(b'R'),
        "places are for those whose password is right"
    );
    let refused = connect(&plane.config()).await.err().unwrap();
    assert_eq!(
        told(&refused),
        ("53300".into(), "sorry, too many clients already".into())
    );
    drop(first);
}

#[test]
async fn partial_batches_errors_and_unknown_messages() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    raw.send(&[
        parse("a", "SELECT $1::int"),
        describe(Target::Statement, "a"),
        flush(),
    ])
    .await;
    assert_eq!(
        raw.tags_until(b'T').await,
        "1tT",
        "Flush brings answers without a Sync"
    );
    raw.send(&[
        bind("", "a", &["5"]),
        execute("", 0),
        close(Target::Statement, "a"),
        close(Target::Statement, "never"),
        sync(),
    ])
    .await;
    assert_eq!(raw.tags().await, "2DC33ZI");
    raw.send(&[parse("", "SELECT nonsense"), bind("", "", &[]), flush()])
        .await;
    assert_eq!(raw.tags_until(b'E').await, "E");
    raw.send(&[query("SELECT 'thrown away'"), sync(), sync(), query("")])
        .await;
    assert_eq!(
        (raw.tags().await, raw.tags().await, raw.tags().await),
        ("ZI".into(), "ZI".into(), "IZI".into())
    );
    raw.send(&[run_prepared("missing", &[]), sync()]).await;
    assert_eq!(raw.tags().await, "EZI");
    raw.send(&[
        query("BEGIN"),
        parse("twice", "SELECT 1"),
        parse("twice", "SELECT 1"),
        sync(),
        query("ROLLBACK"),
    ])
    .await;
    assert_eq!(
        (raw.tags().await, raw.tags().await, raw.tags().await),
        ("CZT".into(), "1EZE".into(), "CZI".into())
    );
    raw.socket.write_all(b"!\0\0\0\x04").await.unwrap();
    assert_eq!(
        raw.final_error().await,
        ("08P01".into(), "invalid frontend message type 33".into())
    );
}

#[test]
async fn copy_data_that_is_sent_without_waiting() {
    let (server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    assert_eq!(raw.ask("CREATE TABLE blind (i int)").await, "CZI");
    raw.send(&[
        run_unnamed("COPY blind FROM STDIN"),
        sync(),
        copy_data("1\n2\n"),
        copy_done(),
        sync(),
        query("SELECT count(*) FROM blind"),
    ])
    .await;
    assert_eq!(
        (raw.tags().await, raw.tags().await),
        ("12GCZI".into(), "TDCZI".into())
    );
    // Statements before the Terminate are executed.
    raw.send(&[query("INSERT INTO blind VALUES (3)"), terminate()])
        .await;
    while raw.next().await.is_some() {}
    assert_eq!(directly(&server, "SELECT count(*) FROM blind"), "3");
}

#[test]
async fn a_copy_ends_without_its_data_or_its_client() {
    let (server, plane) = in_front_of_server(1);
    let _made = server.root(
        "demo",
        "CREATE TABLE copied (i int); ALTER TABLE copied OWNER TO demo",
    );
    let mut raw = plane.raw_client().await;
    let begin = [query("COPY copied FROM STDIN"), copy_data("1\n")].concat();
    raw.send(&[begin.clone(), copy_fail("no")]).await;
    assert_eq!(raw.tags().await, "GEZI");
    raw.send(&[begin]).await;
    assert_eq!(raw.tags_until(b'G').await, "G");
    raw.send(&[terminate()]).await;
    assert!(raw.next().await.is_none());
    let mut raw = plane.raw_client().await;
    assert_eq!(raw.ask("SELECT 1 FROM copied").await, "TCZI");
}

#[test]
async fn a_pipeline_flows_while_both_directions_are_full() {
    const PARTS: usize = 30;
    const SIZE: usize = 1 << 20;
    let (_server, plane) = in_front_of_server(1);
    let (mut reader, mut writer) = plane.raw_client().await.socket.into_split();
    let write = async move {
        writer
            .write_all(&parse("echo", "SELECT $1::text"))
            .await
            .unwrap();
        for part in 0..PARTS {
            let letter = char::from(b'a' + u8::try_from(part % 26).unwrap());
            let messages = run_prepared("echo", &[&letter.to_string().repeat(SIZE)]);
            writer.write_all(&messages).await.unwrap();
        }
        writer.write_all(&sync()).await.unwrap();
        writer
    };
    let read = async move {
        let mut all = Vec::new();
        let mut end = [0; 6];
        while !end.starts_with(b"Z\0\0\0\x05") {
            assert!(
                reader.read_buf(&mut all).await.unwrap() > 0,
                "closed after {} bytes",
                all.len()
            );
            end.copy_from_slice(&all[all.len().saturating_sub(6)..][..6]);
        }
        all
    };
    let (_writer, all) = tokio::join!(write, read);
    let mut rows = Vec::new();
    let mut rest = &all[..];
    while let Some((tag, body)) = first_message(rest).unwrap() {
        if tag == b'D' {
            assert_eq!(body.len(), SIZE + 6);
            rows.push(body[6]);
        }
        rest = &rest[HEADER_SIZE + body.len()..];
    }
    let expected: Vec<u8> = (0..PARTS)
        .map(|part| b'a' + u8::try_from(part % 26).unwrap())
        .collect();
    assert_eq!(rows, expected);
}

#[test]
async fn statements_that_are_too_long_and_the_end_of_service() {
    let server = Postgres::start(&[]);
    let variables = Variables {
        max_allowed_packet: 100_000,
        ..quick()
    };
    let plane = Setup::writer(&server, 3).variables(variables).start();
    let mut raw = plane.raw_client().await;
    let long = vec![b' '; 300_000];
    raw.send(&[query(&long)]).await;
    assert_eq!(raw.tags().await, "EZI");
    raw.send(&[parse("", &long), bind("", "", &[]), sync()])
        .await;
    assert_eq!(raw.tags().await, "EZI");
    assert_eq!(raw.ask("BEGIN").await, "CZT");
    raw.send(&[parse("", &long), sync()]).await;
    assert_eq!(
        raw.tags().await,
        "EZE",
        "the transaction has failed as if the server had refused"
    );

    let mut idle = plane.raw_client().await;
    let mut pinned = plane.raw_client().await;
    assert_eq!(pinned.ask("LISTEN news").await, "CZI");
    plane.plane.begin_drain();
    let goodbye = || {
        (
            "57P01".to_owned(),
            "terminating connection due to administrator command".to_owned(),
        )
    };
    assert_eq!(
        (idle.final_error().await, pinned.final_error().await),
        (goodbye(), goodbye())
    );
    assert_eq!(
        raw.ask("ROLLBACK").await,
        "CZI",
        "a transaction is finished first"
    );
    assert_eq!(raw.final_error().await, goodbye());
    assert_eq!(plane.plane.drained(Duration::from_secs(10)).await, 0);
}

#[test]
async fn a_session_knows_its_own_notifications() {
    let (_server, plane) = in_front_of_server(2);
    let mut listener = plane.raw_client().await;
    let mut other = plane.raw_client().await;
    for sql in ["LISTEN news", "NOTIFY news, 'mine'"] {
        listener.query(sql).await;
        if sql.starts_with('L') {
            assert_eq!(listener.tags().await, "CZI");
        }
    }
    let tags = listener.tags_until(b'A').await;
    assert_eq!(tags, "CA", "with the answer of its statement");
    let pid = listener.key.id.to_be_bytes();
    assert_eq!(listener.tags().await, "ZI");
    listener.query("NOTIFY news, 'mine'").await;
    let sender = loop {
        if let (b'A', body) = listener.next().await.unwrap() {
            break body[..4].to_vec();
        }
    };
    assert_eq!(
        sender, pid,
        "the process id that the client knows as its own"
    );
    assert_eq!(listener.tags().await, "ZI");
    other.query("NOTIFY news, 'from elsewhere'").await;
    let (tag, body) = listener.next().await.unwrap();
    assert_eq!(tag, b'A');
    assert_ne!(body[..4], pid, "another's is another's");
}

/// No driver sends these messages. The session ends and leaves no state.
#[test]
async fn messages_that_a_session_ends_with() {
    let (_server, plane) = in_front_of_server(1);
    for message in [
        &b"Q\0\0\0\x08SELE"[..],
        b"P\0\0\0\x08abcd",
        b"P\0\0\0\x08a\0;\0",
        b"B\0\0\0\x05\0",
        b"D\0\0\0\x07Xa\0",
        b"C\0\0\0\x08Sa\0z",
        b"E\0\0\0\x06a\0",
        b"S\0\0\0\x05x",
        b"H\0\0\0\x05x",
    ] {
        let mut raw = plane.raw_client().await;
        raw.socket.write_all(message).await.unwrap();
        assert_eq!(raw.final_error().await.0, "08P01", "{message:?}");
    }
    // Only the server sees that this message ends early, so the error is the server's.
    let mut raw = plane.raw_client().await;
    raw.socket
        .write_all(b"B\0\0\0\x06\0\0S\0\0\0\x04")
        .await
        .unwrap();
    assert_eq!(raw.tags().await, "EZI");
    let mut raw = plane.raw_client().await;
    raw.send(&[
        parse("mine", "SELECT $1::int, $2::int"),
        bind("", "mine", &["5"]),
        sync(),
    ])
    .await;
    assert_eq!(raw.next().await.unwrap().0, b'1');
    let (tag, body) = raw.next().await.unwrap();
    let fields = ErrorFields::decode(&body).unwrap();
    assert_eq!(
        (tag, fields.message.as_str()),
        (
            b'E',
            "bind message supplies 1 parameters, but prepared statement \"mine\" requires 2"
        )
    );
}

const KEPT: &str = "CREATE TABLE kept (a int); INSERT INTO kept VALUES (1)";

#[test]
async fn an_unnamed_statement_keeps_the_rows_that_its_client_was_told_of() {
    let (_server, plane) = in_front_of_server(2);
    let other = plane.client().await;
    run(&other, KEPT).await;
    let mut raw = plane.raw_client().await;
    for (sql, change, answer) in [
        ("SELECT a FROM kept", "ALTER TABLE kept ADD b int", "2DCZI"),
        ("SELECT * FROM kept", "ALTER TABLE kept ADD c int", "EZI"),
    ] {
        raw.send(&[parse("", sql), describe(Target::Statement, ""), sync()])
            .await;
        assert_eq!(raw.tags().await, "1tTZI");
        run(&other, change).await;
        run(&other, "BEGIN").await;
        raw.send(&[run_prepared("", &[]), sync()]).await;
        assert_eq!(raw.tags().await, answer, "{sql}");
        run(&other, "ROLLBACK").await;
    }
}

#[test]
async fn a_named_statement_keeps_the_rows_that_its_portal_was_described_with() {
    let (_server, plane) = in_front_of_server(2);
    let other = plane.client().await;
    run(&other, KEPT).await;
    let mut raw = plane.raw_client().await;
    for portal in ["", "portal"] {
        raw.send(&[
            parse(portal, "SELECT * FROM kept"),
            parse("mine", "SELECT * FROM kept"),
            bind(portal, "mine", &[]),
            describe(Target::Portal, portal),
            execute(portal, 0),
            sync(),
        ])
        .await;
        assert_eq!(raw.tags().await, "112TDCZI");
        run(
            &other,
            "ALTER TABLE kept ADD COLUMN b int; ALTER TABLE kept RENAME COLUMN b TO c",
        )
        .await;
        // The only connection that knows the statement is taken.
        run(&other, "BEGIN").await;
        raw.send(&[run_prepared("mine", &[]), sync()]).await;
        let (tag, body) = raw.next().await.unwrap();
        assert_eq!(
            (tag, ErrorFields::decode(&body).unwrap().code.as_str()),
            (b'E', "0A000")
        );
        assert_eq!(raw.tags().await, "ZI");
        raw.send(&[
            close(Target::Statement, "mine"),
            close(Target::Statement, portal),
            sync(),
        ])
        .await;
        assert_eq!(raw.tags().await, "33ZI");
        run(&other, "ROLLBACK; ALTER TABLE kept DROP COLUMN c").await;
    }
}

#[test]
async fn a_notification_names_its_sender_and_never_another_client() {
    let (_server, plane) = in_front_of_server(2);
    let mut listener = plane.raw_client().await;
    let mut first = plane.raw_client().await;
    let mut second = plane.raw_client().await;
    let complete = async |raw: &mut Connection, sql: &str| {
        assert!(raw.ask(sql).await.starts_with("CZ"), "{sql}");
    };
    complete(&mut listener, "LISTEN news").await;
    complete(&mut first, "NOTIFY news").await;
    assert_eq!(
        listener.next().await.unwrap().1[..4],
        first.key.id.to_be_bytes()
    );
    // The notification arrives when the connection already serves another client.
    complete(&mut listener, "BEGIN").await;
    complete(&mut first, "NOTIFY news").await;
    complete(&mut second, "NOTIFY weather").await;
    listener.query("COMMIT").await;
    let notification = loop {
        if let (b'A', body) = listener.next().await.unwrap() {
            break body;
        }
    };
    assert_ne!(notification[..4], second.key.id.to_be_bytes());
}

#[test]
async fn a_session_whose_client_does_not_read_can_be_killed() {
    let (server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    raw.query("SELECT repeat('x', 10000) FROM generate_series(1, 100000)")
        .await;
    let blocked = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'ClientWrite'";
    eventually("all buffers are full", POLLING, async || {
        equal(directly(&server, blocked), "1")
    })
    .await;
    plane.plane.kill_sessions().await;
    plane.await_used(0, "its connection is closed").await;
}
