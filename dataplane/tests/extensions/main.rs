//! Installed extensions cost nothing to the statements that do not reach their code.
#![allow(clippy::unwrap_used, reason = "a step that fails fails the test")]

#[macro_use]
extern crate quorumsql_harness;

#[path = "../fixtures/mod.rs"]
mod fixtures;
#[path = "../pgsql/support.rs"]
#[allow(dead_code, reason = "each test file uses a part of it")]
mod support;

use quorumsql_config::rules::RuleRow;
use quorumsql_config::{Protocol, ReadConsistency, Variables};
use quorumsql_harness::runner::main;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{PATIENCE, eventually};
use quorumsql_servers::sharing::SharingRow;
use tokio_postgres::Client;

use crate::support::{Plane, READER, Setup, one, quick, rows, run, try_run};

const SCHEMA: &str = "CREATE TABLE orders (id serial, geometry text, geocode int); CREATE TABLE log (id int);
    CREATE VIEW totals AS SELECT max(id), replace(min(geometry), 'a', 'b') FROM orders;
    CREATE FUNCTION logs() RETURNS trigger LANGUAGE plpgsql AS $$
      BEGIN EXECUTE format('INSERT INTO %I VALUES ($1)', TG_ARGV[0]) USING new.id; RETURN new; END $$;
    CREATE TRIGGER t AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION logs('log');
    INSERT INTO orders (geometry, geocode) VALUES ('a', 1)";

/// All of `contrib`, and the others by name, so that a missing one fails the test.
const EXTENSIONS: &str = "CREATE EXTENSION postgis_topology CASCADE; CREATE EXTENSION vector;
    CREATE EXTENSION pg_partman; CREATE EXTENSION pg_cron; CREATE EXTENSION plpython3u;
    DO $$ DECLARE e text; BEGIN FOR e IN SELECT name FROM pg_available_extensions WHERE name !~ '-3$' LOOP
      EXECUTE format('CREATE EXTENSION IF NOT EXISTS %I CASCADE', e); END LOOP; END $$;
    CREATE TABLE places AS SELECT 'SRID=4326;POINT(1 2)'::geometry AS geom, '[1,2]'::vector AS v;
    CREATE VIEW outlines AS SELECT ST_Simplify(geom::geography::geometry, 1) FROM places;
    CREATE TABLE parcels (shape topology.topogeometry); INSERT INTO parcels VALUES (NULL);
    CREATE FUNCTION counts() RETURNS int LANGUAGE plpython3u AS $$GD['n'] = GD.get('n', 0) + 1; return GD['n']$$;
    CREATE FUNCTION ask(q text, OUT n int) LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT ' || q INTO n; END $$";

const PLAIN: &[&str] = &[
    "SELECT inet_server_port(), o.geometry, o.geocode FROM orders o WHERE id = 1 AND geometry LIKE 'a%'",
    "SELECT inet_server_port(), * FROM totals",
    "SELECT inet_server_port(), sum(id + 1), avg(id)::text, strpos('ab', 'b') FROM orders",
    "BEGIN",
    "INSERT INTO orders VALUES (2) RETURNING id",
    "SELECT count(*) FROM log",
    "ROLLBACK",
];

const SPATIAL: &[&str] = &[
    "ST_AsText(geom), ST_SRID(geom), GeometryType(geom), ST_GeometryType(geom) FROM places",
    "ST_AsGeoJSON(ST_Simplify(ST_Buffer(geom, 1), 0.1)), ST_AsGML(geom) FROM places",
    "ST_Area(ST_Transform(ST_Union(geom), 3857)), ST_Extent(geom) FROM places",
    "geom::geometry(Point, 4326), geometry(geom::geography) FROM places",
    "ST_DWithin(geom::geography, ST_MakePoint(1, 2), 9), ST_Distance(geom, geom) FROM places",
    "ST_Intersects(geom, geom), ST_Contains(geom, geom), ST_Intersection(geom, geom) FROM places",
    "1 FROM places WHERE geom && ST_MakeEnvelope(0, 0, 5, 5, 4326) ORDER BY v <-> '[1,1]'",
    "* FROM outlines",
    "count(*) FROM geometry_columns, spatial_ref_sys WHERE auth_srid = 4326",
];

fn row(plane: &Plane) -> SharingRow {
    plane.plane.sharing(Protocol::Pgsql).remove(0)
}

/// A split whose catalog has been read.
async fn split(primary: &Postgres, standby: &Postgres) -> Plane {
    standby.catch_up(primary);
    let variables = Variables {
        read_consistency: ReadConsistency::Eventual,
        ..quick()
    };
    let rule = RuleRow {
        rule_id: 1,
        match_digest: Some("^SELECT".into()),
        destination_hostgroup: Some(READER),
        apply: true,
        ..RuleRow::default()
    };
    let setup = Setup::writer(primary, 4).reader(standby, 4);
    let plane = setup.rule(rule).variables(variables).start();
    let client = plane.client().await;
    eventually("the catalog is read", PATIENCE, async || {
        run(&client, "SELECT 1").await;
        row(&plane).verdict != "never read"
    })
    .await;
    plane
}

/// The answers that five clients get, and the logins that all but the first cost.
async fn plain_work(plane: &Plane) -> (Vec<String>, u64) {
    let mut answers = Vec::new();
    let mut opened = None;
    for _ in 0..5 {
        let client = plane.client().await;
        for sql in PLAIN {
            answers.push(format!("{:?}", rows(&run(&client, sql).await)));
        }
        plane.await_used(0, "plain work pins nobody").await;
        opened.get_or_insert(plane.opened());
    }
    (answers, plane.opened() - opened.unwrap())
}

async fn port_of(client: &Client, rest: &str) -> u16 {
    let answer = run(client, &format!("SELECT inet_server_port(), {rest}")).await;
    rows(&answer)[0][0].unwrap().parse().unwrap()
}

#[test]
async fn extensions_cost_only_the_statements_that_reach_them() {
    let primary = Postgres::start(&[
        "wal_level=replica",
        "shared_preload_libraries=pg_cron",
        "cron.database_name=demo",
    ]);
    let _made = primary.root("demo", SCHEMA);
    let standby = primary.standby();
    let without = plain_work(&split(&primary, &standby).await).await;
    assert!(without.0[0].contains(&standby.port.to_string()));

    let _made = primary.root("demo", EXTENSIONS);
    let plane = split(&primary, &standby).await;
    assert_eq!(row(&plane).verdict, "shared", "{:?}", row(&plane));
    assert_eq!(plain_work(&plane).await, without);
    let a = plane.client().await;
    let b = plane.client().await;
    for sql in SPATIAL {
        assert_eq!(port_of(&a, sql).await, standby.port, "{sql}");
    }
    for sql in ["cron.schedule('0 0 1 1 *', 'SELECT')", "cron.unschedule(1)"] {
        assert_eq!(port_of(&a, sql).await, primary.port, "{sql}");
    }
    assert_eq!(plane.plane.pins(Protocol::Pgsql), []);

    // No check shows Python's variables, so the connection stays with the client that may have some.
    for (client, count) in [(&a, "1"), (&a, "2"), (&b, "1"), (&a, "3")] {
        assert_eq!(one(client, "SELECT ask('counts()')").await, count);
    }
    run(&a, "DISCARD ALL").await;
    drop(b);
    plane.await_used(0, "both pins end").await;
    assert_eq!(one(&plane.client().await, "SELECT counts()").await, "1");
    assert_eq!(
        port_of(&a, "ST_Area(shape) FROM parcels").await,
        primary.port
    );
}

#[test]
async fn a_literal_row_reaches_the_code_behind_the_tables_of_a_topology() {
    let server = Postgres::start(&[]);
    let _made = server.root(
        "demo",
        "CREATE EXTENSION postgis_topology CASCADE; SELECT topology.CreateTopology('roads');
         ALTER ROLE demo NOSUPERUSER; GRANT USAGE ON SCHEMA topology TO demo;
         GRANT SELECT ON topology.topology, topology.layer TO demo;
         ALTER TABLE topology.topology ENABLE ROW LEVEL SECURITY;
         CREATE POLICY locks ON topology.topology USING (pg_try_advisory_lock(1))",
    );
    let plane = Setup::writer(&server, 2).start();
    let a = plane.client().await;
    let b = plane.client().await;
    for sql in [
        "SELECT ST_Simplify(ROW(1, 1, 1, 1), 1)",
        "SELECT t.geometry FROM (SELECT 1, 1, 1, 1) t",
    ] {
        // The topology has no such layer, but the lock outlasts the error.
        assert!(try_run(&a, sql).await.is_err());
        let is_free = "SELECT pg_try_advisory_xact_lock(1)";
        assert_eq!(one(&b, is_free).await, "f", "{sql}");
        run(&a, "DISCARD ALL").await;
    }
}
