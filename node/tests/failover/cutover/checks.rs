//! `FAILOVER PREPARE … TO`: each cause is provoked on real servers, and the printed SQL is run.

use std::collections::BTreeSet;

use quorumsql_harness::client::Rows;
use quorumsql_harness::servers::{Side, SideOptions};
use tokio_postgres::{Client, NoTls};

use super::lab::Lab;
use crate::support::{LIMIT, eventually};

impl Lab {
    fn on_both_sides(&self, sql: &str) {
        self.new.query(sql);
        self.old.query(sql);
    }

    /// Waits for findings with these causes and parts of a problem, and no other cause but notes.
    pub(super) async fn wait_findings(&self, options: &str, expected: &[(&str, &str)]) -> Rows {
        eventually(&format!("{expected:?}"), LIMIT, async || {
            let found = self.findings(&self.new, options).await;
            let is_found = |(cause, part): &(&str, &str)| {
                found
                    .iter()
                    .any(|row| row[3] == *cause && row[1].contains(part))
            };
            let is_expected =
                |row: &Vec<String>| row[4] == "note" || expected.iter().any(|one| row[3] == one.0);
            if expected.iter().all(is_found) && found.iter().all(is_expected) {
                return Ok(found);
            }
            Err(format!("{found:#?}"))
        })
        .await
    }

    /// Runs the remedies of the `expected` findings as printed, after which no obstacle may remain.
    async fn run_remedies(&self, expected: &[(&str, &str)]) {
        let found = self.wait_findings("", expected).await;
        let obstacles = found.iter().filter(|row| row[4] != "note");
        for (server, remedy) in BTreeSet::from_iter(obstacles.map(|row| (&row[0], &row[2]))) {
            assert!(remedy.contains(&format!("/* on {server}")), "{remedy}");
            let side = if *server == self.old.primary.address() {
                &self.old
            } else {
                &self.new
            };
            let script = side.primary.data().with_file_name("remedy.sql");
            std::fs::write(&script, remedy.replace('…', "mover")).expect("the directory is ours");
            side.query(&format!("\\i '{}'", script.display()));
        }
        self.wait_ready(&self.new).await;
    }

    /// Waits until `COMPARE` has compared every table, and returns the problems of its obstacles.
    async fn compared(&self) -> Vec<String> {
        eventually("a whole comparison", LIMIT, async || {
            let found = self.findings(&self.new, "COMPARE").await;
            let is_partial = |row: &Vec<String>| {
                row[1].contains("not compared") || row[3] != "data" && row[4] != "note"
            };
            if found.iter().any(is_partial) {
                return Err(format!("{found:#?}"));
            }
            Ok(found
                .iter()
                .filter(|row| row[3] == "data")
                .map(|row| row[1].clone())
                .collect())
        })
        .await
    }
}

async fn direct_client(side: &Side) -> Client {
    let login = format!(
        "host=127.0.0.1 port={} user=demo password=demo",
        side.primary.port
    );
    let (client, connection) = tokio_postgres::connect(&login, NoTls)
        .await
        .expect("the side is open");
    tokio::spawn(connection);
    client
}

#[test(flavor = "multi_thread")]
async fn an_upgraded_copy_differs_only_where_it_was_changed() {
    let options = SideOptions {
        schema: include_str!("rich_schema.sql"),
        pg_upgrade: true,
        ..SideOptions::default()
    };
    let lab = Lab::start(1, options).await;
    for setting in [
        "DateStyle = German",
        "TimeZone = 'America/Lima'",
        "extra_float_digits = -3",
        "bytea_output = escape",
        "IntervalStyle = iso_8601",
    ] {
        lab.new.query(&format!("ALTER DATABASE demo SET {setting}"));
    }
    stage!(a_changed_row_is_found_under_load(&lab).await);
    step!(a_locked_table_is_named_as_not_compared(&lab).await);
    stages!(migrations = super::schema::migrate_one_side_after_the_other(&lab).await);
    step!(each_changed_object_is_refused(&lab).await);
}

async fn a_changed_row_is_found_under_load(lab: &Lab) {
    let ledger = lab.start_ledger().await;
    assert_eq!(lab.compared().await, [""; 0]);
    lab.new
        .query("UPDATE \"json_table\" SET f = f + 1e-15 WHERE id = 1");
    let found = lab.compared().await;
    assert!(
        matches!(&found[..], [one] if one.contains("json_table")),
        "{found:?}"
    );
    lab.check(ledger, &lab.old).await;
}

async fn a_locked_table_is_named_as_not_compared(lab: &Lab) {
    let writer = direct_client(&lab.old).await;
    writer
        .batch_execute("BEGIN; LOCK \"json_table\" IN ROW EXCLUSIVE MODE")
        .await
        .expect("a lock");
    let expected = [
        ("sessions", "direct client demo"),
        ("settings", "json_table was not compared"),
        ("settings", "DateStyle"),
        ("settings", "an earlier copy"),
    ];
    lab.wait_findings("COMPARE", &expected).await;
    drop(writer);
}

async fn each_changed_object_is_refused(lab: &Lab) {
    lab.new.query(
        "ALTER TYPE mood ADD VALUE 'new'; ALTER TABLE keyless ALTER v TYPE text; DROP VIEW recent; \
         DROP POLICY positive ON remarks; DROP INDEX json_table_note_idx; \
         CREATE OR REPLACE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END'",
    );
    let objects = [
        "mood",
        "column v of table public.keyless",
        "recent",
        "positive",
        "note_idx",
        "keep()",
    ];
    let found = lab
        .wait_findings("", &objects.map(|name| ("schema", name)))
        .await;
    assert_eq!(
        found.iter().filter(|row| row[4] == "refuse").count(),
        objects.len(),
        "{found:#?}"
    );
}

#[test(flavor = "multi_thread")]
async fn the_printed_statements_complete_the_preparation() {
    let schema = "CREATE SEQUENCE numbers; CREATE TABLE guarded (k int PRIMARY KEY)";
    let lab = Lab::start(
        1,
        SideOptions {
            schema,
            ..SideOptions::default()
        },
    )
    .await;
    lab.old.query("ALTER SUBSCRIPTION quorumsql_cutover SET (slot_name = NONE); DROP SUBSCRIPTION quorumsql_cutover");
    lab.new.query("ALTER SUBSCRIPTION quorumsql_cutover DISABLE; ALTER DATABASE demo CONNECTION LIMIT 5; REVOKE mover, pg_signal_backend FROM executor");
    let problems = [
        "way back",
        "is disabled",
        "is open",
        "pg_signal_backend",
        "alter the database",
        "alter the subscription",
        "numbers",
    ];
    lab.run_remedies(&problems.map(|part| ("setup", part)))
        .await;

    lab.on_both_sides("SET ROLE demo; CREATE TABLE \"late one\" (k int); ALTER TABLE guarded ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY");
    lab.old.query("INSERT INTO \"late one\" VALUES (1)");
    lab.new
        .query("ALTER PUBLICATION quorumsql_cutover SET (publish = 'insert')");
    lab.run_remedies(&[
        ("tables", "do not arrive"),
        ("tables", "way back"),
        ("tables", "no replica identity"),
        ("tables", "options"),
        ("setup", "row security"),
    ])
    .await;

    lab.new.query("DROP PUBLICATION quorumsql_cutover; CREATE PUBLICATION quorumsql_cutover FOR TABLE ledger (id), guarded WHERE (k > 0)");
    lab.run_remedies(&[
        ("tables", "ledger is published with"),
        ("tables", "guarded is published with"),
        ("tables", "not published"),
    ])
    .await;

    lab.old.query("INSERT INTO guarded VALUES (1)");
    lab.wait_ready(&lab.new).await;
    assert_eq!(lab.try_cutover(&lab.new, "").await, Ok(()));
    lab.new
        .query("UPDATE \"late one\" SET k = 2; UPDATE guarded SET k = 2");
    lab.wait_ready(&lab.old).await;
    assert_eq!(lab.old.query("SELECT * FROM \"late one\", guarded"), "2|2");
}

#[test(flavor = "multi_thread")]
async fn everything_that_would_be_lost_is_named() {
    let options = SideOptions {
        schema: "CREATE UNLOGGED TABLE scratch (k int); CREATE MATERIALIZED VIEW totals AS SELECT 1; \
            SELECT lo_create(0); CREATE DOMAIN documents AS json[]; CREATE TABLE notes (d documents); \
            ALTER TABLE notes REPLICA IDENTITY FULL; CREATE TRIGGER again BEFORE UPDATE ON notes \
            FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger(); \
            ALTER TABLE notes ENABLE ALWAYS TRIGGER again",
        settings: &["max_prepared_transactions = 1"],
        ..SideOptions::default()
    };
    let lab = Lab::start(1, options).await;
    lab.new.query("SELECT lo_unlink(lo_create(0)) FROM generate_series(1, 100); ALTER ROLE demo SUPERUSER PASSWORD 'other'");
    lab.on_both_sides("CREATE TYPE late AS ENUM ()");
    lab.old.query("SELECT pg_create_logical_replication_slot('audit', 'pgoutput'), pg_create_physical_replication_slot('archive')");
    lab.old
        .query("CREATE DATABASE forgotten TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'");
    for database in ["forgotten", "postgres"] {
        let _created = lab
            .old
            .primary
            .root(database, "CREATE SEQUENCE U&\"z\\00E4hler\"");
    }
    lab.old.query("BEGIN; PREPARE TRANSACTION 'undecided'");
    lab.old
        .query("SELECT pg_replication_origin_advance('pg_' || oid, 'FF/0') FROM pg_subscription");
    let grants = "GRANT SELECT ON pg_replication_origin_status TO executor; \
        GRANT EXECUTE ON FUNCTION pg_show_replication_origin_status TO executor";
    let _granted = lab.old.primary.root("postgres", grants);
    let mut expected = vec![
        ("setup", "another copy"),
        ("setup", "database forgotten"),
        ("setup", "zähler"),
        ("tables", "column d has no equality"),
        ("tables", "trigger again"),
        ("schema", "role demo"),
        ("prepared", "undecided"),
        ("login", "login of demo"),
        ("types", "public.late"),
        ("unlogged", "scratch"),
        ("matviews", "totals"),
        ("large_objects", "database demo"),
        ("superuser", "demo"),
        ("consumers", "audit"),
        ("consumers", "archive"),
        ("settings", "statistics"),
        ("settings", "not compared"),
    ];
    lab.wait_findings("", &expected).await;

    lab.new.query("ALTER TABLE notes ADD CHECK (false)");
    lab.old.query("INSERT INTO notes VALUES (NULL)");
    lab.cluster
        .execute(&[
            "SET failover-executor_timeout_ms = 2000",
            "LOAD FAILOVER VARIABLES TO RUNTIME",
        ])
        .await;
    let stopped = "replication of database demo has stopped, because the subscriber fails to apply";
    expected.extend([("schema", "notes_check"), ("lag", stopped)]);
    let found = lab.wait_findings("", &expected).await;
    let lag = found
        .iter()
        .find(|row| row[3] == "lag")
        .expect("it was found");
    assert!(
        lag[1].contains("server log") && !lag.concat().contains("wait"),
        "{lag:?}"
    );
    lab.cluster.wait_alert(stopped).await;
}

/// The names that begin with `prefix` in the problems of these findings.
fn names_in<'a>(findings: impl Iterator<Item = &'a Vec<String>>, prefix: &str) -> BTreeSet<String> {
    let words = findings.flat_map(|row| row[1].split(|c: char| !c.is_alphanumeric() && c != '_'));
    words
        .filter(|word| word.starts_with(prefix) && !word.ends_with("_seq"))
        .map(String::from)
        .collect()
}

#[test(flavor = "multi_thread")]
async fn the_serving_side_alone_shows_what_would_stop_replication() {
    let options = SideOptions {
        schema: include_str!("hazards.sql"),
        ..SideOptions::default()
    };
    let lab = Lab::start(1, options).await;
    for side in [&lab.old, &lab.new] {
        side.query(
            "ALTER DATABASE demo OWNER TO runs_programs; GRANT CREATE ON SCHEMA public TO demo",
        );
    }
    let host = lab.cluster.demo.host(1);
    let sql = "FAILOVER PREPARE PGSQL HOSTGROUP 10 TO '127.0.0.1:1'";
    let early = async || quorumsql_harness::admin::run(&host, sql).await;
    let tables = "SELECT relname FROM pg_class WHERE relkind IN ('r', 'p') AND relname ^@ 'bad_'";
    let bad = BTreeSet::from_iter(lab.old.query(tables).lines().map(String::from));
    let alone = eventually(sql, LIMIT, early).await;
    assert!(alone[0][1].contains("not listed") && alone[0][4] == "refuse");
    let full = lab.findings(&lab.new, "").await;
    for found in [&alone, &full] {
        let refusals = || found.iter().filter(|row| row[4] == "refuse");
        // The full list is capped.
        let named = names_in(refusals(), "bad_");
        assert!(
            named == bad || std::ptr::eq(found, &full) && named.len() > 10,
            "{found:#?}"
        );
        assert_eq!(names_in(found.iter(), "good_"), [].into(), "{found:#?}");
        assert_eq!(names_in(refusals(), "doubtful_"), [].into(), "{found:#?}");
        assert_eq!(names_in(found.iter(), "doubtful_").len(), 4, "{found:#?}");
    }

    // These two need a key, which no printed statement can choose.
    lab.on_both_sides(
        "ALTER TABLE bad_json ADD PRIMARY KEY (id); ALTER TABLE bad_generated ADD PRIMARY KEY (id)",
    );
    // Without `pg_upgrade`, the types have other OIDs.
    let refusals = async |target: &Side| {
        let mut found = lab.obstacles(target, "").await;
        found.retain(|row| row[3] != "types");
        found
    };
    let owners = "SELECT relname, relowner::regrole FROM pg_class WHERE relkind = 'r' ORDER BY 1";
    let owners_before = lab.old.query(owners);
    eventually("the remedies to remove every refusal", LIMIT, async || {
        let found = refusals(&lab.new).await;
        for row in found.iter().filter(|row| row[2].ends_with("*/")) {
            let is_old = row[0] == lab.old.primary.address();
            let side = if is_old { &lab.old } else { &lab.new };
            let database = if row[2].ends_with("postgres */") {
                "postgres"
            } else {
                "demo"
            };
            let _done = side.primary.root(database, &row[2]);
        }
        found.is_empty().then_some(()).ok_or(format!("{found:#?}"))
    })
    .await;
    let alone = eventually(sql, LIMIT, early).await;
    assert_eq!(
        alone.iter().filter(|row| row[4] != "note").count(),
        1,
        "{alone:#?}"
    );
    lab.on_both_sides(include_str!("../../../cutover/src/checks/sql/grants.sql"));
    assert_eq!(lab.old.query(owners), owners_before);
    let runs_programs = "SELECT pg_has_role('executor', 'pg_execute_server_program', 'MEMBER')";
    assert_eq!(lab.old.query(runs_programs), "f");

    let rows = format!(
        "UPDATE pgsql_servers SET max_connections = 35 WHERE port = {}",
        lab.old.primary.port
    );
    lab.cluster
        .execute(&[&rows, "LOAD PGSQL SERVERS TO RUNTIME"])
        .await;
    let pool = "max_connections is 1000 in pgsql_servers, but 35";
    lab.wait_findings("", &[("types", "mood"), ("settings", pool)])
        .await;

    // Each table now takes every kind of change, in both directions.
    lab.old.query("CALL change_every_table('old')");
    lab.cutover(&lab.new, "ACCEPT 'types'").await;
    let value = "SELECT v FROM private.bad_superuser";
    assert_eq!(lab.new.query(value), "old");
    lab.new.query("CALL change_every_table('new')");
    eventually("the way back to be open", LIMIT, async || {
        let found = refusals(&lab.old).await;
        found.is_empty().then_some(()).ok_or(format!("{found:#?}"))
    })
    .await;
    assert_eq!(lab.old.query(value), "new");

    for side in [&lab.new, &lab.old] {
        side.query(
            "ALTER SUBSCRIPTION quorumsql_cutover DISABLE; \
             ALTER SUBSCRIPTION quorumsql_cutover SET (slot_name = NONE); \
             DROP SUBSCRIPTION quorumsql_cutover; DROP OWNED BY mover",
        );
        let _dropped = side
            .primary
            .root("postgres", "DROP OWNED BY mover; DROP ROLE mover");
    }
}
