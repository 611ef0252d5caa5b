//! The data directory of level 11, with a managed domain that has its own `minority_policy` and is
//! frozen after a switchover, and a value of `pgsql-plan_reuse_threshold` in each layer. The databases
//! are gone.

use super::assert_opens_and_replays;

#[test]
fn a_data_directory_of_level_11_keeps_its_rows_policy_and_switchover() {
    let threshold = "SELECT variable_value FROM runtime_global_variables \
        WHERE variable_name = 'pgsql-plan_reuse_threshold'";
    assert_opens_and_replays(
        11,
        include_str!("level-11.txt"),
        "ROLLBACK CONFIG TO 3 FOR PGSQL VARIABLES",
        (threshold, "11"),
    );
}
