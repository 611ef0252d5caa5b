//! `global_variables`: one table, shared by the modules of variables by prefix.

use super::description::{PLAIN, TableDescription, column, required_text};
use super::schema::FIRST;

pub(super) static GLOBAL_VARIABLES: TableDescription = TableDescription {
    name: "global_variables",
    since: FIRST,
    columns: &[
        column("variable_name", "VARCHAR", "NOT NULL PRIMARY KEY"),
        required_text("variable_value"),
    ],
    primary_key: &["variable_name"],
    ..PLAIN
};
