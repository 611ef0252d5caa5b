//! Applies one log entry: checks its request id and its base, runs its operation, then updates
//! hashes, history and audit.
//!
//! [`apply_entry`] runs on every node, and before that on the leader's proposer connection, where
//! it is rolled back. So each proposed entry has already been applied once to the rows that it
//! depends on.

use prost::Message;
use quorumsql_proto::log as pb;
use rusqlite::Connection;

use super::accounting::Changes;
use super::connection::savepoint;
use super::hash::{self, HashKey, TableHash};
use super::result::ApplyResult;
use super::{
    ApplyOutcome, StorageError, audit, change, failover, feeds, layer_copy, mcp_tokens, nodes,
    parts, requests, row_versions, transaction, upgrade,
};
use crate::command::TRANSACTION_LEVEL;
use crate::meta::Meta;
use crate::tables::{Schema, newest_level};

/// The entry that an operation belongs to, and the changes that the operation has made so far.
pub(crate) struct Context<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) term: u64,
    pub(crate) index: u64,
    pub(crate) entry: &'a pb::LogEntry,
    pub(crate) meta: &'a mut Meta,
    pub(crate) changes: Changes,
}

impl Context<'_> {
    /// The cluster's current schema.
    pub(crate) fn schema(&self) -> &'static Schema {
        Schema::at(self.meta.schema_version)
    }

    /// The entry's author as other editors see it: `admin@10.0.0.7`.
    pub(crate) fn author(&self) -> String {
        match self.entry.client_addr.as_str() {
            "" => self.entry.actor.clone(),
            address => format!("{}@{address}", self.entry.actor),
        }
    }

    /// The error for an entry that no correct leader would write.
    pub(crate) fn damaged(&self, reason: impl Into<String>) -> StorageError {
        StorageError::Damaged {
            index: self.index,
            reason: reason.into(),
        }
    }

    pub(crate) fn diverged(&self, reason: impl Into<String>) -> StorageError {
        StorageError::Diverged {
            index: self.index,
            at: self.index.saturating_sub(1),
            reason: reason.into(),
        }
    }

    pub(crate) fn refused(&self, outcome: ApplyOutcome, message: impl Into<String>) -> ApplyResult {
        ApplyResult::refused(self.index, outcome, message)
    }
}

/// Decodes an entry. An entry that this build cannot understand stops the node; it is never
/// skipped.
pub(crate) fn decode(index: u64, bytes: bytes::Bytes) -> Result<pb::LogEntry, StorageError> {
    let entry = pb::LogEntry::decode(bytes).map_err(|error| {
        tracing::error!(target: "quorumsql_raft::state_machine::apply", index, %error, "entry cannot be decoded");
        StorageError::newer(index, newest_level() + 1)
    })?;
    let unknown = entry.op.is_none() || entry.format != 1;
    if entry.required_level > newest_level() || unknown {
        return Err(StorageError::newer(
            index,
            entry
                .required_level
                .max(newest_level() + u32::from(unknown)),
        ));
    }
    Ok(entry)
}

/// The feature level that introduced an operation. A build with a lower level cannot apply the
/// operation, so the leader proposes it only once the cluster has reached the level. `Bootstrap`
/// and `FeatureLevel` raise the cluster's level.
pub fn level_of(op: &pb::log_entry::Op) -> u32 {
    use pb::log_entry::Op;
    match op {
        Op::Bootstrap(op) => op.level.max(1),
        Op::FeatureLevel(op) => op.level,
        Op::Migrate(op) => op.to,
        Op::Transaction(op)
            if (op.steps.iter().filter_map(transaction::load_of)).any(|load| load.own_rows) =>
        {
            crate::discovery::LEVEL
        }
        Op::Transaction(_) | Op::Part(_) => TRANSACTION_LEVEL,
        Op::LayerCopy(op) if op.only.is_some() => crate::command::LayerCopy::LEVEL_OF_ONLY,
        Op::JoinToken(op) if op.satellite => crate::members::SATELLITE_LEVEL,
        Op::Change(_) | Op::LayerCopy(_) | Op::Tick(_) | Op::JoinToken(_) => 1,
        Op::NodeUpsert(op) if op.replaces.is_some() || op.cert_sha256().len() > 32 => 4,
        Op::NodeOverride(op) if crate::pauses::is_pause(op) => crate::pauses::LEVEL,
        Op::NodeAlloc(_) | Op::NodeUpsert(_) | Op::NodeRemove(_) | Op::NodeOverride(_) => 1,
        Op::Decision(pb::Decision {
            effect: Some(pb::decision::Effect::Roles(change)),
            ..
        }) if change.roles.iter().any(|role| role.identity.is_some()) => {
            crate::failover::IDENTITY_LEVEL
        }
        Op::Decision(pb::Decision {
            effect: Some(pb::decision::Effect::Roles(change)),
            ..
        }) if change.cutover.is_some() => crate::failover::CUTOVER_LEVEL,
        Op::Decision(op) if failover::promotion::of(op).is_some() => {
            crate::failover::PROMOTION_LEVEL
        }
        Op::Decision(op) if matches!(op.effect, Some(pb::decision::Effect::Rebuilds(_))) => {
            crate::failover::REBUILD_LEVEL
        }
        Op::LockAcquire(_) | Op::Decision(_) => crate::failover::LEVEL,
        Op::FeedAppend(_) | Op::FeedCut(_) | Op::Curate(_) => crate::feeds::LEVEL,
        Op::McpToken(_) => crate::mcp_tokens::LEVEL,
    }
}

/// An applied entry's result, and the new hashes of the tables that it changed.
pub struct Effect {
    /// The result for the proposer.
    pub result: ApplyResult,
    pub(crate) hashes: Vec<(HashKey, TableHash)>,
}

impl From<ApplyResult> for Effect {
    fn from(result: ApplyResult) -> Self {
        Self {
            result,
            hashes: Vec::new(),
        }
    }
}

/// Applies one entry. If the outcome is not `Ok`, nothing changes except that the request id is
/// recorded.
pub fn apply_entry(
    connection: &Connection,
    meta: &mut Meta,
    term: u64,
    index: u64,
    entry: &pb::LogEntry,
) -> Result<Effect, StorageError> {
    if let Some(pb::log_entry::Op::Part(part)) = &entry.op {
        return parts::apply(connection, meta, term, index, part);
    }
    if let Some(earlier) = requests::earlier_result(connection, index, entry)? {
        return Ok(earlier.into());
    }
    if !base_is_current(meta, entry) {
        return Ok(ApplyResult::refused(index, ApplyOutcome::Retry, "").into());
    }
    let before = meta.clone();
    let effect = savepoint(connection, || {
        let mut context = Context {
            connection,
            term,
            index,
            entry,
            meta,
            changes: Changes::default(),
        };
        let result = run_operation(&mut context)?;
        let result = failover::cutover::check_removal(&context, result)?;
        if result.outcome != ApplyOutcome::Ok {
            return Ok((false, result.into()));
        }
        super::member_rows::sync_with_members(&mut context)?;
        context.finish()?;
        if context.meta.schema_version >= TRANSACTION_LEVEL {
            audit::record(&context, &result)?;
            row_versions::prune(&context)?;
            parts::drop_abandoned(&context)?;
        }
        if context.meta.runtime_index == index {
            failover::sync_with_runtime(&mut context)?;
            mcp_tokens::revoke_orphans(&context)?;
        }
        // A decision has hashed its own domain.
        let is_decision = matches!(entry.op, Some(pb::log_entry::Op::Decision(_)));
        if context.meta.failover_index != before.failover_index && !is_decision {
            context
                .changes
                .hashes
                .extend(hash::rehash_failover(connection)?);
        }
        Ok::<_, StorageError>((
            true,
            Effect {
                result,
                hashes: context.changes.hashes,
            },
        ))
    });
    if !matches!(&effect, Ok(Effect { result, .. }) if result.outcome == ApplyOutcome::Ok) {
        *meta = before;
    }
    let effect = effect?;
    requests::remember(connection, entry, &effect.result)?;
    Ok(effect)
}

/// Refuses an entry that does not fit the majority's rows, because the leader that wrote it had
/// diverged.
pub(crate) fn refuse(
    connection: &Connection,
    index: u64,
    entry: &pb::LogEntry,
    reason: &str,
) -> Result<Effect, StorageError> {
    let message = format!(
        "no effect: the tables of the leader that computed this change differed from those of the majority: {reason}"
    );
    let result = ApplyResult::refused(index, ApplyOutcome::Refused, message);
    requests::remember(connection, entry, &result)?;
    Ok(result.into())
}

/// Whether the rows are still those on which the leader computed the entry.
fn base_is_current(meta: &Meta, entry: &pb::LogEntry) -> bool {
    match entry.base_index {
        None => true,
        Some(base) if entry.batch_position == 0 => meta.last_data_index == base,
        Some(_) => {
            meta.last_batch == entry.batch
                && meta.last_batch_position.checked_add(1) == Some(entry.batch_position)
        }
    }
}

fn run_operation(context: &mut Context<'_>) -> Result<ApplyResult, StorageError> {
    use pb::log_entry::Op;
    match &context.entry.op {
        Some(Op::Change(op)) => change::apply(context, op),
        Some(Op::LayerCopy(op)) => layer_copy::apply(context, op),
        Some(Op::Transaction(op)) => transaction::apply(context, op),
        Some(Op::Bootstrap(op)) => nodes::bootstrap(context, op),
        Some(Op::NodeAlloc(op)) => nodes::allocate(context, op),
        Some(Op::NodeUpsert(op)) => nodes::upsert(context, op),
        Some(Op::NodeRemove(op)) => nodes::remove(context, op),
        Some(Op::NodeOverride(op)) => nodes::set_override(context, op),
        Some(Op::JoinToken(op)) => nodes::add_token(context, op),
        Some(Op::McpToken(op)) => mcp_tokens::apply(context, op),
        Some(Op::FeatureLevel(op)) => Ok(upgrade::raise_level(context, op)),
        Some(Op::Migrate(op)) => upgrade::migrate(context, op),
        Some(Op::LockAcquire(op)) => failover::acquire_locks(context, op),
        Some(Op::Decision(op)) => failover::decision::apply(context, op),
        Some(Op::FeedAppend(_) | Op::FeedCut(_) | Op::Curate(_))
            if feeds::lacks_tables(context) =>
        {
            Ok(feeds::refuse_until_upgrade(context))
        }
        Some(Op::FeedAppend(op)) => feeds::append(context, op),
        Some(Op::FeedCut(op)) => feeds::cut(context, op),
        Some(Op::Curate(op)) => feeds::curate(context, op),
        Some(Op::Tick(pb::Tick {})) => Ok(ApplyResult::ok(context.index)),
        Some(Op::Part(_)) | None => Err(context.damaged("no operation")),
    }
}
