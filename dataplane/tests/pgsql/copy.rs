//! COPY from the client, mixed with other messages. Each client gets exactly the answers that a
//! direct connection would give.

use quorumsql_wire::pgsql::frontend::{self, Target};

use crate::bytes::{Raw, copy_data, copy_done, run_unnamed};
use crate::support::{in_front_of_server, one};

const OBJECTS: &str = "CREATE TABLE copied (i int); CREATE VIEW seen AS SELECT 1 AS i; CREATE TABLE slow (i int); \
    CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.1); RAISE 'refused'; END $$; \
    CREATE TRIGGER refuse BEFORE INSERT ON slow EXECUTE FUNCTION refuse()";

/// A name, the messages that are sent at once, and the tags up to each `ReadyForQuery` or the end.
type Case = (&'static str, fn(&mut Vec<u8>), &'static [&'static str]);

const CASES: &[Case] = &[
    (
        "a Query behind data that fail",
        |out| {
            frontend::query(out, b"COPY copied FROM STDIN");
            copy_data(out, b"bad\n");
            frontend::query(out, b"SELECT 'secret'");
        },
        &["GEZI", "TDCZI"],
    ),
    (
        "a batch behind data that fail",
        |out| {
            frontend::query(out, b"COPY copied FROM STDIN");
            copy_data(out, b"bad\n");
            run_unnamed(out, "SELECT 'secret'");
            frontend::sync(out);
        },
        &["GEZI", "12DCZI"],
    ),
    (
        "a COPY that fails once it has begun",
        |out| {
            run_unnamed(out, "COPY seen FROM STDIN");
            frontend::sync(out);
            frontend::query(out, b"SELECT 'secret'");
        },
        &["12GEZI", "TDCZI"],
    ),
    (
        "COPYs whose errors come in a later read than their start",
        |out| {
            for sql in [
                "COPY slow FROM STDIN",
                "SELECT 'secret'",
                "COPY slow FROM STDIN",
            ] {
                run_unnamed(out, sql);
                frontend::sync(out);
            }
            frontend::query(out, b"SELECT 'secret'");
        },
        &["12GEZI", "12DCZI", "12GEZI", "TDCZI"],
    ),
    (
        "a COPY behind a statement that fails",
        |out| {
            run_unnamed(out, "SELECT 1/0");
            run_unnamed(out, "COPY copied FROM STDIN");
            frontend::sync(out);
            copy_data(out, b"1\n");
            copy_done(out);
            frontend::sync(out);
            frontend::query(out, b"SELECT 'secret'");
        },
        &["1EZI", "ZI", "TDCZI"],
    ),
    (
        "two COPYs in one text",
        |out| {
            frontend::query(out, b"COPY copied FROM STDIN; COPY copied (i) FROM STDIN");
            copy_data(out, b"1\n");
            copy_done(out);
            copy_data(out, b"2\n");
            copy_done(out);
            frontend::query(out, b"SELECT 'secret'");
        },
        &["GCGCZI", "TDCZI"],
    ),
    (
        "a COPY from a file of the server",
        |out| {
            run_unnamed(out, "COPY copied FROM '/dev/null'");
            frontend::sync(out);
            frontend::query(out, b"SELECT 'secret'");
        },
        &["12CZI", "TDCZI"],
    ),
    (
        "data without a COPY",
        |out| {
            copy_data(out, b"1\n");
            copy_done(out);
            frontend::query(out, b"SELECT 'secret'");
        },
        &["TDCZI"],
    ),
];

#[test]
async fn answers_behind_a_copy_reach_who_has_asked() {
    let (server, plane) = in_front_of_server(1);
    let _made = server.root("demo", OBJECTS);
    let other = plane.client().await;
    for (what, send, answers) in CASES {
        for port in [server.port, plane.port] {
            let mut raw = Raw::login_at(port).await;
            raw.send(send).await;
            let read = async {
                for answer in *answers {
                    assert_eq!(raw.tags().await, *answer, "{what} at {port}");
                }
            };
            let ((), seen) = tokio::join!(read, one(&other, "SELECT 'own'"));
            assert_eq!(seen, "own", "{what}: another client meanwhile");
            if port == plane.port {
                assert_eq!(
                    one(&other, "SELECT 'own'").await,
                    "own",
                    "{what}: another client afterwards"
                );
            }
        }
    }
}

/// Any message but data ends the COPY, and is then answered separately.
#[test]
async fn anything_but_data_ends_a_copy() {
    let (server, plane) = in_front_of_server(1);
    let _made = server.root("demo", OBJECTS);
    let mut raw = Raw::login(&plane).await;
    for sql in ["SELECT 1", "SELECT 2"] {
        raw.send(|out| {
            frontend::query(out, b"COPY copied FROM STDIN");
            copy_data(out, b"1\n");
            frontend::query(out, sql.as_bytes());
        })
        .await;
        assert_eq!(
            (raw.tags().await, raw.tags().await),
            ("GEZI".into(), "TDCZI".into())
        );
    }
    raw.send(|out| {
        run_unnamed(out, "COPY copied FROM STDIN");
        frontend::close(out, Target::Portal, b"");
        frontend::sync(out);
    })
    .await;
    assert_eq!(
        (
            raw.tags().await,
            one(&plane.client().await, "SELECT count(*) FROM copied").await
        ),
        ("12GEZI".into(), "0".into())
    );
}

#[test]
async fn a_connection_that_waits_for_the_rest_of_a_message_is_nobody_else_s() {
    let (server, plane) = in_front_of_server(2);
    let _made = server.root("demo", OBJECTS);
    let other = plane.client().await;
    let mut raw = Raw::login(&plane).await;
    raw.send(|out| {
        frontend::query(out, b"COPY copied FROM STDIN");
        copy_data(out, b"bad\n");
        out.extend_from_slice(b"d\0\0\x01\0half");
    })
    .await;
    assert_eq!(raw.tags().await, "GEZI");
    for _ in 0..3 {
        assert_eq!(one(&other, "SELECT 'own'").await, "own");
    }
    raw.send(|out| {
        out.resize(256 - 8, b'x');
        frontend::query(out, b"SELECT 'secret'");
    })
    .await;
    assert_eq!(raw.tags().await, "TDCZI");
}
