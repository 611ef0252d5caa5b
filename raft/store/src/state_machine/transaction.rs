//! Applies `Transaction`: row changes, LOADs and SAVEs in order, as one entry that makes at most
//! one revision.

use quorumsql_proto::log as pb;
use rusqlite::Connection;

use super::accounting::Changes;
use super::apply::Context;
use super::layer_copy::{self, CopyReport};
use super::{ApplyOutcome, ApplyResult, StorageError, change};
use crate::command::Layer;
use crate::meta::Meta;

pub(super) fn apply(
    context: &mut Context<'_>,
    op: &pb::Transaction,
) -> Result<ApplyResult, StorageError> {
    let mut loads = None;
    let mut others = CopyReport::default();
    for step in &op.steps {
        let report = if load_of(step).is_some() {
            loads.get_or_insert_default()
        } else {
            &mut others
        };
        if let Some(refusal) = apply_step(context, step, report)? {
            return Ok(refusal);
        }
    }
    match loads {
        Some(report) => layer_copy::finish(context, Layer::Runtime, report),
        None => Ok(ApplyResult {
            message: String::new(),
            ..layer_copy::finish(context, Layer::Memory, others)?
        }),
    }
}

/// The step's copy, if the step is a `LOAD … TO RUNTIME`.
pub fn load_of(step: &pb::Step) -> Option<&pb::LayerCopy> {
    match &step.op {
        Some(pb::step::Op::LayerCopy(copy)) if copy.to() == pb::Layer::Runtime => Some(copy),
        _ => None,
    }
}

/// The rows that the statements among `steps` change.
pub fn table_changes(steps: &[pb::Step]) -> impl Iterator<Item = &pb::TableChange> {
    steps.iter().flat_map(|step| match &step.op {
        Some(pb::step::Op::Change(change)) => change.tables.as_slice(),
        _ => &[],
    })
}

/// Applies one step to a private copy of the tables. The copy's applied index and revision do not
/// advance.
pub fn try_step(connection: &Connection, step: &pb::Step) -> Result<ApplyResult, StorageError> {
    let mut meta = Meta::read(connection)?;
    let entry = pb::LogEntry::default();
    let mut report = CopyReport::default();
    let term = meta.last_term;
    let base = meta.last_index;
    let mut context = Context {
        connection,
        term,
        index: base + 1,
        entry: &entry,
        meta: &mut meta,
        changes: Changes::default(),
    };
    if let Some(refusal) = apply_step(&mut context, step, &mut report)? {
        return Ok(refusal);
    }
    context.write_hashes()?;
    Ok(ApplyResult {
        message: layer_copy::rows_text(&report.changed),
        warnings: report.warnings,
        ..ApplyResult::ok(base)
    })
}

/// Returns the refusal, if there is one.
fn apply_step(
    context: &mut Context<'_>,
    step: &pb::Step,
    report: &mut CopyReport,
) -> Result<Option<ApplyResult>, StorageError> {
    match &step.op {
        Some(pb::step::Op::Change(op)) => {
            Ok(Some(change::apply(context, op)?)
                .filter(|result| result.outcome != ApplyOutcome::Ok))
        }
        Some(pb::step::Op::LayerCopy(op)) => layer_copy::copy(context, op, report),
        None => Err(context.damaged("a step without an operation")),
    }
}
