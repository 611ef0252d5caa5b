//! A fictitious next feature level for tests of upgrades, with one example of each kind of
//! addition.
//!
//! Only debug builds have this level. It is active in the unit tests of this crate and of
//! `quorumsql-raft`, and in processes with `QUORUMSQL_TEST_NEXT_LEVEL=1`. A higher number adds
//! further levels, which are empty.

use super::description::{TableDescription, column};
use super::variables::{VariableDescription, parse};
use super::{LEVEL, ModuleDescription, module};

const NEXT: u32 = LEVEL + 1;

/// The number of fictitious levels that this process knows.
pub(super) fn count() -> u32 {
    static COUNT: std::sync::LazyLock<u32> = std::sync::LazyLock::new(|| {
        let given = std::env::var("QUORUMSQL_TEST_NEXT_LEVEL").ok();
        let given = given.and_then(|count| count.parse().ok());
        given.unwrap_or((cfg!(test) || is_raft_test()).into())
    });
    *COUNT
}

/// Whether this process runs the unit tests of `quorumsql-raft`. `cfg!(test)` is false in a
/// dependency, and a Cargo feature would also reach the binary that the other tests start.
fn is_raft_test() -> bool {
    let program = std::env::current_exe().unwrap_or_default();
    let name = program.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(b"quorumsql_raft-")
}

const THINGS: TableDescription = TableDescription {
    name: "mysql_test_things",
    since: NEXT,
    columns: &[
        column("id", "INT", "NOT NULL PRIMARY KEY"),
        column("thing", "VARCHAR", "NOT NULL DEFAULT ''"),
    ],
    primary_key: &["id"],
    unique: &[],
    autoincrement: false,
    secrets: &[],
};

/// Adds a table with its module, a column, a value of a column, a variable, and a value of a
/// variable.
pub(super) fn describe(
    tables: &mut Vec<TableDescription>,
    modules: &mut Vec<ModuleDescription>,
    variables: &mut Vec<VariableDescription>,
) {
    modules.push(module("MYSQL TEST THINGS", &["mysql_test_things"]));
    tables.push(THINGS);
    for table in tables.iter_mut() {
        let added = match table.name {
            "mysql_query_rules" => column("test_note", "VARCHAR", "NOT NULL DEFAULT 'none'"),
            "pgsql_replication_hostgroups" => column(
                "check_type",
                "VARCHAR",
                "CHECK (LOWER(check_type) IN ('read_only','test')) NOT NULL DEFAULT 'read_only'",
            ),
            _ => continue,
        };
        table.columns = [table.columns, &[added.since(NEXT)]].concat().leak();
    }
    let lines = [
        "mysql-test_next	int	7	0	9	no	Exists from the next level on.	not_built",
        "admin-edit_conflicts	string	warn		off|warn|error|test	no	Has one more value from the next level on.	in_force",
    ];
    variables.extend(
        lines
            .into_iter()
            .filter_map(parse)
            .map(|variable| VariableDescription {
                since: NEXT,
                ..variable
            }),
    );
}
