//! A statement pins the session if, and only if, a name in the text leads to code that leaves
//! state. The setting of that code has a computed name, so the pin needs no question.

use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::eventually;
use tokio_postgres::Client;
use tokio_postgres::types::{Kind, Type};

use crate::stored_code::{pinned, row};
use crate::support::{POLLING, Plane, Setup, config_at, connect, one, run};

const SCHEMA: &str = r#"
    CREATE FUNCTION mark() RETURNS int LANGUAGE sql AS $$ SELECT length(set_config('app.' || 'mark', 'yes', false)) $$;
    CREATE FUNCTION marks() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM mark(); RETURN new; END $$;
    CREATE FUNCTION one() RETURNS int RETURN 1;
    CREATE TABLE visits (v int DEFAULT abs(-1) CHECK (v > 0), at timestamptz DEFAULT now(), n int DEFAULT one());
    CREATE TABLE owners (id int PRIMARY KEY); CREATE TABLE kinds (id int PRIMARY KEY);
    INSERT INTO owners VALUES (1); INSERT INTO kinds VALUES (1), (2);
    CREATE TABLE shops (owner int REFERENCES owners ON UPDATE CASCADE, kind int REFERENCES kinds);
    INSERT INTO shops VALUES (1, 1);
    CREATE TRIGGER t BEFORE INSERT OR UPDATE ON shops FOR EACH ROW EXECUTE FUNCTION marks();
    CREATE VIEW stores AS SELECT * FROM shops; CREATE VIEW outlets AS SELECT * FROM stores;
    CREATE TABLE ruled (v int); CREATE RULE r AS ON INSERT TO ruled DO ALSO INSERT INTO outlets DEFAULT VALUES;
    CREATE TABLE given (v int DEFAULT mark());
    CREATE TABLE built_in (v text DEFAULT set_config('app.mark', 'yes', false));
    CREATE TABLE checked (v int CHECK (mark() > 0));
    CREATE TABLE parts (v int) PARTITION BY LIST (v);
    CREATE TABLE part1 PARTITION OF parts FOR VALUES IN (1); CREATE TABLE part2 PARTITION OF parts FOR VALUES IN (2);
    CREATE TRIGGER t AFTER INSERT ON part1 FOR EACH ROW EXECUTE FUNCTION marks();
    CREATE TABLE years (v int) PARTITION BY LIST (v); CREATE TABLE year1 PARTITION OF years FOR VALUES IN (1);
    CREATE TRIGGER t AFTER INSERT ON years FOR EACH ROW EXECUTE FUNCTION marks();
    CREATE TABLE roots (id int PRIMARY KEY); CREATE TABLE leaves (root int REFERENCES roots);
    CREATE TRIGGER t AFTER TRUNCATE ON leaves EXECUTE FUNCTION marks();
    CREATE TABLE "Läden ""A""" (v int DEFAULT mark());
    CREATE VIEW marked AS SELECT mark(); CREATE VIEW nested AS TABLE marked;
    CREATE VIEW exported AS SELECT table_to_xml('nested', true, true, '');
    CREATE MATERIALIZED VIEW stored AS TABLE nested;
    CREATE TABLE guarded AS SELECT 1 AS v; ALTER TABLE guarded ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE POLICY p ON guarded USING (EXISTS (TABLE nested));
    CREATE FUNCTION opens() RETURNS void LANGUAGE plpgsql AS $$ BEGIN INSERT INTO outlets DEFAULT VALUES; END $$;
    CREATE FUNCTION locks() RETURNS int LANGUAGE sql AS $$ SELECT 1 FROM pg_advisory_lock_shared(1) $$;
    CREATE MATERIALIZED VIEW locked AS SELECT locks();
    CREATE FUNCTION refreshes() RETURNS void LANGUAGE plpgsql AS $$ BEGIN REFRESH MATERIALIZED VIEW locked; END $$;
    CREATE FUNCTION opens_atomic() RETURNS void BEGIN ATOMIC INSERT INTO shops DEFAULT VALUES; END;
    CREATE FUNCTION fills(t text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('INSERT INTO %I DEFAULT VALUES', t); END $$;
    CREATE FUNCTION visits() RETURNS void LANGUAGE sql AS $$ INSERT INTO visits DEFAULT VALUES $$;
    CREATE FUNCTION counts() RETURNS bigint LANGUAGE sql AS $$ SELECT count(*) FROM shops $$;
    CREATE FUNCTION badge(kinds) RETURNS int LANGUAGE sql AS $$ SELECT mark() $$;
    CREATE FUNCTION stamp(anyelement) RETURNS int LANGUAGE sql AS $$ SELECT mark() $$;
    CREATE FUNCTION weight(int) RETURNS int LANGUAGE sql AS $$ SELECT mark() $$;
    CREATE FUNCTION weighs(int) RETURNS int LANGUAGE sql AS $$ SELECT $1.weight $$;
    CREATE FUNCTION weighs_named(v int) RETURNS int LANGUAGE sql AS $$ SELECT v.weight $$;
    CREATE FUNCTION weighs_all() RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM g.weight FROM abs(1) g; END $$;
    CREATE SCHEMA other; CREATE TABLE other.shops (v int); CREATE VIEW branches AS TABLE other.shops;
    CREATE FUNCTION mark(int) RETURNS int RETURN 1; CREATE VIEW unmarked AS SELECT mark(1);
    CREATE TYPE mood AS ENUM ('glad'); CREATE FUNCTION rate(mood) RETURNS int RETURN mark();
    CREATE CAST (mood AS int) WITH FUNCTION rate AS IMPLICIT;
    CREATE TYPE day AS (moods mood[]); CREATE TABLE diary AS SELECT ROW('{glad}')::day AS d;
    CREATE FUNCTION today() RETURNS mood LANGUAGE plpgsql AS $$ BEGIN RETURN 'glad'; END $$;
    CREATE DOMAIN vetted AS int CHECK (mark() > 0); CREATE TABLE forms (v vetted);
    CREATE FUNCTION takes(vetted) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN 1; END $$;
    CREATE TABLE drafts (v int DEFAULT 1::vetted + 1);
    CREATE DOMAIN filled AS int DEFAULT mark(); CREATE TABLE blanks (v filled);
    CREATE TYPE pair AS (a int, b int); CREATE TABLE pairs AS SELECT (1, 2)::pair AS p;
    CREATE FUNCTION same(pair, pair) RETURNS bool RETURN mark() > 0;
    CREATE OPERATOR = (LEFTARG = pair, RIGHTARG = pair, FUNCTION = same);
    CREATE OPERATOR === (LEFTARG = pair, RIGHTARG = pair, FUNCTION = same);
    CREATE FUNCTION near(int, int) RETURNS bool RETURN mark() > 0;
    CREATE OPERATOR <~> (LEFTARG = int, RIGHTARG = int, FUNCTION = near);
    CREATE OPERATOR <!> (LEFTARG = int, RIGHTARG = int, FUNCTION = int4ne, NEGATOR = <~>);
    CREATE FUNCTION compares() RETURNS bool LANGUAGE sql AS $$ SELECT 1 <~> 2 $$"#;

const REACHING: &[&str] = &[
    "INSERT INTO public . SHOPS DEFAULT VALUES",
    "INSERT INTO outlets DEFAULT VALUES",
    "UPDATE owners SET id = id + 1",
    "INSERT INTO ruled VALUES (1)",
    "INSERT INTO given DEFAULT VALUES",
    "INSERT INTO built_in DEFAULT VALUES",
    "INSERT INTO checked VALUES (1)",
    "INSERT INTO parts VALUES (1)",
    "INSERT INTO year1 VALUES (1)",
    "TRUNCATE roots CASCADE",
    r#"INSERT INTO "Läden ""A""" DEFAULT VALUES"#,
    "TABLE nested",
    "TABLE guarded",
    "SELECT table_to_xml('nested', true, true, '')",
    "SELECT query_to_xml('TABLE nested', true, true, '')",
    "TABLE exported",
    "SELECT opens()",
    "SELECT refreshes(), set_config('app.mark', 'yes', false)",
    "CREATE TEMP TABLE t (v int DEFAULT mark()) ON COMMIT DROP; INSERT INTO t DEFAULT VALUES",
    "SELECT opens_atomic()",
    "SELECT fills('sh' || 'ops')",
    "SELECT 'glad'::mood + 1",
    "SELECT (d).moods[1] + 1 FROM diary",
    "SELECT today() + 1",
    "INSERT INTO forms VALUES (1)",
    "SELECT takes(1)",
    "SELECT (1).takes",
    "INSERT INTO drafts DEFAULT VALUES",
    "INSERT INTO blanks DEFAULT VALUES",
    "SELECT p IN (p) FROM pairs",
    "SELECT '(1,2)' === '(1,2)'",
    "SELECT NOT id <!> 2 FROM kinds",
    "SELECT compares()",
    "SELECT k.badge FROM kinds k",
    "SELECT k.stamp FROM kinds k",
    "SELECT (id).weight FROM kinds",
    "SELECT weighs(1)",
    "SELECT g.weight FROM generate_series(1, 1) g",
    "SELECT int4.weight FROM CAST(1 AS int)",
    "SELECT abs.weight FROM CAST(abs(1) AS int)",
    "SELECT weighs_named(1)",
    "SELECT weighs_all()",
    "WITH w AS (INSERT INTO shops DEFAULT VALUES RETURNING 1) TABLE w",
    "BEGIN; SELECT 1; INSERT INTO shops DEFAULT VALUES; COMMIT",
    "DO $$ BEGIN INSERT INTO shops DEFAULT VALUES; END $$",
];

const SHARING: &[&str] = &[
    "INSERT INTO visits VALUES (length('shops')) -- shops",
    "SELECT * FROM shops, outlets, parts, given, stored",
    "DELETE FROM kinds WHERE id = 2",
    "INSERT INTO part2 VALUES (2)",
    "INSERT INTO roots VALUES (1)",
    "SELECT visits(), counts()",
    "SELECT (k).id, k.id AS weight FROM kinds k",
    "SELECT g.n, w.weight FROM generate_series(1, 1) g (n), (SELECT 1 AS weight) w",
    "BEGIN; SET LOCAL work_mem = '5MB'; SELECT visits(); COMMIT",
    "DO $$ BEGIN DELETE FROM visits; END $$",
    "INSERT INTO branches TABLE unmarked",
    "SELECT (1, 2) = (1, 2), '1'::int + 1 <> 2 FROM blanks",
    "CREATE TABLE fresh (id serial)",
];

const MARK: &str = "SELECT current_setting('app.mark', true)";

async fn until_pinned(plane: &Plane, sessions: u64, sql: &str) {
    eventually(
        &format!("{sessions} are pinned after {sql}"),
        POLLING,
        async || (pinned(plane), plane.used()) == (sessions, sessions),
    )
    .await;
}

async fn client(port: u16) -> Client {
    connect(config_at(port).user("app").password("app"))
        .await
        .unwrap()
}

#[test]
async fn only_the_names_that_lead_to_state_pin() {
    let server = Postgres::start(&[]);
    let account = "CREATE ROLE app LOGIN PASSWORD 'app'; GRANT ALL ON SCHEMA public TO app;
        GRANT CREATE ON DATABASE demo TO app";
    let _made = server.root("demo", account);
    let owner = client(server.port).await;
    run(&owner, SCHEMA).await;
    let plane = Setup::writer(&server, 3).user("app", "app").start();
    let bystander = client(plane.port).await;
    for sql in REACHING {
        let client = client(plane.port).await;
        run(&client, sql).await;
        until_pinned(&plane, 1, sql).await;
        let marks = (one(&client, MARK).await, one(&bystander, MARK).await);
        assert_eq!(marks, ("yes".into(), "NULL".into()), "{sql}");
        drop(client);
        until_pinned(&plane, 0, sql).await;
    }
    for sql in SHARING {
        run(&bystander, sql).await;
        until_pinned(&plane, 0, sql).await;
        assert_eq!(one(&bystander, MARK).await, "NULL", "{sql}");
    }

    // Only the Parse names the type.
    let oid = one(&owner, "SELECT 'vetted'::regtype::oid")
        .await
        .parse()
        .unwrap();
    let vetted = Type::new("vetted".into(), oid, Kind::Simple, "public".into());
    let typed = client(plane.port).await;
    typed
        .prepare_typed("SELECT $1 + 1", &[vetted])
        .await
        .unwrap();
    until_pinned(&plane, 1, "a typed parameter").await;
    drop(typed);

    // A new column leads its table to the code of a type.
    run(&client(plane.port).await, "ALTER TABLE fresh ADD v vetted").await;
    until_pinned(&plane, 0, "the author has left").await;
    let writer = client(plane.port).await;
    run(&writer, "INSERT INTO fresh DEFAULT VALUES").await;
    assert_eq!(one(&bystander, MARK).await, "NULL");
    until_pinned(&plane, 1, "a new column").await;
    drop(writer);

    // A prepared statement is judged again after each change that leads its name to state.
    let insert = "INSERT INTO visits DEFAULT VALUES";
    let swap = "ALTER TABLE visits RENAME TO old; ALTER TABLE given RENAME TO visits;
        ALTER TABLE old RENAME TO given";
    for (change, object, undo) in [
        (
            "ALTER TABLE visits ALTER at SET DEFAULT to_timestamp(mark())",
            "default of column 2 of public.visits: calls function public.mark",
            "ALTER TABLE visits ALTER at DROP DEFAULT",
        ),
        (
            swap,
            "default of column 1 of public.visits: calls function public.mark",
            swap,
        ),
    ] {
        let client = client(plane.port).await;
        let statement = client.prepare(insert).await.unwrap();
        client.execute(&statement, &[]).await.unwrap();
        until_pinned(&plane, 0, insert).await;
        let is_listed = || {
            row(&plane)
                .objects
                .iter()
                .any(|known| known.starts_with(object))
        };
        run(&owner, change).await;
        while !is_listed() {
            one(&bystander, "SELECT pg_sleep(0.05)").await;
        }
        client.execute(&statement, &[]).await.unwrap();
        until_pinned(&plane, 1, change).await;
        assert_eq!(one(&client, MARK).await, "yes");
        drop(client);
        run(&owner, undo).await;
        while is_listed() {
            one(&bystander, "SELECT pg_sleep(0.05)").await;
        }
    }
}
