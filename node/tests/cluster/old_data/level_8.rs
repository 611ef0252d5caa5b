//! The data directory of level 8, with a managed domain in two zones after a cutover, an order to
//! rebuild a replica, a satellite, OAuth's scopes and audience, and a curated tool with an array. The
//! databases and the satellite are gone.

use super::assert_opens_and_replays;

#[test]
fn a_data_directory_of_level_8_keeps_its_rows_cutover_rebuild_and_satellite() {
    assert_opens_and_replays(
        8,
        include_str!("level-8.txt"),
        "ROLLBACK CONFIG TO 4 FOR MCP PROFILES",
        ("SELECT description FROM runtime_mcp_tools", "first"),
    );
}
