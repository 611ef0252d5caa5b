//! The user attributes `allowed_networks` and `spiffe_id`.

use quorumsql_dataplane::config::Access;
use quorumsql_raft::command::TableRows;

use crate::rows;

/// An older build may have loaded attributes that are malformed. They were meant to keep clients
/// out, so they admit nobody.
pub(crate) fn in_force(attributes: &serde_json::Value) -> Access {
    Access::parse(attributes).unwrap_or(Access::NOBODY)
}

/// Refuses a LOAD of users with such attributes.
pub(crate) fn check(table: &TableRows) -> Result<(), String> {
    let checked = rows::each(table, |row| {
        let access = Access::parse(&rows::attributes_of(&row)?);
        access.map_err(|error| row.error("attributes", &error.to_string()))
    });
    checked.map(drop)
}
