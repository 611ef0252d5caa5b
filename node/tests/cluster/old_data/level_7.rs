//! The data directory of level 7, with password references, pass-through logins, a discovered
//! server, Aurora, OAuth, a curated tool and an index. The database is gone.

use quorumsql_harness::cluster::own_net;

use super::mcp::{assert_mcp_answers, assert_unchecked_mcp_answers};
use super::{assert_contents, layout, start, unpack};
use crate::support::{admin, one, run};
use crate::upgrade::{NEXT, done, finalize};

const ROWS: &str = include_str!("level-7.txt");
const MCP: &str = include_str!("level-7-mcp.json");

#[test]
fn a_data_directory_of_level_7_keeps_its_rows_history_and_index() {
    let directory = unpack(7);
    let host = format!("{}.1", own_net());
    let state = directory.path().join("data/state.db");
    let before = layout(&state);
    let _node = start(directory.path(), &host, &[NEXT]);
    run(assert_contents(&host, ROWS, 0));
    assert_mcp_answers(&host, MCP);
    assert_eq!(layout(&state), before, "one can go back");

    run(async {
        finalize(&host).await;
        // The upgrade adds a revision.
        assert_contents(&host, ROWS, 1).await;
        let mut conn = admin(&host).await;
        done(&mut conn, &["ROLLBACK CONFIG TO 2 FOR DISCOVERY"]).await;
        let source = "SELECT comment FROM runtime_discovery_sources";
        assert_eq!(one(&mut conn, source).await, "first");
    });
    assert_unchecked_mcp_answers(&host, MCP);
}
