//! The data directory of level 5, with rows in every module, MCP tokens, a harvested catalogue with
//! notes, and the indexes of two retrieval sources. The databases and the model are gone, so all
//! answers come from stored data.
//!
//! `level-5-mcp.json` has the tokens, and calls with the results of the build that wrote it.

use std::fs;

use quorumsql_harness::cluster::own_net;

use super::mcp::{assert_mcp_answers, assert_unchecked_mcp_answers};
use super::{assert_contents, start, unpack};
use crate::support::{admin, one, run, text};
use crate::upgrade::{done, finalize};

const ROWS: &str = include_str!("level-5.txt");
const MCP: &str = include_str!("level-5-mcp.json");

const OF_LEVEL_6: &str = "INSERT INTO mcp_target_profiles \
    (target_id, protocol, hostgroup_id, auth_profile_id, time_zone) VALUES ('z', 'mysql', 1, 'a', 'UTC')";
/// An INSERT with a value for each column of level 5.
const POSITIONAL_INSERT: &str = "INSERT INTO genai_endpoints \
    VALUES ('p', 'embedding', 'file:/m', substr('a,b', 1, 2), '', 100, 1, 1, 0, '', 0, '')";

#[test]
fn a_data_directory_of_level_5_keeps_its_rows_history_tokens_and_indexes() {
    let directory = unpack(5);
    let host = format!("{}.1", own_net());
    let _node = start(directory.path(), &host, 5);
    run(assert_contents(&host, ROWS, 1));
    assert_mcp_answers(&host, MCP);

    run(async {
        finalize(&host).await;
        assert_contents(&host, ROWS, 2).await;

        let mut conn = admin(&host).await;
        done(&mut conn, &["ROLLBACK CONFIG TO 2 FOR MYSQL QUERY RULES"]).await;
        let rules = "SELECT group_concat(comment) FROM runtime_mysql_query_rules";
        assert_eq!(one(&mut conn, rules).await, "first");

        done(&mut conn, &[POSITIONAL_INSERT, OF_LEVEL_6]).await;
        let sizes = "SELECT DISTINCT max_bytes FROM mcp_target_profiles ORDER BY 1";
        assert_eq!(text(&mut conn, sizes).await, [["40000"], ["100000"]]);
        let targets = text(&mut conn, "SELECT * FROM runtime_mcp_target_profiles").await;
        assert!(
            ["0", "1"].contains(&&*targets[0][18]),
            "`effective` has moved: {targets:?}"
        );
    });
    assert_unchecked_mcp_answers(&host, MCP);
}

#[test]
fn the_snapshot_and_the_feeds_of_level_5_restore_a_lost_state_and_lost_indexes() {
    let directory = unpack(5);
    let host = format!("{}.1", own_net());
    // Reading the layout has merged the write-ahead log into this file.
    fs::remove_file(directory.path().join("data/state.db")).expect("it is there");
    fs::remove_dir_all(directory.path().join("data/ai")).expect("it is there");
    let _node = start(directory.path(), &host, 5);
    run(assert_contents(&host, ROWS, 1));
    run(finalize(&host));
    assert_unchecked_mcp_answers(&host, MCP);
}
