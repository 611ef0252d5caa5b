//! What a client leaves on a server connection that no reset ends, or that goes on working there: it meets no other client.

use quorumsql_harness::servers::Postgres;

use crate::support::{Plane, Setup, config_at, connect, in_front_of_server, one, told, until};

#[tokio::test]
async fn a_sequence_is_read_where_it_was_used_last() {
    let (_server, plane) = in_front_of_server(2);
    let (client, other) = (plane.client().await, plane.client().await);
    client
        .simple_query("CREATE TABLE numbered (id serial, t text); CREATE TABLE plain (t text)")
        .await
        .unwrap();
    client
        .simple_query("INSERT INTO numbered (t) VALUES ('on one')")
        .await
        .unwrap();
    other.simple_query("BEGIN").await.unwrap();
    client
        .simple_query("INSERT INTO numbered (t) VALUES ('on the other')")
        .await
        .unwrap();
    other.simple_query("COMMIT").await.unwrap();
    assert_eq!(plane.opened(), 2);
    assert_eq!(one(&client, "SELECT lastval()").await, "2");
    assert_eq!(one(&client, "SELECT currval('numbered_id_seq')").await, "2");
    // The first has asked: from now on its connection stays with it behind a write.
    client
        .simple_query("INSERT INTO numbered (t) VALUES ('kept')")
        .await
        .unwrap();
    other
        .simple_query("INSERT INTO numbered (t) VALUES ('a stranger''s')")
        .await
        .unwrap();
    assert_eq!(one(&client, "SELECT lastval()").await, "3");
}

#[tokio::test]
async fn no_text_takes_a_number_that_the_next_client_can_read() {
    let (_server, plane) = in_front_of_server(1);
    plane
        .client()
        .await
        .batch_execute("CREATE TABLE t (id serial)")
        .await
        .unwrap();
    for texts in [
        &["INSERT INTO t DEFAULT VALUES; SELECT lastval()"][..],
        &[
            "BEGIN",
            "SELECT 1/0",
            "ROLLBACK; INSERT INTO t DEFAULT VALUES",
        ],
    ] {
        let (client, other) = (plane.client().await, plane.client().await);
        for sql in texts {
            assert_eq!(
                other.batch_execute(sql).await.is_ok(),
                *sql != "SELECT 1/0",
                "{sql}"
            );
        }
        let last = client
            .batch_execute("SELECT lastval()")
            .await
            .map_err(|error| told(&error).0);
        assert_eq!(last, Err("55000".into()), "{texts:?}");
    }
    transactions_do_not_notice_the_numbers_of_others(&plane).await;
}

#[allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]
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
        let (client, other) = (plane.client().await, plane.client().await);
        other
            .batch_execute("INSERT INTO t DEFAULT VALUES")
            .await
            .unwrap();
        for step in [
            "BEGIN",
            "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
            "SAVEPOINT a",
        ] {
            client.batch_execute(step).await.unwrap();
        }
        client.batch_execute("SELECT 1/0").await.unwrap_err();
        let outcome = client
            .batch_execute(sql)
            .await
            .map_err(|error| told(&error).0);
        assert_eq!(outcome, expected.map_err(String::from), "{sql}");
        client.batch_execute("ROLLBACK TO a; COMMIT").await.unwrap();
    }
    let isolation = "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE";
    for (steps, last, expected) in [
        (["BEGIN", "SAVEPOINT a", "RELEASE a"], isolation, Ok(())),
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
        let (client, other) = (plane.client().await, plane.client().await);
        other
            .batch_execute("INSERT INTO t DEFAULT VALUES")
            .await
            .unwrap();
        for step in steps {
            let _may_fail = client.batch_execute(step).await;
        }
        let outcome = client
            .batch_execute(last)
            .await
            .map_err(|error| told(&error).0);
        assert_eq!(outcome, expected.map_err(String::from), "{steps:?}");
        client.batch_execute("ROLLBACK").await.unwrap();
    }
}

#[tokio::test]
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
        let (client, other) = (plane.client().await, plane.client().await);
        other
            .simple_query("INSERT INTO orders (t) VALUES ('a stranger''s')")
            .await
            .unwrap();
        assert_eq!(
            told(&client.simple_query(write).await.unwrap_err()).0,
            "55000",
            "{write}: it has none, as directly"
        );
        client.simple_query("ROLLBACK").await.unwrap();
        other
            .simple_query("INSERT INTO orders (t) VALUES ('a stranger''s')")
            .await
            .unwrap();
        client.simple_query("BEGIN").await.unwrap();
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
        client.simple_query("ROLLBACK").await.unwrap();
    }
}

#[tokio::test]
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
    let (first, second) = (plane.client().await, plane.client().await);
    first
        .simple_query(&format!("SELECT dblink_connect({})", to("demo")))
        .await
        .unwrap();
    second
        .simple_query(&format!("SELECT dblink_connect({})", to("sbtest")))
        .await
        .unwrap();
    first
        .simple_query("SELECT dblink_exec('INSERT INTO marks VALUES (''first'')')")
        .await
        .unwrap();
    second
        .simple_query("SELECT dblink_exec('INSERT INTO marks VALUES (''second'')')")
        .await
        .unwrap();
    for (database, mark) in [("demo", "first"), ("sbtest", "second")] {
        assert_eq!(server.root(database, "SELECT t FROM marks").trim(), mark);
    }
    drop((first, second));
    until("both have left", || plane.used() == 0).await;
    // Out of sight.
    let (maker, other) = (plane.client().await, plane.client().await);
    maker
        .simple_query(&format!("SELECT link({})", to("demo")))
        .await
        .unwrap();
    let insert = "SELECT dblink_exec('INSERT INTO marks VALUES (''a stranger''''s'')')";
    assert_eq!(
        told(&other.simple_query(insert).await.unwrap_err()).0,
        "08003",
        "no connection"
    );
    assert_eq!(
        server.root("demo", "SELECT count(*) FROM marks").trim(),
        "1"
    );
}

#[tokio::test]
async fn an_idle_session_timeout_ends_the_session_that_has_set_it() {
    let (_server, plane) = in_front_of_server(2);
    let (client, other) = (plane.client().await, plane.client().await);
    client
        .simple_query("SET idle_session_timeout = 0")
        .await
        .unwrap();
    assert_eq!(plane.used(), 0, "none");
    client
        .simple_query("SET idle_session_timeout = '100ms'")
        .await
        .unwrap();
    assert_eq!(plane.used(), 1, "its connection stays with it");
    while !client.is_closed() {
        assert_eq!(one(&other, "SHOW idle_session_timeout").await, "0");
    }
}

#[tokio::test]
async fn a_process_id_is_that_of_one_client() {
    let (server, plane) = in_front_of_server(3);
    let (client, other) = (plane.client().await, plane.client().await);
    let pid = one(&client, "SELECT pg_backend_pid()").await;
    assert_ne!(one(&other, "SELECT pg_catalog.pg_backend_pid()").await, pid);
    assert_eq!(one(&client, "SELECT pg_backend_pid()").await, pid);
    drop(client);
    until("it has left", || plane.used() == 1).await;
    while server
        .root(
            "demo",
            &format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {pid}"),
        )
        .trim()
        != "0"
    {}
    drop(other);
    until("it has left", || plane.used() == 0).await;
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

#[tokio::test]
async fn a_role_that_its_server_refuses_stays_outside() {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", "CREATE ROLE guest LOGIN PASSWORD 'guest'");
    let plane = Setup::writer(&server, 10).user("guest", "guest").start();
    let mut config = config_at(plane.port);
    config.user("guest").password("guest");
    let (first, second) = (
        connect(&config).await.unwrap(),
        connect(&config).await.unwrap(),
    );
    first.simple_query("BEGIN").await.unwrap();
    assert_eq!(one(&second, "SELECT 1").await, "1");
    let _over = server.root("demo", "ALTER ROLE guest VALID UNTIL '2020-01-01'");
    second.simple_query("BEGIN").await.unwrap();
    let third = connect(&config).await.unwrap();
    assert_eq!(
        told(&third.simple_query("SELECT 1").await.unwrap_err()).0,
        "28P01",
        "a server has refused it"
    );
    first.simple_query("COMMIT").await.unwrap();
    second.simple_query("COMMIT").await.unwrap();
    assert_eq!(
        told(&first.simple_query("SELECT 1").await.unwrap_err()).0,
        "28P01",
        "no connection from before is left"
    );
    let fourth = connect(&config).await.unwrap();
    assert_eq!(
        told(&fourth.simple_query("SELECT 1").await.unwrap_err()).0,
        "28P01",
        "nor does a new one help"
    );
    let other = plane.client().await;
    assert_eq!(one(&other, "SELECT 1").await, "1", "others do");
    let _again = server.root("demo", "ALTER ROLE guest VALID UNTIL 'infinity'");
    let again = connect(&config).await.unwrap();
    assert_eq!(
        (one(&again, "SELECT 1").await, one(&first, "SELECT 1").await),
        ("1".into(), "1".into())
    );
}
