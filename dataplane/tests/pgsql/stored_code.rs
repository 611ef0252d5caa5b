//! Triggers, policies, views and functions, and what else a server does out of sight: two clients
//! take turns, directly and through a data plane, and see the same.

use quorumsql_config::{Protocol, User, UserSharing};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::eventually;
use quorumsql_policy::explain::ExplainQuery;
use quorumsql_servers::sharing::SharingRow;
use tokio_postgres::{Client, Config};

use crate::support::{
    POLLING, Plane, READER, Setup, WRITER, config_at, connect, has_old_strings, one, quick, rows,
    run, told, user,
};

const ANEW: &str = "DROP SCHEMA public CASCADE; CREATE SCHEMA public; GRANT ALL ON SCHEMA public TO PUBLIC;
    ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC; ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO PUBLIC;
    CREATE TABLE docs (id serial, tenant text, at timestamptz); INSERT INTO docs (tenant) VALUES ('a'), ('b');";

const REMEMBERS: &str = "CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN PERFORM set_config('app.last', new.tenant, false); RETURN new; END $$;
    CREATE TRIGGER remembers BEFORE INSERT ON docs FOR EACH ROW EXECUTE FUNCTION remember()";
/// Like [`REMEMBERS`], with a name that no question can ask for.
const PINS: &str = "CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN PERFORM set_config('app.' || 'last', new.tenant, false); RETURN new; END $$;
    CREATE TRIGGER remembers BEFORE INSERT ON docs FOR EACH ROW EXECUTE FUNCTION remember()";
const LAST: &str = "SELECT current_setting('app.last', true)";

/// The objects, the expected `verdict`, the steps of the clients A and B, and how many sessions are
/// pinned in the end. `P` before a statement prepares the statement once for that client.
const CASES: &[(&str, &str, &[&str], u64)] = &[
    (
        "CREATE FUNCTION me() RETURNS text STABLE LANGUAGE plpgsql AS $$ BEGIN
           RETURN coalesce(nullif(current_setting('app.cache', true), ''), set_config('app.cache', current_setting('app.t'), false)); END $$;
         ALTER TABLE docs ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON docs USING (tenant = me())",
        "kept",
        &["A SET app.t = 'a'", "A SELECT tenant FROM docs", "B SET app.t = 'b'", "B SELECT tenant FROM docs"],
        0,
    ),
    (
        REMEMBERS,
        "kept after a write",
        &["A INSERT INTO docs (tenant) VALUES ('a')", "B SELECT current_setting('app.last', true)", "A SELECT current_setting('app.last')"],
        0,
    ),
    // Code that cleans up, or never takes the path that leaves state.
    (
        "CREATE FUNCTION tidy(keeps bool) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
           CREATE TEMP TABLE chosen AS TABLE docs; DROP TABLE chosen;
           PERFORM pg_advisory_lock(1), pg_advisory_unlock(1); SET work_mem = '9MB'; RESET work_mem;
           IF keeps THEN LISTEN errors; PERFORM set_config('app.error', 'yes', false); END IF; RETURN 1; END $$;
         CREATE FUNCTION loads() RETURNS int LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
           SET session_replication_role = replica; SET session_replication_role = origin; RETURN 1; END $$;
         CREATE TABLE audit (pid int DEFAULT pg_backend_pid());
         CREATE FUNCTION audits() RETURNS void LANGUAGE sql AS 'INSERT INTO audit VALUES (pg_backend_pid())'",
        "shared",
        &[
            "A SET work_mem = '5MB'",
            "A SELECT tidy(false), loads(), audits()",
            "B INSERT INTO audit DEFAULT VALUES",
            "A DO $$ BEGIN PERFORM pg_advisory_lock(2), pg_advisory_unlock(2); SET LOCAL app.t = 1; END $$",
            "B SELECT current_setting('work_mem'), current_setting('app.error', true), current_setting('app.t', true)",
            "A SELECT current_setting('work_mem'), current_setting('app.error', true)",
        ],
        0,
    ),
    // What is there pins until it is gone, whoever removes it.
    (
        "CREATE FUNCTION takes() RETURNS void LANGUAGE plpgsql AS 'BEGIN CREATE TEMP TABLE mine (); PERFORM pg_advisory_lock(3); END';
         CREATE FUNCTION drops() RETURNS void LANGUAGE plpgsql AS 'BEGIN DROP TABLE mine; END'",
        "shared",
        &["A SELECT takes()", "B SELECT pg_try_advisory_xact_lock(3), to_regclass('mine')", "A SELECT pg_advisory_unlock(3)", "A SELECT drops()"],
        0,
    ),
    // A field that its value lacks is a call.
    ("", "shared", &["A SELECT (4::bigint).pg_advisory_lock", "B SELECT pg_advisory_unlock(4)", "A SELECT pg_advisory_unlock(4)"], 0),
    // No other connection would take this value from the client.
    (
        "CREATE FUNCTION loads() RETURNS void LANGUAGE sql SECURITY DEFINER AS 'SET session_replication_role = replica'",
        "shared",
        &["A SELECT loads()", "B SHOW session_replication_role", "A SHOW session_replication_role"],
        1,
    ),
    // A prepared statement runs the function later, under another name.
    (
        "CREATE FUNCTION enter() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.last', 'mine', false) $$",
        "shared",
        &[
            "A PREPARE p AS SELECT enter()",
            "A EXECUTE p",
            "A DEALLOCATE p",
            "A SHOW app.last",
            "B SELECT current_setting('app.last', true)",
            "A SHOW app.last",
        ],
        0,
    ),
    // No text says that these tables are temporary.
    (
        "CREATE FUNCTION stage() RETURNS void LANGUAGE plpgsql SET search_path = pg_temp, public AS 'BEGIN CREATE TABLE work AS TABLE docs; END';
         CREATE FUNCTION copies(place text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('CREATE TABLE %I.work ()', place); END $$",
        "shared",
        &["A SELECT stage()", "B TABLE work", "B SELECT copies('pg_temp')", "A SELECT tenant FROM work", "B TABLE work"],
        2,
    ),
    // Only an argument names the setting, or the function that makes it.
    (
        "CREATE FUNCTION runs(command text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT 1 AS n' || command; END $$;
         CREATE FUNCTION enter() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.last', 'mine', false) $$;
         CREATE FUNCTION calls(name text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('SELECT %I()', name); END $$",
        "shared",
        &[
            "A SELECT runs('; SET app.t = 7')",
            "B SELECT calls('enter')",
            "A SELECT current_setting('app.t', true), current_setting('app.last', true)",
            "B SELECT current_setting('app.t', true), current_setting('app.last', true)",
        ],
        0,
    ),
    // A literal names the function that makes the setting.
    (
        "CREATE FUNCTION enter() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.last', 'mine', false) $$;
         CREATE FUNCTION calls() RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('SELECT %I()', 'enter'); END $$",
        "shared",
        &["A SELECT calls()", "B SELECT current_setting('app.last', true)", "A SELECT current_setting('app.last', true)"],
        0,
    ),
    // Only a table has the command, and only a statement names its setting.
    (
        "CREATE FUNCTION runs(command text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE command; END';
         CREATE TABLE jobs AS SELECT 'SET app.last = 1' AS command",
        "shared",
        &[
            "B SELECT current_setting('app.last', true)",
            "A SELECT runs(command) FROM jobs",
            "B SELECT current_setting('app.last', true)",
            "A SELECT current_setting('app.last', true)",
        ],
        0,
    ),
    // The computed part of a write leaves state.
    (
        "CREATE FUNCTION clears(condition text) RETURNS void LANGUAGE plpgsql AS $$
           BEGIN EXECUTE 'UPDATE docs SET at = NULL WHERE id = id' || condition; END $$",
        "shared",
        &[
            "A SELECT clears(' AND pg_try_advisory_lock(9)')",
            "B SELECT pg_try_advisory_xact_lock(9)",
            "A DISCARD ALL",
            "A SELECT count(*) FROM pg_locks WHERE objid = 9",
            "A SELECT clears($$ AND set_config('work_mem', '9MB', false) = ''$$)",
            "B SHOW work_mem",
            "A SHOW work_mem",
        ],
        0,
    ),
    ("CREATE VIEW last AS SELECT lastval()", "kept", &["A INSERT INTO docs DEFAULT VALUES", "B TABLE last", "A TABLE last"], 2),
    (
        "CREATE FUNCTION lower(int) RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.last', 'mine', false) $$",
        "kept",
        &["A SELECT lower(1)", "B SELECT current_setting('app.last', true)"],
        0,
    ),
    (
        "CREATE FUNCTION tenant() RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT current_setting('app.t') $$;
         CREATE FUNCTION mine() RETURNS SETOF text STABLE LANGUAGE plpgsql AS $$
           BEGIN RETURN QUERY SELECT tenant FROM docs WHERE tenant = tenant(); END $$",
        "plans discarded",
        &["A SET app.t = 'a'", "B SET app.t = 'b'", "A SELECT mine()", "B SELECT mine()", "A P SELECT tenant()", "B P SELECT tenant()"],
        0,
    ),
    (
        "CREATE FUNCTION noon() RETURNS float8 LANGUAGE plpgsql AS $$ BEGIN RETURN extract(epoch FROM timestamptz '2024-01-01 12:00'); END $$",
        "shared",
        &["A SET TIME ZONE 'Asia/Tokyo'", "A SELECT noon()::text", "B SELECT noon()::text"],
        0,
    ),
    (
        "",
        "shared",
        &[
            "A P SELECT extract(epoch FROM timestamptz '2024-01-01 12:00')::text FROM docs",
            "B P SELECT extract(epoch FROM timestamptz '2024-01-01 12:00')::text FROM docs",
            "A BEGIN",
            "A SET LOCAL TIME ZONE 'Asia/Tokyo'",
            "A DISCARD PLANS",
            "A P SELECT extract(epoch FROM timestamptz '2024-01-01 12:00')::text FROM docs",
            "A COMMIT",
            "B P SELECT extract(epoch FROM timestamptz '2024-01-01 12:00')::text FROM docs",
        ],
        0,
    ),
    (
        "",
        "shared",
        &["A SET app.t = 'a'", "B SELECT current_setting('app.t')", "A RESET app.t", "B BEGIN", "A SELECT current_setting('app.t')", "B COMMIT"],
        0,
    ),
    ("", "shared", &["A INSERT INTO docs DEFAULT VALUES", "B BEGIN", "B COMMIT", "A SELECT lastval()", "B SELECT lastval()"], 0),
    (
        "CREATE FUNCTION modern(a int) RETURNS int RETURN a + 1;
         CREATE FUNCTION waiting() RETURNS text LANGUAGE sql AS $$ SELECT 'on hold' $$;
         CREATE FUNCTION enter() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.u', '1', true) $$;
         CREATE FUNCTION unused() RETURNS void LANGUAGE sql AS $$ SELECT pg_advisory_lock(1) $$",
        "shared",
        &[
            "A SET TIME ZONE INTERVAL '+02:00' HOUR TO MINUTE",
            "A SET SESSION AUTHORIZATION DEFAULT",
            "A SELECT modern(1), waiting(), enter(), set_config('app.t', 5::text, true), set_config('app.v', 6::text, false)",
            "A DO $$ BEGIN UPDATE docs SET at = NULL; END $$",
            "A SELECT pg_try_advisory_lock(7)",
            "B SELECT current_setting('TimeZone'), current_setting('app.u', true)",
            "A SELECT current_setting('TimeZone'), current_setting('app.v')",
            "A BEGIN",
            "A RESET ALL",
            "A SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
            "A ROLLBACK",
            "A RESET ALL; UPDATE docs SET tenant = current_setting('application_name') RETURNING tenant",
        ],
        0,
    ),
];

/// The rows, or the SQLSTATE.
async fn outcome(client: &Client, sql: &str) -> String {
    match client.simple_query(sql).await {
        Ok(messages) => format!("{:?}", rows(&messages)),
        Err(error) => told(&error).0,
    }
}

fn as_user(port: u16, name: &str) -> Config {
    let mut config = config_at(port);
    config.user(name).password(name).application_name("billing");
    config
}

/// Returns what the clients saw, and the clients.
async fn play(port: u16, objects: &str, steps: &[&str]) -> (Vec<String>, [Client; 2]) {
    let owner = connect(&config_at(port)).await.unwrap();
    run(&owner, &format!("{ANEW}{objects}")).await;
    let login = as_user(port, "app");
    let clients = [
        connect(&login).await.unwrap(),
        connect(&login).await.unwrap(),
    ];
    let mut seen = Vec::new();
    let mut prepared = [None, None];
    for step in steps {
        let at = usize::from(step.starts_with('B'));
        let sql = &step[2..];
        let answer = match sql.strip_prefix("P ") {
            None => outcome(&clients[at], sql).await,
            Some(sql) => {
                if prepared[at].is_none() {
                    prepared[at] = Some(clients[at].prepare(sql).await.unwrap());
                }
                clients[at]
                    .query(prepared[at].as_ref().unwrap(), &[])
                    .await
                    .unwrap()[0]
                    .get(0)
            }
        };
        seen.push(format!("{step}: {answer}"));
    }
    (seen, clients)
}

pub(crate) fn row(plane: &Plane) -> SharingRow {
    plane.plane.sharing(Protocol::Pgsql).remove(0)
}

pub(crate) fn pinned(plane: &Plane) -> u64 {
    plane
        .plane
        .pins(Protocol::Pgsql)
        .iter()
        .map(|row| row.sessions)
        .sum()
}

fn start() -> Postgres {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", "CREATE ROLE app LOGIN PASSWORD 'app'");
    server
}

#[test]
async fn clients_see_what_they_see_directly() {
    let server = start();
    let locker = connect(&config_at(server.port)).await.unwrap();
    one(&locker, "SELECT pg_advisory_lock(7)").await;
    for (objects, verdict, steps, pins) in CASES {
        let (wanted, _) = play(server.port, objects, steps).await;
        let plane = Setup::writer(&server, 4).user("app", "app").start();
        let (seen, _clients) = play(plane.port, objects, steps).await;
        assert_eq!(seen, wanted);
        eventually(verdict, POLLING, async || row(&plane).verdict == *verdict).await;
        let row = row(&plane);
        assert_eq!(
            (row.verdict, row.objects.is_empty()),
            (*verdict, *verdict == "shared"),
            "{row:?}"
        );
        eventually(
            &format!("{pins} are pinned behind {steps:?}"),
            POLLING,
            async || (pinned(&plane), plane.used()) == (*pins, *pins),
        )
        .await;
    }
}

#[test]
async fn the_lock_of_a_composed_write_ends_with_its_client() {
    const CLEARS: &str = "CREATE FUNCTION clears() RETURNS void LANGUAGE plpgsql AS $$
        BEGIN EXECUTE 'UPDATE docs SET at = NULL WHERE ' || reverse(')9(kcol_yrosivda_yrt_gp'); END $$";
    let server = start();
    let _made = server.root("demo", &format!("{ANEW}{CLEARS}"));
    let locks = "SELECT count(*) FROM pg_locks WHERE objid = 9";
    let plane = Setup::writer(&server, 1).start();
    let a = plane.client().await;
    let b = plane.client().await;
    run(&a, "SELECT clears()").await;
    assert_eq!(one(&a, locks).await, "1");
    drop(a);
    let is_free = async || server.root("demo", locks).trim() == "0";
    eventually("the end of the lock", POLLING, is_free).await;
    assert_eq!(one(&b, locks).await, "0");
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn the_verdict_follows_the_catalog_and_the_operator() {
    let server = start();
    let _made = server.root("demo", ANEW);
    let setup = |sharing| {
        let mut setup = Setup::writer(&server, 2).reader(&server, 2);
        setup.users.push(User {
            sharing,
            ..user("app", "app")
        });
        setup.variables = Some(quorumsql_config::Variables {
            connect_timeout_server_max: std::time::Duration::from_secs(2),
            ..quick()
        });
        setup.start()
    };
    let plane = setup(UserSharing::Verified);
    let login = as_user(plane.port, "app");
    let a = connect(&login).await.unwrap();
    let b = connect(&login).await.unwrap();
    let insert = "INSERT INTO docs (tenant) VALUES ('a') RETURNING 1";
    // State that is left before the node knows of the trigger ends with the connection.
    let _made = server.root("demo", PINS);
    one(&a, insert).await;
    eventually("the trigger is seen", POLLING, async || {
        row(&plane).verdict == "kept after a write"
    })
    .await;
    assert_eq!(one(&b, LAST).await, "NULL");
    let listed =
        "trigger remembers on public.docs: calls function public.remember; pins for life: write";
    assert!(row(&plane).objects.concat().starts_with(listed));
    assert_eq!(row(&plane).account, "monitor");

    // The pin is told in all places, and a read for a reader stays with it.
    for client in [&a, &b] {
        one(client, insert).await;
        assert_eq!(
            one(client, &format!("/* hostgroup={} */ {LAST}", READER.0)).await,
            "a"
        );
    }
    let pin = plane.plane.pins(Protocol::Pgsql).remove(0);
    assert_eq!(
        (pin.hostgroup, pin.reason, pin.sessions),
        (WRITER, "stored code of the database", 2)
    );
    let cause = format!("{}, digest 0x{:016X}", pin.reason, pin.digest);
    let sessions = plane.plane.sessions(Protocol::Pgsql).await;
    assert!(
        sessions
            .iter()
            .all(|session| session.pins == [(pin.reason, pin.digest)]),
        "{sessions:?}"
    );
    let error = connect(&login)
        .await
        .unwrap()
        .simple_query("SELECT 1")
        .await
        .unwrap_err();
    let error = error.as_db_error().unwrap();
    let causes = format!("2 pinned by {cause}, trigger remembers on public.docs");
    assert!(error.detail().unwrap().contains(&causes), "{error:?}");
    assert!(error.hint().unwrap().contains("multiplex=2"), "{error:?}");
    let question = ExplainQuery {
        protocol: Protocol::Pgsql,
        sql: insert.into(),
        user: "app".into(),
        schema: Some("demo".into()),
        client: String::new(),
        proxy: Default::default(),
    };
    assert!(
        plane
            .plane
            .explain(&question)
            .iter()
            .any(|step| step.detail == cause)
    );

    for (sharing, sql, pins) in [
        (UserSharing::Always, insert, 0),
        (UserSharing::Never, "SELECT 1", 1),
    ] {
        let plane = setup(sharing);
        let client = connect(&as_user(plane.port, "app")).await.unwrap();
        one(&client, sql).await;
        assert_eq!(pinned(&plane), pins, "{sharing:?}");
    }

    // Without a right to the catalog, a call is not proved, and no transaction suffers from the question.
    let _made = server.root(
        "demo",
        &format!(
            "{ANEW} CREATE FUNCTION f() RETURNS int RETURN 1; REVOKE SELECT ON pg_proc FROM PUBLIC"
        ),
    );
    let plane = setup(UserSharing::Verified);
    let client = connect(&as_user(plane.port, "app")).await.unwrap();
    for sql in ["BEGIN", insert, "SELECT f()", "COMMIT"] {
        run(&client, sql).await;
    }
    let is_pinned = async || (row(&plane).verdict, pinned(&plane)) == ("not verified", 1);
    eventually("the pin", POLLING, is_pinned).await;
    assert!(
        row(&plane)
            .problem
            .unwrap()
            .contains("GRANT SELECT ON pg_proc")
    );
}

#[test]
async fn pinned_by_stored_code_a_session_still_reaches_other_hostgroups() {
    let server = start();
    let _made = server.root("demo", &format!("{ANEW}{PINS}"));
    let mut setup = Setup::writer(&server, 2);
    setup
        .servers
        .push((quorumsql_config::HostgroupId(30), server.port, 2));
    let plane = setup.start();
    let client = plane.client().await;
    for hostgroup in [10, 30] {
        one(&client, &format!("/* hostgroup={hostgroup} */ INSERT INTO docs (tenant) VALUES ({hostgroup}) RETURNING 1")).await;
    }
    for hostgroup in ["10", "30", "10"] {
        assert_eq!(
            one(&client, &format!("/* hostgroup={hostgroup} */ {LAST}")).await,
            hostgroup
        );
    }
}

#[test]
async fn what_the_server_says_of_accounts_and_defaults_comes_into_force() {
    let server = start();
    let plane = Setup::writer(&server, 4).user("app", "app").start();
    let login = as_user(plane.port, "app");
    let old = connect(&login).await.unwrap();
    let new_client_has = async |sql: &str, wanted: &str| loop {
        let seen = match connect(&login).await {
            Ok(client) => outcome(&client, sql).await,
            Err(error) => told(&error).0,
        };
        if seen.contains(wanted) {
            break;
        }
    };
    server.set("timezone", "Asia/Tokyo");
    while one(&old, "SHOW timezone").await != "Asia/Tokyo" {}
    plane.await_used(0, "a reload pins nobody").await;

    if has_old_strings() {
        let _set = server.root(
            "demo",
            "ALTER ROLE app SET standard_conforming_strings = off",
        );
        new_client_has("SHOW standard_conforming_strings", "off").await;
        let a = connect(&login).await.unwrap();
        let b = connect(&login).await.unwrap();
        run(&a, r"SELECT 'it\'s'; SET app.last = 'a\\b'; SELECT 'it\'s'").await;
        assert_eq!(
            (one(&b, LAST).await, one(&a, LAST).await),
            ("NULL".into(), r"a\b".into())
        );

        // A session from before the change is told of it, and then reads strings as the server does.
        assert_eq!(one(&old, "SHOW standard_conforming_strings").await, "off");
        run(&old, r"SELECT 'a\''; SET app.last = 'old'; SELECT '\''").await;
        assert_eq!(one(&b, LAST).await, "NULL");
    }

    let _set = server.root("demo", "ALTER ROLE app NOLOGIN");
    new_client_has("SELECT 1", "28000").await;
}

/// The role is the newest, so only its OID tells it from its predecessor.
#[test]
async fn a_role_that_is_created_again_gets_new_connections() {
    const CREATE: &str = "CREATE ROLE tenant LOGIN PASSWORD 'tenant'; \
        CREATE SCHEMA AUTHORIZATION tenant CREATE TABLE visits (n int)";
    let server = start();
    let _created = server.root("demo", CREATE);
    let plane = Setup::writer(&server, 4).user("tenant", "tenant").start();
    let login = as_user(plane.port, "tenant");
    let visit = async || {
        let client = connect(&login).await.unwrap();
        (client
            .simple_query("INSERT INTO tenant.visits VALUES (1)")
            .await)
            .is_ok()
    };
    assert!(visit().await);
    plane.await_used(0, "the catalog is read").await;
    let again = format!("DROP SCHEMA tenant CASCADE; DROP ROLE tenant; {CREATE}");
    let _created = server.root("demo", &again);
    while !visit().await {}
    let closes = plane.plane.connection_closes(Protocol::Pgsql);
    assert!(closes.keys().all(|key| key.reason.name() != "max_age"));
}

/// PL/pgSQL's settings are placeholders until a connection has run some PL/pgSQL.
#[test]
async fn a_value_that_an_extension_refuses_later_is_dropped() {
    let server = start();
    let plane = Setup::writer(&server, 2).start();
    let a = plane.client().await;
    let b = plane.client().await;
    run(&a, "SET plpgsql.print_strict_params = 'perhaps'").await;
    run(
        &b,
        "SET plpgsql.print_strict_params = on; DO $$ BEGIN END $$; RESET ALL",
    )
    .await;
    plane.await_used(0, "the block's connection is free").await;
    assert_eq!(one(&a, "SHOW plpgsql.print_strict_params").await, "off");

    // A text that begins with ROLLBACK ends a transaction that was lost with its connection.
    for sql in ["BEGIN", "SAVEPOINT s", "SET work_mem = '9MB'"] {
        run(&a, sql).await;
    }
    let _ended = server.root("demo", "SELECT pg_terminate_backend(pid, 20000) FROM pg_stat_activity WHERE state = 'idle in transaction'");
    plane.await_used(0, "the loss is noticed").await;
    assert_eq!(outcome(&a, "SELECT 1").await, "40001");
    assert_eq!(one(&a, "ROLLBACK; BEGIN; SHOW work_mem").await, "4MB");
}
