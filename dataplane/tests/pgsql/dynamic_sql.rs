//! PL/pgSQL that executes a text which no catalog shows: the server is asked what it has left.

use quorumsql_config::Protocol;
use quorumsql_harness::depth;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{equal, eventually};
use tokio_postgres::Client;

use crate::support::{POLLING, Plane, Setup, config_at, connect, one, run, sqlstate, try_run};

/// The functions run one of the `{texts}`, by its number.
const SCHEMA: &str = "CREATE ROLE other; CREATE ROLE app LOGIN PASSWORD 'app' IN ROLE other;
    CREATE FUNCTION run(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN EXECUTE reverse(({texts})[n]); RETURN 1; END $$;
    CREATE PROCEDURE commits(n int) LANGUAGE plpgsql AS $$ BEGIN PERFORM run(n); COMMIT; PERFORM 1 / 0; END $$;
    CREATE TABLE jobs (n int); CREATE SEQUENCE numbers; GRANT ALL ON jobs, numbers TO PUBLIC;
    CREATE FUNCTION work() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM run(new.n); RETURN NULL; END $$;
    CREATE TRIGGER works BEFORE INSERT ON jobs FOR EACH ROW EXECUTE FUNCTION work()";

/// All session state that a client can see, except locks.
const STATE: &str = "SELECT concat_ws(' ', session_user, current_user, current_setting('work_mem'),
    current_setting('geqo'), current_setting('timezone'), current_setting('application_name'), current_setting('app.own', true),
    to_regclass('scratch'), (SELECT string_agg(c, '') FROM pg_listening_channels() c),
    (SELECT string_agg(name, '') FROM pg_prepared_statements WHERE from_sql),
    (SELECT string_agg(name, '') FROM pg_cursors WHERE is_holdable))";
const HAS_LOCK: &str = "SELECT pg_try_advisory_xact_lock(1)";

/// A text, the pin that it causes unless its setting follows the session, and the text that ends it.
const LEFT: [(&str, &str, &str); 11] = [
    (
        "CREATE TEMP TABLE scratch ()",
        "temporary table",
        "DROP TABLE scratch",
    ),
    (
        "SELECT pg_advisory_lock(1)",
        "advisory lock",
        "SELECT pg_advisory_unlock(1)",
    ),
    ("LISTEN news", "LISTEN", "UNLISTEN *"),
    ("PREPARE p AS SELECT 1", "PREPARE", "DEALLOCATE p"),
    (
        "DECLARE c CURSOR WITH HOLD FOR SELECT 1",
        "WITH HOLD cursor",
        "CLOSE c",
    ),
    ("SET geqo = off", "", "DISCARD ALL"),
    ("RESET work_mem", "", "DISCARD ALL"),
    ("SET app.own = changed", "", "DISCARD ALL"),
    ("SET timezone = 9", "", "DISCARD ALL"),
    ("SET ROLE other", "", "DISCARD ALL"),
    (
        "SET application_name = changed",
        "routine that may leave state",
        "DISCARD ALL",
    ),
];

const HIDES: &str = "SET app.hidden = mine";
const HIDES_MORE: &str = "SET app.hidden = mine; SELECT setseed(0.5); DEALLOCATE ALL";
const HIDES_AND_LOCKS: &str = "SET app.hidden = mine; SELECT pg_advisory_lock(1)";
const DRAWS: &str = "SELECT nextval($n$numbers$n$)";

/// The texts that the functions can run, besides those of [`LEFT`].
const TEXTS: [&str; 9] = [
    HIDES,
    HIDES_MORE,
    HIDES_AND_LOCKS,
    DRAWS,
    "SELECT lastval()",
    "SELECT 1",
    "DROP TABLE scratch",
    "UNLISTEN *",
    "DEALLOCATE p",
];

fn texts() -> impl Iterator<Item = &'static str> {
    TEXTS.into_iter().chain(LEFT.map(|(sql, ..)| sql))
}

/// The number by which the functions know `sql`.
fn number(sql: &str) -> Option<i32> {
    (1..).zip(texts()).find(|it| it.1 == sql).map(|it| it.0)
}

/// A literal that no scan understands.
fn reversed(sql: &str) -> String {
    format!("'{}'", String::from_iter(sql.chars().rev()))
}

/// A statement that runs `sql` through a function, if the functions know it.
fn through_function(sql: &str) -> String {
    number(sql).map_or(sql.into(), |n| format!("SELECT run({n})"))
}

fn start(connections: u32) -> (Postgres, Plane) {
    let server = Postgres::start(&[]);
    let texts = format!("ARRAY[{}]", Vec::from_iter(texts().map(reversed)).join(","));
    let _made = server.root("demo", &SCHEMA.replace("{texts}", &texts));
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
        let found = (Vec::from_iter(pins.map(|row| row.reason)), plane.used());
        equal(found, (reasons.to_vec(), reasons.len() as u64))
    })
    .await;
}

/// Has the server execute `sql`, in the way with this number.
async fn execute(client: &Client, way: usize, sql: &str) {
    let n = number(sql).unwrap();
    match way {
        0 => drop(run(client, &through_function(sql)).await),
        1 => drop(client.query("SELECT run($1)", &[&n]).await.unwrap()),
        2 => {
            let block = format!("DO $$ BEGIN EXECUTE reverse({}); END $$", reversed(sql));
            run(client, &block).await;
        }
        3 => assert_eq!(
            sqlstate(client, &format!("CALL commits({n})")).await,
            "22012"
        ),
        _ => {
            run(client, "BEGIN").await;
            client
                .execute("INSERT INTO jobs VALUES ($1)", &[&n])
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
        let end = &through_function(end);
        for way in (0..5).filter(|way| depth(*way == at % 5, true)) {
            let direct = with_settings(server.port).await;
            execute(&direct, way, sql).await;
            let wanted = one(&direct, STATE).await;
            run(&direct, end).await;

            let client = with_settings(plane.port).await;
            execute(&client, way, sql).await;
            let pin = (!reason.is_empty()).then_some(reason);
            until_pinned_by(&plane, pin.as_slice()).await;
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
        &through_function("SELECT pg_advisory_lock(1)"),
        "ROLLBACK",
    ] {
        run(&client, sql).await;
    }
    until_pinned_by(&plane, &["advisory lock"]).await;
    execute(&client, 0, HIDES).await;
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
    // No text names the setting, so the node cannot ask for it.
    const HIDDEN: &str = "SELECT concat(current_setting(reverse('neddih.ppa'), true))";
    let mut opened = None;
    for way in 0..5 {
        execute(&client, way, HIDES_MORE).await;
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
        execute(&client, way, DRAWS).await;
        assert_eq!(
            sqlstate(&other, &through_function("SELECT lastval()")).await,
            "55000"
        );
        if way == 0 {
            opened = Some(plane.opened());
        }
    }
    assert_eq!(Some(plane.opened()), opened);

    // Pipelined transactions are checked one by one.
    let statement = client.prepare("SELECT run($1)").await.unwrap();
    let numbers = [HIDES, "SELECT 1"].map(number);
    let [hides, selects] = numbers.each_ref().map(|n| [n as _]);
    let (first, second) = tokio::join!(
        client.query(&statement, &hides),
        client.query(&statement, &selects),
    );
    assert!(first.is_ok() && second.is_ok());
    assert_eq!(one(&other, HIDDEN).await, "");

    // The check fails, so the connection is closed with its lock, and both clients go on.
    let _revoked = server.root("demo", "REVOKE EXECUTE ON FUNCTION pg_cursor() FROM PUBLIC");
    execute(&client, 0, HIDES_AND_LOCKS).await;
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
         AS $$ BEGIN EXECUTE 'INSERT INTO ' || quote_ident('log' || suffix) || ' SELECT ' || quote_literal(nextval('log_id_seq')) || '::int'; END $$",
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
async fn quoted_names_and_numbers_do_not_pin() {
    let (server, plane) = start(1);
    let _made = server.root(
        "demo",
        "CREATE TYPE region AS ENUM ('eu'); CREATE TABLE events (tenant text, region region, id int); CREATE TABLE events_eu (id int);
         CREATE FUNCTION routes() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
           EXECUTE 'INSERT INTO ' || TG_ARGV[0] || new.region || ' VALUES (' || new.id || ')';
           EXECUTE format('INSERT INTO %I (id) VALUES ($1)', 'events_' || new.tenant) USING new.id; RETURN NULL; END $$;
         CREATE TRIGGER routes BEFORE INSERT ON events FOR EACH ROW EXECUTE FUNCTION routes('public.events_', 2);
         CREATE FUNCTION forgets(place regclass, ids bigint[]) RETURNS void LANGUAGE plpgsql
           AS $$ BEGIN EXECUTE format('DELETE FROM %s WHERE id IN (%s)', place, array_to_string(ids, ',')); END $$;
         CREATE VIEW fixed AS SELECT query_to_xml('SELECT 1', true, true, '');
         GRANT ALL ON ALL TABLES IN SCHEMA public TO app",
    );
    let client = log_in(plane.port).await;
    run(&client, "INSERT INTO events VALUES ('eu', 'eu', 1)").await;
    run(&client, "SELECT forgets('events_eu', '{1,2}')").await;
    run(&client, "TABLE fixed").await;
    until_pinned_by(&plane, &[]).await;
}

#[test]
async fn what_unquoted_texts_and_computed_calls_leave_reaches_no_other_client() {
    let (server, plane) = start(2);
    let _made = server.root(
        "demo",
        "CREATE TABLE rules AS SELECT $$set_config('app.hidden', 'mine', false)$$ AS expr;
         CREATE FUNCTION applies() RETURNS void SECURITY DEFINER LANGUAGE plpgsql AS $$ DECLARE rule record;
           BEGIN FOR rule IN TABLE rules LOOP EXECUTE 'SELECT ' || rule.expr; END LOOP; END $$;
         CREATE FUNCTION lists(clause text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT FROM rules' || clause; END $$;
         CREATE FUNCTION finds(v text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT ''' || v || ''''; END $$;
         CREATE FUNCTION calls(f text, v text) RETURNS void SECURITY DEFINER LANGUAGE plpgsql
           AS $$ BEGIN EXECUTE format('SELECT %I($1)', f) USING v; END $$;
         SELECT pg_replication_origin_create('sync');
         GRANT EXECUTE ON FUNCTION pg_replication_origin_session_is_setup() TO app;
         GRANT ALL ON rules TO app; GRANT ALL ON SCHEMA public TO app",
    );
    let other = log_in(plane.port).await;

    const HIDDEN: (&str, &str) = ("current_setting('app.hidden', true)", "mine");
    // A statement has read the setting, so the node asks for it.
    assert_eq!(one(&other, &format!("SELECT {}", HIDDEN.0)).await, "NULL");
    const VIEW: &str =
        "CREATE VIEW results AS SELECT query_to_xml('SELECT ' || expr, true, true, '') FROM rules";
    const TRIGGER: &str = "DROP VIEW results; CREATE TABLE audited ();
        CREATE FUNCTION audits() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT ' || TG_ARGV[0]; RETURN NULL; END $$;
        CREATE TRIGGER audits BEFORE INSERT ON audited EXECUTE FUNCTION audits($$set_config('app.hidden', 'mine', false)$$)";
    for (ddl, sql, (state, value)) in [
        (
            None,
            "SELECT calls('pg_replication_origin_session_setup', 'sync')",
            (
                "nullif(pg_replication_origin_session_is_setup(), false)",
                "t",
            ),
        ),
        (None, "SELECT applies()", HIDDEN),
        (
            None,
            "SELECT lists(' WHERE ' || expr || ' IS NULL') FROM rules",
            HIDDEN,
        ),
        (
            None,
            "SELECT finds($$', $$ || expr || $$, '$$) FROM rules",
            HIDDEN,
        ),
        (
            None,
            "SELECT query_to_xml('SELECT ' || expr, true, true, '') FROM rules",
            HIDDEN,
        ),
        (Some(VIEW), "TABLE results", HIDDEN),
        (Some(TRIGGER), "INSERT INTO audited DEFAULT VALUES", HIDDEN),
    ] {
        if let Some(ddl) = ddl {
            run(&other, ddl).await;
        }
        let look = format!("SELECT concat({state})");
        let client = log_in(plane.port).await;
        run(&client, sql).await;
        assert_eq!(one(&other, &look).await, "", "{sql}");
        assert_eq!(one(&client, &look).await, value, "{sql}");
        drop(client);
        run(&other, "DISCARD ALL").await;
        until_pinned_by(&plane, &[]).await;
        assert_eq!(one(&other, &look).await, "", "{sql}");
        run(&other, "DISCARD ALL").await;
    }
}
