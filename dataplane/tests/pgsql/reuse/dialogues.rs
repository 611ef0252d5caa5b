//! Random schemas with skewed data, which change between the reads. Each read must give the answer of
//! a direct connection, and touch about as many buffers.

use std::ops::Range;

use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::depth;
use quorumsql_harness::wire::pgsql::{Connection, query};

use super::keys::with_parameter;
use super::{Lab, readable};
use crate::support::{directly, raw_client_at, raw_client_with};

/// `boss` makes the changes. `demo` reaches the schemas through `insider`, and bypasses row security
/// as a member of `keeper`.
pub(super) const OBJECTS: &str = "CREATE EXTENSION pg_stat_statements;
    CREATE ROLE boss SUPERUSER; CREATE ROLE builder; CREATE ROLE insider; CREATE ROLE keeper;
    GRANT boss TO demo";

/// `$s` stands for the schema. Four tenants own all projects, and half of the issues are of one.
const TABLES: &str = "CREATE SCHEMA $s AUTHORIZATION builder; GRANT USAGE ON SCHEMA $s TO insider;
    CREATE TYPE $s.state AS ENUM ('open', 'shut');
    CREATE TABLE $s.projects AS SELECT n AS id, n % 4 AS tenant FROM generate_series(1, $projects) n;
    CREATE TABLE $s.issues AS SELECT n AS id, 1 + n % 2 * (n % $projects) AS project, 'i' || n AS title
        FROM generate_series(1, $issues) n;
    CREATE TABLE $s.jobs AS SELECT 0 AS id; CREATE TABLE $s.done AS SELECT 0 AS job;
    CREATE TABLE $s.flags AS SELECT n AS id, (CASE WHEN n < 3 THEN 'open' ELSE 'shut' END)::$s.state AS state
        FROM generate_series(1, 900) n;
    ALTER TABLE $s.projects ADD PRIMARY KEY (id), OWNER TO keeper; CREATE INDEX ON $s.projects (tenant);
    ALTER TABLE $s.issues ADD PRIMARY KEY (id); CREATE INDEX ON $s.issues (project);
    ALTER TABLE $s.jobs ADD PRIMARY KEY (id);
    CREATE VIEW $s.tenants AS SELECT tenant FROM $s.projects; ALTER VIEW $s.tenants OWNER TO demo;
    GRANT SELECT ON ALL TABLES IN SCHEMA $s TO PUBLIC;
    ANALYZE $s.projects, $s.issues, $s.jobs, $s.done, $s.flags";

/// A schema has each of these or not.
const VARIANTS: &[&str] = &[
    "ALTER TABLE $s.projects ENABLE ROW LEVEL SECURITY",
    "CREATE INDEX ON $s.flags (id) WHERE state = 'open'",
    "CREATE UNIQUE INDEX ON $s.issues (title)",
];

/// Each read, with the changes that are the likeliest to harm its plan. `$1` is 1, 2 or 3 at first,
/// and then 77.
const READS: &[(&str, &[&str])] = &[
    (
        "SELECT i.* FROM $s.issues i JOIN $s.projects p ON p.id = i.project WHERE p.tenant = $1 ORDER BY i.id DESC LIMIT 10",
        &[],
    ),
    (
        "SELECT count(*) FROM $s.jobs j WHERE NOT EXISTS (SELECT FROM $s.done d WHERE d.job = j.id)",
        &[FILL_JOBS, EMPTY_JOBS],
    ),
    (
        "SELECT * FROM $s.jobs WHERE id = $1",
        &[FILL_JOBS, EMPTY_JOBS],
    ),
    (
        "SELECT * FROM $s.issues i JOIN $s.projects p ON p.id = i.project WHERE i.id = $1 AND p.tenant = 1",
        RIGHTS,
    ),
    (
        "SELECT id FROM $s.issues WHERE project = $1 ORDER BY id DESC LIMIT 5",
        &[],
    ),
    ("SELECT * FROM $s.projects WHERE id = $1", RIGHTS),
    ("SELECT count(*) FROM $s.tenants", RIGHTS),
    (
        "SELECT count(*) FROM $s.flags WHERE state = 'open'",
        &[SWAP_LABELS],
    ),
    (
        "SELECT id FROM $s.flags WHERE state < 'shut' ORDER BY id LIMIT 5",
        &[SWAP_LABELS],
    ),
];

const FILL_JOBS: &str =
    "INSERT INTO $s.jobs SELECT generate_series(1, 20000) ON CONFLICT DO NOTHING;
    INSERT INTO $s.done SELECT id FROM $s.jobs WHERE id < 500";
const EMPTY_JOBS: &str = "TRUNCATE $s.jobs, $s.done; INSERT INTO $s.jobs VALUES (0);
    INSERT INTO $s.done VALUES (0); ANALYZE $s.jobs, $s.done";
const SWAP_LABELS: &str = "ALTER TYPE $s.state RENAME VALUE 'open' TO 'x';
    ALTER TYPE $s.state RENAME VALUE 'shut' TO 'open'; ALTER TYPE $s.state RENAME VALUE 'x' TO 'shut'";
const RESTORE_RIGHTS: &str = "ALTER ROLE demo NOBYPASSRLS; GRANT insider, keeper TO demo";
const RIGHTS: &[&str] = &[
    "REVOKE insider FROM demo",
    "REVOKE keeper FROM demo",
    RESTORE_RIGHTS,
    "ALTER ROLE demo BYPASSRLS",
    "ALTER ROLE demo NOBYPASSRLS",
    "ALTER TABLE $s.projects ENABLE ROW LEVEL SECURITY",
    "ALTER TABLE $s.projects DISABLE ROW LEVEL SECURITY",
];
/// Any read may meet these.
const CHANGES: &[&str] = &[
    RESTORE_RIGHTS,
    "ANALYZE $s.projects, $s.issues, $s.jobs, $s.done",
    "INSERT INTO $s.issues SELECT n, 2, 'i' || n FROM generate_series(1, 30000) n ON CONFLICT DO NOTHING",
    "DELETE FROM $s.issues WHERE project = 1",
    "ALTER TABLE $s.issues DROP CONSTRAINT IF EXISTS issues_pkey",
    "ALTER TABLE $s.projects ADD IF NOT EXISTS note text",
    "CREATE OR REPLACE VIEW $s.tenants AS SELECT id AS tenant FROM $s.jobs",
];

/// The seeds of one run; `QUORUMSQL_SEED` chooses another.
pub(super) fn seeds(short: u64, long: u64) -> Range<u64> {
    let chosen = std::env::var("QUORUMSQL_SEED").ok();
    match chosen.and_then(|seed| seed.parse().ok()) {
        Some(seed) => seed..seed + 1,
        None => 0..depth(short, long),
    }
}

/// A direct connection of the superuser.
struct Boss {
    connection: Connection,
    schema: String,
}

impl Boss {
    async fn run(&mut self, sql: &str) {
        let tags = self.connection.ask(&sql.replace("$s", &self.schema)).await;
        assert!(!tags.contains('E'), "{sql}");
    }

    /// The buffers that all reads of the schema have touched so far.
    async fn buffers(&mut self) -> u64 {
        let sql = format!(
            "SELECT coalesce(sum(shared_blks_hit + shared_blks_read), 0) FROM pg_stat_statements \
             WHERE starts_with(query, 'SELECT') AND strpos(query, ' {}.') > 0",
            self.schema
        );
        self.connection.query(&sql).await;
        let (_, row) = &self.connection.messages().await[1];
        // The value follows the number of columns, and its own length.
        str::from_utf8(&row[6..]).unwrap().parse().unwrap()
    }

    /// The answer of a `client` to `messages`, and the buffers that it took.
    async fn measure(
        &mut self,
        client: &mut Connection,
        messages: &[Vec<u8>],
    ) -> (Vec<String>, u64) {
        let before = self.buffers().await;
        client.send(messages).await;
        let answer = readable(&client.messages().await);
        (answer, self.buffers().await - before)
    }
}

fn request(sql: &str, value: usize, has_parameter: bool) -> Vec<Vec<u8>> {
    if has_parameter && sql.contains("$1") {
        with_parameter(sql, &value.to_string()).into()
    } else {
        vec![query(sql.replace("$1", &value.to_string()))]
    }
}

/// Plays one dialogue, and returns its faults.
async fn play(lab: &Lab, seed: u64) -> Vec<String> {
    let dice = &mut SeededRandom::stream(seed, &[]);
    let mut boss = Boss {
        connection: raw_client_with(lab.server.port, &[("role", "boss")]).await,
        schema: format!("world_{seed}"),
    };
    let tables = TABLES.replace("$projects", dice.of(&["8", "2000", "2000"]));
    boss.run(&tables.replace("$issues", dice.of(&["30", "20000", "20000"])))
        .await;
    for variant in VARIANTS {
        if dice.once_in(3) {
            boss.run(variant).await;
        }
    }
    let mut through = lab.plane.raw_client().await;
    let mut direct = raw_client_at(lab.server.port).await;
    let mut faults = Vec::new();
    let mut reads = READS.to_vec();
    dice.shuffle(&mut reads);
    for (sql, harms) in reads {
        boss.run(RESTORE_RIGHTS).await;
        let sql = sql.replace("$s", &boss.schema);
        let has_parameter = dice.once_in(2);
        let mut history = Vec::new();
        for _ in 0..3 {
            // From its sixth execution on, a statement may have the generic plan.
            for count in 0..10 {
                through
                    .send(&request(&sql, 1 + count % 3, has_parameter))
                    .await;
                through.messages().await;
            }
            let is_aimed = !harms.is_empty() && !dice.once_in(4);
            let change = dice.of(if is_aimed { harms } else { CHANGES });
            boss.run(change).await;
            history.push(change);
            for value in [77, 1] {
                let messages = request(&sql, value, has_parameter);
                let (answer, buffers) = boss.measure(&mut through, &messages).await;
                let (expected, due) = boss.measure(&mut direct, &messages).await;
                let fault = if answer != expected {
                    format!("{answer:?} instead of {expected:?}")
                } else if buffers > 3 * due + 30 {
                    format!("{buffers} buffers instead of {due}")
                } else {
                    continue;
                };
                faults.push(format!(
                    "QUORUMSQL_SEED={seed}: {sql} with {value}, after {history:?}: {fault}"
                ));
            }
        }
    }
    faults
}

pub(super) async fn no_change_makes_a_kept_plan_wrong_or_worse(lab: &Lab) {
    lab.warm_up(&mut lab.twins().await, "SELECT 'control' FROM items")
        .await;
    let mut faults = Vec::new();
    for seed in seeds(5, 200) {
        faults.extend(play(lab, seed).await);
    }
    directly(&lab.server, RESTORE_RIGHTS);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(lab.reuses().await > 0);
}
