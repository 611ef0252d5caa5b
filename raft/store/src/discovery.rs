//! What the stored tables know of discovery: its level, its module, and the mark of its rows.

/// The feature level that brings `discovery_sources`, puts `mysql_aws_aurora_hostgroups` in force,
/// and lets a transaction load its own rows alone.
pub(crate) const LEVEL: u32 = 7;

/// The module of `discovery_sources`.
pub const MODULE: &str = "DISCOVERY";

/// The `comment` of the rows of `*_servers` that the source `name` has added. Discovery removes no
/// row with another comment.
#[must_use]
pub fn comment(name: &str) -> String {
    format!("discovered from {name}")
}
