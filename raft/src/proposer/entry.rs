//! Builds log entries: the operation, the requester, and the statement for history.

use bytes::Bytes;
use quorumsql_proto::log as pb;
use quorumsql_store::command::{EditConflicts, Layer, LayerCopy, Rejection, now_ms};
use quorumsql_store::state_machine::apply::level_of;
use quorumsql_store::state_machine::change::layer_to_proto;
use quorumsql_store::state_machine::truncate;
use quorumsql_store::tables::{Schema, needs_upgrade};

use super::work::QueuedRequest;

/// The size limit of a statement or comment in history.
pub(crate) const MAX_HISTORY_BYTES: usize = 4096;

/// The entry of a request, without a position in a batch.
pub(super) fn entry(
    task: &QueuedRequest,
    op: pb::log_entry::Op,
    statement: &str,
    reason: &str,
) -> pb::LogEntry {
    let origin = &task.origin;
    pb::LogEntry {
        format: 1,
        required_level: level_of(&op),
        client_id: Bytes::copy_from_slice(&task.id.client),
        seq: task.id.seq,
        proposed_at_ms: now_ms(),
        actor: origin.actor.clone(),
        channel: pb::Channel::from(origin.channel).into(),
        origin_node: origin.node,
        client_addr: origin.client_addr.clone(),
        reason: truncate(reason, MAX_HISTORY_BYTES).into(),
        statement: truncate(statement, MAX_HISTORY_BYTES).into(),
        op: Some(op),
        ..pb::LogEntry::default()
    }
}

pub(super) fn layer_copy_op(schema: &Schema, copy: &LayerCopy) -> Result<pb::LayerCopy, Rejection> {
    if !matches!(
        (copy.from, copy.to),
        (Layer::Memory, Layer::Runtime | Layer::Disk)
            | (Layer::Runtime | Layer::Disk, Layer::Memory)
    ) {
        return Err(Rejection::admin(format!(
            "no module is copied from {:?} to {:?} directly",
            copy.from, copy.to
        )));
    }
    let mut modules = Vec::new();
    for (position, name) in copy.modules.iter().enumerate() {
        let Some(module) = schema.module(name) else {
            let newer = Schema::newest()
                .module(name)
                .map(|module| needs_upgrade(&format!("module {}", module.name)));
            return Err(Rejection::admin(
                newer.unwrap_or_else(|| format!("unknown module {name}")),
            ));
        };
        modules.push(pb::CopiedModule {
            name: module.name.into(),
            seen: copy.seen.get(position).copied().flatten(),
        });
    }
    Ok(pb::LayerCopy {
        modules,
        from: layer_to_proto(copy.from).into(),
        to: layer_to_proto(copy.to).into(),
        if_revision: copy.if_revision,
        only: copy.only.clone(),
        own_rows: false,
        allow_empty: copy.force,
        conflicts: match copy.conflicts {
            EditConflicts::Warn => pb::EditConflicts::Warn,
            EditConflicts::Error => pb::EditConflicts::Error,
            EditConflicts::Off => pb::EditConflicts::Off,
        }
        .into(),
    })
}

/// The text of a LOAD or SAVE for history.
pub(super) fn copy_statement(schema: &Schema, copy: &LayerCopy) -> String {
    let all = copy.modules.len() == schema.modules.len();
    let modules = if all {
        "ALL".into()
    } else {
        copy.modules.join(", ")
    };
    let mut text = match (copy.from, copy.to) {
        (_, Layer::Runtime) => format!("LOAD {modules} TO RUNTIME"),
        (Layer::Runtime, _) => format!("SAVE {modules} FROM RUNTIME"),
        (_, Layer::Disk) => format!("SAVE {modules} TO DISK"),
        (_, Layer::Memory) => format!("LOAD {modules} FROM DISK"),
    };
    text.extend(copy.only.as_ref().map(|key| format!(" (only {key})")));
    if let Some(revision) = copy.if_revision {
        text.push_str(&format!(" IF REVISION {revision}"));
    }
    if copy.force {
        text.push_str(" FORCE");
    }
    text
}
