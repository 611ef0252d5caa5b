//! Migrations that have run on one side only, after `pg_upgrade` of `rich_schema.sql`.

use super::lab::Lab;

/// A statement, and the parts of its one finding. Each list stays below the cap on findings.
type Migration = (&'static str, &'static [&'static str]);

const DEFINITIONS: &[Migration] = &[
    (
        "ALTER POLICY shown ON posts USING (state IN ('open', 'y'))",
        &["policy shown of table public.posts", "'x'", "'y'"],
    ),
    (
        "ALTER TABLE posts ENABLE ROW LEVEL SECURITY",
        &["table public.posts differs", "row security"],
    ),
    (
        "CREATE OR REPLACE VIEW recent AS SELECT id, at FROM events WHERE at >= current_date",
        &[
            "query of view public.recent",
            "at > CURRENT",
            "at >= CURRENT",
        ],
    ),
    (
        "ALTER VIEW feed SET (security_invoker)",
        &["view public.feed", "security_invoker"],
    ),
    (
        "ALTER TABLE posts ALTER state SET DEFAULT 'draft'",
        &["column state", "default 'open'", "default 'draft'"],
    ),
    (
        "ALTER TABLE posts DROP CONSTRAINT known, \
         ADD CONSTRAINT known CHECK (state IN ('open', 'draft')) NOT VALID",
        &["constraint known", "NOT VALID"],
    ),
    (
        "ALTER DOMAIN grade DROP CONSTRAINT grade_check; \
         ALTER DOMAIN grade ADD CHECK (VALUE IN ('a', 'c'))",
        &["grade_check of type public.grade", "'b'", "'c'"],
    ),
    (
        "DROP INDEX json_table_note_idx; CREATE INDEX ON \"json_table\" (note)",
        &["json_table_note_idx", "USING gin", "USING btree"],
    ),
    (
        "ALTER TABLE events_rest DISABLE TRIGGER keep",
        &["trigger keep of table public.events_rest", "disabled"],
    ),
    (
        "CREATE OR REPLACE RULE spare AS ON DELETE TO posts \
         WHERE old.state IN ('a', 'b') DO ALSO NOTHING",
        &["rule spare", "DO INSTEAD NOTHING", "DO NOTHING"],
    ),
    (
        "CREATE OR REPLACE PROCEDURE purge(kind varchar) \
         BEGIN ATOMIC DELETE FROM posts WHERE kind IN ('a', 'z'); END",
        &["body of procedure public.purge", "'b'", "'z'"],
    ),
    (
        "ALTER FUNCTION fixed SECURITY DEFINER",
        &["function public.fixed()", "security definer"],
    ),
    (
        "ALTER TABLE remarks DISABLE TRIGGER ALL",
        &["remarks_id_at_fkey", "its triggers disabled"],
    ),
    (
        "ALTER SEQUENCE tickets CACHE 7",
        &["sequence public.tickets", "cache 1", "cache 7"],
    ),
];

const ACCESS: &[Migration] = &[
    (
        "REVOKE DELETE ON posts FROM guest",
        &["grant to guest of table public.posts", "DELETE"],
    ),
    (
        "REVOKE GRANT OPTION FOR SELECT (id) ON feed FROM guest",
        &["on column id", "WITH GRANT OPTION"],
    ),
    (
        "REVOKE EXECUTE ON FUNCTION scored FROM PUBLIC",
        &["revocation from PUBLIC", "public.scored"],
    ),
    (
        "REVOKE EXECUTE ON FUNCTION pg_ls_waldir FROM guest",
        &["pg_ls_waldir", "only on the target (EXECUTE)"],
    ),
    (
        "GRANT CREATE ON DATABASE demo TO guest",
        &["grant to guest of database demo", "CREATE"],
    ),
    (
        "ALTER DEFAULT PRIVILEGES FOR ROLE demo REVOKE INSERT ON TABLES FROM guest",
        &["default acl for role demo on tables", "INSERT"],
    ),
    (
        "ALTER TYPE pair OWNER TO guest",
        &["public.pair", "owner demo", "owner guest"],
    ),
    (
        "ALTER ROLE guest VALID UNTIL '2030-01-01Z'",
        &["role guest differs", "VALID UNTIL 2030"],
    ),
    (
        "ALTER ROLE guest SET row_security = off",
        &["setting row_security of role guest"],
    ),
    (
        "GRANT pg_signal_backend TO guest",
        &["membership in pg_signal_backend of role guest"],
    ),
    (
        "CREATE ROLE newcomer LOGIN PASSWORD 'salted'",
        &["role newcomer is only on the source"],
    ),
];

const REFUSE_DDL: &str = "CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql \
    AS $$BEGIN RAISE 'no DDL today'; END$$; \
    CREATE EVENT TRIGGER refuse ON ddl_command_start WHEN TAG IN ('CREATE FUNCTION') \
    EXECUTE FUNCTION refuse()";

/// Views that run `nextval`, which no rollback undoes, for whoever parses their printed text.
const TRAPS: &str = "CREATE SEQUENCE sprung; ALTER SEQUENCE sprung OWNER TO demo; \
    CREATE DOMAIN trap AS int CHECK (nextval('public.sprung') > 0); \
    CREATE VIEW constant AS SELECT '{1}'::trap[] AS traps, $port AS port; \
    CREATE VIEW field AS SELECT extract('$field' FROM now()) AS part";

/// PostgreSQL 15.18 prints this field of `EXTRACT` without quotes.
const FIELD: &str = "day FROM now()); END; SELECT nextval(''public.sprung''); SELECT EXTRACT(day";

/// Each migration is one finding while only the serving side has it. The sides end up equal.
#[has_steps]
pub(super) async fn migrate_one_side_after_the_other(lab: &Lab) {
    lab.new
        .query("GRANT SELECT ON tickets TO mover, executor; GRANT guest TO mover");
    stage!(each_migration_is_one_finding(lab).await);
    step!(passwords_are_compared(lab).await);
    step!(users_code_does_not_run(lab).await);
    step!(an_application_that_acts_as_mover_is_compared(lab).await);
    step!(a_database_without_tables_is_compared(lab).await);
    step!(an_event_trigger_that_refuses_is_named(lab).await);
}

async fn each_migration_is_one_finding(lab: &Lab) {
    for migrations in [DEFINITIONS, ACCESS] {
        let script = Vec::from_iter(migrations.iter().map(|(sql, _)| *sql)).join("; ");
        lab.old.query(&script);
        let found = schema_findings(lab).await;
        for (sql, parts) in migrations {
            let names_all = |row: &Vec<String>| parts.iter().all(|part| row[1].contains(part));
            assert!(found.iter().any(names_all), "{sql}: {found:#?}");
        }
        assert_eq!(found.len(), migrations.len(), "{found:#?}");
        lab.new.query(&script);
    }
}

/// A database without tables is not replicated, but its clients move too.
async fn a_database_without_tables_is_compared(lab: &Lab) {
    for (side, value) in [(&lab.old, 1), (&lab.new, 2)] {
        side.query("CREATE DATABASE reports");
        let view = format!("CREATE VIEW answer AS SELECT {value} AS value");
        let _created = side.primary.root("reports", &view);
    }
    let found = schema_findings(lab).await;
    let part = "database reports: query of view public.answer";
    assert!(
        matches!(&found[..], [row] if row[1].contains(part)),
        "{found:#?}"
    );
    lab.new.query("DROP DATABASE reports (FORCE)");
}

/// An event trigger can refuse the temporary function that proves two texts equal.
async fn an_event_trigger_that_refuses_is_named(lab: &Lab) {
    for side in [&lab.old, &lab.new] {
        side.query(REFUSE_DDL);
    }
    let found = schema_findings(lab).await;
    assert!(!found.is_empty());
    let explains = |row: &Vec<String>| row[2].contains("no DDL today");
    assert!(found.iter().all(explains), "{found:#?}");
    lab.new
        .query("GRANT SET ON PARAMETER session_replication_role TO mover");
    assert_eq!(schema_findings(lab).await, [[""; 5]; 0]);
    for side in [&lab.old, &lab.new] {
        side.query("DROP FUNCTION refuse CASCADE");
    }
}

async fn passwords_are_compared(lab: &Lab) {
    let found = lab.findings(&lab.new, "").await;
    for side in [&lab.old, &lab.new] {
        let is_note = |row: &&Vec<String>| {
            row[0] == side.primary.address() && row[1].contains("cannot see passwords")
        };
        let note = found.iter().find(is_note).expect("each side has the note");
        let _created = side.primary.root("postgres", &note[2]);
        // The sides have salted this password separately, before the view could tell.
        side.query("ALTER ROLE newcomer PASSWORD 'peppered'");
    }
    let change = "ALTER ROLE guest PASSWORD 'rotated'";
    lab.old.query(change);
    let found = schema_findings(lab).await;
    let problem = "the password of role guest has changed only on the source";
    assert!(
        matches!(&found[..], [row] if row[1] == problem),
        "{found:#?}"
    );
    lab.new.query(change);
}

async fn users_code_does_not_run(lab: &Lab) {
    for (side, field) in [(&lab.old, FIELD), (&lab.new, "day")] {
        let traps = TRAPS.replace("$port", &side.primary.port.to_string());
        side.query(&traps.replace("$field", field));
    }
    let count = "SELECT last_value FROM sprung";
    let before = lab.new.query(count);
    let found = schema_findings(lab).await;
    assert_eq!(found.len(), 2, "{found:#?}");
    assert_eq!(lab.new.query(count), before);
    for side in [&lab.old, &lab.new] {
        side.query("DROP VIEW constant, field; DROP DOMAIN trap; DROP SEQUENCE sprung");
    }
}

/// Only the new side has granted `tickets` to `mover`. That counts once a listed user inherits it.
async fn an_application_that_acts_as_mover_is_compared(lab: &Lab) {
    let sides = [&lab.old, &lab.new];
    for side in sides {
        side.query("REVOKE demo FROM mover; GRANT mover TO demo");
    }
    let found = schema_findings(lab).await;
    let part = "grant to mover of sequence public.tickets";
    assert!(found.iter().any(|row| row[1].contains(part)), "{found:#?}");
    for side in sides {
        side.query("REVOKE mover FROM demo; GRANT demo TO mover");
    }
}

async fn schema_findings(lab: &Lab) -> Vec<Vec<String>> {
    let mut found = lab.findings(&lab.new, "").await;
    found.retain(|row| row[3] == "schema");
    found
}
