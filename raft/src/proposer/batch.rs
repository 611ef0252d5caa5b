//! Computes a batch of requests. Each request sees the rows that the previous request left, and finally everything is
//! rolled back.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorumsql_proto::log as pb;
use quorumsql_proto::log::log_entry::Op;
use quorumsql_store::command::{Committed, MAX_CHANGE_BYTES, Rejection, Validator, Value, now_ms};
use quorumsql_store::meta::Meta;
use quorumsql_store::state_machine::apply::{apply_entry, level_of};
use quorumsql_store::state_machine::{
    ApplyOutcome, StateMachine, StorageError, known_result, parts, savepoint, transaction,
};
use quorumsql_store::tables::{Schema, needs_upgrade};
use tokio::time::Instant;

use super::capture::drop_unchanged;
use super::entry::{copy_statement, entry, layer_copy_op};
use super::publication::{Loads, Publication};
use super::replaced::blanked_columns;
use super::speculation::Speculation;
use super::work::{Computed, Lane, QueuedRequest, RequestResult, What, depends_on_rows};
use super::{commit, secrets};

/// The size at which a batch ends. Also the size limit of an entry that cannot be split into parts.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The time limit of a batch, during which apply and the other lane wait for the writer lock.
pub(super) const TURN: Duration = Duration::from_millis(50);

/// Computes the tasks in order on this node's tables. Tasks that the turn has no time left for are
/// [`Computed::Deferred`]. A task that used up a whole turn alone is [`Computed::Interrupted`].
pub(super) fn compute(
    state: &StateMachine,
    speculation: &Mutex<Option<Speculation>>,
    validator: &dyn Validator,
    tasks: &[QueuedRequest],
) -> Result<Vec<Computed>, StorageError> {
    let computed = state.exclusively(|| {
        let mut speculation = speculation.lock();
        let speculation = match speculation.take() {
            Some(open) if open.is_current()? => speculation.insert(open),
            _ => speculation.insert(Speculation::open(state.path())?),
        };
        let connection = speculation.connection();
        connection.execute_batch("BEGIN IMMEDIATE")?;
        let computed = compute_all(
            speculation,
            state.expected_root(),
            validator,
            tasks,
            Instant::now() + TURN,
        );
        if let Some(error) = speculation.take_broken_file() {
            state.fail(&error);
        }
        if !connection.is_autocommit() {
            connection.execute_batch("ROLLBACK")?;
        }
        computed
    })?;
    Ok(tasks
        .iter()
        .zip(computed)
        .map(|(task, tried)| tried.validated(task, validator, state.path()))
        .collect())
}

/// Computes one task on a private copy of the tables, until the task's own deadline.
pub(super) fn compute_on_copy(
    state: &StateMachine,
    validator: &dyn Validator,
    task: &QueuedRequest,
) -> Result<Computed, StorageError> {
    let copy = Speculation::copy_of(state.path(), ":memory:")?;
    copy.connection().execute_batch("BEGIN")?;
    let tried = compute_all(
        &copy,
        state.expected_root(),
        validator,
        std::slice::from_ref(task),
        task.statement_deadline,
    )?
    .pop();
    drop(copy);
    Ok(tried.map_or(Computed::Deferred, |tried| {
        tried.validated(task, validator, state.path())
    }))
}

/// The result of a task before validation.
struct Tried {
    computed: Computed,
    /// The new RUNTIME rows, if the task changes RUNTIME. The task is accepted only if the rows are valid.
    publication: Option<Publication>,
}

impl Tried {
    /// Validates the new RUNTIME rows. Validation can be slow, so the caller must not hold the writer lock.
    fn validated(self, task: &QueuedRequest, validator: &dyn Validator, state: &Path) -> Computed {
        let Some(publication) = self.publication else {
            return self.computed;
        };
        match publication.validate(validator, state) {
            Ok(warnings) => {
                task.add_warnings(warnings);
                self.computed
            }
            Err(rejection) => Computed::RequestResult(RequestResult::Rejected(rejection)),
        }
    }
}

fn compute_all(
    speculation: &Speculation,
    expect: pb::Expect,
    validator: &dyn Validator,
    tasks: &[QueuedRequest],
    end: Instant,
) -> Result<Vec<Tried>, StorageError> {
    let mut meta = Meta::read(speculation.connection())?;
    let mut random = [0_u8; 8];
    getrandom::fill(&mut random)
        .map_err(|error| StorageError::Refused(format!("no randomness for a batch: {error}")))?;
    let mut batch = Batch {
        speculation,
        validator,
        base: meta.last_data_index,
        applied: meta.last_index,
        id: u64::from_be_bytes(random),
        expect,
        position: 0,
        size: 0,
        end,
        closed: false,
        publication: None,
    };
    let mut tried = Vec::with_capacity(tasks.len());
    for (position, task) in tasks.iter().enumerate() {
        let over = position > 0 && (batch.is_over(&meta) || Instant::now() >= end);
        let computed = match if over {
            Computed::Deferred
        } else {
            batch.attempt(&mut meta, task)
        } {
            // The task had only the rest of a turn, so the task gets a whole turn later.
            Computed::Interrupted if position > 0 => Computed::Deferred,
            computed => computed,
        };
        tried.push(Tried {
            computed,
            publication: batch.publication.take(),
        });
    }
    speculation.interrupt_at(None);
    Ok(tried)
}

struct Batch<'a> {
    speculation: &'a Speculation,
    validator: &'a dyn Validator,
    base: u64,
    /// Applied index on which the batch is computed.
    applied: u64,
    id: u64,
    /// The leader's tables at that index.
    expect: pb::Expect,
    position: u32,
    size: usize,
    /// The time at which a running statement is interrupted.
    end: Instant,
    /// Whether the batch must end, because no further task can build on the results so far.
    closed: bool,
    /// The rows that the last task would put into RUNTIME.
    publication: Option<Publication>,
}

impl Batch<'_> {
    fn is_over(&self, meta: &Meta) -> bool {
        // An interrupted statement has ended SQLite's transaction, but the earlier results stay valid. After a
        // `Migrate`, the capture triggers no longer match the tables.
        self.closed
            || self.size >= MAX_BATCH_BYTES
            || self.speculation.connection().is_autocommit()
            || self.speculation.schema().version != meta.schema_version
    }

    /// Computes one task. A storage error fails only this task, unless the file is broken: consensus then stops,
    /// because the leader would refuse every change for ever.
    fn attempt(&mut self, meta: &mut Meta, task: &QueuedRequest) -> Computed {
        let before = meta.clone();
        let deadline = match task.what.lane() {
            Lane::Decisions => None,
            Lane::Statements => Some(self.end.min(task.statement_deadline)),
        };
        self.speculation.interrupt_at(deadline);
        self.compute(meta, task).unwrap_or_else(|error| {
            *meta = before;
            if error.is_interrupt() {
                self.closed = true;
                let late = Instant::now() >= task.statement_deadline;
                return if late {
                    rejected(Rejection::interrupted())
                } else {
                    Computed::Interrupted
                };
            }
            tracing::error!(%error, "request could not be computed");
            let rejection = Rejection::admin(format!("the change could not be computed: {error}"));
            self.speculation.note(error);
            Computed::RequestResult(RequestResult::Rejected(rejection))
        })
    }

    fn compute(&mut self, meta: &mut Meta, task: &QueuedRequest) -> Result<Computed, StorageError> {
        let connection = self.speculation.connection();
        if let Some(known) = known_result(connection, meta.last_index, &task.id)? {
            // A result from this batch is not committed yet, so the repeated request waits for a later batch.
            let speculative = known.outcome == ApplyOutcome::Ok && known.index > self.applied;
            return Ok(if speculative {
                Computed::Deferred
            } else {
                Computed::RequestResult(RequestResult::Applied(known))
            });
        }
        let schema = self.speculation.schema();
        match &task.what {
            What::Sql {
                text,
                params,
                masked,
            } => self.run_sql(meta, task, text, params, masked),
            What::Commit(encoded) => self.commit(meta, task, encoded),
            What::LayerCopy(copy) => match layer_copy_op(schema, copy) {
                Ok(op) => self.speculate(
                    meta,
                    task,
                    Op::LayerCopy(op),
                    &copy_statement(schema, copy),
                    &copy.comment,
                ),
                Err(rejection) => Ok(rejected(rejection)),
            },
            What::Op(op) => match self.check(op) {
                Ok(()) => self.speculate(meta, task, op.as_ref().clone(), "", ""),
                Err(reason) => Ok(rejected(Rejection::admin(reason))),
            },
        }
    }

    fn check(&self, op: &pb::log_entry::Op) -> Result<(), String> {
        match op {
            pb::log_entry::Op::NodeOverride(op) if quorumsql_store::pauses::is_pause(op) => Ok(()),
            pb::log_entry::Op::NodeOverride(pb::NodeOverride {
                name,
                value: Some(value),
                ..
            }) => self.speculation.schema().check_variable(name, value),
            _ => Ok(()),
        }
    }

    fn run_sql(
        &mut self,
        meta: &mut Meta,
        task: &QueuedRequest,
        text: &str,
        params: &[Value],
        masked: &str,
    ) -> Result<Computed, StorageError> {
        let connection = self.speculation.connection();
        let mut change = match savepoint(connection, || {
            Ok::<_, StorageError>((false, self.speculation.run(text, params)?))
        })? {
            Ok(captured) => captured.change,
            Err(rejection) => return Ok(rejected(rejection)),
        };
        drop_unchanged(&mut change);
        if change.tables.is_empty() {
            return Ok(unchanged(self.applied, change.affected));
        }
        task.add_warnings(blanked_columns(&change, self.speculation.schema()));
        secrets::hash_unused(&mut change, self.validator, || {
            self.speculation.check_time()
        })?;
        self.speculate(meta, task, Op::Change(change), masked, "")
    }

    fn commit(
        &mut self,
        meta: &mut Meta,
        task: &QueuedRequest,
        encoded: &Bytes,
    ) -> Result<Computed, StorageError> {
        // Decoding cannot be interrupted at the end of a turn, so a large transaction goes to a private copy at once.
        if encoded.len() > MAX_BATCH_BYTES && self.end < task.statement_deadline {
            self.closed = true;
            return Ok(Computed::Interrupted);
        }
        let request = pb::Commit::decode(encoded.clone())
            .map_err(|error| StorageError::Refused(error.to_string()))?;
        if let Some(conflict) = commit::conflict(
            self.speculation.connection(),
            meta,
            &request,
            &task.id.client,
            now_ms(),
        )? {
            return Ok(rejected(Rejection::conflict(conflict)));
        }
        let steps = commit::effective_steps(request.steps);
        if steps.is_empty() {
            return Ok(unchanged(self.applied, 0));
        }
        let computed = self.speculate(
            meta,
            task,
            Op::Transaction(pb::Transaction { steps }),
            &request.statement,
            &request.reason,
        );
        computed.or_else(|error| commit::clash(error).map(rejected))
    }

    /// Tries the entry on the speculative rows. An entry that is refused here is never proposed.
    fn speculate(
        &mut self,
        meta: &mut Meta,
        task: &QueuedRequest,
        op: Op,
        statement: &str,
        reason: &str,
    ) -> Result<Computed, StorageError> {
        let allowed = match op {
            Op::Bootstrap(_) | Op::FeatureLevel(_) => u32::MAX,
            Op::Migrate(_) => meta.feature_level,
            // Between the two entries of an upgrade, the tables are older than the level.
            _ => meta.feature_level.min(meta.schema_version),
        };
        if level_of(&op) > allowed {
            return Ok(rejected(Rejection::admin(needs_upgrade("this command"))));
        }
        let based = depends_on_rows(&op);
        let mut entry = pb::LogEntry {
            expect: Some(self.expect.clone()),
            ..entry(task, op, statement, reason)
        };
        if based {
            (entry.base_index, entry.batch, entry.batch_position) =
                (Some(self.base), self.id, self.position);
        }
        // Only one lane sends parts, so the parts of two entries never interleave.
        let divisible = based && Schema::at(meta.schema_version).takes_transactions();
        let size = entry.encoded_len();
        let limit = if divisible {
            MAX_CHANGE_BYTES
        } else {
            MAX_BATCH_BYTES
        };
        if size > limit {
            return Ok(rejected(Rejection::too_large(size, limit)));
        }
        let connection = self.speculation.connection();
        let term = meta.last_term;
        let index = meta.last_index + 1;
        let before = meta.clone();
        let schema = self.speculation.schema();
        let answer = savepoint(connection, || {
            let loads = entry.op.as_ref().map(loads).unwrap_or_default();
            let loads = Loads::note(connection, schema, &loads)?;
            let result = apply_entry(connection, meta, term, index, &entry)?.result;
            if result.outcome != ApplyOutcome::Ok {
                return Ok((false, Some(RequestResult::Applied(result))));
            }
            self.publication = match &entry.op {
                Some(Op::NodeOverride(op)) => Publication::of_override(connection, schema, op)?,
                Some(Op::Migrate(_)) => Some(Publication::of_upgrade(
                    connection,
                    Schema::at(meta.schema_version),
                )?),
                _ => loads.read(connection)?,
            };
            // Validation may still refuse the entry, so no later task may build on the entry.
            self.closed |= self.publication.is_some();
            let answer = matches!(&task.what, What::LayerCopy(copy) if copy.dry_run).then(|| {
                let info = format!("dry run: {}", result.message);
                let warnings = result.warnings;
                RequestResult::Unchanged(Committed {
                    index: index - 1,
                    info,
                    warnings,
                    live: true,
                    ..Committed::default()
                })
            });
            Ok::<_, StorageError>((answer.is_none(), answer))
        })?;
        if let Some(answer) = answer {
            *meta = before;
            return Ok(Computed::RequestResult(answer));
        }
        meta.last_index = index;
        self.position += u32::from(based);
        self.size += size;
        if divisible && size > parts::PART_BYTES {
            self.closed = true;
            return Ok(Computed::Parts(parts::split(&entry)));
        }
        Ok(Computed::Entry(Bytes::from(entry.encode_to_vec())))
    }
}

/// The `LOAD … TO RUNTIME` steps of an operation.
fn loads(op: &Op) -> Vec<&pb::LayerCopy> {
    match op {
        Op::LayerCopy(copy) if copy.to() == pb::Layer::Runtime => vec![copy],
        Op::Transaction(op) => op.steps.iter().filter_map(transaction::load_of).collect(),
        _ => Vec::new(),
    }
}

fn rejected(rejection: Rejection) -> Computed {
    Computed::RequestResult(RequestResult::Rejected(rejection))
}

fn unchanged(index: u64, affected: u64) -> Computed {
    Computed::RequestResult(RequestResult::Unchanged(Committed {
        index,
        affected,
        live: true,
        ..Committed::default()
    }))
}
