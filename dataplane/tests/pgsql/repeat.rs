//! Retries on another connection: of a plain read whose connection is lost, and of a single write
//! that was refused as read-only.

use quorumsql_harness::process::{Signal, signal_pid};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{equal, eventually};
use quorumsql_harness::wire::pgsql::{
    Target, bind, describe, execute, parse, query, run_unnamed, sync,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::phases::{LOST, outcome, read};
use crate::support::{
    POLLING, Setup, WRITER, config_at, connect, directly, in_front_of_server, one, run,
};

/// Ways to send a statement. The last executes what the one before it has prepared.
const FORMS: [fn(&str) -> Vec<u8>; 4] = [
    |sql| query(sql),
    |sql| [run_unnamed(sql), sync()].concat(),
    |sql| [parse("named", sql), execute_named()].concat(),
    |_| execute_named(),
];

fn execute_named() -> Vec<u8> {
    [
        bind("", "named", &[]),
        describe(Target::Portal, ""),
        execute("", 0),
        sync(),
    ]
    .concat()
}

/// Ends the server process that waits for a lock, once there is one.
async fn terminate_waiter(server: &Postgres) {
    let sql = "SELECT pg_terminate_backend(pid, 20000) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    eventually("a statement waits", POLLING, async || {
        equal(directly(server, sql), "t")
    })
    .await;
}

/// A way to the server on which its last words are lost, as if the network had cut the connection.
async fn without_last_words(server: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = TcpStream::connect(("127.0.0.1", server)).await.unwrap();
            tokio::spawn(async move {
                let (mut asks, mut to_near) = near.split();
                let (mut answers, mut to_far) = far.split();
                let back = async {
                    let mut bytes = [0; 4096];
                    while let Ok(count @ 1..) = answers.read(&mut bytes).await
                        && !bytes[..count].windows(5).any(|code| code == b"57P01")
                        && to_near.write_all(&bytes[..count]).await.is_ok()
                    {}
                };
                tokio::select! {
                _ = tokio::io::copy(&mut asks, &mut to_far) => {}
                () = back => {}
                }
            });
        }
    });
    port
}

#[test]
async fn a_read_that_somebody_has_ended_does_not_run_again() {
    let (server, plane) = in_front_of_server(2);
    let direct = connect(&config_at(server.port)).await.unwrap();
    run(&direct, "CREATE TABLE t (i int); COMMIT; BEGIN; LOCK t").await;
    let mut raw = plane.raw_client().await;
    for form in &FORMS[..3] {
        raw.send(&[form("SELECT * FROM t")]).await;
        terminate_waiter(&server).await;
        let lost = "08006 Lost connection to PostgreSQL server during query";
        assert_eq!(read(&mut raw, 1).await, ("EZI".into(), vec![lost.into()]));
    }
}

#[test(flavor = "multi_thread", worker_threads = 1)]
async fn a_plain_read_runs_again_once() {
    let server = Postgres::start(&[]);
    let servers = vec![(WRITER, without_last_words(server.port).await, 2)];
    let plane = Setup {
        servers,
        ..Setup::default()
    }
    .start();
    let direct = connect(&config_at(server.port)).await.unwrap();
    // The function waits for its lock only when the read is executed.
    let gate = "CREATE TABLE t (i int); CREATE FUNCTION passed() RETURNS bigint STABLE \
        LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM t); END'; \
        CREATE VIEW gate AS SELECT passed()";
    run(&direct, gate).await;
    let close_gate = "BEGIN; LOCK t";
    let mut raw = plane.raw_client().await;
    for (form, tags) in FORMS.into_iter().zip(["TDC", "12DC", "12TDC", "2TDC"]) {
        run(&direct, close_gate).await;
        raw.send(&[form("SELECT * FROM gate")]).await;
        raw.query("INSERT INTO t VALUES (1)").await;
        terminate_waiter(&server).await;
        run(&direct, "COMMIT").await;
        assert_eq!(read(&mut raw, 2).await, (format!("{tags}ZICZI"), vec![]));
    }
    assert_eq!(
        directly(&server, "SELECT count(*) FROM t"),
        "4",
        "what was sent behind it ran once"
    );

    run(&direct, close_gate).await;
    raw.query("SELECT * FROM gate").await;
    terminate_waiter(&server).await;
    terminate_waiter(&server).await;
    assert_eq!(read(&mut raw, 1).await.1, [LOST], "not a third time");

    raw.send(&[parse("write", "DELETE FROM t"), sync()]).await;
    terminate_waiter(&server).await;
    run(&direct, "COMMIT").await;
    assert_eq!(
        raw.tags().await,
        "1ZI",
        "a write that is only prepared has changed nothing"
    );
}

#[test]
async fn a_plain_read_outlives_the_crash_of_its_server() {
    let (server, plane) = in_front_of_server(2);
    let direct = connect(&config_at(server.port)).await.unwrap();
    run(&direct, "CREATE TABLE t (i int)").await;
    run(&direct, "BEGIN; LOCK t").await;
    let holder = one(&direct, "SELECT pg_backend_pid()")
        .await
        .parse()
        .unwrap();
    let mut raw = plane.raw_client().await;
    raw.query("SELECT * FROM t").await;
    eventually("the read waits", POLLING, async || {
        equal(
            directly(&server, "SELECT count(*) FROM pg_locks WHERE NOT granted"),
            "1",
        )
    })
    .await;
    // The server ends the other backends with a warning, not with an error.
    signal_pid(holder, Signal::KILL);
    assert_eq!(read(&mut raw, 1).await, ("TCZI".into(), vec![]));
}

#[test]
async fn a_write_that_was_refused_as_read_only_runs_again() {
    let (server, plane) = in_front_of_server(1);
    let table = "CREATE TABLE t (i int); CREATE SEQUENCE tries; CREATE FUNCTION every_second() RETURNS trigger LANGUAGE plpgsql AS \
        $$ BEGIN IF nextval('tries') % 2 = 1 THEN RAISE read_only_sql_transaction; END IF; RETURN NEW; END $$; \
        CREATE TRIGGER refuse BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION every_second()";
    let _made = server.root("demo", table);
    let mut raw = plane.raw_client().await;
    for (form, tags) in FORMS
        .into_iter()
        .zip(["TDCZI", "12DCZI", "12TDCZI", "2TDCZI"])
    {
        raw.send(&[form("INSERT INTO t VALUES (1) RETURNING i")])
            .await;
        assert_eq!(read(&mut raw, 1).await, (tags.into(), vec![]));
    }
    for (sql, tags) in [
        ("BEGIN", "CZT"),
        ("INSERT INTO t VALUES (2)", "EZE"),
        ("ROLLBACK", "CZI"),
        ("SET default_transaction_read_only = on", "CZI"),
        ("INSERT INTO t VALUES (3)", "EZI"),
    ] {
        assert_eq!(raw.ask(sql).await, tags, "{sql}");
    }
    assert_eq!(directly(&server, "SELECT sum(i) FROM t"), "4");
}

/// At the first call of a function, the proxy looks the function up on the server. This lock blocks
/// that lookup.
const HOLD_QUESTION: &str = "CREATE TABLE t (i int); CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'; COMMIT; BEGIN; LOCK pg_language";

#[test]
async fn a_write_neither_waits_for_the_catalog_nor_needs_the_connection_that_reads_it() {
    let (server, plane) = in_front_of_server(1);
    let direct = connect(&config_at(server.port)).await.unwrap();
    let mut raw = plane.raw_client().await;
    run(&direct, HOLD_QUESTION).await;
    raw.query("INSERT INTO t VALUES (f())").await;
    assert_eq!(read(&mut raw, 1).await, ("CZI".into(), vec![]));
    terminate_waiter(&server).await;
    run(&direct, "COMMIT").await;
    assert_eq!(raw.ask("INSERT INTO t VALUES (f())").await, "CZI");
    assert_eq!(one(&direct, "SELECT count(*) FROM t").await, "2");
}

#[test]
async fn a_write_that_is_cancelled_before_it_was_sent_does_not_run() {
    let (server, plane) = in_front_of_server(1);
    directly(&server, "CREATE TABLE t (i int)");
    let holder = plane.client().await;
    let mut raw = plane.raw_client().await;
    run(&holder, "BEGIN; TABLE t").await;
    raw.query("INSERT INTO t VALUES (1)").await;
    let queued = async || equal(plane.plane.stats().pool[0].queued, 1);
    eventually("the write waits for a connection", POLLING, queued).await;
    raw.cancel().await;
    assert_eq!(
        read(&mut raw, 1).await,
        (
            "EZI".into(),
            vec!["57014 canceling statement due to user request".into()]
        )
    );
    run(&holder, "COMMIT").await;
    assert_eq!(
        outcome(&mut raw, "SELECT * FROM t").await,
        ("TCZI".into(), vec![])
    );
}
