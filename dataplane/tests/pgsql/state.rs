//! Every kind of PostgreSQL session state, made by one of two clients that share a server
//! connection, in both orders. The other client never sees the state, even after the owner has
//! left. The owner sees the state as on a direct connection.

use quorumsql_harness::servers::Postgres;
use tokio_postgres::Client;

use crate::support::{
    Plane, Setup, has_old_strings, in_front_of_server, one, rows, run, told, value,
};

/// The fate of the connection while the state exists.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Keeps {
    /// The connection is shared, and the state follows the owner.
    Follows,
    /// The owner keeps the connection until leaving.
    Pinned,
}

use Keeps::{Follows, Pinned};

/// Runs in the maker: statements, of which the last may fail.
type Make = &'static [&'static str];

const OBJECTS: &str = "
    CREATE ROLE other SUPERUSER;
    CREATE SEQUENCE numbers;
    CREATE TABLE numbered (id serial, t text);
    CREATE FUNCTION hide_set() RETURNS text LANGUAGE sql AS $$SELECT set_config('work_mem', '8MB', false)$$;
    CREATE FUNCTION hide_zone() RETURNS text LANGUAGE sql AS $$SELECT set_config('TimeZone', 'Asia/Tokyo', false)$$;
    CREATE FUNCTION hide_strings() RETURNS text LANGUAGE sql AS $$SELECT set_config('standard_conforming_strings', 'off', false)$$;
    CREATE FUNCTION hide_lock() RETURNS void LANGUAGE sql AS $$SELECT pg_advisory_lock(7)$$;
    CREATE FUNCTION hide_table() RETURNS int LANGUAGE plpgsql AS $$BEGIN CREATE TEMP TABLE hidden (i int); RETURN 1; END$$;
    CREATE FUNCTION hide_listen() RETURNS int LANGUAGE plpgsql AS $$BEGIN LISTEN hidden; RETURN 1; END$$;
    CREATE PROCEDURE hide_role() LANGUAGE plpgsql AS $$BEGIN SET ROLE other; END$$;
";

/// The kind of state, the statements that make it, a query that shows it, the owner's result and
/// the other client's result.
type Kind = (Keeps, Make, &'static str, &'static str, &'static str);

/// State that shows in `work_mem`: its maker sees `own`, and the other client the default.
const fn work_mem(keeps: Keeps, make: Make, own: &'static str) -> Kind {
    (keeps, make, "SHOW work_mem", own, "4MB")
}

const KINDS: &[Kind] = &[
    // The schema of temporary objects, named explicitly.
    (
        Pinned,
        &["CREATE FUNCTION pg_temp.mine() RETURNS text LANGUAGE sql AS $$SELECT 'secret'$$"],
        "SELECT count(*) FROM pg_proc WHERE proname = 'mine'",
        "1",
        "0",
    ),
    (
        Pinned,
        &[
            "SET search_path = pg_temp, public",
            "CREATE TABLE own_path (a int)",
        ],
        "SELECT count(*) FROM pg_class WHERE relname = 'own_path'",
        "1",
        "0",
    ),
    (
        Pinned,
        &[
            "SELECT set_config('search_path', 'pg_temp, public', false)",
            "CREATE TABLE own_path (a int)",
        ],
        "SELECT count(*) FROM pg_class WHERE relname = 'own_path'",
        "1",
        "0",
    ),
    // Settings, in every form.
    work_mem(Follows, &["SET work_mem = '8MB'"], "8MB"),
    (
        Follows,
        &["SET standard_conforming_strings = on"],
        "SHOW standard_conforming_strings",
        "on",
        "on",
    ),
    work_mem(
        Follows,
        &["SELECT 1; SET work_mem = '8MB'; SELECT 2"],
        "8MB",
    ),
    work_mem(Follows, &["BEGIN", "SET work_mem = '8MB'", "COMMIT"], "8MB"),
    work_mem(
        Follows,
        &["BEGIN; SET work_mem = '8MB'; COMMIT; SET work_mem = '9MB'; SELECT 1/0"],
        "8MB",
    ),
    work_mem(
        Follows,
        &["BEGIN", "SET work_mem = '8MB'", "ROLLBACK"],
        "4MB",
    ),
    work_mem(
        Follows,
        &["SET work_mem = '7MB'", "SET work_mem = '8MB'; SELECT 1/0"],
        "7MB",
    ),
    work_mem(
        Follows,
        &[
            "BEGIN",
            "SET work_mem = '8MB'",
            "SAVEPOINT s",
            "SET work_mem = '9MB'",
            "ROLLBACK TO s",
            "COMMIT",
        ],
        "8MB",
    ),
    work_mem(
        Follows,
        &["BEGIN", "SET LOCAL work_mem = '8MB'", "COMMIT"],
        "4MB",
    ),
    work_mem(Follows, &["SET LOCAL work_mem = '8MB'"], "4MB"),
    work_mem(Follows, &["SET work_mem = '8MB'", "RESET work_mem"], "4MB"),
    work_mem(
        Follows,
        &["SET work_mem = '8MB'", "SET work_mem TO DEFAULT"],
        "4MB",
    ),
    work_mem(Follows, &["SET work_mem = '8MB'", "RESET ALL"], "4MB"),
    work_mem(Follows, &["SET work_mem = '8MB'", "DISCARD ALL"], "4MB"),
    work_mem(Follows, &["SET work_mem = 'nonsense'"], "4MB"),
    work_mem(
        Follows,
        &["SELECT set_config('work_mem', '8MB', false)"],
        "8MB",
    ),
    work_mem(
        Follows,
        &["SELECT set_config('work_mem', '8MB', true)"],
        "4MB",
    ),
    (
        Follows,
        &["SET TimeZone = 'Asia/Tokyo'"],
        "SHOW TimeZone",
        "Asia/Tokyo",
        "GMT",
    ),
    (
        Follows,
        &["SET DateStyle = 'German'"],
        "SELECT '2026-01-02'::date",
        "02.01.2026",
        "2026-01-02",
    ),
    (
        Follows,
        &["SET IntervalStyle = iso_8601"],
        "SELECT interval '1 day'",
        "P1D",
        "1 day",
    ),
    (
        Follows,
        &["SET client_encoding = 'LATIN1'"],
        "SHOW client_encoding",
        "LATIN1",
        "UTF8",
    ),
    (
        Follows,
        &["SET NAMES 'LATIN1'"],
        "SHOW client_encoding",
        "LATIN1",
        "UTF8",
    ),
    (
        Follows,
        &["SET application_name = 'mine'"],
        "SHOW application_name",
        "mine",
        "",
    ),
    (
        Follows,
        &["SET search_path = mine, \"My own\""],
        "SHOW search_path",
        "mine, \"My own\"",
        "\"$user\", public",
    ),
    (
        Follows,
        &["SELECT pg_catalog.set_config('search_path', '', false)"],
        "SHOW search_path",
        "",
        "\"$user\", public",
    ),
    (
        Follows,
        &["SET statement_timeout = '7s'"],
        "SHOW statement_timeout",
        "7s",
        "0",
    ),
    (
        Follows,
        &["SET session_replication_role = replica"],
        "SHOW session_replication_role",
        "replica",
        "origin",
    ),
    (
        Follows,
        &["SET extra_float_digits = 0"],
        "SELECT 0.1::float8 + 0.2::float8",
        "0.3",
        "0.30000000000000004",
    ),
    (
        Follows,
        &["SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE"],
        "SHOW transaction_isolation",
        "serializable",
        "read committed",
    ),
    (
        Follows,
        &["SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY"],
        "SHOW transaction_read_only",
        "on",
        "off",
    ),
    (
        Follows,
        &["SET default_transaction_read_only = on"],
        "SHOW transaction_read_only",
        "on",
        "off",
    ),
    (
        Follows,
        &["SET transaction_read_only = on"],
        "SHOW transaction_read_only",
        "off",
        "off",
    ),
    // State that functions make.
    (
        Follows,
        &["SELECT hide_zone()"],
        "SHOW TimeZone",
        "Asia/Tokyo",
        "GMT",
    ),
    // Settings that are not followed.
    (
        Follows,
        &["SET TIME ZONE -7"],
        "SELECT (current_setting('TimeZone') = '<-07>+07')::text",
        "true",
        "false",
    ),
    (
        Pinned,
        &["SET standard_conforming_strings = off"],
        "SHOW standard_conforming_strings",
        "off",
        "on",
    ),
    (
        Pinned,
        &["SELECT hide_strings()"],
        "SHOW standard_conforming_strings",
        "off",
        "on",
    ),
    work_mem(
        Pinned,
        &["UPDATE pg_settings SET setting = 8192 WHERE name = 'work_mem'"],
        "8MB",
    ),
    work_mem(Follows, &["DO $$BEGIN SET work_mem = '8MB'; END$$"], "8MB"),
    (
        Follows,
        &["SET ROLE other"],
        "SELECT current_user",
        "other",
        "demo",
    ),
    (
        Pinned,
        &["SET SESSION AUTHORIZATION other"],
        "SELECT session_user",
        "other",
        "demo",
    ),
    // State that lives in the server process.
    (
        Pinned,
        &["CREATE TEMP TABLE hidden (i int)"],
        "SELECT coalesce(to_regclass('hidden')::text, '-')",
        "hidden",
        "-",
    ),
    (
        Pinned,
        &["SELECT 1 AS i INTO TEMP hidden"],
        "SELECT coalesce(to_regclass('hidden')::text, '-')",
        "hidden",
        "-",
    ),
    (
        Pinned,
        &["SELECT pg_advisory_lock(1)"],
        "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()",
        "1",
        "0",
    ),
    (
        Follows,
        &["BEGIN", "SELECT pg_advisory_xact_lock(1)", "COMMIT"],
        "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()",
        "0",
        "0",
    ),
    (
        Pinned,
        &["LISTEN news"],
        "SELECT count(*) FROM pg_listening_channels()",
        "1",
        "0",
    ),
    (
        Pinned,
        &["PREPARE p AS SELECT 1"],
        "EXECUTE p",
        "1",
        "ERROR 26000",
    ),
    (
        Pinned,
        &["DECLARE c CURSOR WITH HOLD FOR SELECT 1"],
        "SELECT count(*) FROM pg_cursors WHERE is_holdable",
        "1",
        "0",
    ),
    (
        Pinned,
        &["SELECT nextval('numbers')"],
        "SELECT (currval('numbers') > 0)::text",
        "true",
        "ERROR 55000",
    ),
    (
        Follows,
        &["INSERT INTO numbered (t) VALUES ('x') RETURNING t"],
        "SELECT (lastval() > 0)::text",
        "true",
        "ERROR 55000",
    ),
    // Transactions.
    (
        Pinned,
        &["BEGIN", "CREATE TABLE uncommitted ()"],
        "SELECT coalesce(to_regclass('uncommitted')::text, '-')",
        "uncommitted",
        "-",
    ),
    (
        Pinned,
        &["BEGIN", "SELECT 1/0"],
        "SELECT 1",
        "ERROR 25P02",
        "1",
    ),
    (
        Pinned,
        &["BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY"],
        "SHOW transaction_isolation",
        "serializable",
        "read committed",
    ),
    (
        Pinned,
        &["BEGIN", "DECLARE c CURSOR FOR SELECT 1"],
        "FETCH FROM c",
        "1",
        "ERROR 34000",
    ),
    // State that a function leaves unseen.
    work_mem(Follows, &["SELECT hide_set()"], "8MB"),
    (
        Pinned,
        &["SELECT hide_lock()"],
        "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()",
        "1",
        "0",
    ),
    (
        Pinned,
        &["SELECT hide_table()"],
        "SELECT coalesce(to_regclass('hidden')::text, '-')",
        "hidden",
        "-",
    ),
    (
        Pinned,
        &["SELECT hide_listen()"],
        "SELECT count(*) FROM pg_listening_channels()",
        "1",
        "0",
    ),
    (
        Follows,
        &["CALL hide_role()"],
        "SELECT current_user",
        "other",
        "demo",
    ),
];

/// The first value that `sql` yields, or the error's code.
async fn see(client: &Client, sql: &str) -> String {
    match client.simple_query(sql).await {
        Ok(messages) => rows(&messages)
            .first()
            .map_or("no row", |row| row[0].unwrap_or("NULL"))
            .to_owned(),
        Err(error) => format!("ERROR {}", told(&error).0),
    }
}

async fn check(plane: &Plane, maker: Client, other: &Client, kind: &Kind) {
    let (keeps, make, look, own, others) = *kind;
    for (index, sql) in make.iter().enumerate() {
        if let Err(error) = maker.simple_query(sql).await {
            let (code, text) = told(&error);
            assert!(index + 1 == make.len(), "{make:?}: {code} {text}");
        }
    }
    assert_eq!(see(&maker, look).await, own, "{make:?}: its maker");
    assert_eq!(
        plane.used(),
        u64::from(keeps == Pinned),
        "{make:?}: whether the connection is kept"
    );
    if keeps != Pinned {
        for _ in 0..2 {
            assert_eq!(see(other, look).await, others, "{make:?}: the other client");
            if keeps == Follows && !others.starts_with("ERROR") {
                assert_eq!(
                    see(&maker, look).await,
                    own,
                    "{make:?}: its maker, after the other"
                );
            }
        }
    }
    drop(maker);
    plane.await_used(0, "the connection is given back").await;
    assert_eq!(
        see(other, look).await,
        others,
        "{make:?}: the other client when its maker has left"
    );
    let newcomer = plane.client().await;
    assert_eq!(see(&newcomer, look).await, others, "{make:?}: a newcomer");
}

#[test]
async fn no_kind_of_state_is_seen_by_another_client() {
    let server = Postgres::start(&["timezone=GMT"]);
    let _made = server.root("demo", OBJECTS);
    let plane = Setup::writer(&server, 1).start();
    for kind in KINDS
        .iter()
        .filter(|(_, _, look, ..)| has_old_strings() || !look.contains("conforming"))
    {
        // The maker comes first, then the other; and the other way round, on the same connection.
        let maker = plane.client().await;
        let other = plane.client().await;
        check(&plane, maker, &other, kind).await;
        let other = plane.client().await;
        let maker = plane.client().await;
        assert_eq!(
            see(&other, kind.2).await,
            kind.4,
            "{:?}: before it is made",
            kind.1
        );
        check(&plane, maker, &other, kind).await;
    }
    // A custom setting's name, and state that no reset is known to clear, each cost connections.
    assert!(plane.opened() <= 11, "{} logins", plane.opened());
}

#[test]
async fn what_discard_leaves_behind_ends_with_its_connection() {
    let server = Postgres::start(&[]);
    let foreseen = server.root(
        "demo",
        "SELECT setseed(0.5); SELECT random() FROM generate_series(1, 5)",
    );
    let plane = Setup::writer(&server, 1).start();
    for end in ["", "DISCARD ALL"] {
        let maker = plane.client().await;
        let other = plane.client().await;
        run(&maker, "SELECT setseed(0.5)").await;
        let first = one(&maker, "SELECT random()").await;
        assert!(foreseen.contains(&first), "{first} is none of {foreseen}");
        run(&maker, end).await;
        if end.is_empty() {
            drop(maker);
        }
        let next = one(&other, "SELECT random()").await;
        assert!(
            !foreseen.contains(&next),
            "the other client continues the sequence"
        );
    }
}

#[test]
async fn statements_prepared_by_protocol_and_sets_by_protocol_follow() {
    let server = Postgres::start(&["jit=on"]);
    let plane = Setup::writer(&server, 1).start();
    let first = plane.client().await;
    let second = plane.client().await;
    first.execute("SET work_mem = '8MB'", &[]).await.unwrap();
    first
        .execute("SELECT set_config('search_path', 'x', false)", &[])
        .await
        .unwrap();
    let show = "SHOW work_mem";
    let tenant = "SHOW search_path";
    for _ in 0..2 {
        assert_eq!(
            (one(&first, show).await, one(&first, tenant).await),
            ("8MB".into(), "x".into())
        );
        assert_eq!(
            (one(&second, show).await, one(&second, tenant).await),
            ("4MB".into(), "\"$user\", public".into())
        );
    }
    // asyncpg does this when reading types: the value comes with Bind.
    let both = "SELECT current_setting('jit') AS cur, set_config('jit', 'off', false) AS new";
    assert_eq!(value::<String>(&first, both, &[]).await, "on");
    assert_eq!(
        (
            one(&second, "SHOW jit").await,
            one(&first, "SHOW jit").await
        ),
        ("on".into(), "off".into())
    );
    first
        .query("SELECT set_config('jit', $1, false)", &[&"on"])
        .await
        .unwrap();
    assert_eq!(
        (
            one(&second, "SHOW jit").await,
            one(&first, "SHOW jit").await
        ),
        ("on".into(), "on".into())
    );
    // Sync ends the implicit transaction of the batch in which SET ran; an error undoes it.
    first.execute("RESET work_mem", &[]).await.unwrap();
    assert_eq!(one(&first, show).await, "4MB");
    run(&first, "BEGIN").await;
    first.execute("SET work_mem = '9MB'", &[]).await.unwrap();
    first.execute("SELECT 1/0", &[]).await.unwrap_err();
    run(&first, "ROLLBACK").await;
    assert_eq!(
        (one(&first, show).await, one(&second, show).await),
        ("4MB".into(), "4MB".into())
    );
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn a_reset_leads_back_to_what_was_asked_for_at_start_up() {
    let (_server, plane) = in_front_of_server(2);
    let mut config = plane.config();
    config
        .options("-c work_mem=5MB -c search_path=mine")
        .application_name("keeper");
    let first = crate::support::connect(&config).await.unwrap();
    let second = plane.client().await;
    for reset in [
        "RESET work_mem",
        "RESET ALL",
        "SET work_mem TO DEFAULT",
        "DISCARD ALL",
    ] {
        run(&first, "SET work_mem = '8MB'").await;
        run(&first, reset).await;
        assert_eq!(one(&first, "SHOW work_mem").await, "5MB", "{reset}");
        assert_eq!(one(&second, "SHOW work_mem").await, "4MB", "{reset}");
    }
    run(&first, "BEGIN").await;
    run(&first, "SET work_mem = '8MB'").await;
    run(&first, "RESET ALL").await;
    assert_eq!(
        one(&first, "SHOW work_mem").await,
        "5MB",
        "also inside the transaction"
    );
    assert_eq!(one(&first, "SHOW application_name").await, "keeper");
    run(&first, "COMMIT").await;
    assert_eq!(
        (
            one(&first, "SHOW work_mem").await,
            one(&second, "SHOW work_mem").await
        ),
        ("5MB".into(), "4MB".into())
    );
    assert_eq!(plane.opened(), 2, "what they began with differs");
}

#[test]
async fn pins_end_with_what_made_them() {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", OBJECTS);
    let plane = Setup::writer(&server, 1).start();
    let client = plane.client().await;
    // The last: whether a transaction that is rolled back undoes the end.
    for (make, keep, end, is_undone) in [
        (
            "SET SESSION AUTHORIZATION other",
            "SELECT 1",
            "DISCARD ALL",
            true,
        ),
        ("LISTEN a", "UNLISTEN b", "UNLISTEN *", true),
        (
            "SELECT pg_advisory_lock(1)",
            "SELECT 1",
            "SELECT pg_advisory_unlock_all()",
            false,
        ),
        (
            "CREATE TEMP TABLE t (i int)",
            "SELECT 1",
            "DISCARD TEMP",
            true,
        ),
        (
            "PREPARE p AS SELECT 1",
            "EXECUTE p",
            "DEALLOCATE ALL",
            false,
        ),
        (
            "DECLARE c CURSOR WITH HOLD FOR SELECT 1",
            "FETCH c",
            "CLOSE ALL",
            false,
        ),
        (
            "SET standard_conforming_strings = off",
            "SELECT 1",
            "DISCARD ALL",
            true,
        ),
    ] {
        if make.contains("conforming") && !has_old_strings() {
            continue;
        }
        run(&client, make).await;
        run(&client, keep).await;
        assert_eq!(plane.used(), 1, "{make}");
        if !end.starts_with("DISCARD") {
            run(&client, "BEGIN").await;
            run(&client, end).await;
            run(&client, "ROLLBACK").await;
            if is_undone {
                run(&client, "SELECT 1").await;
                assert_eq!(plane.used(), 1, "{end} was rolled back");
            } else {
                plane.await_used(0, end).await;
            }
        }
        run(&client, end).await;
        plane.await_used(0, end).await;
    }
    run(&client, "SELECT nextval('numbers')").await;
    for left in (0..5).rev() {
        assert_eq!(plane.used(), 1);
        run(&client, "SELECT currval('numbers')").await;
        assert_eq!(
            plane.used(),
            u64::from(left > 0),
            "a sequence's state is kept for five statements"
        );
    }
}

#[test]
async fn a_server_is_asked_whether_pins_are_over() {
    let (_server, plane) = in_front_of_server(1);
    let client = plane.client().await;
    for (make, keep, end) in [
        (
            "SELECT pg_advisory_lock(1), pg_advisory_lock(1)",
            "SELECT pg_advisory_unlock(1)",
            "SELECT pg_advisory_unlock(1)",
        ),
        ("LISTEN a", "UNLISTEN b", "UNLISTEN a"),
        (
            "CREATE TABLE t (i int); CREATE TEMP TABLE t (i int)",
            "DROP TABLE public.t",
            "DROP TABLE t",
        ),
        (
            "CREATE TEMP VIEW t AS SELECT 1",
            "DROP TABLE IF EXISTS nothing",
            "DROP VIEW t",
        ),
        (
            "PREPARE p AS SELECT 1",
            "DEALLOCATE nothing",
            "DEALLOCATE p",
        ),
        (
            "DECLARE c CURSOR WITH HOLD FOR SELECT 1",
            "CLOSE nothing",
            "CLOSE c",
        ),
        (
            "LISTEN a; CREATE TEMP TABLE t (i int)",
            "UNLISTEN a",
            "DROP TABLE t",
        ),
        ("BEGIN; LISTEN a", "CREATE TEMP TABLE t (i int)", "ROLLBACK"),
        (
            "SELECT pg_advisory_lock(1)",
            "CREATE TEMP TABLE t (i int, i int)",
            "SELECT pg_advisory_unlock(1)",
        ),
    ] {
        run(&client, make).await;
        let _some_fail = client.simple_query(keep).await;
        run(&client, "SELECT 1").await;
        assert_eq!(plane.used(), 1, "{make}: {keep} does not end it");
        run(&client, end).await;
        plane.await_used(0, end).await;
    }
    assert_eq!(plane.opened(), 1);
}
