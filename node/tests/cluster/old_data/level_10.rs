//! The data directory of level 10, with a managed domain that is frozen after a switchover, an empty
//! monitor account, and a value of `mysql-set_parser_algorithm` in each layer. The databases are gone.

use super::assert_opens_and_replays;

#[test]
fn a_data_directory_of_level_10_keeps_its_rows_switchover_and_freeze() {
    let algorithm = "SELECT variable_value FROM runtime_global_variables \
        WHERE variable_name = 'mysql-set_parser_algorithm'";
    assert_opens_and_replays(
        10,
        include_str!("level-10.txt"),
        "ROLLBACK CONFIG TO 3 FOR MYSQL VARIABLES",
        (algorithm, "3"),
    );
}
