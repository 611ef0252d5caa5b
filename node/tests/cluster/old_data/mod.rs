//! Data directories of earlier builds open, and are migrated, with all data intact.

mod level_10;
mod level_11;
mod level_5;
mod level_6;
mod level_7;
mod level_8;
mod level_9;
mod mcp;

use std::path::Path;
use std::process::Command;

use quorumsql_harness::cluster::{binary, own_net};
use quorumsql_harness::ports::Ports;
use quorumsql_harness::process::Process;
use quorumsql_harness::wait::{PATIENCE, equal};
use quorumsql_store::command::Layer;
use quorumsql_store::tables::{Schema, newest_level, oldest_level};
use rusqlite::Connection;
use tempfile::TempDir;

use crate::first_node::configure;
use crate::support::{admin, eventually, one, run, text};
use crate::upgrade::{await_raise, done, finalize};

const LEVEL_4: &str = include_str!("level-4.txt");

/// Statements for what the tables of level 4 lack.
const OF_LEVEL_5: [&str; 5] = [
    "SET mysql-read_consistency = 'session'",
    "INSERT INTO mcp_users (name) VALUES ('ann')",
    "LOAD MCP USERS TO RUNTIME",
    "MCP TOKEN CREATE FOR 'ann'",
    "SET mcp-enabled = true",
];

/// The text of each table in `state.db`.
fn layout(state: &Path) -> Vec<(String, String)> {
    let connection = Connection::open(state).expect("opens");
    let mut statement = connection
        .prepare("SELECT name, sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY name")
        .expect("prepares");
    let rows = statement
        .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))
        .expect("runs");
    rows.map(|row| row.expect("a row")).collect()
}

fn archive(level: u32) -> String {
    let package = env!("CARGO_MANIFEST_DIR");
    format!("{package}/tests/cluster/old_data/level-{level}.tar.xz")
}

/// Unpacks a data directory of `old_data`. The directories were made by the builds of commits
/// abe981f (level 1), 58d1bab (2), d75e992 (3), c4bc6b0 (4), 46e3fedc (5), 97a59d29 (6),
/// d50ee7bc (7), 90510bed (8), 4bca7ac1 (9), ecb488f3 (10) and 59b2a17a (11), each killed after the
/// last entry.
fn unpack(level: u32) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let unpacked = Command::new("tar")
        .args(["-xf", &archive(level), "-C"])
        .arg(directory.path())
        .status()
        .expect("tar runs");
    assert!(unpacked.success());
    let stored = layout(&directory.path().join("data/state.db"));
    for (table, layer) in Schema::at(level.max(2))
        .tables
        .iter()
        .flat_map(|table| [Layer::Memory, Layer::Runtime, Layer::Disk].map(|layer| (table, layer)))
    {
        let expected = (table.physical(layer), table.ddl(layer));
        assert!(
            stored.contains(&expected),
            "what has landed never changes: describe it once more, with a later `since`: {expected:?}"
        );
    }
    directory
}

/// Starts a node on an unpacked directory of `level`, and returns when the node takes changes.
fn start(directory: &Path, host: &str, level: u32) -> Process {
    let config = configure(directory, host);
    let argv = [
        binary().display().to_string(),
        "run".into(),
        // The directory has the addresses at which it was written, and tests run side by side.
        "--reset-interfaces".into(),
        "--config".into(),
        config.clone(),
    ];
    let mut node = Process::start("quorumsql run", None, &argv, &directory.join("log"));
    Ports::of(config.as_ref(), &[]).wait_open(&mut node, &[]);
    if level < oldest_level() {
        run(await_raise(host, oldest_level()));
    }
    node
}

/// Opens the directory of `level` as it is, and then without its state. After the upgrade,
/// `rollback` must bring back an old value, which the last argument reads.
fn assert_opens_and_replays(level: u32, rows: &str, rollback: &str, (query, value): (&str, &str)) {
    let directory = unpack(level);
    let host = format!("{}.1", own_net());
    let state = directory.path().join("data/state.db");
    let before = layout(&state);
    let raises = usize::from(level < oldest_level());
    let node = start(directory.path(), &host, level);
    run(assert_contents(&host, rows, raises));
    if raises == 0 {
        assert_eq!(layout(&state), before, "one can go back");
    }
    drop(node);

    // Without a state, the node applies every entry of the old build's log again.
    for file in ["state.db", "state.db-wal", "state.db-shm"] {
        let _may_be_missing = std::fs::remove_file(state.with_file_name(file));
    }
    let _node = start(directory.path(), &host, level);
    run(async {
        assert_contents(&host, rows, raises).await;
        finalize(&host).await;
        assert_contents(&host, rows, raises + 1).await;
        let mut conn = admin(&host).await;
        done(&mut conn, &[rollback]).await;
        assert_eq!(one(&mut conn, query).await, value);
    });
}

#[test]
fn each_closed_level_has_a_data_directory() {
    let missing = (1..newest_level()).find(|level| !Path::new(&archive(*level)).exists());
    assert_eq!(missing, None);
}

#[test]
fn a_data_directory_of_level_4_keeps_its_rows_history_and_decisions() {
    let directory = unpack(4);
    let host = format!("{}.1", own_net());
    let _node = start(directory.path(), &host, 4);
    run(async {
        assert_contents(&host, LEVEL_4, 1).await;
        finalize(&host).await;
        assert_contents(&host, LEVEL_4, 2).await;

        let mut conn = admin(&host).await;
        let rules = "SELECT group_concat(comment) FROM runtime_mysql_query_rules";
        assert_eq!(one(&mut conn, rules).await, "second");
        done(&mut conn, &["ROLLBACK CONFIG TO 2 FOR MYSQL QUERY RULES"]).await;
        assert_eq!(one(&mut conn, rules).await, "first");
        done(&mut conn, &OF_LEVEL_5).await;
    });
}

#[test]
fn the_snapshot_of_level_4_restores_a_lost_state() {
    let directory = unpack(4);
    let host = format!("{}.1", own_net());
    // Reading the layout has merged the write-ahead log into this file.
    std::fs::remove_file(directory.path().join("data/state.db")).expect("it is there");
    let _node = start(directory.path(), &host, 4);
    run(assert_contents(&host, LEVEL_4, 1));
}

/// Compares answers with those of the build that wrote the directory. Each paragraph of `answers` is
/// a query and its rows. The history begins with `later_revisions`, one for each upgrade.
async fn assert_contents(host: &str, answers: &str, later_revisions: usize) {
    let mut conn = admin(host).await;
    done(
        &mut conn,
        &["/* linearizable */ SELECT 1 FROM mysql_servers"],
    )
    .await;
    for paragraph in answers.split("\n\n") {
        let (sql, expected) = paragraph.split_once('\n').expect("a query and rows");
        let rows = text(&mut conn, sql).await;
        let is_history = sql.starts_with("SHOW CONFIG HISTORY");
        let kept = &rows[if is_history { later_revisions } else { 0 }..];
        let rows: Vec<_> = kept.iter().map(|row| row.join("|")).collect();
        assert_eq!(rows, expected.lines().collect::<Vec<_>>(), "{sql}");
    }
}

#[test]
fn a_data_directory_of_levels_1_to_3_starts_and_goes_on_with_all_it_had() {
    (1..=3).for_each(start_and_upgrade);
}

fn start_and_upgrade(level: u32) {
    let directory = unpack(level);
    let host = format!("{}.1", own_net());
    let _node = start(directory.path(), &host, level);
    run(async {
        let mut conn = admin(&host).await;
        for (sql, expected) in [
            (
                "SELECT group_concat(hostname || comment) FROM mysql_servers",
                "db1kept,db2staged",
            ),
            (
                "SELECT group_concat(hostname || comment) FROM disk.mysql_servers",
                "db1kept,db2",
            ),
            (
                "SELECT group_concat(hostname || comment) FROM runtime_mysql_servers WHERE hostname = 'db2'",
                "db2",
            ),
            (
                "SELECT group_concat(username || password) FROM mysql_users",
                "annsecret",
            ),
            (
                "SELECT group_concat(rule_id || match_digest) FROM mysql_query_rules",
                "1^SELECT,3y",
            ),
            ("SELECT @@mysql-max_connections", "777"),
            ("SELECT hostname FROM runtime_pgsql_servers", "pg1"),
        ] {
            assert_eq!(one(&mut conn, sql).await, expected, "{sql}");
        }
        done(
            &mut conn,
            &[
                "REPLACE INTO mysql_query_rules (rule_id, match_digest) VALUES (9, 'z')",
                "LOAD ALL TO RUNTIME",
            ],
        )
        .await;
        assert_eq!(
            one(
                &mut conn,
                "SELECT rule_id FROM runtime_mysql_query_rules ORDER BY 1 DESC"
            )
            .await,
            "1"
        );
        assert_eq!(
            one(
                &mut conn,
                "SELECT group_concat(rule_id) FROM disk.mysql_query_rules"
            )
            .await,
            "1"
        );
        done(
            &mut conn,
            &[
                "REPLACE INTO pgsql_replication_hostgroups VALUES (30, 40, 'read_only', '')",
                "LOAD ALL TO RUNTIME",
            ],
        )
        .await;
        let holder = "SELECT count(holder) FROM failover_locks WHERE writer_hostgroup = 30";
        finalize(&host).await;
        assert_eq!(
            one(&mut conn, "SELECT group_concat(hostname || comment) FROM runtime_mysql_servers WHERE hostname = 'db2'").await,
            "db2staged"
        );
        for table in [
            "global_variables",
            "runtime_global_variables",
            "disk.global_variables",
        ] {
            let sql = format!(
                "SELECT quote(variable_value) FROM {table} WHERE variable_name = 'mysql-server_version'"
            );
            assert_eq!(
                one(&mut conn, &sql).await,
                "''",
                "the old default follows the servers now: {table}"
            );
        }
        assert_eq!(
            one(&mut conn, "SELECT variable_value = version() FROM global_variables WHERE variable_name = 'admin-version'").await,
            "1"
        );
        eventually("the member's row", PATIENCE, async || {
            equal(
                one(&mut conn, "SELECT port FROM proxysql_servers").await,
                "6032",
            )
        })
        .await;
        eventually("a lock for the pair", PATIENCE, async || {
            equal(one(&mut conn, holder).await, "1")
        })
        .await;
    });
}
