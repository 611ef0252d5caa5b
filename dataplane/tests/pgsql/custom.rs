//! Custom parameters such as `app.user`, which a server connection never forgets. Each client reads
//! its own value on any connection, and never another client's. A parameter that the client has
//! never named is unset.

use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{run_unnamed, sync};
use tokio_postgres::Client;

use crate::phases::read;
use crate::support::{Setup, config_at, connect, in_front_of_server, one, run};

const LOOK: &str = "SELECT coalesce(nullif(current_setting('app.x', true), ''), 'none')";

const OBJECTS: &str = "
    CREATE TABLE deferred (i int UNIQUE DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO deferred VALUES (1);
    CREATE FUNCTION names_it() RETURNS text LANGUAGE sql AS $$SELECT set_config('App.X', 'y', false)$$;
    CREATE FUNCTION has_it() RETURNS text LANGUAGE sql SET app.x = 'y' AS $$SELECT 'z'$$;
    CREATE PROCEDURE sets_it() LANGUAGE plpgsql AS $$BEGIN SET LOCAL app.x = 'y'; END$$;
    CREATE FUNCTION names_nothing() RETURNS int LANGUAGE sql AS $$SELECT 1$$;
";

/// Statements that may fail, and whether the text visibly names `app.x`. If not, even the setting
/// client may lose the value.
const WAYS: &[(&[&str], bool)] = &[
    (&["SET app.x = 'v'"], true),
    (&["SET app.x = 'v'", "RESET app.x"], true),
    (&["SET app.x = 'v'", "RESET ALL"], true),
    (&["SET app.x = 'v'", "DISCARD ALL"], true),
    (&["SET SESSION \"app\".X TO DEFAULT"], true),
    (&["RESET app.x"], true),
    (&["SET LOCAL app.x = 'v'"], true),
    (&["BEGIN", "SET LOCAL app.x = E'a\\tb'", "COMMIT"], true),
    (&["BEGIN; SET LOCAL app.x = 'v'; COMMIT"], true),
    (&["BEGIN", "SET app.x = 'v'", "ROLLBACK"], true),
    (
        &[
            "BEGIN",
            "SAVEPOINT s",
            "SET app.x = 'v'",
            "ROLLBACK TO s",
            "COMMIT",
        ],
        true,
    ),
    (&["SET app.x = 'v'; SELECT 1/0"], true),
    (&["SELECT 1/0; SET app.x = 'v'"], true),
    (
        &["BEGIN", "SELECT 1/0", "SET app.x = 'v'", "ROLLBACK"],
        true,
    ),
    (&["SET app.x = 'v', 'w'"], true),
    (&["SELECT set_config('app.x', 'v', true)"], true),
    (
        &["SELECT set_config('App.X', 'v', false), current_setting('app.x')"],
        true,
    ),
    (&["SELECT set_config('app.x', NULL, false)"], true),
    (&["SELECT set_config('app' || '.x', 'v', true)"], true),
    (
        &["SELECT set_config('app.x', 'v', false) FROM pg_class LIMIT 1"],
        true,
    ),
    (
        &[
            "PREPARE p AS SELECT set_config('app.x', 'v', false)",
            "EXECUTE p",
            "DEALLOCATE p",
        ],
        true,
    ),
    (&["SET app.x = E'a\\tb'"], true),
    (&["DO $$BEGIN SET app.x = 'v'; END$$"], true),
    (&["SET app.x = E'a\\tb'", "DISCARD ALL"], false),
    (&["DO $$BEGIN SET app.x = 'v'; END$$", "DISCARD ALL"], false),
    (&["INSERT INTO deferred VALUES (1); SET app.x = 'v'"], false),
    (&["SELECT names_it()"], false),
    (&["SELECT names_it()", "DISCARD ALL"], false),
    (&["SELECT has_it()"], false),
    (&["CALL sets_it()"], false),
    (
        &[
            "CREATE FUNCTION another() RETURNS text LANGUAGE sql SET app.x = 'y' AS $$SELECT 'z'$$",
            "DROP FUNCTION another",
        ],
        false,
    ),
];

async fn attempt(client: &Client, statements: &[&str]) {
    for sql in statements {
        let _some_fail = client.simple_query(sql).await;
    }
}

#[test]
async fn a_value_is_its_makers_alone() {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", OBJECTS);
    let plane = Setup::writer(&server, 1).start();
    let other = plane.client().await;
    for (statements, in_sight) in WAYS {
        let alone = connect(&config_at(server.port)).await.unwrap();
        attempt(&alone, statements).await;
        let expected = one(&alone, LOOK).await;
        drop(alone);
        let maker = plane.client().await;
        assert_eq!(one(&other, LOOK).await, "none", "{statements:?}: before");
        attempt(&maker, statements).await;
        if *in_sight {
            assert_eq!(
                one(&maker, LOOK).await,
                expected,
                "{statements:?}: its maker"
            );
        }
        // A pinned session must first give up the connection.
        let is_shared = plane.plane.stats().pool.iter().all(|row| row.used == 0);
        if is_shared {
            for _ in 0..2 {
                assert_eq!(one(&other, LOOK).await, "none", "{statements:?}: another");
                if *in_sight {
                    assert_eq!(
                        one(&maker, LOOK).await,
                        expected,
                        "{statements:?}: its maker, after another"
                    );
                }
            }
        }
        drop(maker);
        assert_eq!(
            one(&other, LOOK).await,
            "none",
            "{statements:?}: another, when its maker has left"
        );
    }
}

#[test]
async fn names_and_values_come_by_protocol_and_at_start_up() {
    let (_server, plane) = in_front_of_server(1);
    let other = plane.client().await;
    for (sql, values, expected) in [
        ("SET app.x = 'v'", &[][..], "v"),
        ("SET LOCAL app.x = 'v'", &[], "none"),
        ("SELECT set_config('app.x', $1, true)", &["v"], "none"),
        ("SELECT set_config($1, $2, true)", &["App.x", "v"], "none"),
        (
            "SELECT set_config('App.x', $1, false), set_config('role', 'none', true)",
            &["v"],
            "v",
        ),
    ] {
        let maker = plane.client().await;
        let values: Vec<_> = values
            .iter()
            .map(|value| value as &(dyn tokio_postgres::types::ToSql + Sync))
            .collect();
        maker.query(sql, &values).await.unwrap();
        for _ in 0..2 {
            assert_eq!(one(&other, LOOK).await, "none", "{sql}");
            assert_eq!(one(&maker, LOOK).await, expected, "{sql}");
        }
    }
    let mut config = plane.config();
    config.options("-c app.x=mine");
    let starter = connect(&config).await.unwrap();
    for _ in 0..2 {
        assert_eq!(
            (one(&starter, LOOK).await, one(&other, LOOK).await),
            ("mine".into(), "none".into())
        );
    }
    // A statement that is skipped leaves no state.
    let mut raw = plane.raw_client().await;
    raw.send(&[
        run_unnamed("SELECT 1/0"),
        run_unnamed("SET app.x = 'v'"),
        sync(),
    ])
    .await;
    assert_eq!(raw.tags().await, "1EZI");
    assert_eq!(one(&other, LOOK).await, "none");
}

/// Sessions share connections whatever parameters are set, and also after calls of functions that
/// set nothing.
#[test]
async fn connections_are_shared_all_the_same() {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", OBJECTS);
    let plane = Setup::writer(&server, 4).start();
    let claims = "SELECT set_config('request.jwt.claims', $1, true), set_config($2, 'x', true)";
    let first = plane.client().await;
    let second = plane.client().await;
    let plain = plane.client().await;
    let caller = plane.client().await;
    for round in 0..10 {
        for client in [&first, &second] {
            run(client, "BEGIN").await;
            client
                .query(claims, &[&"{}", &"request.path"])
                .await
                .unwrap();
            run(client, "COMMIT").await;
            assert_eq!(one(client, LOOK).await, "none", "round {round}");
        }
        assert_eq!(
            one(
                &plain,
                "SELECT coalesce(nullif(current_setting('request.path', true), ''), 'none')"
            )
            .await,
            "none"
        );
        assert_eq!(one(&caller, "SELECT names_nothing()").await, "1");
    }
    // The sessions that have named the settings share one connection, and the other sessions
    // another.
    assert!(
        plane.opened() <= 4,
        "{} connections were opened",
        plane.opened()
    );
}

/// A session that begins by setting parameters needs no separate connection.
#[test]
async fn newcomers_that_name_the_same_share_their_connections() {
    let (_server, plane) = in_front_of_server(1);
    for round in 0..3 {
        for (sql, value) in [
            ("SET app.x = 'it''s'", "it's"),
            ("SET LOCAL app.x = 1", "none"),
            ("SELECT set_config('app.x', 'v', false)", "v"),
        ] {
            let newcomer = plane.client().await;
            run(&newcomer, sql).await;
            assert_eq!(one(&newcomer, LOOK).await, value, "{sql} {round}");
            let newcomer = plane.client().await;
            newcomer.execute(sql, &[]).await.unwrap();
            assert_eq!(one(&newcomer, LOOK).await, value, "{sql} {round}");
        }
        let newcomer = plane.client().await;
        newcomer
            .query_typed(
                "SELECT set_config('app.x', $1, true)",
                &[(&"v", tokio_postgres::types::Type::TEXT)],
            )
            .await
            .unwrap();
        assert_eq!(one(&newcomer, LOOK).await, "none", "{round}");
    }
    assert_eq!(plane.opened(), 1);
}

/// A loaded module's parameters have a default.
#[test]
async fn parameters_of_modules_go_back_to_their_defaults() {
    let server = Postgres::start(&["shared_preload_libraries=plpgsql"]);
    let plane = Setup::writer(&server, 1).start();
    let maker = plane.client().await;
    let other = plane.client().await;
    let look = "SHOW plpgsql.print_strict_params";
    run(&maker, "SET plpgsql.print_strict_params = on").await;
    assert_eq!(
        (one(&other, look).await, one(&maker, look).await),
        ("off".into(), "on".into())
    );
    run(&maker, "RESET plpgsql.print_strict_params").await;
    assert_eq!(
        (one(&other, look).await, one(&maker, look).await),
        ("off".into(), "off".into())
    );
    maker
        .simple_query("SET plpgsql.variable_conflict = 'nonsense'")
        .await
        .unwrap_err();
    for _ in 0..2 {
        assert_eq!(
            (one(&maker, look).await, one(&other, look).await),
            ("off".into(), "off".into())
        );
    }
}

#[test]
async fn a_server_answers_the_repeat_of_a_deferred_begin() {
    let (_server, plane) = in_front_of_server(2);
    let mut other = plane.raw_client().await;
    other.ask("BEGIN; SET LOCAL app.x = 'v'; COMMIT").await;
    let mut raw = plane.raw_client().await;
    raw.ask("BEGIN").await;
    plane.await_used(0, "the BEGIN is deferred").await;
    raw.ask("ROLLBACK").await;
    raw.send(&[run_unnamed("BEGIN"), run_unnamed("BEGIN"), sync()])
        .await;
    // The notice says that a transaction is already in progress.
    assert_eq!(read(&mut raw, 1).await.0, "12C12NCZT");
}
