//! Direct connections to PostgreSQL, for set-up and for the expected results.

use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::servers::Postgres;
use tokio_postgres::Client;

use super::dialogue::PgsqlDialogue;
use super::grammar;
use crate::author::Author;
use crate::checks::{CLIENTS, Found, marker};
use crate::ledger::Written;
use crate::pgsql_support::{Plane, Setup, config_at, connect, quick, rows};
use crate::run::{Database, cache_rule};
use crate::script::Step;

/// Types of the column `notes.value`, by client.
const TYPES: &[&str] = &["timestamptz", "date", "timestamp", "text", "varchar(12)"];
/// The objects in each client's schema. `ME` stands for the client's marker.
const SCHEMA: &str = r#"
    CREATE SCHEMA "ME"; SET search_path = "ME"; CREATE ROLE "ME" SUPERUSER;
    CREATE TABLE me (marker text); INSERT INTO me VALUES ('ME');
    CREATE TABLE notes (id bigint PRIMARY KEY, marker text, value TYPE);
    CREATE FUNCTION sets() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.v', marker, false) FROM me $$;
    CREATE FUNCTION report() RETURNS text LANGUAGE plpgsql AS $$
        BEGIN CREATE TEMP TABLE IF NOT EXISTS report AS SELECT marker FROM me; RETURN (SELECT marker FROM report); END $$;
    CREATE FUNCTION half_report() RETURNS text LANGUAGE plpgsql AS $$
        BEGIN CREATE TEMP TABLE IF NOT EXISTS report AS SELECT marker FROM me; PERFORM pg_try_advisory_lock(8); RAISE 'no'; END $$;
    CREATE FUNCTION locks() RETURNS text LANGUAGE sql AS $$ SELECT 'lock ' || pg_try_advisory_lock(7)::int $$;
    CREATE PROCEDURE commits(n bigint) LANGUAGE plpgsql AS $$
        BEGIN INSERT INTO notes VALUES (n, (SELECT marker FROM me), NULL); COMMIT; PERFORM set_config('app.v', marker, false) FROM me; END $$;
"#;

/// A server with a schema for each client.
pub(crate) struct InPostgres {
    server: Postgres,
    operator: Client,
}

impl InPostgres {
    pub(crate) async fn start() -> Self {
        let server = Postgres::start(&["deadlock_timeout=100ms"]);
        let _made = server.root(
            "demo",
            "CREATE ROLE operator LOGIN SUPERUSER PASSWORD 'operator'; CREATE TABLE ids (id serial PRIMARY KEY, marker text)",
        );
        let operator = connect(config_at(server.port).user("operator").password("operator"))
            .await
            .unwrap();
        for client in 0..CLIENTS {
            let sql = SCHEMA
                .replace("ME", &marker(client))
                .replace("TYPE)", &format!("{})", TYPES[client % TYPES.len()]));
            operator.batch_execute(&sql).await.unwrap();
        }
        Self { server, operator }
    }

    async fn rows_of(&self, sql: &str) -> Result<Vec<Vec<String>>, String> {
        let messages = self
            .operator
            .simple_query(sql)
            .await
            .map_err(|error| format!("{error:?}"))?;
        let text = |value: &Option<&str>| value.unwrap_or("NULL").to_owned();
        Ok(rows(&messages)
            .iter()
            .map(|row| row.iter().map(text).collect())
            .collect())
    }
}

impl Database for InPostgres {
    type Dialogue = PgsqlDialogue;
    type Plane = Plane;
    const NAME: &'static str = "postgres";

    fn plane(&self, connections: u32) -> (Plane, u16) {
        let variables = quorumsql_config::Variables {
            connect_timeout_server_max: std::time::Duration::from_secs(15),
            ..quick()
        };
        let plane = Setup {
            variables: Some(variables),
            rules: cache_rule(connections).into_iter().collect(),
            ..Setup::writer(&self.server, connections)
        }
        .start();
        let port = plane.port;
        (plane, port)
    }

    fn port(&self) -> u16 {
        self.server.port
    }

    async fn clear(&mut self) {
        let sql: Vec<_> = (0..CLIENTS)
            .map(|client| format!("DELETE FROM \"{}\".notes", marker(client)))
            .collect();
        self.operator.batch_execute(&sql.join("; ")).await.unwrap();
    }

    async fn end_connections(&mut self) {
        self.operator
            .batch_execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'demo'",
            )
            .await
            .unwrap();
    }

    async fn rows(&mut self, client: usize) -> Vec<Found> {
        let sql = format!(
            "SET timezone = 'UTC'; SET datestyle = 'ISO'; SELECT id, marker, value::text FROM \"{}\".notes",
            marker(client)
        );
        let rows = self.rows_of(&sql).await.unwrap();
        let found = rows
            .into_iter()
            .map(|row| <[String; 3]>::try_from(row).unwrap());
        found
            .map(|[id, marker, value]| Found {
                id: id.parse().unwrap(),
                marker,
                value,
            })
            .collect()
    }

    async fn store(&mut self, client: usize, written: &Written) -> Result<String, String> {
        let set = written
            .settings
            .iter()
            .filter(|(_, value)| !value.is_empty() && *value != crate::ledger::UNKNOWN);
        let set: String = set
            .map(|(name, value)| format!("SET LOCAL {name} = '{value}'; "))
            .collect();
        let literal = if written.literal.is_empty() {
            "NULL".into()
        } else {
            format!("'{}'", written.literal)
        };
        let notes = format!("\"{}\".notes", marker(client));
        let sql = format!(
            "BEGIN; {set}INSERT INTO {notes} VALUES (0, '', {literal}); SET LOCAL timezone = 'UTC'; SET LOCAL datestyle = 'ISO';
             SELECT value::text FROM {notes} WHERE id = 0"
        );
        self.operator
            .batch_execute("RESET timezone; RESET datestyle")
            .await
            .unwrap();
        let stored = self.rows_of(&sql).await;
        self.operator.batch_execute("ROLLBACK").await.unwrap();
        stored.map(|rows| rows[0][0].clone())
    }

    fn episode(client: usize, dice: &mut SeededRandom, rows: &mut u64) -> Vec<Step> {
        grammar::episode(Author {
            client,
            dice,
            rows,
            table: grammar::STATEMENTS,
            steps: Vec::new(),
        })
    }
}
