//! State that no reset clears, and work that goes on in a server connection, never meet another
//! client.

use std::time::Duration;

use quorumsql_config::{Protocol, Variables};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::fixtures::await_first_verdicts;
use crate::support::{
    Plane, Setup, config_at, connect, directly, in_front_of_server, one, quick, run, sqlstate,
    told, try_run,
};

#[test]
async fn a_sequence_is_read_where_it_was_used_last() {
    let (_server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    let other = plane.client().await;
    run(
        &client,
        "CREATE TABLE numbered (id serial, t text); CREATE TABLE plain (t text)",
    )
    .await;
    run(&client, "INSERT INTO numbered (t) VALUES ('on one')").await;
    run(&other, "BEGIN").await;
    run(&client, "INSERT INTO numbered (t) VALUES ('on the other')").await;
    run(&other, "COMMIT").await;
    assert_eq!(plane.opened(), 2);
    assert_eq!(one(&client, "SELECT lastval()").await, "2");
    assert_eq!(one(&client, "SELECT currval('numbered_id_seq')").await, "2");
    // The first client has asked for `lastval()`, and from then on keeps the connection after a
    // write.
    run(&client, "INSERT INTO numbered (t) VALUES ('kept')").await;
    run(&other, "INSERT INTO numbered (t) VALUES ('a stranger''s')").await;
    assert_eq!(one(&client, "SELECT lastval()").await, "3");
}

#[test]
async fn a_short_session_reads_its_last_id_on_a_full_pool() {
    let (server, plane) = in_front_of_server(1);
    directly(&server, "CREATE TABLE orders (id serial, request int)");
    let insert = |request| format!("INSERT INTO orders (request) VALUES ({request})");
    let first = plane.client().await;
    run(&first, &insert(0)).await;
    assert_eq!(one(&first, "SELECT lastval()").await, "1");
    drop(first);
    let request = async |request| {
        let client = plane.client().await;
        run(&client, &insert(request)).await;
        format!("{}/{request}", one(&client, "SELECT lastval()").await)
    };
    let told = futures::future::join_all((1..=12).map(request)).await;
    let stored =
        "SELECT string_agg(id || '/' || request, ' ' ORDER BY request) FROM orders WHERE id > 1";
    assert_eq!(told.join(" "), directly(&server, stored));
}

#[test]
async fn a_writer_returns_to_its_idle_connection_and_leaves_the_numbers_of_others() {
    const INSERT: &str = "INSERT INTO t DEFAULT VALUES";
    let (_server, plane) = in_front_of_server(2);
    run(&plane.client().await, "CREATE TABLE t (id serial)").await;
    for steps in [&[INSERT][..], &["BEGIN", INSERT, "COMMIT"]] {
        let client = plane.client().await;
        let other = plane.client().await;
        for sql in ["BEGIN", INSERT, "COMMIT"] {
            run(&client, sql).await;
            run(&other, sql).await;
        }
        for sql in steps {
            run(&client, sql).await;
        }
        let gap = "SELECT (SELECT max(id) FROM t) - lastval()";
        assert_eq!(one(&other, gap).await, "1", "{steps:?}");
    }
}

#[test]
async fn no_text_takes_a_number_that_the_next_client_can_read() {
    let (_server, plane) = in_front_of_server(1);
    run(&plane.client().await, "CREATE TABLE t (id serial)").await;
    step!(several_statements_leave_no_number(&plane).await);
    step!(transactions_do_not_notice_the_numbers_of_others(&plane).await);
    step!(an_empty_transaction_causes_no_discard(&plane).await);
}

async fn several_statements_leave_no_number(plane: &Plane) {
    for texts in [
        &["INSERT INTO t DEFAULT VALUES; SELECT lastval()"][..],
        &[
            "BEGIN",
            "SELECT 1/0",
            "ROLLBACK; INSERT INTO t DEFAULT VALUES",
        ],
    ] {
        let client = plane.client().await;
        let other = plane.client().await;
        for sql in texts {
            assert_eq!(
                other.batch_execute(sql).await.is_ok(),
                *sql != "SELECT 1/0",
                "{sql}"
            );
        }
        let last = try_run(&client, "SELECT lastval()").await;
        assert_eq!(last, Err("55000".into()), "{texts:?}");
    }
}

/// dbt sends two BEGINs.
async fn an_empty_transaction_causes_no_discard(plane: &Plane) {
    let client = plane.client().await;
    let other = plane.client().await;
    run(&other, "INSERT INTO t DEFAULT VALUES").await;
    for sql in ["BEGIN", "BEGIN", "COMMIT"] {
        run(&client, sql).await;
    }
    assert_eq!(one(&other, "SELECT max(id) - lastval() FROM t").await, "0");
}

async fn transactions_do_not_notice_the_numbers_of_others(plane: &Plane) {
    for (sql, expected) in [
        ("SELECT nextval('t_id_seq')", Err("25P02")),
        ("ROLLBACK TO a; SELECT nextval('t_id_seq')", Ok(())),
        ("ROLLBACK TO a; SELECT lastval()", Err("55000")),
        (
            "ROLLBACK AND CHAIN; SAVEPOINT a; SELECT lastval()",
            Err("55000"),
        ),
    ] {
        let client = plane.client().await;
        let other = plane.client().await;
        run(&other, "INSERT INTO t DEFAULT VALUES").await;
        for step in [
            "BEGIN",
            "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
            "SAVEPOINT a",
        ] {
            run(&client, step).await;
        }
        client.batch_execute("SELECT 1/0").await.unwrap_err();
        let outcome = try_run(&client, sql).await;
        assert_eq!(outcome, expected.map_err(String::from), "{sql}");
        run(&client, "ROLLBACK TO a; COMMIT").await;
    }
    let isolation = "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE";
    for (steps, last, expected) in [
        (["BEGIN", "SAVEPOINT a", "RELEASE a"], isolation, Ok(())),
        (["BEGIN"; 3], isolation, Ok(())),
        (["BEGIN"; 3], "SELECT lastval()", Err("55000")),
        (
            ["BEGIN READ ONLY", "SAVEPOINT a", "RELEASE a"],
            "DELETE FROM t",
            Err("25006"),
        ),
        (
            ["BEGIN", "SELECT 1/0", "SELECT 1"],
            "ROLLBACK; SELECT lastval()",
            Err("55000"),
        ),
        (
            ["BEGIN", "EXECUTE __qsql_1", "SELECT 1"],
            "ROLLBACK; SELECT lastval()",
            Err("55000"),
        ),
    ] {
        let client = plane.client().await;
        let other = plane.client().await;
        run(&other, "INSERT INTO t DEFAULT VALUES").await;
        for step in steps {
            let _may_fail = client.batch_execute(step).await;
        }
        let outcome = try_run(&client, last).await;
        assert_eq!(outcome, expected.map_err(String::from), "{steps:?}");
        run(&client, "ROLLBACK").await;
    }
}

#[test]
async fn ids_of_others_are_stored_by_nobody() {
    let (server, plane) = in_front_of_server(1);
    let _made = server.root(
        "demo",
        "CREATE TABLE orders (id serial, t text); CREATE TABLE items (t text, of_order int);
         CREATE FUNCTION add_item() RETURNS void LANGUAGE sql AS $$INSERT INTO items VALUES ('x', currval('orders_id_seq'))$$;
         CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.of_order := currval('orders_id_seq'); RETURN NEW; END$$;
         CREATE TRIGGER fill BEFORE INSERT ON items FOR EACH ROW WHEN (NEW.of_order IS NULL) EXECUTE FUNCTION fill();
         ALTER TABLE orders OWNER TO demo; ALTER TABLE items OWNER TO demo; ALTER SEQUENCE orders_id_seq OWNER TO demo",
    );
    for write in [
        "SELECT add_item()",
        "INSERT INTO items (t) VALUES ('x')",
        "BEGIN; INSERT INTO items (t) VALUES ('x'); COMMIT",
    ] {
        let client = plane.client().await;
        let other = plane.client().await;
        run(&other, "INSERT INTO orders (t) VALUES ('a stranger''s')").await;
        assert_eq!(
            sqlstate(&client, write).await,
            "55000",
            "{write}: it has none, as directly"
        );
        run(&client, "ROLLBACK").await;
        run(&other, "INSERT INTO orders (t) VALUES ('a stranger''s')").await;
        run(&client, "BEGIN").await;
        let (code, _) = told(
            &client
                .execute(
                    write
                        .trim_start_matches("BEGIN; ")
                        .trim_end_matches("; COMMIT"),
                    &[],
                )
                .await
                .unwrap_err(),
        );
        assert_eq!(code, "55000", "{write} by protocol, in a transaction");
        run(&client, "ROLLBACK").await;
    }
}

#[test]
async fn a_dblink_connection_is_its_maker_s() {
    let server = Postgres::start(&[]);
    for database in ["demo", "sbtest"] {
        let _made = server.root(
            database,
            "CREATE TABLE marks (t text); ALTER TABLE marks OWNER TO demo",
        );
    }
    let _made = server.root(
        "demo",
        "CREATE EXTENSION dblink; CREATE FUNCTION link(text) RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN dblink_connect($1); END$$",
    );
    let plane = Setup::writer(&server, 2).start();
    let to = |database: &str| {
        format!(
            "'host=127.0.0.1 port={} user=demo password=demo dbname={database}'",
            server.port
        )
    };
    let first = plane.client().await;
    let second = plane.client().await;
    run(&first, &format!("SELECT dblink_connect({})", to("demo"))).await;
    run(&second, &format!("SELECT dblink_connect({})", to("sbtest"))).await;
    run(
        &first,
        "SELECT dblink_exec('INSERT INTO marks VALUES (''first'')')",
    )
    .await;
    run(
        &second,
        "SELECT dblink_exec('INSERT INTO marks VALUES (''second'')')",
    )
    .await;
    for (database, mark) in [("demo", "first"), ("sbtest", "second")] {
        assert_eq!(server.root(database, "SELECT t FROM marks").trim(), mark);
    }
    drop((first, second));
    plane.await_used(0, "both have left").await;
    // Out of sight.
    let maker = plane.client().await;
    let other = plane.client().await;
    run(&maker, &format!("SELECT link({})", to("demo"))).await;
    let insert = "SELECT dblink_exec('INSERT INTO marks VALUES (''a stranger''''s'')')";
    assert_eq!(sqlstate(&other, insert).await, "08003", "no connection");
    assert_eq!(directly(&server, "SELECT count(*) FROM marks"), "1");
}

#[test]
async fn an_idle_session_timeout_ends_the_session_that_has_set_it() {
    let (_server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    let other = plane.client().await;
    run(&client, "SET idle_session_timeout = 0").await;
    assert_eq!(plane.used(), 0, "none");
    run(&client, "SET idle_session_timeout = '100ms'").await;
    assert_eq!(plane.used(), 1, "its connection stays with it");
    while !client.is_closed() {
        assert_eq!(one(&other, "SHOW idle_session_timeout").await, "0");
    }
}

#[test]
async fn wait_timeout_counts_while_a_session_keeps_its_sequence() {
    let server = Postgres::start(&[]);
    let variables = Variables {
        wait_timeout: Duration::from_secs(2),
        ..quick()
    };
    let plane = Setup::writer(&server, 2).variables(variables).start();
    let writer = plane.client().await;
    for sql in [
        "CREATE TABLE numbered (id serial)",
        "INSERT INTO numbered DEFAULT VALUES",
        "SELECT lastval()",
        "INSERT INTO numbered DEFAULT VALUES",
    ] {
        run(&writer, sql).await;
    }
    assert_eq!(plane.used(), 1, "the writer keeps its connection");
    // Two later sessions time out, one after the other.
    for _ in 0..2 {
        let later = plane.client().await;
        eventually("the timeout", PATIENCE, async || later.is_closed()).await;
    }
    assert!(writer.is_closed());
    step!(a_listener_that_gets_notifications_is_not_idle(&plane).await);
}

async fn a_listener_that_gets_notifications_is_not_idle(plane: &Plane) {
    let listener = plane.client().await;
    let notifier = plane.client().await;
    run(&listener, "LISTEN news").await;
    for _ in 0..2 {
        let later = plane.client().await;
        eventually("the timeout", PATIENCE, async || {
            run(&notifier, "NOTIFY news").await;
            later.is_closed()
        })
        .await;
    }
    assert!(!listener.is_closed());
    eventually("its own timeout", PATIENCE, async || listener.is_closed()).await;
}

#[test]
async fn a_process_id_is_that_of_one_client() {
    let (server, plane) = in_front_of_server(3);
    let client = plane.client().await;
    let other = plane.client().await;
    let pid = one(&client, "SELECT pg_backend_pid()").await;
    assert_ne!(one(&other, "SELECT pg_catalog.pg_backend_pid()").await, pid);
    assert_eq!(one(&client, "SELECT pg_backend_pid()").await, pid);
    drop(client);
    plane.await_used(1, "it has left").await;
    while directly(
        &server,
        &format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {pid}"),
    ) != "0"
    {}
    drop(other);
    plane.await_used(0, "it has left").await;
    let third = plane.client().await;
    assert_eq!(
        one(
            &third,
            "SELECT count(*) FROM pg_locks WHERE pid <> pg_backend_pid()"
        )
        .await,
        "0"
    );
    assert_eq!(plane.used(), 0, "who only compares it learns nothing");
}

#[test]
async fn a_role_that_its_server_refuses_stays_outside() {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", "CREATE ROLE guest LOGIN PASSWORD 'guest'");
    let plane = Setup::writer(&server, 10).user("guest", "guest").start();
    let mut config = config_at(plane.port);
    config.user("guest").password("guest");
    let first = connect(&config).await.unwrap();
    let second = connect(&config).await.unwrap();
    await_first_verdicts(&plane.plane, Protocol::Pgsql).await;
    run(&first, "BEGIN").await;
    assert_eq!(one(&second, "SELECT 1").await, "1");
    let _over = server.root("demo", "ALTER ROLE guest VALID UNTIL '2020-01-01'");
    run(&second, "BEGIN").await;
    let third = connect(&config).await.unwrap();
    assert_eq!(
        sqlstate(&third, "SELECT 1").await,
        "28P01",
        "a server has refused it"
    );
    run(&first, "COMMIT").await;
    run(&second, "COMMIT").await;
    assert_eq!(
        sqlstate(&first, "SELECT 1").await,
        "28P01",
        "no connection from before is left"
    );
    // If the catalog's reader has noticed the change of the role, the login is refused already.
    let fourth = async { connect(&config).await?.simple_query("SELECT 1").await };
    let refusal = fourth.await.expect_err("nor does a new one help");
    assert_eq!(refusal.code().map(|state| state.code()), Some("28P01"));
    let other = plane.client().await;
    assert_eq!(one(&other, "SELECT 1").await, "1", "others do");
    let _again = server.root("demo", "ALTER ROLE guest VALID UNTIL 'infinity'");
    eventually("the end of the back-off", PATIENCE, async || {
        let again = connect(&config).await.ok()?;
        again.simple_query("SELECT 1").await.ok()
    })
    .await;
    assert_eq!(one(&second, "SELECT 1").await, "1");
    assert!(
        first.simple_query("SELECT 1").await.is_err(),
        "a refused session has ended"
    );
}
