//! How `PAUSE` is stored: one row of `node_overrides` for each pause, under a node id that no
//! member has and that stands for all.
//!
//! A pause is no part of the configuration. It has no layers and no revision, so neither an apply
//! nor a rollback ends it, and no SAVE or export brings it back later.

use quorumsql_proto::log::NodeOverride;

use crate::command::Op;

/// The feature level that brought pauses.
pub const LEVEL: u32 = 5;
/// The node id of their rows.
pub const ALL_NODES: u64 = 0;
/// The database follows; nothing = all databases.
const PREFIX: &str = "pgsql-paused:";

/// Begins or ends the pause of a database; `None` = that of all.
#[must_use]
pub fn op(database: Option<&str>, is_paused: bool) -> Op {
    Op::NodeOverride {
        node_id: ALL_NODES,
        name: format!("{PREFIX}{}", database.unwrap_or_default()),
        value: is_paused.then(|| "true".into()),
    }
}

/// The database in the name of a row, empty for all; `None` = the row is no pause.
#[must_use]
pub fn database(name: &str) -> Option<&str> {
    name.strip_prefix(PREFIX)
}

/// Whether the override begins or ends a pause.
pub fn is_pause(op: &NodeOverride) -> bool {
    op.node_id == ALL_NODES && database(&op.name).is_some()
}

/// The command, for the audit.
pub(crate) fn statement(op: &NodeOverride) -> String {
    let verb = if op.value.is_some() {
        "PAUSE"
    } else {
        "RESUME"
    };
    let text = format!("{verb} {}", database(&op.name).unwrap_or_default());
    text.trim_end().into()
}
