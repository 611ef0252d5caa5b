//! The data directory of level 8, with a managed domain in two zones after a cutover, an order to
//! rebuild a replica, a satellite, OAuth's scopes and audience, and a curated tool with an array. The
//! databases and the satellite are gone.

use quorumsql_harness::cluster::own_net;

use super::{assert_contents, layout, start, unpack};
use crate::support::{admin, one, run};
use crate::upgrade::{NEXT, done, finalize};

const ROWS: &str = include_str!("level-8.txt");

#[test]
fn a_data_directory_of_level_8_keeps_its_rows_cutover_rebuild_and_satellite() {
    let (directory, host) = (unpack(8), format!("{}.1", own_net()));
    let state = directory.path().join("data/state.db");
    let before = layout(&state);
    let node = start(directory.path(), &host, &[]);
    run(assert_contents(&host, ROWS, 0));
    assert_eq!(layout(&state), before, "one can go back");
    drop(node);

    // Without a state, the node applies every entry of the old build's log again.
    for file in ["state.db", "state.db-wal", "state.db-shm"] {
        let _may_be_missing = std::fs::remove_file(state.with_file_name(file));
    }
    let _node = start(directory.path(), &host, &[NEXT]);
    run(async {
        assert_contents(&host, ROWS, 0).await;
        finalize(&host).await;
        // The upgrade adds a revision.
        assert_contents(&host, ROWS, 1).await;
        let mut conn = admin(&host).await;
        done(&mut conn, &["ROLLBACK CONFIG TO 4 FOR MCP PROFILES"]).await;
        let tool = "SELECT description FROM runtime_mcp_tools";
        assert_eq!(one(&mut conn, tool).await, "first");
    });
}
