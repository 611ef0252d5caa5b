//! COPY from the client, mixed with other messages. Each client gets exactly the answers that a
//! direct connection would give.

use quorumsql_harness::wire::pgsql::{
    Target, close, copy_data, copy_done, query, run_unnamed, sync,
};

use crate::support::{in_front_of_server, one, raw_client_at};

const OBJECTS: &str = "CREATE TABLE copied (i int); CREATE VIEW seen AS SELECT 1 AS i; CREATE TABLE slow (i int); \
    CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.1); RAISE 'refused'; END $$; \
    CREATE TRIGGER refuse BEFORE INSERT ON slow EXECUTE FUNCTION refuse()";

/// A name, the messages that are sent at once, and the tags up to each `ReadyForQuery` or the end.
type Case = (&'static str, fn() -> Vec<Vec<u8>>, &'static [&'static str]);

const CASES: &[Case] = &[
    (
        "a Query behind data that fail",
        || {
            vec![
                query("COPY copied FROM STDIN"),
                copy_data("bad\n"),
                query("SELECT 'secret'"),
            ]
        },
        &["GEZI", "TDCZI"],
    ),
    (
        "a batch behind data that fail",
        || {
            vec![
                query("COPY copied FROM STDIN"),
                copy_data("bad\n"),
                run_unnamed("SELECT 'secret'"),
                sync(),
            ]
        },
        &["GEZI", "12DCZI"],
    ),
    (
        "a COPY that fails once it has begun",
        || {
            vec![
                run_unnamed("COPY seen FROM STDIN"),
                sync(),
                query("SELECT 'secret'"),
            ]
        },
        &["12GEZI", "TDCZI"],
    ),
    (
        "COPYs whose errors come in a later read than their start",
        || {
            vec![
                run_unnamed("COPY slow FROM STDIN"),
                sync(),
                run_unnamed("SELECT 'secret'"),
                sync(),
                run_unnamed("COPY slow FROM STDIN"),
                sync(),
                query("SELECT 'secret'"),
            ]
        },
        &["12GEZI", "12DCZI", "12GEZI", "TDCZI"],
    ),
    (
        "a COPY behind a statement that fails",
        || {
            vec![
                run_unnamed("SELECT 1/0"),
                run_unnamed("COPY copied FROM STDIN"),
                sync(),
                copy_data("1\n"),
                copy_done(),
                sync(),
                query("SELECT 'secret'"),
            ]
        },
        &["1EZI", "ZI", "TDCZI"],
    ),
    (
        "two COPYs in one text",
        || {
            vec![
                query("COPY copied FROM STDIN; COPY copied (i) FROM STDIN"),
                copy_data("1\n"),
                copy_done(),
                copy_data("2\n"),
                copy_done(),
                query("SELECT 'secret'"),
            ]
        },
        &["GCGCZI", "TDCZI"],
    ),
    (
        "a COPY from a file of the server",
        || {
            vec![
                run_unnamed("COPY copied FROM '/dev/null'"),
                sync(),
                query("SELECT 'secret'"),
            ]
        },
        &["12CZI", "TDCZI"],
    ),
    (
        "data without a COPY",
        || vec![copy_data("1\n"), copy_done(), query("SELECT 'secret'")],
        &["TDCZI"],
    ),
];

#[test]
async fn answers_behind_a_copy_reach_who_has_asked() {
    let (server, plane) = in_front_of_server(1);
    let _made = server.root("demo", OBJECTS);
    let other = plane.client().await;
    for (what, messages, answers) in CASES {
        for port in [server.port, plane.port] {
            let mut raw = raw_client_at(port).await;
            raw.send(&messages()).await;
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
    let mut raw = plane.raw_client().await;
    for sql in ["SELECT 1", "SELECT 2"] {
        raw.send(&[
            query("COPY copied FROM STDIN"),
            copy_data("1\n"),
            query(sql),
        ])
        .await;
        assert_eq!(
            (raw.tags().await, raw.tags().await),
            ("GEZI".into(), "TDCZI".into())
        );
    }
    raw.send(&[
        run_unnamed("COPY copied FROM STDIN"),
        close(Target::Portal, ""),
        sync(),
    ])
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
    let mut raw = plane.raw_client().await;
    raw.send(&[
        query("COPY copied FROM STDIN"),
        copy_data("bad\n"),
        b"d\0\0\x01\0half".to_vec(),
    ])
    .await;
    assert_eq!(raw.tags().await, "GEZI");
    for _ in 0..3 {
        assert_eq!(one(&other, "SELECT 'own'").await, "own");
    }
    raw.send(&[vec![b'x'; 256 - 8], query("SELECT 'secret'")])
        .await;
    assert_eq!(raw.tags().await, "TDCZI");
}
