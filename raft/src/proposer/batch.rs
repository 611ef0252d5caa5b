//! One batch: each request is computed on the rows left by the one before it, then everything is rolled back.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorumsql_proto::log as pb;
use tokio::time::Instant;

use super::publication::Publication;
use super::replaced::blanked_columns;
use super::secrets;
use super::speculation::Speculation;
use super::work::{Computed, Lane, QueuedRequest, RequestResult, What, depends_on_rows};
use crate::command::{Channel, Committed, EditConflicts, Layer, LayerCopy, Rejection, Validator, Value};
use crate::state_machine::apply::{apply_entry, level_of};
use crate::state_machine::change::layer_to_proto;
use crate::state_machine::schema::Meta;
use crate::state_machine::{ApplyOutcome, StateMachine, StorageError, cut, known_result, savepoint};
use crate::tables::{Schema, needs_upgrade};

/// A change that does not fit into one entry is refused (design.md section 4: parts come later).
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// A batch ends after this time: apply and the other lane wait for the writer lock meanwhile.
pub(super) const TURN: Duration = Duration::from_millis(50);
/// Text kept for history.
pub(crate) const MAX_HISTORY_BYTES: usize = 4096;

/// Computes the tasks in order on the tables of this node. What the time did not suffice for stays [`Computed::Deferred`]; a task that
/// had all of it is [`Computed::Interrupted`].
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
        let computed = compute_all(speculation, state.expect(), validator, tasks, Instant::now() + TURN);
        if let Some(error) = speculation.take_broken_file() {
            state.fail(&error);
        }
        if !connection.is_autocommit() {
            connection.execute_batch("ROLLBACK")?;
        }
        computed
    })?;
    Ok(tasks.iter().zip(computed).map(|(task, tried)| tried.validated(task, validator)).collect())
}

/// Computes one task on a private copy of the tables, until its own deadline.
pub(super) fn compute_on_copy(state: &StateMachine, validator: &dyn Validator, task: &QueuedRequest) -> Result<Computed, StorageError> {
    let copy = Speculation::copy_of(state.path())?;
    copy.connection().execute_batch("BEGIN")?;
    let tried = compute_all(&copy, state.expect(), validator, std::slice::from_ref(task), task.statement_deadline)?.pop();
    drop(copy);
    Ok(tried.map_or(Computed::Deferred, |tried| tried.validated(task, validator)))
}

/// What trying a task gave.
struct Tried {
    computed: Computed,
    /// Set for a LOAD: it counts only if these rows are valid.
    publication: Option<Publication>,
}

impl Tried {
    /// Takes as long as the validator takes: nobody may wait for the tables meanwhile.
    fn validated(self, task: &QueuedRequest, validator: &dyn Validator) -> Computed {
        let Some(publication) = self.publication else { return self.computed };
        match publication.validate(validator) {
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
    getrandom::fill(&mut random).map_err(|error| StorageError::Refused(format!("no randomness for a batch: {error}")))?;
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
        let computed = match if over { Computed::Deferred } else { batch.attempt(&mut meta, task) } {
            // It had only what the others had left.
            Computed::Interrupted if position > 0 => Computed::Deferred,
            computed => computed,
        };
        tried.push(Tried { computed, publication: batch.publication.take() });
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
    /// When a statement is interrupted.
    end: Instant,
    /// Nothing more can be computed on what has been computed so far.
    closed: bool,
    /// What the LOAD just tried would publish.
    publication: Option<Publication>,
}

impl Batch<'_> {
    fn is_over(&self, meta: &Meta) -> bool {
        // A statement that SQLite interrupted has ended the transaction: what was computed before it is still right. After a `Migrate`
        // other tables have to be captured.
        self.closed
            || self.size >= MAX_ENTRY_BYTES
            || self.speculation.connection().is_autocommit()
            || self.speculation.schema().version != meta.schema_version
    }

    /// An error of the storage while speculating concerns this task only, unless the file is broken: then a leader that goes on would
    /// refuse everything for ever.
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
                    Computed::RequestResult(RequestResult::Rejected(Rejection::interrupted()))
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
            // A result of this batch is not committed yet: it is looked at again when it is.
            let speculative = known.outcome == ApplyOutcome::Ok && known.index > self.applied;
            return Ok(if speculative { Computed::Deferred } else { Computed::RequestResult(RequestResult::Applied(known)) });
        }
        match self.operation(task)? {
            Operation::RequestResult(answer) => Ok(Computed::RequestResult(answer)),
            Operation::Propose(op) => self.speculate(meta, task, op),
        }
    }

    /// What the entry will say.
    fn operation(&self, task: &QueuedRequest) -> Result<Operation, StorageError> {
        Ok(match &task.what {
            What::Sql { text, params, .. } => return self.run_sql(task, text, params),
            What::LayerCopy(copy) => match layer_copy_op(self.speculation.schema(), copy) {
                Ok(op) => Operation::Propose(op),
                Err(rejection) => Operation::RequestResult(RequestResult::Rejected(rejection)),
            },
            What::Op(op) => match self.check(op) {
                Ok(()) => Operation::Propose(op.as_ref().clone()),
                Err(reason) => Operation::RequestResult(RequestResult::Rejected(Rejection::admin(reason))),
            },
        })
    }

    fn check(&self, op: &pb::log_entry::Op) -> Result<(), String> {
        match op {
            pb::log_entry::Op::NodeOverride(pb::NodeOverride { name, value: Some(value), .. }) => {
                self.speculation.schema().check_variable(name, value)
            }
            _ => Ok(()),
        }
    }

    fn run_sql(&self, task: &QueuedRequest, text: &str, params: &[Value]) -> Result<Operation, StorageError> {
        let connection = self.speculation.connection();
        let captured = savepoint(connection, || Ok::<_, StorageError>((false, self.speculation.run(text, params)?)))?;
        Ok(match captured {
            Err(rejection) => Operation::RequestResult(RequestResult::Rejected(rejection)),
            Ok(captured) if captured.change.tables.is_empty() => {
                let index = Meta::read(connection)?.last_index;
                let affected = captured.change.affected;
                Operation::RequestResult(RequestResult::Unchanged(Committed { index, affected, live: true, ..Committed::default() }))
            }
            Ok(mut captured) => {
                task.add_warnings(blanked_columns(&captured.change, self.speculation.schema()));
                secrets::hash_unused(&mut captured.change, self.validator, || self.speculation.check_time())?;
                Operation::Propose(pb::log_entry::Op::Change(captured.change))
            }
        })
    }

    /// Applies the entry to the speculative rows: what is refused here is never proposed.
    fn speculate(&mut self, meta: &mut Meta, task: &QueuedRequest, op: pb::log_entry::Op) -> Result<Computed, StorageError> {
        if level_of(&op) > meta.feature_level && !matches!(op, pb::log_entry::Op::Bootstrap(_) | pb::log_entry::Op::FeatureLevel(_)) {
            let reason = needs_upgrade("this command");
            return Ok(Computed::RequestResult(RequestResult::Rejected(Rejection::admin(reason))));
        }
        let based = depends_on_rows(&op);
        let entry = self.entry(task, op, based);
        let size = entry.encoded_len();
        if size > MAX_ENTRY_BYTES {
            return Ok(Computed::RequestResult(RequestResult::Rejected(Rejection::too_large(size, MAX_ENTRY_BYTES))));
        }
        let connection = self.speculation.connection();
        let (term, index) = (meta.last_term, meta.last_index + 1);
        let before = meta.clone();
        let answer = savepoint(connection, || {
            let result = apply_entry(connection, meta, term, index, &entry)?.result;
            let mut answer = None;
            if result.outcome != ApplyOutcome::Ok {
                answer = Some(RequestResult::Applied(result));
            } else if let What::LayerCopy(copy) = &task.what {
                if copy.to == Layer::Runtime {
                    self.publication = Some(Publication::read(connection, self.speculation.schema(), &copy.modules)?);
                    // Whether it takes effect is not known yet.
                    self.closed = true;
                }
                answer = copy.dry_run.then(|| {
                    let (info, warnings) = (format!("dry run: {}", result.message), result.warnings);
                    RequestResult::Unchanged(Committed { index: index - 1, info, warnings, live: true, ..Committed::default() })
                });
            }
            Ok::<_, StorageError>((answer.is_none(), answer))
        })?;
        if let Some(answer) = answer {
            *meta = before;
            return Ok(Computed::RequestResult(answer));
        }
        meta.last_index = index;
        self.position += u32::from(based);
        self.size += size;
        Ok(Computed::Entry(Bytes::from(entry.encode_to_vec())))
    }

    fn entry(&self, task: &QueuedRequest, op: pb::log_entry::Op, based: bool) -> pb::LogEntry {
        let origin = &task.origin;
        let (statement, reason) = match &task.what {
            What::Sql { masked, .. } => (masked.clone(), String::new()),
            What::LayerCopy(copy) => (copy_statement(copy), copy.comment.clone()),
            What::Op(_) => (String::new(), String::new()),
        };
        pb::LogEntry {
            format: 1,
            required_level: level_of(&op),
            client_id: Bytes::copy_from_slice(&task.id.client),
            seq: task.id.seq,
            proposed_at_ms: now_ms(),
            actor: origin.actor.clone(),
            channel: match origin.channel {
                Channel::Internal => pb::Channel::Internal,
                Channel::Mysql => pb::Channel::Mysql,
                Channel::Pgsql => pb::Channel::Pgsql,
                Channel::Grpc => pb::Channel::Grpc,
            }
            .into(),
            origin_node: origin.node,
            client_addr: origin.client_addr.clone(),
            reason: cut(&reason, MAX_HISTORY_BYTES).into(),
            statement: cut(&statement, MAX_HISTORY_BYTES).into(),
            base_index: based.then_some(self.base),
            expect: Some(self.expect.clone()),
            batch: if based { self.id } else { 0 },
            batch_position: if based { self.position } else { 0 },
            op: Some(op),
        }
    }
}

enum Operation {
    RequestResult(RequestResult),
    Propose(pb::log_entry::Op),
}

fn layer_copy_op(schema: &Schema, copy: &LayerCopy) -> Result<pb::log_entry::Op, Rejection> {
    if !matches!((copy.from, copy.to), (Layer::Memory, Layer::Runtime | Layer::Disk) | (Layer::Runtime | Layer::Disk, Layer::Memory)) {
        return Err(Rejection::admin(format!("no module is copied from {:?} to {:?} directly", copy.from, copy.to)));
    }
    let mut modules = Vec::new();
    for (position, name) in copy.modules.iter().enumerate() {
        let Some(module) = schema.module(name) else {
            let newer = Schema::newest().module(name).map(|module| needs_upgrade(&format!("module {}", module.name)));
            return Err(Rejection::admin(newer.unwrap_or_else(|| format!("unknown module {name}"))));
        };
        modules.push(pb::CopiedModule { name: module.name.into(), seen: copy.seen.get(position).copied().flatten() });
    }
    Ok(pb::log_entry::Op::LayerCopy(pb::LayerCopy {
        modules,
        from: layer_to_proto(copy.from).into(),
        to: layer_to_proto(copy.to).into(),
        if_revision: copy.if_revision,
        allow_empty: copy.force,
        conflicts: match copy.conflicts {
            EditConflicts::Warn => pb::EditConflicts::Warn,
            EditConflicts::Error => pb::EditConflicts::Error,
            EditConflicts::Off => pb::EditConflicts::Off,
        }
        .into(),
    }))
}

/// The command as history shows it.
fn copy_statement(copy: &LayerCopy) -> String {
    let modules = copy.modules.join(", ");
    let mut text = match (copy.from, copy.to) {
        (_, Layer::Runtime) => format!("LOAD {modules} TO RUNTIME"),
        (Layer::Runtime, _) => format!("SAVE {modules} FROM RUNTIME"),
        (_, Layer::Disk) => format!("SAVE {modules} TO DISK"),
        (_, Layer::Memory) => format!("LOAD {modules} FROM DISK"),
    };
    if let Some(revision) = copy.if_revision {
        text.push_str(&format!(" IF REVISION {revision}"));
    }
    if copy.force {
        text.push_str(" FORCE");
    }
    text
}

/// Wall clock, for audit and ages only.
fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
