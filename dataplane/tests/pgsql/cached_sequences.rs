//! Clients that take turns on one connection keep a sequence's cache, and never see each other's
//! last values.

use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{flush, run_unnamed, sync};
use tokio_postgres::Client;

use crate::support::{Plane, Setup, one, run, sqlstate, try_run};

const SCHEMA: &str = "CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY (CACHE 100), v int);
    CREATE TABLE items (of_t int); CREATE TABLE plain (v int);
    CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql
        AS $$BEGIN INSERT INTO plain VALUES (currval('t_id_seq')); RETURN NEW; END$$;
    CREATE TRIGGER fill BEFORE INSERT ON items FOR EACH ROW EXECUTE FUNCTION fill();
    CREATE FUNCTION add_item() RETURNS int LANGUAGE sql AS 'INSERT INTO items VALUES (1) RETURNING 1';
    GRANT ALL ON ALL TABLES IN SCHEMA public TO demo; GRANT ALL ON t_id_seq TO demo";
const INSERT: &str = "INSERT INTO t (v) VALUES (1) RETURNING id";
/// An UPDATE that takes no number, and so does not change `lastval()`.
const UPDATE: &str = "UPDATE plain SET v = 1 RETURNING v";
const LASTVAL: &str = "SELECT lastval()";

#[test]
async fn a_cached_sequence_loses_no_numbers_and_leaks_none() {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", SCHEMA);
    let plane = Setup::writer(&server, 1).start();
    let other = plane.client().await;
    step!(ids_have_no_gaps(&plane, &other).await);
    step!(last_values_are_own_or_missing(&plane, &other).await);
    step!(failed_transactions_and_open_batches_leak_nothing(&plane, &other).await);
    step!(a_repeated_begin_commits_nothing(&plane, &other).await);
}

/// The first statement that needs the discard follows a BEGIN, but is not the transaction's first.
async fn a_repeated_begin_commits_nothing(plane: &Plane, other: &Client) {
    let client = plane.client().await;
    run(other, INSERT).await;
    for sql in [
        "BEGIN",
        "INSERT INTO t (v) VALUES (77) RETURNING id",
        "BEGIN",
        "GRANT SELECT ON plain TO demo",
        "ROLLBACK",
    ] {
        run(&client, sql).await;
    }
    assert_eq!(one(other, "SELECT count(*) FROM t WHERE v = 77").await, "0");
}

async fn ids_have_no_gaps(plane: &Plane, other: &Client) {
    let client = plane.client().await;
    for steps in [
        &[INSERT][..],
        &["BEGIN", "SELECT 1", INSERT, "UPDATE t SET v = 2", "COMMIT"],
        &[
            "BEGIN",
            "SET LOCAL work_mem = 99",
            "SAVEPOINT a",
            INSERT,
            "COMMIT",
        ],
    ] {
        for writer in [&client, other] {
            for sql in steps {
                run(writer, sql).await;
            }
        }
    }
    client.query(INSERT, &[]).await.unwrap();
    assert_eq!(one(other, INSERT).await, "8");
}

async fn last_values_are_own_or_missing(plane: &Plane, other: &Client) {
    for reader in [
        LASTVAL,
        "INSERT INTO plain VALUES (currval('t_id_seq')) RETURNING v",
        "INSERT INTO items VALUES (1) RETURNING of_t",
        "UPDATE plain SET v = 1 RETURNING v; SELECT add_item()",
    ] {
        let client = plane.client().await;
        run(other, INSERT).await;
        run(&client, UPDATE).await;
        assert_eq!(sqlstate(&client, reader).await, "55000", "{reader}");
    }
    // PDO's `lastInsertId()` asks in this way. A client that has asked once also gets the ids that
    // its inserts return.
    let client = plane.client().await;
    for insert in ["INSERT INTO t (v) VALUES (1)", INSERT] {
        run(other, INSERT).await;
        run(&client, insert).await;
        let gap = "SELECT max(id) - lastval() FROM t";
        assert_eq!(one(&client, gap).await, "0", "{insert}");
        run(&client, "DISCARD ALL").await;
    }
}

async fn failed_transactions_and_open_batches_leak_nothing(plane: &Plane, other: &Client) {
    let client = plane.client().await;
    run(other, INSERT).await;
    for sql in ["BEGIN", UPDATE, "SAVEPOINT a"] {
        run(&client, sql).await;
    }
    assert_eq!(sqlstate(&client, "SELECT 1/0").await, "22012");
    let both = "ROLLBACK TO a; SELECT lastval()";
    assert_eq!(sqlstate(&client, both).await, "25P02");
    assert_eq!(try_run(&client, "ROLLBACK TO a; SELECT 1").await, Ok(()));
    assert_eq!(sqlstate(&client, LASTVAL).await, "55000");
    run(&client, "ROLLBACK").await;

    let mut raw = plane.raw_client().await;
    run(other, INSERT).await;
    for sql in ["BEGIN", UPDATE, "SELECT 1/0"] {
        raw.ask(sql).await;
    }
    raw.send(&[run_unnamed("ROLLBACK"), run_unnamed(LASTVAL), sync()])
        .await;
    assert_eq!(raw.tags().await, "12C12EZI");

    for ends_with_query in [false, true] {
        let mut raw = plane.raw_client().await;
        run(other, INSERT).await;
        raw.send(&[run_unnamed("DELETE FROM plain"), flush()]).await;
        assert_eq!(raw.tags_until(b'C').await, "12C");
        if ends_with_query {
            raw.query(LASTVAL).await;
        } else {
            raw.send(&[run_unnamed(LASTVAL), sync()]).await;
        }
        let expected = if ends_with_query { "TEZI" } else { "12EZI" };
        assert_eq!(raw.tags().await, expected);
    }
}

#[test]
async fn a_write_that_reaches_no_sequence_costs_no_discard() {
    const DISCARDS: &str =
        "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE query LIKE 'DISCARD SEQ%'";
    let server = Postgres::start(&["shared_preload_libraries=pg_stat_statements"]);
    let schema = "CREATE EXTENSION pg_stat_statements; CREATE TABLE plain (v int DEFAULT 1);
        CREATE TABLE orders (id serial); CREATE TABLE items (id int GENERATED ALWAYS AS IDENTITY);
        GRANT ALL ON plain, orders, items, orders_id_seq, items_id_seq TO demo; GRANT ALL ON SCHEMA public TO demo;
        ALTER TABLE plain OWNER TO demo";
    let _made = server.root("demo", schema);
    let plane = Setup::writer(&server, 1).start();
    let clients = [plane.client().await, plane.client().await];
    for client in clients.iter().cycle().take(6) {
        for sql in [
            "BEGIN",
            UPDATE,
            "INSERT INTO plain VALUES (1)",
            "COMMIT",
            UPDATE,
        ] {
            run(client, sql).await;
        }
    }
    assert_eq!(server.root("demo", DISCARDS).trim(), "0");

    // The last table has taken the name of one without a sequence.
    let rename = "DROP TABLE plain; CREATE TABLE plain (id serial)";
    for (ddl, table) in [("", "orders"), ("", "items"), (rename, "plain")] {
        run(&clients[0], ddl).await;
        for id in ["1", "2"] {
            let client = plane.client().await;
            run(&client, "BEGIN").await;
            run(&client, &format!("INSERT INTO {table} DEFAULT VALUES")).await;
            assert_eq!(one(&client, LASTVAL).await, id, "{table}");
            run(&client, "COMMIT").await;
        }
    }
}
