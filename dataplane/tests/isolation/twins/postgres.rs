//! The twins on PostgreSQL.

use quorumsql_config::rules::RuleRow;
use quorumsql_config::{Protocol, ReadConsistency, Variables};
use quorumsql_dataplane::DataPlane;
use quorumsql_harness::servers::Postgres;
use tokio_postgres::Client;

use super::Twins;
use crate::pgsql_support::{Plane, READER, Setup, config_at, connect, quick, rows, told};

pub(super) struct Postgresql {
    primary: Postgres,
    standby: Postgres,
}

impl Postgresql {
    pub(super) fn start() -> Self {
        let primary = Postgres::start(&["wal_level=replica"]);
        for sql in [
            "CREATE ROLE app LOGIN PASSWORD 'app'",
            "CREATE ROLE guest LOGIN PASSWORD 'guest' IN ROLE app",
            "CREATE DATABASE twin",
        ] {
            let _made = primary.root("demo", sql);
        }
        let standby = primary.standby();
        // Replay that has stood still would cancel the statement that lets it go on.
        standby.set("max_standby_streaming_delay", "-1");
        Self { primary, standby }
    }
}

impl Twins for Postgresql {
    type Client = Client;
    type Plane = Plane;

    const PROTOCOL: Protocol = Protocol::Pgsql;
    const ROUTINES: &[&str] = &[
        "CREATE OR REPLACE FUNCTION tenant() RETURNS text VOLATILITY LANGUAGE sql AS $$ SELECT current_setting('app.t', true) $$",
        "CREATE OR REPLACE FUNCTION called() RETURNS text LANGUAGE plpgsql AS $$ BEGIN BODY; END $$",
        "CREATE OR REPLACE FUNCTION in_view() RETURNS text LANGUAGE plpgsql AS $$ BEGIN BODY; END $$",
        "CREATE OR REPLACE FUNCTION in_policy() RETURNS text LANGUAGE plpgsql AS $$ BEGIN BODY; END $$",
        "CREATE OR REPLACE FUNCTION in_trigger() RETURNS text LANGUAGE plpgsql AS $$ BEGIN BODY; END $$",
        "CREATE OR REPLACE FUNCTION in_default() RETURNS text LANGUAGE plpgsql AS $$ BEGIN BODY; END $$",
    ];
    const SCHEMA: &[&str] = &[
        "CREATE TABLE notes (who text, fired text, given text DEFAULT in_default())",
        "CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN new.fired := in_trigger(); RETURN new; END $$",
        "CREATE TRIGGER fires BEFORE INSERT ON notes FOR EACH ROW EXECUTE FUNCTION fire()",
        "CREATE VIEW seen AS SELECT in_view()",
        "CREATE TABLE guarded AS SELECT 1 AS a; ALTER TABLE guarded ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
        "CREATE POLICY some_rows ON guarded USING (length(in_policy()) % 2 = 1)",
    ];
    const CLEAN: &[&str] = &[
        "RETURN 'plain'",
        "RETURN (SELECT tenant())",
        "RETURN extract(epoch FROM timestamptz '2024-01-01 12:00')",
        "DECLARE t text; BEGIN EXECUTE 'SELECT ' || quote_ident('tenant') || '()' INTO t; RETURN t; END",
        "EXECUTE 'CREATE TEMP TABLE ' || 'brief ()'; EXECUTE 'DROP TABLE ' || 'brief'; RETURN 'gone'",
    ];
    const STATEFUL: &[&str] = &[
        "RETURN set_config('app.n', concat(current_setting('app.n', true), 'x'), false)",
        "CREATE TEMP TABLE IF NOT EXISTS scratch (i int); INSERT INTO scratch VALUES (1); RETURN count(*) FROM scratch",
        "EXECUTE 'CREATE TEMP TABLE IF NOT EXISTS ' || 'scratch (i int)'; INSERT INTO scratch VALUES (1); RETURN count(*) FROM scratch",
        "EXECUTE format('SET app.n = %s', quote_literal(concat(current_setting('app.n', true), 'y'))); RETURN current_setting('app.n')",
        // No literal shows the SET.
        "EXECUTE chr(83) || 'ET geqo_threshold = ' || current_setting('geqo_threshold')::int + 1; RETURN current_setting('geqo_threshold')",
    ];
    const SETTINGS: &[&str] = &["SET app.t = 'ME'", "SET timezone = 'Asia/Tokyo'"];
    const STATEMENTS: &[&[&str]] = &[
        &["SELECT called()"],
        &["SELECT * FROM seen"],
        &["SELECT * FROM guarded"],
        &[
            "INSERT INTO notes (who) VALUES ('ME')",
            "SELECT * FROM notes WHERE who = 'ME'",
        ],
        &[
            "BEGIN",
            "INSERT INTO notes (who) VALUES ('ME') RETURNING *",
            "COMMIT",
        ],
        &["SELECT * FROM notes WHERE who = 'ME'"],
        &["SELECT current_setting('app.t', true), current_setting('app.n', true)"],
        &["SELECT count(*) FROM scratch"],
        &[
            "SELECT current_setting('geqo_threshold'), current_setting('TimeZone'), ARRAY(SELECT pg_listening_channels())",
        ],
        &["DO $$ BEGIN EXECUTE 'UPDATE ' || 'notes' || ' SET fired = NULL WHERE false'; END $$"],
        &[
            "DO $$ BEGIN EXECUTE 'LISTEN ' || 'ME'; END $$",
            "SELECT pg_listening_channels()",
            "DO $$ BEGIN EXECUTE 'UNLISTEN ' || 'ME'; END $$",
        ],
    ];

    const BUSY: &str = "/* hostgroup=10 */ SELECT pg_sleep(0.01)";
    const NAMING: &str = "SET app.t = 'ME'";
    const MARKING: &[&str] = &[
        "RETURN set_config('app.n', concat(current_setting('app.n', true), current_setting('app.t')), false)",
        "PERFORM set_config('search_path', 'pg_' || 'temp, public', true); \
         CREATE TABLE IF NOT EXISTS scratch AS SELECT current_setting('app.t'); RETURN 'x'",
        // The text looks like a plain write.
        "EXECUTE 'UPDATE notes SET who = who WHERE false; ' || chr(76) || 'ISTEN ' || quote_ident(lower(current_setting('app.t'))); RETURN 'x'",
    ];
    const PROBES: &[&str] = &[
        "/* hostgroup=10 */ SELECT current_setting('app.n', true), ARRAY(SELECT pg_listening_channels())",
        "/* hostgroup=10 */ SELECT * FROM scratch",
    ];

    const COUNTER: &[&str] =
        &["CREATE TABLE counter AS SELECT 0 AS n, timestamptz '2024-01-01 12:00+00' AS at"];
    const READS: [&str; 2] = [
        "SELECT concat('#', n, '#', at, current_user, current_setting('app.t', true)) FROM counter",
        "SELECT concat('#', n, '#', at, current_user, current_setting('app.t', true), $1::text) FROM counter",
    ];
    const CHANGES: &[&str] = &[
        "SET timezone = 'Asia/Tokyo'",
        "SET app.t = 'one'",
        "SET app.t = 'two'",
        "SET ROLE app",
        "RESET ROLE",
        "RESET ALL",
    ];

    fn data_plane(plane: &Self::Plane) -> &DataPlane {
        &plane.plane
    }

    fn begin(&self, caches: bool, connections: u32) -> Self::Plane {
        for database in ["demo", "twin"] {
            let _made = self.primary.root(
                database,
                "DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION app",
            );
        }
        let selects = RuleRow {
            rule_id: 1,
            match_digest: Some("^SELECT".into()),
            destination_hostgroup: Some(READER),
            apply: true,
            ..RuleRow::default()
        };
        let mut setup = Setup::writer(&self.primary, connections)
            .reader(&self.standby, connections)
            .rule(selects)
            .user("app", "app")
            .user("guest", "guest");
        setup.rules.extend(caches.then(super::cache::rule));
        setup.variables = Some(Variables {
            read_consistency: ReadConsistency::Session,
            ..quick()
        });
        let plane = setup.start();
        plane.plane.watch_positions();
        plane
    }

    async fn connect(&self, plane: Option<&Self::Plane>, user: &str) -> Client {
        let (port, database) =
            plane.map_or((self.primary.port, "twin"), |plane| (plane.port, "demo"));
        connect(config_at(port).user(user).password(user).dbname(database))
            .await
            .unwrap()
    }

    async fn ask(client: &mut Client, sql: &str) -> String {
        match client.simple_query(sql).await {
            Ok(messages) => format!("{:?}", rows(&messages)),
            Err(error) => format!("{:?}", told(&error)),
        }
    }

    async fn execute(client: &mut Client, sql: &str, value: &str) -> String {
        client.query_one(sql, &[&value]).await.unwrap().get(0)
    }

    async fn leave(_client: Client) {}

    fn catch_up(&self) {
        let _resumed = self.standby.root("demo", "SELECT pg_wal_replay_resume()");
        self.standby.catch_up(&self.primary);
        let _paused = self.standby.root("demo", "SELECT pg_wal_replay_pause()");
    }
}
