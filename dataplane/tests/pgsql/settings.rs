//! Settings and roles: what a client gave at start-up is what RESET leads back to, at once; what a server refuses fails the statement.

use std::process::Command;

use quorumsql_config::rules::RuleRow;
use quorumsql_harness::installed::is_chosen;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{equal, eventually};
use tokio_postgres::Client;

use crate::phases::outcome;
use crate::routing::to_reader;
use crate::support::{
    POLLING, Plane, Setup, UTF8, connect, directly, in_front_of_server, one, raw_client_with, run,
    sqlstate, told, try_run,
};

async fn client_with(plane: &Plane, options: &str) -> Client {
    let mut config = plane.config();
    config.options(options);
    connect(&config).await.expect("the options are right")
}

#[test]
async fn each_client_has_the_role_that_it_began_with() {
    let (server, plane) = in_front_of_server(1);
    let _made = server.root(
        "demo",
        "CREATE ROLE app_ro; CREATE ROLE other; GRANT app_ro, other TO demo",
    );
    let reader = client_with(&plane, "-c role=app_ro").await;
    let plain = plane.client().await;
    let look = "SELECT current_user";
    for (maker, sql, expected) in [
        (&reader, "SELECT 1", "app_ro"),
        (&reader, "RESET ALL", "app_ro"),
        (&reader, "SET ROLE demo; RESET ROLE", "app_ro"),
        (&reader, "SET ROLE NONE", "demo"),
        (&reader, "RESET ROLE", "app_ro"),
        (&reader, "SET ROLE other; RESET ALL; RESET ROLE", "app_ro"),
        (&plain, "SET ROLE other; SET ROLE NONE", "demo"),
        (&plain, "RESET ROLE", "demo"),
        (
            &reader,
            "SET SESSION AUTHORIZATION other; RESET SESSION AUTHORIZATION",
            "app_ro",
        ),
        (&reader, "DISCARD ALL", "app_ro"),
        (&reader, "SET ROLE other; SELECT 1", "other"),
        (&reader, "DISCARD ALL", "app_ro"),
    ] {
        run(maker, sql).await;
        let (other, theirs) = if std::ptr::eq(maker, &reader) {
            (&plain, "demo")
        } else {
            (&reader, "app_ro")
        };
        for _ in 0..2 {
            assert_eq!(one(maker, look).await, expected, "{sql}");
            if plane.used() == 0 {
                assert_eq!(one(other, look).await, theirs, "{sql}");
            }
        }
    }
}

/// An older server refuses NULL, and sends no warning. The node must then do the same.
#[test]
async fn an_empty_path_and_an_expiring_password_are_as_on_the_server() {
    let server = Postgres::start(&[]);
    let expire =
        "DO $$ BEGIN EXECUTE format('ALTER ROLE demo VALID UNTIL %L', now() + '2 days'); END $$";
    let _made = server.root("demo", expire);
    let plane = Setup::writer(&server, 1).start();
    let psql = |port: u16| {
        let target = format!("host=127.0.0.1 port={port} user=demo password=demo dbname=demo");
        let mut psql = Command::new(Postgres::client_program("psql"));
        let output = psql.args(["-Xc", "SELECT 1", &target]).output().unwrap();
        String::from_utf8_lossy(&output.stderr).contains("password will expire")
    };
    let port = plane.config().get_ports()[0];
    let is_newest = is_chosen("postgresql-19");
    assert_eq!([server.port, port, port].map(psql), [is_newest; 3]);

    let client = plane.client().await;
    let is_set = try_run(&client, "SET search_path = NULL").await.is_ok();
    assert_eq!(is_set, is_newest);
    run(&plane.client().await, "SET search_path = other").await;
    let expected = if is_set { "" } else { r#""$user", public"# };
    assert_eq!(one(&client, "SHOW search_path").await, expected);
}

/// The role is the server's own setting for the user, of which no client says a word.
#[test]
async fn a_role_that_the_server_gives_is_there_behind_discard_all() {
    let server = Postgres::start(&[]);
    let _made = server.root(
        "demo",
        "CREATE ROLE owner; GRANT owner TO demo; ALTER ROLE demo SET role = owner",
    );
    let plane = Setup::writer(&server, 1).start();
    let first = plane.client().await;
    let second = plane.client().await;
    for sql in [
        "SET work_mem = '8MB'; SELECT 1",
        "DISCARD ALL",
        "CREATE TEMP TABLE t ()",
        "DISCARD ALL",
        "SET ROLE NONE",
    ] {
        run(&first, sql).await;
        if plane.used() == 0 {
            assert_eq!(one(&second, "SELECT current_user").await, "owner", "{sql}");
        }
    }
    run(&first, "CREATE TEMP TABLE t ()").await;
    drop(first);
    assert_eq!(one(&second, "SELECT current_user").await, "owner");
}

#[test]
async fn a_reset_is_in_force_at_once() {
    let (server, plane) = in_front_of_server(1);
    let _made = server.root(
        "demo",
        "CREATE SCHEMA mine; CREATE TABLE mine.t (i int); CREATE TABLE public.t (i int)",
    );
    let client = client_with(&plane, "-c search_path=mine -c app.tenant=1").await;
    run(&client, "SET search_path = public").await;
    run(&client, "RESET search_path; INSERT INTO t VALUES (1)").await;
    run(
        &client,
        "SET search_path = public; SET search_path TO DEFAULT; INSERT INTO t VALUES (2)",
    )
    .await;
    run(
        &client,
        "SET search_path = public; RESET ALL; INSERT INTO t VALUES (3)",
    )
    .await;
    assert_eq!(
        one(
            &client,
            "SELECT (SELECT count(*) FROM mine.t) || ' ' || (SELECT count(*) FROM public.t)"
        )
        .await,
        "3 0"
    );
    for texts in [
        &["BEGIN; RESET ALL; SET LOCAL app.tenant = '2'"][..],
        &["BEGIN", "RESET ALL", "SET LOCAL app.tenant = '2'"],
    ] {
        for sql in texts {
            run(&client, sql).await;
        }
        assert_eq!(one(&client, "SHOW app.tenant").await, "2");
        run(&client, "COMMIT").await;
        assert_eq!(one(&client, "SHOW app.tenant").await, "1");
    }
}

/// The name of the client's application is the one thing that a connection is given behind a RESET: clients differ by it and share connections.
#[test]
async fn the_name_of_an_application_comes_back_before_the_next_statement() {
    let (_server, plane) = in_front_of_server(1);
    let mut clients = Vec::new();
    for name in ["one", "two"] {
        let mut config = plane.config();
        config.application_name(name);
        clients.push((name, connect(&config).await.unwrap()));
    }
    for (name, client) in &clients {
        run(client, "BEGIN").await;
        run(client, "RESET ALL").await;
        assert_eq!(one(client, "SHOW application_name").await, *name);
        run(client, "COMMIT").await;
    }
    assert_eq!(plane.opened(), 1);
}

/// A reset on a connection that was opened without a name is told as what it means to the client, and only if that is news.
#[test]
async fn the_name_of_an_application_is_told_as_it_is() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = raw_client_with(plane.port, &[UTF8, ("application_name", "mine")]).await;
    for (sql, told) in [
        ("SET application_name = 'x'", Some("x")),
        ("RESET ALL", Some("mine")),
        ("RESET ALL", None),
        ("SET application_name = 'y'; RESET application_name", None),
        ("DISCARD ALL", None),
        (
            "SELECT set_config('application_name', 'z', false)",
            Some("z"),
        ),
        ("DISCARD ALL", Some("mine")),
    ] {
        raw.query(sql).await;
        let mut heard = None;
        while let Some((tag, body)) = raw.next().await.filter(|(tag, _)| *tag != b'Z') {
            if tag == b'S' {
                heard = Some(String::from_utf8_lossy(&body).replace('\0', " "));
            }
        }
        assert_eq!(
            heard,
            told.map(|told| format!("application_name {told} ")),
            "{sql}"
        );
    }
}

/// The setting names an object that only the writer has.
#[test]
async fn a_setting_that_a_server_refuses_fails_each_statement_there() {
    let server = Postgres::start(&[]);
    let reader = Postgres::start(&[]);
    let _made = server.root(
        "demo",
        "CREATE TEXT SEARCH CONFIGURATION public.mine (COPY = simple)",
    );
    let rule = RuleRow {
        match_digest: Some("^SHOW".into()),
        ..to_reader()
    };
    let plane = Setup::writer(&server, 1)
        .reader(&reader, 1)
        .rule(rule)
        .start();
    let client = plane.client().await;
    let other = plane.client().await;
    run(&other, "SHOW port").await;
    run(&client, "SET default_text_search_config = 'public.mine'").await;
    for _ in 0..3 {
        assert_eq!(sqlstate(&client, "SHOW port").await, "22023");
        assert_eq!(
            one(
                &client,
                "SELECT current_setting('default_text_search_config')"
            )
            .await,
            "public.mine"
        );
        assert_eq!(one(&other, "SHOW port").await, reader.port.to_string());
    }
    assert_eq!(plane.opened(), 2, "a connection outlives a refusal");
}

/// In SJIS the last byte of `Á` takes the backslash that is to escape the next one.
#[test]
async fn no_parameter_of_start_up_is_read_as_sql() {
    let (server, plane) = in_front_of_server(1);
    let crafted = "Á\\', false); CREATE TABLE injected (); --";
    let options = "-c app.x=Á\\\\',\\ false);\\ CREATE\\ TABLE\\ injected\\ ();\\ --";
    for more in [
        &[("client_encoding", "SJIS"), ("application_name", crafted)][..],
        &[
            ("client_encoding", "SJIS"),
            ("backslash_quote", "on"),
            ("options", options),
        ],
        &[
            ("client_encoding", "BIG5"),
            ("work_mem", "5MB"),
            ("app.x", crafted),
        ],
    ] {
        let mut hostile = raw_client_with(plane.port, &[&[UTF8], more].concat()).await;
        for sql in [
            "SELECT 1",
            "SET work_mem = '6MB'",
            "BEGIN",
            "RESET ALL",
            "SELECT 1",
            "COMMIT",
        ] {
            let (_, errors) = outcome(&mut hostile, sql).await;
            assert_eq!(errors, Vec::<String>::new(), "{sql}");
        }
        // The hostile client may be pinned.
        drop(hostile);
        assert_eq!(one(&plane.client().await, "SELECT 1").await, "1");
    }
    assert_eq!(
        directly(
            &server,
            "SELECT coalesce(to_regclass('injected')::text, 'none')"
        ),
        "none"
    );
}

/// The previous client's encoding must not decide how the next client's values are read.
#[test]
async fn a_value_is_read_in_its_clients_encoding() {
    let (server, plane) = in_front_of_server(1);
    let _made = server.root(
        "demo",
        "CREATE SCHEMA \"日本\"; CREATE TABLE \"日本\".t AS SELECT 'mine'::text",
    );
    let latin = plane.client().await;
    let own = plane.client().await;
    run(&own, "SET search_path = \"日本\"").await;
    for _ in 0..2 {
        run(&latin, "SET client_encoding = 'LATIN1'").await;
        assert_eq!(one(&own, "TABLE t").await, "mine");
    }
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn new_sessions_see_what_is_set_for_their_role() {
    let (_server, plane) = in_front_of_server(1);
    let maker = plane.client().await;
    for (sql, expected) in [
        ("ALTER ROLE demo SET search_path = mine", "mine"),
        ("ALTER USER demo SET search_path = other", "other"),
        (
            "BEGIN; ALTER ROLE demo RESET search_path; COMMIT",
            "\"$user\", public",
        ),
        ("ALTER DATABASE demo SET search_path = theirs", "theirs"),
    ] {
        run(&maker, sql).await;
        assert_eq!(
            one(&plane.client().await, "SHOW search_path").await,
            expected,
            "{sql}"
        );
    }
    run(&maker, "BEGIN; ALTER DATABASE demo SET search_path = never").await;
    run(&maker, "ROLLBACK").await;
    assert_eq!(
        one(&plane.client().await, "SHOW search_path").await,
        "theirs"
    );
}

#[test]
async fn what_savepoints_leave_of_settings_stays() {
    let (_server, plane) = in_front_of_server(1);
    let other = plane.client().await;
    for (sql, expected) in [
        (
            "BEGIN; SAVEPOINT s; SET work_mem = '5MB'; RELEASE s; COMMIT",
            "5MB",
        ),
        (
            "BEGIN; SET work_mem = '5MB'; SAVEPOINT s; SELECT 1; ROLLBACK TO s; COMMIT",
            "5MB",
        ),
        (
            "BEGIN; SAVEPOINT s; SET work_mem = '5MB'; ROLLBACK TO s; ROLLBACK",
            "4MB",
        ),
        (
            "BEGIN; SAVEPOINT s; SET work_mem = '5MB'; SAVEPOINT s; SET work_mem = '6MB'; RELEASE s; ROLLBACK TO s; COMMIT",
            "4MB",
        ),
        (
            "BEGIN; SET work_mem = '7MB'; SAVEPOINT a; SET work_mem = '5MB'; SAVEPOINT b; RELEASE a; COMMIT",
            "5MB",
        ),
    ] {
        let client = plane.client().await;
        for statement in sql.split("; ") {
            run(&client, statement).await;
        }
        assert_eq!(
            (one(&client, "SHOW work_mem").await, plane.used()),
            (expected.into(), 0),
            "{sql}"
        );

        assert_eq!(
            (
                one(&other, "SHOW work_mem").await,
                one(&client, "SHOW work_mem").await
            ),
            ("4MB".into(), expected.into()),
            "{sql}"
        );
        drop(client);
        plane.await_used(0, "the connection is given back").await;
        assert_eq!(one(&other, "SHOW work_mem").await, "4MB", "{sql}");
    }
}

#[test]
async fn what_a_function_sets_is_its_clients() {
    let server = Postgres::start(&[]);
    let objects = "
        CREATE FUNCTION set_tenant(int) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.tenant', $1::text, false)$$;
        CREATE FUNCTION \"Nested\"(int) RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN set_tenant($1); END$$;
        CREATE FUNCTION sets() RETURNS int LANGUAGE plpgsql AS $$BEGIN --\tfor a while
            SET work_mem = '8MB'; RETURN 1; END$$;
        CREATE TABLE t (i int);
        CREATE FUNCTION harmless(int) RETURNS int LANGUAGE plpgsql AS $$BEGIN
            UPDATE t SET i = $1; SET LOCAL lock_timeout = 5; RETURN count(*) FROM t; END$$;";
    let _made = server.root("demo", objects);
    let plane = Setup::writer(&server, 2).start();
    let other = plane.client().await;
    let look = "SELECT coalesce(current_setting('app.tenant', true), 'NULL') || current_setting('work_mem')";
    for (sql, mine, keeps) in [
        ("SELECT harmless(1)", "NULL4MB", 0),
        ("SELECT set_tenant(1)", "14MB", 0),
        ("SELECT \"Nested\"(2)", "24MB", 0),
        ("DO $$BEGIN PERFORM \"Nested\"(3); END$$", "34MB", 0),
        ("SELECT sets()", "NULL8MB", 0),
        ("SELECT harmless(2), harmless(3)", "NULL4MB", 0),
        (
            "CREATE OR REPLACE FUNCTION harmless(int) RETURNS int LANGUAGE sql AS 'SELECT public.sets()'; SELECT harmless(1)",
            "NULL8MB",
            1,
        ),
        ("SELECT harmless(1)", "NULL8MB", 0),
    ] {
        for by_protocol in [false, true] {
            if by_protocol && sql.contains("; ") {
                continue;
            }
            let client = plane.client().await;
            if by_protocol {
                client.execute(sql, &[]).await.unwrap();
            } else {
                run(&client, sql).await;
            }
            if keeps == 0 {
                eventually(
                    "the server has said that nothing is there",
                    POLLING,
                    async || equal(plane.used(), 0),
                )
                .await;
            }
            for _ in 0..2 {
                assert_eq!(
                    (one(&client, look).await, one(&other, look).await),
                    (mine.into(), "NULL4MB".into()),
                    "{sql}"
                );
                assert_eq!(plane.used(), keeps, "{sql}");
            }
            drop(client);
            plane.await_used(0, "the connection is given up").await;
        }
    }
}

/// A session that a function has tied to a reader could not write.
#[test]
async fn what_may_tie_a_session_runs_on_the_writer() {
    let server = Postgres::start(&[]);
    let reader = Postgres::start(&[]);
    let objects = "CREATE FUNCTION tie() RETURNS text LANGUAGE sql AS $$SELECT set_config('app.x', current_setting('port'), false)$$;
        CREATE FUNCTION harmless() RETURNS text LANGUAGE sql AS $$SELECT current_setting('port')$$; CREATE TABLE t (i int)";
    for database in [&server, &reader] {
        let _made = database.root("demo", objects);
    }
    let rule = RuleRow {
        match_digest: Some("^SELECT".into()),
        ..to_reader()
    };
    let plane = Setup::writer(&server, 2)
        .reader(&reader, 2)
        .rule(rule)
        .start();
    for _ in 0..2 {
        let client = plane.client().await;
        assert_eq!(one(&client, "SELECT tie()").await, server.port.to_string());
        run(&client, "INSERT INTO t VALUES (1)").await;
    }
    let client = plane.client().await;
    let _first = one(&client, "SELECT harmless()").await;
    plane.await_used(0, "it is known to be harmless").await;
    assert_eq!(
        one(&client, "SELECT harmless()").await,
        reader.port.to_string()
    );
    run(&client, "CREATE FUNCTION writes() RETURNS text LANGUAGE sql AS $$INSERT INTO t VALUES (1) RETURNING current_setting('port')$$")
        .await;
    for _ in 0..3 {
        assert_eq!(
            one(&client, "SELECT writes()").await,
            server.port.to_string(),
            "also when it is known"
        );
    }
}

/// Migrations replace functions in a transaction, while other clients call the functions.
#[test]
async fn a_function_that_is_replaced_in_a_transaction_is_looked_at_again() {
    let (_server, plane) = in_front_of_server(3);
    let migration = plane.client().await;
    let client = plane.client().await;
    let function = |body: &str| {
        format!(
            "CREATE OR REPLACE FUNCTION changing() RETURNS text LANGUAGE sql AS $$SELECT {body}$$"
        )
    };
    run(&migration, &function("'harmless'")).await;
    run(&migration, "BEGIN").await;
    run(&migration, &function("set_config('app.x', 'mine', false)")).await;
    assert_eq!(one(&client, "SELECT changing()").await, "harmless");
    run(&migration, "COMMIT").await;
    plane.await_used(0, "nobody has a connection").await;
    assert_eq!(one(&client, "SELECT changing()").await, "mine");
    let look = "SELECT current_setting('app.x', true)";
    assert_eq!(one(&migration, look).await, "NULL");
    assert_eq!(one(&client, look).await, "mine");
}

#[test]
async fn a_function_that_is_replaced_by_other_ddl_is_looked_at_again() {
    let (_server, plane) = in_front_of_server(8);
    let migration = plane.client().await;
    let other = plane.client().await;
    let sets = "RETURNS text LANGUAGE sql AS $$SELECT set_config('app.x', 'mine', false)$$";
    run(&migration, &format!("CREATE FUNCTION sets() {sets}")).await;
    for (name, ddl) in [
        (
            "renamed",
            "DROP FUNCTION renamed; ALTER ROUTINE sets RENAME TO renamed".to_owned(),
        ),
        (
            "in_block",
            format!("DO $do$BEGIN CREATE OR REPLACE FUNCTION in_block() {sets}; END$do$"),
        ),
    ] {
        let client = plane.client().await;
        run(
            &migration,
            &format!("CREATE FUNCTION {name}() RETURNS text LANGUAGE sql AS $$SELECT 'harmless'$$"),
        )
        .await;
        assert_eq!(one(&client, &format!("SELECT {name}()")).await, "harmless");
        run(&migration, &ddl).await;
        assert_eq!(one(&client, &format!("SELECT {name}()")).await, "mine");
        assert_eq!(
            one(
                &other,
                "SELECT coalesce(current_setting('app.x', true), '')"
            )
            .await,
            "",
            "{ddl}"
        );
    }
}

#[test]
async fn a_function_that_one_transaction_cannot_see_is_not_taken_for_harmless() {
    let (_server, plane) = in_front_of_server(8);
    let other = plane.client().await;
    for (name, blinding) in [
        ("newer", "SELECT 1"),
        ("dropped", "ROLLBACK; BEGIN; DROP FUNCTION dropped"),
    ] {
        let blind = plane.client().await;
        let client = plane.client().await;
        run(&blind, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await;
        run(&other, &format!("CREATE FUNCTION {name}() RETURNS text LANGUAGE sql AS $$SELECT set_config('app.x', 'mine', false)$$")).await;
        for sql in blinding.split("; ") {
            run(&blind, sql).await;
        }
        let _may_fail = blind.simple_query(&format!("SELECT {name}()")).await;
        run(&blind, "ROLLBACK").await;
        assert_eq!(one(&client, &format!("SELECT {name}()")).await, "mine");
        assert_eq!(
            one(
                &other,
                "SELECT coalesce(current_setting('app.x', true), '')"
            )
            .await,
            "",
            "{name}"
        );
    }
}

#[test]
async fn set_local_lasts_though_a_statement_is_prepared_anew() {
    let (_server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    let other = plane.client().await;
    // The reset lets the same connections serve both clients.
    run(&other, "RESET app.x").await;
    for (parameter, values, is_used) in [
        ("app.x", ["1", "2", "3"], true),
        ("timezone", ["UTC", "Asia/Tokyo", "Europe/Rome"], false),
    ] {
        run(&client, &format!("SET {parameter} = '{}'", values[0])).await;
        let statement = client
            .prepare(&format!("SELECT current_setting('{parameter}')"))
            .await
            .unwrap();
        run(&client, &format!("SET {parameter} = '{}'", values[1])).await;
        // The connection that knows the statement is taken.
        run(&other, "BEGIN").await;
        run(&client, "BEGIN").await;
        run(&client, &format!("SET LOCAL {parameter} = '{}'", values[2])).await;
        match client.query_one(&statement, &[]).await {
            Ok(row) => assert_eq!(
                (row.get::<_, &str>(0), is_used),
                (values[2], true),
                "{parameter}"
            ),
            Err(error) => assert_eq!(
                (told(&error).0.as_str(), is_used),
                ("0A000", false),
                "{parameter}"
            ),
        }
        run(&client, "ROLLBACK").await;
        run(&other, "ROLLBACK").await;
    }
}

/// Found by `date` of PostgreSQL's regression tests.
#[test]
async fn half_a_date_style_keeps_the_client_s_own_other_half() {
    let (_server, plane) = in_front_of_server(1);
    // JDBC begins so.
    let first = client_with(&plane, "-c datestyle=ISO").await;
    let second = client_with(&plane, "-c datestyle=ISO").await;
    run(&first, "SET datestyle TO sql").await;
    run(&first, "SET datestyle TO dmy").await;
    assert_eq!(one(&second, "SHOW datestyle").await, "ISO, MDY");
    assert_eq!(one(&first, "SHOW datestyle").await, "SQL, DMY");
}
