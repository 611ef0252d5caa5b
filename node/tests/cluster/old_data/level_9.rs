//! The data directory of level 9, with a managed domain after a switchover, an order to rebuild the
//! former primary, and a value of `pgsql-ping_after_silence_ms` in each layer. The databases are gone.

use super::assert_opens_and_replays;

#[test]
fn a_data_directory_of_level_9_keeps_its_rows_switchover_and_rebuild() {
    let silence = "SELECT variable_value FROM runtime_global_variables \
        WHERE variable_name = 'pgsql-ping_after_silence_ms'";
    assert_opens_and_replays(
        9,
        include_str!("level-9.txt"),
        "ROLLBACK CONFIG TO 3 FOR PGSQL VARIABLES",
        (silence, "111"),
    );
}
