//! PL/pgSQL that executes a text which no catalog shows: the server is asked what it has left.

use quorumsql_config::Protocol;
use quorumsql_harness::depth;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::eventually;
use tokio_postgres::Client;

use crate::support::{POLLING, Plane, Setup, config_at, connect, one, run, sqlstate, try_run};

/// The functions glue their text to a name. Anywhere else, it would pin without a question.
const SCHEMA: &str = "CREATE ROLE other; CREATE ROLE app LOGIN PASSWORD 'app' IN ROLE other;
    CREATE FUNCTION run(q text) RETURNS int LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT 1 AS n' || q; RETURN 1; END $$;
    CREATE PROCEDURE commits(q text) LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT 1 AS n' || q; COMMIT; PERFORM 1 / 0; END $$;
    CREATE TABLE jobs (q text); CREATE SEQUENCE numbers; GRANT ALL ON jobs, numbers TO PUBLIC;
    CREATE FUNCTION work() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT 1 AS n' || new.q; RETURN NULL; END $$;
    CREATE TRIGGER works BEFORE INSERT ON jobs FOR EACH ROW EXECUTE FUNCTION work()";

/// All session state that a client can see, except locks.
const STATE: &str = "SELECT concat_ws(' ', session_user, current_user, current_setting('work_mem'),
    current_setting('geqo'), current_setting('application_name'), current_setting('app.own', true),
    to_regclass('scratch'), (SELECT string_agg(c, '') FROM pg_listening_channels() c),
    (SELECT string_agg(name, '') FROM pg_prepared_statements WHERE from_sql),
    (SELECT string_agg(name, '') FROM pg_cursors WHERE is_holdable))";
const HAS_LOCK: &str = "SELECT pg_try_advisory_xact_lock(1)";

/// A text, the pin that it causes, and the text that ends the pin.
const LEFT: [(&str, &str, &str); 10] = [
    (
        "CREATE TEMP TABLE scratch ()",
        "temporary table",
        "SELECT run('; DROP TABLE scratch')",
    ),
    (
        "SELECT pg_advisory_lock(1)",
        "advisory lock",
        "SELECT pg_advisory_unlock(1)",
    ),
    ("LISTEN news", "LISTEN", "SELECT run('; UNLISTEN *')"),
    (
        "PREPARE p AS SELECT 1",
        "PREPARE",
        "SELECT run('; DEALLOCATE p')",
    ),
    (
        "DECLARE c CURSOR WITH HOLD FOR SELECT 1",
        "WITH HOLD cursor",
        "CLOSE c",
    ),
    ("SET geqo = off", "dynamic SQL", "DISCARD ALL"),
    ("RESET work_mem", "dynamic SQL", "DISCARD ALL"),
    ("SET app.own = changed", "dynamic SQL", "DISCARD ALL"),
    ("SET ROLE other", "dynamic SQL", "DISCARD ALL"),
    (
        "SET application_name = changed",
        "routine that may leave state",
        "DISCARD ALL",
    ),
];

fn start(connections: u32) -> (Postgres, Plane) {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", SCHEMA);
    let plane = Setup::writer(&server, connections)
        .user("app", "app")
        .start();
    (server, plane)
}

async fn log_in(port: u16) -> Client {
    let mut config = config_at(port);
    config.user("app").password("app").application_name("café");
    connect(&config).await.unwrap()
}

async fn with_settings(port: u16) -> Client {
    let client = log_in(port).await;
    run(&client, r#"SET work_mem = 8192; SET app.own = 'a"\{,}'"#).await;
    client
}

async fn until_pinned_by(plane: &Plane, reasons: &[&str]) {
    eventually(&format!("the pins are {reasons:?}"), POLLING, async || {
        let rows = plane.plane.pins(Protocol::Pgsql);
        let pins = rows.iter().filter(|row| row.sessions > 0);
        pins.map(|row| row.reason).eq(reasons.iter().copied())
            && plane.used() == reasons.len() as u64
    })
    .await;
}

/// Has the server execute `sql`, in the way with this number.
async fn execute(client: &Client, way: usize, sql: &str) {
    let hidden: String = sql.chars().rev().collect();
    let sql = format!("; {sql}");
    match way {
        0 => drop(run(client, &format!("SELECT run('{sql}')")).await),
        1 => drop(client.query("SELECT run($1)", &[&sql]).await.unwrap()),
        2 => drop(
            run(
                client,
                &format!("DO $$ BEGIN EXECUTE reverse('{hidden}'); END $$"),
            )
            .await,
        ),
        3 => assert_eq!(
            sqlstate(client, &format!("CALL commits('{sql}')")).await,
            "22012"
        ),
        _ => {
            run(client, "BEGIN").await;
            client
                .execute("INSERT INTO jobs VALUES ($1)", &[&sql])
                .await
                .unwrap();
            run(client, "COMMIT").await;
        }
    }
}

#[test]
async fn what_dynamic_sql_leaves_stays_with_its_client() {
    let (server, plane) = start(2);
    let other = log_in(plane.port).await;
    let untouched = one(&log_in(server.port).await, STATE).await;
    for (at, (sql, reason, end)) in LEFT.into_iter().enumerate() {
        for way in (0..5).filter(|way| depth(*way == at % 5, true)) {
            let direct = with_settings(server.port).await;
            execute(&direct, way, sql).await;
            let wanted = one(&direct, STATE).await;
            run(&direct, end).await;

            let client = with_settings(plane.port).await;
            execute(&client, way, sql).await;
            until_pinned_by(&plane, &[reason]).await;
            assert_eq!(one(&other, STATE).await, untouched, "{sql}, way {way}");
            assert_eq!(one(&client, STATE).await, wanted, "{sql}, way {way}");
            assert_eq!(
                one(&other, HAS_LOCK).await == "f",
                reason == "advisory lock"
            );
            run(&client, end).await;
            until_pinned_by(&plane, &[]).await;
        }
    }

    // A lock outlasts a rollback, and a pinned session keeps custom settings.
    let client = log_in(plane.port).await;
    for sql in [
        "BEGIN",
        "SELECT run('; SELECT pg_advisory_lock(1)')",
        "ROLLBACK",
    ] {
        run(&client, sql).await;
    }
    until_pinned_by(&plane, &["advisory lock"]).await;
    execute(&client, 0, "SET app.hidden = mine").await;
    assert_eq!(one(&client, "SHOW app.hidden").await, "mine");
    drop(client);
    until_pinned_by(&plane, &[]).await;
    assert_eq!(one(&other, HAS_LOCK).await, "t");
}

#[test]
async fn a_connection_is_reset_after_dynamic_sql_or_closed() {
    let (server, plane) = start(1);
    let client = with_settings(plane.port).await;
    let other = log_in(plane.port).await;
    run(&client, "SET ROLE other").await;
    // Only clients that know the same custom settings share a connection.
    run(&other, "RESET app.own").await;
    let own = one(&client, STATE).await;
    let untouched = one(&other, STATE).await;
    let prepared = other.prepare("SELECT 7").await.unwrap();
    let seeded = one(
        &log_in(server.port).await,
        "SELECT random() FROM setseed(0.5)",
    )
    .await;
    const HIDDEN: &str = "SELECT concat(current_setting('app.hidden', true))";
    // The node would follow a setting whose name it can read in the argument.
    const HIDES: &str = "SELECT set_config($n$app$n$ || $n$.hidden$n$, $n$mine$n$, false)";
    let mut opened = None;
    for way in 0..5 {
        execute(
            &client,
            way,
            &format!("{HIDES}; SELECT setseed(0.5); DEALLOCATE ALL"),
        )
        .await;
        assert_eq!(one(&client, STATE).await, own, "way {way}");
        assert_ne!(one(&other, "SELECT random()").await, seeded, "way {way}");
        assert_eq!(one(&other, HIDDEN).await, "", "way {way}");
        assert_eq!(one(&other, STATE).await, untouched, "way {way}");
        assert_eq!(
            other
                .query_one(&prepared, &[])
                .await
                .unwrap()
                .get::<_, i32>(0),
            7
        );
        execute(&client, way, "SELECT nextval($n$numbers$n$)").await;
        assert_eq!(
            sqlstate(&other, "SELECT run('; SELECT lastval()')").await,
            "55000"
        );
        if way == 0 {
            opened = Some(plane.opened());
        }
    }
    assert_eq!(Some(plane.opened()), opened);

    // Pipelined transactions are checked one by one.
    let statement = client.prepare("SELECT run($1)").await.unwrap();
    let hides = format!("; {HIDES}");
    let hides = [&hides as _];
    let (first, second) = tokio::join!(
        client.query(&statement, &hides),
        client.query(&statement, &[&"; SELECT 1"]),
    );
    assert!(first.is_ok() && second.is_ok());
    assert_eq!(one(&other, HIDDEN).await, "");

    // The check fails, so the connection is closed with its lock, and both clients go on.
    let _revoked = server.root("demo", "REVOKE EXECUTE ON FUNCTION pg_cursor() FROM PUBLIC");
    execute(&client, 0, &format!("{HIDES}; SELECT pg_advisory_lock(1)")).await;
    assert_eq!(one(&other, HIDDEN).await, "");
    assert_eq!(one(&client, "SHOW work_mem").await, "8MB");
    assert!(Some(plane.opened()) > opened);
    assert_eq!(
        try_run(&log_in(server.port).await, "SELECT pg_advisory_lock(1)").await,
        Ok(())
    );
}

#[test]
async fn a_composed_write_costs_a_reset_and_no_login() {
    let (server, plane) = start(1);
    let _made = server.root(
        "demo",
        "CREATE TABLE log (id serial); GRANT ALL ON log, log_id_seq TO PUBLIC; GRANT ALL ON SCHEMA public TO app;
         CREATE FUNCTION adds(suffix text) RETURNS void LANGUAGE plpgsql
         AS $$ BEGIN EXECUTE 'INSERT INTO log' || suffix || ' DEFAULT VALUES'; END $$",
    );
    let client = with_settings(plane.port).await;
    let other = log_in(plane.port).await;
    run(&other, "RESET app.own").await;
    let own = one(&client, STATE).await;
    let untouched = one(&other, STATE).await;
    run(&other, "SELECT adds('')").await;
    plane.await_used(0, "the reset").await;
    let opened = plane.opened();
    run(&client, "SELECT adds('')").await;
    assert_eq!(one(&other, STATE).await, untouched);
    assert_eq!(one(&client, STATE).await, own);

    // A migration's dynamic DDL puts no other client in doubt.
    run(&other, "CREATE TABLE plans ()").await;
    for column in ["a", "b", "c"] {
        let step = format!(
            "DO $$ BEGIN EXECUTE format('ALTER TABLE %I ADD {column} int', 'plans'); END $$"
        );
        run(&other, &step).await;
        run(&client, "INSERT INTO log DEFAULT VALUES").await;
    }
    assert_eq!(plane.opened(), opened);
    run(&client, "SELECT adds('')").await;
    let is_last = "SELECT lastval() = max(id) FROM log";
    assert_eq!(one(&client, is_last).await, "t");
}

#[test]
async fn computed_code_pins_but_computed_names_and_numbers_do_not() {
    let (server, plane) = start(2);
    let _made = server.root(
        "demo",
        "CREATE TABLE rules AS SELECT $$set_config('app.hidden', 'mine', false)$$ AS expr;
         CREATE FUNCTION applies() RETURNS void SECURITY DEFINER LANGUAGE plpgsql AS $$ DECLARE rule record;
           BEGIN FOR rule IN TABLE rules LOOP EXECUTE 'SELECT ' || rule.expr; END LOOP; END $$;
         CREATE FUNCTION appends(rest text) RETURNS void SECURITY DEFINER LANGUAGE plpgsql
           AS $$ BEGIN EXECUTE format('SELECT 1; %s', rest); END $$;
         CREATE TABLE events (tenant text, id int); CREATE TABLE events_a (id int); GRANT ALL ON events, events_a, rules TO app;
         CREATE FUNCTION routes() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
           EXECUTE 'INSERT INTO events_' || new.tenant || ' VALUES (' || new.id || ')'; RETURN NULL; END $$;
         CREATE TRIGGER routes BEFORE INSERT ON events FOR EACH ROW EXECUTE FUNCTION routes();
         CREATE FUNCTION forgets(place regclass, n bigint) RETURNS void LANGUAGE plpgsql
           AS $$ BEGIN EXECUTE format('DELETE FROM %s WHERE id IN (%s, %s)', place, n, $2); END $$",
    );
    let client = log_in(plane.port).await;
    let other = log_in(plane.port).await;
    run(&client, "INSERT INTO events VALUES ('a', 1)").await;
    run(&client, "SELECT forgets('events_a', 1)").await;
    until_pinned_by(&plane, &[]).await;

    for (sql, setting, value) in [
        (
            "SELECT appends($$LOAD 'auto_explain'$$)",
            "auto_explain.log_analyze",
            "off",
        ),
        ("SELECT applies()", "app.hidden", "mine"),
        (
            "SELECT query_to_xml('SELECT ' || expr, true, true, '') FROM rules",
            "app.hidden",
            "mine",
        ),
    ] {
        let look = format!("SELECT concat(current_setting('{setting}', true))");
        run(&client, sql).await;
        assert_eq!(one(&client, &look).await, value, "{sql}");
        assert_eq!(one(&other, &look).await, "", "{sql}");
        run(&client, "DISCARD ALL").await;
        until_pinned_by(&plane, &[]).await;
        assert_eq!(one(&client, &look).await, "", "{sql}");
    }
}
