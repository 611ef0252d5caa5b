//! An open transaction. Statements run on a private copy of the tables on the client's node, and hold no lock. The
//! changes are collected as steps, which are sent to the leader at COMMIT.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prost::Message;
use quorumsql_proto::log as pb;
use quorumsql_store::command::{
    Committed, LayerCopy, MAX_CHANGE_BYTES, Op, Rejection, Validator, Value,
};
use quorumsql_store::meta::Meta;
use quorumsql_store::revisions;
use quorumsql_store::state_machine::{StorageError, savepoint, transaction, truncate};
use quorumsql_store::tables::needs_upgrade;
use rusqlite::Connection;
use tokio::time::Instant;

use super::commit::{TableRead, failed_condition};
use super::entry::{MAX_HISTORY_BYTES, copy_statement, layer_copy_op};
use super::publication::Loads;
use super::replaced::blanked_columns;
use super::secrets;
use super::speculation::Speculation;
use crate::identity::Layout;
use crate::options::RaftOptions;

/// The time limit of one statement.
const STATEMENT_TIME: Duration = Duration::from_secs(60);

/// An uncommitted transaction. All methods block. A method that fails leaves the rows unchanged.
pub struct Draft {
    tables: Speculation,
    /// The file of the committed tables.
    state: PathBuf,
    reader: DraftReader,
    validator: Arc<dyn Validator>,
    commit: pb::Commit,
    /// Encoded size of the steps.
    bytes: usize,
    /// The text that history shows instead of the statements.
    title: Option<String>,
}

/// Opens connections to the tables of a [`Draft`], for as long as the draft exists.
#[derive(Clone, Debug)]
pub struct DraftReader {
    uri: String,
}

impl DraftReader {
    /// Opens a connection like [`crate::Consensus::reader`]. The connection must be closed before the draft's next
    /// change.
    pub fn connect(&self) -> rusqlite::Result<Connection> {
        Connection::open(&self.uri)
    }
}

impl Draft {
    /// A draft of the tables of a node that does not run. Such a draft only checks changes.
    ///
    /// # Errors
    /// The tables cannot be read.
    pub fn of_stopped_node(
        options: &RaftOptions,
        validator: Arc<dyn Validator>,
    ) -> Result<Self, Rejection> {
        Self::open(&Layout::new(&options.data_dir).state(), validator)
    }

    pub(crate) fn open(state: &Path, validator: Arc<dyn Validator>) -> Result<Self, Rejection> {
        static OPENED: AtomicU64 = AtomicU64::new(0);
        let uri = format!(
            "file:draft-{}?mode=memory&cache=shared",
            OPENED.fetch_add(1, Ordering::Relaxed)
        );
        let tables = Speculation::copy_of(state, &uri).map_err(failed)?;
        let meta = Meta::read(tables.connection()).map_err(failed)?;
        if !tables.schema().takes_transactions() {
            return Err(Rejection::admin(needs_upgrade(
                "a change in several steps (transaction, ROLLBACK CONFIG, apply, import)",
            )));
        }
        let commit = pb::Commit {
            base_index: meta.last_index,
            schema_version: meta.schema_version,
            ..pb::Commit::default()
        };
        Ok(Self {
            tables,
            state: state.to_owned(),
            reader: DraftReader { uri },
            validator,
            commit,
            bytes: 0,
            title: None,
        })
    }

    /// Returns a reader that sees the changes so far.
    #[must_use]
    pub fn reader(&self) -> DraftReader {
        self.reader.clone()
    }

    /// Whether a statement other than LOAD and SAVE has matched rows.
    #[must_use]
    pub fn changes_rows(&self) -> bool {
        transaction::table_changes(&self.commit.steps)
            .next()
            .is_some()
    }

    /// Runs a statement, a LOAD or a SAVE on the draft. The result is for the client; nothing is committed yet.
    ///
    /// # Errors
    /// `op` would also be refused outside a transaction, or is of a kind that cannot be part of a transaction.
    pub fn execute(&mut self, op: &Op) -> Result<Committed, Rejection> {
        match op {
            Op::Sql {
                text,
                params,
                masked,
            } => self
                .run_sql(text, params)
                .inspect(|_| append(&mut self.commit.statement, masked)),
            Op::LayerCopy(copy) => self.copy(copy),
            _ => Err(Rejection::admin(
                "this command cannot be part of a transaction: COMMIT or ROLLBACK first",
            )),
        }
    }

    fn run_sql(&mut self, text: &str, params: &[Value]) -> Result<Committed, Rejection> {
        let tables = &self.tables;
        let captured = savepoint(tables.connection(), || {
            tables.interrupt_at(Some(Instant::now() + STATEMENT_TIME));
            let captured = tables.run(text, params).and_then(|mut captured| {
                if let Ok(captured) = &mut captured {
                    secrets::hash_unused(&mut captured.change, &*self.validator, || {
                        tables.check_time()
                    })?;
                }
                Ok(captured)
            });
            tables.interrupt_at(None);
            captured.map(|captured| (false, captured))
        });
        let change = captured.map_err(failed)??.change;
        let warnings = blanked_columns(&change, tables.schema());
        let index = self.commit.base_index;
        let affected = change.affected;
        let last_insert_id = change.last_insert_id;
        self.change_rows(change.tables)?;
        Ok(Committed {
            index,
            affected,
            last_insert_id,
            warnings,
            ..Committed::default()
        })
    }

    fn change_rows(&mut self, mut tables: Vec<pb::TableChange>) -> Result<(), Rejection> {
        // Inserted keys raise the counter anyway, and the copy's own counter could lower the cluster's.
        tables
            .iter_mut()
            .for_each(|table| table.autoincrement = None);
        let bytes = self.bytes
            + tables
                .iter()
                .flat_map(|table| &table.rows)
                .map(Message::encoded_len)
                .sum::<usize>();
        if bytes > MAX_CHANGE_BYTES {
            return Err(Rejection::too_large(bytes, MAX_CHANGE_BYTES));
        }
        let step = pb::Step {
            op: Some(pb::step::Op::Change(pb::Change {
                tables,
                ..pb::Change::default()
            })),
        };
        self.try_step(&step, false)?;
        self.bytes = bytes;
        push(&mut self.commit.steps, step);
        Ok(())
    }

    fn copy(&mut self, copy: &LayerCopy) -> Result<Committed, Rejection> {
        let schema = self.tables.schema();
        let mut op = layer_copy_op(schema, copy)?;
        // Even a connection that has read nothing must notice rows that others stage between now and COMMIT.
        op.modules
            .iter_mut()
            .for_each(|module| module.seen = module.seen.or(Some(self.commit.base_index)));
        let step = pb::Step {
            op: Some(pb::step::Op::LayerCopy(op)),
        };
        let result = self.try_step(&step, copy.dry_run)?;
        if copy.dry_run {
            return Ok(Committed {
                info: format!("dry run: {}", result.info),
                ..result
            });
        }
        self.bytes += step.encoded_len();
        self.commit.steps.push(step);
        append(&mut self.commit.statement, &copy_statement(schema, copy));
        append(&mut self.commit.reason, &copy.comment);
        Ok(Committed {
            info: format!("at COMMIT: {}", result.info),
            ..result
        })
    }

    /// Applies a step to the copy. A refused step or a dry run is rolled back.
    fn try_step(&self, step: &pb::Step, dry_run: bool) -> Result<Committed, Rejection> {
        let connection = self.tables.connection();
        let attempt = || {
            let load = transaction::load_of(step);
            let loads =
                Loads::note(connection, self.tables.schema(), load.as_slice()).map_err(failed)?;
            let mut result = transaction::try_step(connection, step)
                .map_err(failed)?
                .into_committed()?;
            if let Some(publication) = loads.read(connection).map_err(failed)? {
                result
                    .warnings
                    .extend(publication.validate(&*self.validator, &self.state)?);
            }
            Ok(result)
        };
        let tried = savepoint(connection, || {
            let result = attempt();
            Ok::<_, StorageError>((result.is_ok() && !dry_run, result))
        });
        tried.map_err(failed)?
    }

    /// Restores MEMORY to the RUNTIME rows of `revision`, for each of `modules` (empty = all) whose RUNTIME has changed
    /// since. Returns these modules, which the caller must load, and warnings.
    ///
    /// # Errors
    /// History does not have the revision.
    pub fn restore(
        &mut self,
        revision: u64,
        modules: &[&str],
    ) -> Result<(Vec<String>, Vec<String>), Rejection> {
        let plan = revisions::plan_rollback(self.tables.connection(), modules, revision)
            .map_err(|error| Rejection::admin(error.to_string()))?;
        self.change_rows(plan.changes)?;
        self.require(None, &plan.modules, Some(self.commit.base_index))?;
        Ok((plan.modules, plan.warnings))
    }

    /// Makes COMMIT require the cluster's `revision`, and that `modules` are unchanged after the index
    /// `unchanged_since`.
    ///
    /// # Errors
    /// A condition has failed already.
    pub fn require(
        &mut self,
        revision: Option<u64>,
        modules: &[String],
        unchanged_since: Option<u64>,
    ) -> Result<(), Rejection> {
        self.commit.if_revision = revision.or(self.commit.if_revision);
        self.commit.unchanged_since.extend(
            modules
                .iter()
                .filter_map(|module| Some((module.clone(), unchanged_since?))),
        );
        let connection = self.tables.connection();
        let conflict = Meta::read(connection)
            .and_then(|meta| failed_condition(connection, &meta, &self.commit))
            .map_err(failed)?;
        conflict.map(Rejection::conflict).map_or(Ok(()), Err)
    }

    /// Makes history show `title` instead of the single statements.
    pub fn set_title(&mut self, title: &str) {
        self.title = Some(truncate(title, MAX_HISTORY_BYTES).into());
    }

    /// Builds the operation that commits the draft. `reads` has the connection's last read of each table.
    ///
    /// # Errors
    /// The transaction is too large.
    pub fn into_commit(self, reads: &BTreeMap<&'static str, TableRead>) -> Result<Op, Rejection> {
        let reads = reads.iter().map(|(table, read)| {
            (
                table.to_string(),
                pb::TableRead {
                    index: read.index,
                    shown_index: read.shown_index,
                },
            )
        });
        let statement = self.title.unwrap_or(self.commit.statement);
        let encoded = pb::Commit {
            reads: reads.collect(),
            statement,
            ..self.commit
        }
        .encode_to_vec();
        if encoded.len() > MAX_CHANGE_BYTES {
            return Err(Rejection::too_large(encoded.len(), MAX_CHANGE_BYTES));
        }
        Ok(Op::Commit(encoded.into()))
    }
}

/// Adds a step. Consecutive statements merge into one step, and changes of one table share the list of columns.
fn push(steps: &mut Vec<pb::Step>, step: pb::Step) {
    match (steps.last_mut().and_then(|last| last.op.as_mut()), step.op) {
        (Some(pb::step::Op::Change(earlier)), Some(pb::step::Op::Change(change))) => {
            for table in change.tables {
                match earlier
                    .tables
                    .iter_mut()
                    .find(|known| known.table == table.table && known.layer == table.layer)
                {
                    Some(known) => known.rows.extend(table.rows),
                    None => earlier.tables.push(table),
                }
            }
        }
        (_, op) => steps.push(pb::Step { op }),
    }
}

/// Appends to a text for history, unless the text is full.
fn append(text: &mut String, more: &str) {
    if text.len() < MAX_HISTORY_BYTES && !more.is_empty() {
        text.push_str(if text.is_empty() { "" } else { "; " });
        text.push_str(truncate(more, MAX_HISTORY_BYTES));
    }
}

fn failed(error: impl Into<StorageError>) -> Rejection {
    match error.into() {
        error if error.is_interrupt() => Rejection::interrupted(),
        error => Rejection::admin(format!("the change could not be computed: {error}")),
    }
}
