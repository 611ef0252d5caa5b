//! Stores `PAUSE` as a row of `node_overrides`, under a reserved node id that stands for all nodes.
//!
//! A pause is not part of the configuration. A pause has no layers and no revision, so neither `ctl
//! apply` nor a rollback ends it, and no SAVE or export brings it back later.

use quorumsql_proto::log::NodeOverride;

use crate::command::Op;

/// The feature level that introduced pauses.
pub(crate) const LEVEL: u32 = 5;
/// The node id under which pauses are stored. No member has it.
pub const ALL_NODES: u64 = 0;
/// The start of a pause's row name. The database name follows; an empty one means all databases.
const PREFIX: &str = "pgsql-paused:";

/// The write that begins or ends the pause of a database; `None` = all databases.
#[must_use]
pub fn op(database: Option<&str>, is_paused: bool) -> Op {
    Op::NodeOverride {
        node_id: ALL_NODES,
        name: format!("{PREFIX}{}", database.unwrap_or_default()),
        value: is_paused.then(|| "true".into()),
    }
}

/// Extracts the database from a row's name: empty for all databases, `None` if the row is not a
/// pause.
#[must_use]
pub fn database(name: &str) -> Option<&str> {
    name.strip_prefix(PREFIX)
}

/// Whether the override begins or ends a pause.
pub fn is_pause(op: &NodeOverride) -> bool {
    op.node_id == ALL_NODES && database(&op.name).is_some()
}

/// The command's text for the audit.
pub(crate) fn statement(op: &NodeOverride) -> String {
    let verb = if op.value.is_some() {
        "PAUSE"
    } else {
        "RESUME"
    };
    let text = format!("{verb} {}", database(&op.name).unwrap_or_default());
    text.trim_end().into()
}
