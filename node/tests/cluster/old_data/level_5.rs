//! The data directory of level 5, with rows in every module, MCP tokens, a harvested catalogue with
//! notes, and the indexes of two retrieval sources. The databases and the model are gone, so all
//! answers come from stored data.
//!
//! `level-5-mcp.json` has the tokens, and calls with the results of the build that wrote it.

use std::fs;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::cluster::own_net;
use quorumsql_store::tables::newest_level;

use super::mcp::{assert_mcp_answers, assert_unchecked_mcp_answers};
use super::{assert_contents, layout, start, unpack};
use crate::support::{admin, one, run, text};
use crate::upgrade::{NEXT, ctl, done, finalize};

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
    let state = directory.path().join("data/state.db");
    let before = layout(&state);
    let node = start(directory.path(), &host, &[]);
    run(assert_contents(&host, ROWS, 0));
    assert_mcp_answers(&host, MCP);
    let refused = run(async { admin(&host).await.query_drop(OF_LEVEL_6).await });
    assert!(refused.is_err_and(|error| error.to_string().contains("upgrade finalize")));
    // Masking must not name a secret column of a later level.
    let masked = ctl(&host, &["sql", "-e", "SELECT * FROM genai_endpoints"]);
    assert!(masked.status.success(), "{masked:?}");
    assert_eq!(layout(&state), before, "one can go back");
    drop(node);

    let _node = start(directory.path(), &host, &[NEXT]);
    run(async {
        finalize(&host).await;
        let status = ctl(&host, &["upgrade", "status"]);
        let level = format!("the cluster has feature level {}", newest_level() + 1);
        assert!(status.stdout.starts_with(level.as_bytes()), "{status:?}");
        // The upgrade adds a revision.
        assert_contents(&host, ROWS, 1).await;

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
    let _node = start(directory.path(), &host, &[]);
    run(assert_contents(&host, ROWS, 0));
    run(finalize(&host));
    assert_unchecked_mcp_answers(&host, MCP);
}
