//! The data directory of level 7, with password references, pass-through logins, a discovered
//! server, Aurora, OAuth, a curated tool and an index. The database is gone.

use quorumsql_harness::cluster::own_net;

use super::mcp::{assert_mcp_answers, assert_unchecked_mcp_answers};
use super::{assert_contents, start, unpack};
use crate::support::{admin, one, run};
use crate::upgrade::{done, finalize};

const ROWS: &str = include_str!("level-7.txt");
const MCP: &str = include_str!("level-7-mcp.json");

#[test]
fn a_data_directory_of_level_7_keeps_its_rows_history_and_index() {
    let directory = unpack(7);
    let host = format!("{}.1", own_net());
    let _node = start(directory.path(), &host, 7);
    run(assert_contents(&host, ROWS, 1));
    assert_mcp_answers(&host, MCP);

    run(async {
        finalize(&host).await;
        assert_contents(&host, ROWS, 2).await;
        let mut conn = admin(&host).await;
        done(&mut conn, &["ROLLBACK CONFIG TO 2 FOR DISCOVERY"]).await;
        let source = "SELECT comment FROM runtime_discovery_sources";
        assert_eq!(one(&mut conn, source).await, "first");
    });
    assert_unchecked_mcp_answers(&host, MCP);
}
