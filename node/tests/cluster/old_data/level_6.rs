//! The data directory of level 6, with a managed domain after a switchover and a failover,
//! PostgreSQL pools, every column of that level, and the index of a source with a composite key and
//! Japanese text. The databases are gone, so all answers come from stored data.

use std::fs;

use quorumsql_harness::cluster::own_net;

use super::mcp::{assert_mcp_answers, assert_unchecked_mcp_answers};
use super::{assert_contents, start, unpack};
use crate::support::{admin, one, run};
use crate::upgrade::{done, finalize};

const ROWS: &str = include_str!("level-6.txt");
const MCP: &str = include_str!("level-6-mcp.json");

/// INSERTs with a value for each column of level 6.
const POSITIONAL_INSERTS: [&str; 2] = [
    "INSERT INTO pgsql_databases VALUES ('p', 1, 'demo', 10, '', '', '', '', '', 20)",
    "INSERT INTO pgsql_users VALUES ('p', 'p', 1, 0, 10, 1, 0, 1, 1, 100, '', '')",
];

#[test]
fn a_data_directory_of_level_6_keeps_its_rows_promotions_and_indexes() {
    let directory = unpack(6);
    let host = format!("{}.1", own_net());
    let _node = start(directory.path(), &host, 6);
    run(assert_contents(&host, ROWS, 1));
    assert_mcp_answers(&host, MCP);

    run(async {
        finalize(&host).await;
        assert_contents(&host, ROWS, 2).await;

        let mut conn = admin(&host).await;
        let rule = "SELECT comment FROM runtime_pgsql_query_rules WHERE rule_id = 50";
        assert_eq!(one(&mut conn, rule).await, "second");
        done(&mut conn, &["ROLLBACK CONFIG TO 14 FOR PGSQL QUERY RULES"]).await;
        assert_eq!(one(&mut conn, rule).await, "first");
        done(&mut conn, &POSITIONAL_INSERTS).await;
    });
    assert_unchecked_mcp_answers(&host, MCP);
}

#[test]
fn the_snapshot_and_the_feeds_of_level_6_restore_a_lost_state_and_lost_indexes() {
    let directory = unpack(6);
    let host = format!("{}.1", own_net());
    // Reading the layout has merged the write-ahead log into this file.
    fs::remove_file(directory.path().join("data/state.db")).expect("it is there");
    fs::remove_dir_all(directory.path().join("data/ai")).expect("it is there");
    let _node = start(directory.path(), &host, 6);
    run(assert_contents(&host, ROWS, 1));
    run(finalize(&host));
    assert_unchecked_mcp_answers(&host, MCP);
}
