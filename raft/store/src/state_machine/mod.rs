//! The replicated state: one SQLite file, changed only by applied log entries.
//!
//! Applying uses no openraft, no clock and no randomness: the same entries in the same order give
//! the same rows, hashes and results on every node. [`StateMachine::apply`] is the only writer that
//! commits. The proposer tries statements on its own connection, briefly and under the same writer
//! lock, and always rolls back.
//!
//! An entry passes through `batch` and [`apply`] to the module of its operation: [`change`] (rows),
//! `layer_copy` (LOAD and SAVE), [`transaction`], `nodes` (members and join tokens), `failover`,
//! `feeds`, `mcp_tokens` or `upgrade`. `accounting` then updates `hash` and `history`.

mod accounting;
pub mod apply;
mod audit;
mod batch;
pub mod change;
#[cfg(test)]
mod closed_levels;
mod connection;
mod error;
mod failover;
mod feeds;
mod hash;
mod history;
mod layer_copy;
mod mcp_tokens;
mod member_rows;
pub mod new_cluster;
mod nodes;
mod omission;
mod overview;
pub mod parts;
mod requests;
mod result;
mod roots;
pub mod row;
pub mod row_versions;
mod schema;
mod snapshot;
pub mod transaction;
mod upgrade;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorumsql_proto::log as pb;
use rusqlite::Connection;
use tokio::sync::watch;

use crate::busy::Busy;
use crate::command::{Applied, RequestId};
use crate::meta::Meta;
use crate::tables::Schema;

pub use connection::{copy_to_memory, open as open_connection, savepoint};
pub use error::StorageError;
pub use hash::{HashKey, TableHash, TableHashes, differences, module_hash, root_hash, root_of};

pub use layer_copy::revision_conflict;
pub use member_rows::{AdminPort, admin_ports};
use omission::Omission;
pub use overview::{ModuleLayer, NodeConfig, config_state, module_layers};
pub use result::{ApplyOutcome, ApplyResult, truncate};
use roots::Roots;

/// The content of a log entry.
#[derive(Clone, PartialEq, Debug)]
pub enum Payload {
    /// No content: a new leader's first entry.
    Blank,
    /// A membership, opaque to the state machine.
    Membership(Vec<u8>),
    /// An encoded `LogEntry`.
    Data(Bytes),
}

/// A committed entry.
#[derive(Clone, PartialEq, Debug)]
pub struct ApplyEntry {
    /// The term in which the entry was proposed.
    pub term: u64,
    /// The entry's log index.
    pub index: u64,
    /// The entry's content.
    pub payload: Payload,
}

/// How far the state machine has applied the log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AppliedState {
    /// Term of the last applied entry; 0 = none.
    pub term: u64,
    /// Index of the last applied entry; 0 = none.
    pub index: u64,
    /// The last applied membership, in the encoding of consensus; empty = none.
    pub membership: Vec<u8>,
}

/// A snapshot on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotFile {
    /// The file's path.
    pub path: PathBuf,
    /// Term of the snapshot's last entry.
    pub term: u64,
    /// Index of the snapshot's last entry.
    pub index: u64,
    /// The encoded membership at that entry.
    pub membership: Vec<u8>,
    /// The file's size in bytes.
    pub size: u64,
    /// The hash of the whole file.
    pub sha256: [u8; 32],
}

/// The replicated state of this node.
pub struct StateMachine {
    path: PathBuf,
    /// The committing connection. This mutex is the single writer lock; the proposer holds it while
    /// it tries a statement.
    writer: Mutex<Writer>,
    applied: Mutex<AppliedState>,
    roots: Mutex<Roots>,
    watch: watch::Sender<Applied>,
    /// The error that has stopped the state machine, if any.
    failure: watch::Sender<Option<String>>,
    committing: Arc<Busy>,
    omission: Omission,
}

/// The connection that commits.
struct Writer {
    connection: Connection,
    halt: Halt,
}

/// Whether entries may be applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Halt {
    Running,
    /// An entry contradicted the rows. Applying resumes only after the voters' verdict.
    Contradicted,
    /// An error has stopped applying for good.
    Stopped,
}

impl fmt::Debug for StateMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateMachine")
            .field("path", &self.path)
            .field("applied", &self.watch.borrow())
            .finish_non_exhaustive()
    }
}

impl StateMachine {
    /// Opens or creates `state.db` at `path`, and compares its rows with their hashes.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let connection = connection::open(path)?;
        schema::prepare(&connection)?;
        let meta = Meta::read(&connection)?;
        let tables = hash::verified(&connection, meta.last_index)?;
        let machine = Self {
            path: path.to_path_buf(),
            writer: Mutex::new(Writer {
                connection,
                halt: Halt::Running,
            }),
            applied: Mutex::new(AppliedState::default()),
            roots: Mutex::new(Roots::new(meta.last_index, tables)),
            watch: watch::Sender::new(Applied::default()),
            failure: watch::Sender::new(None),
            committing: Busy::new(),
            omission: Omission::from_environment(),
        };
        machine.publish(&meta);
        Ok(machine)
    }

    /// The path of `state.db`.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The term, index and membership that are applied. Does no I/O.
    pub fn applied(&self) -> AppliedState {
        self.applied.lock().clone()
    }

    /// Stops applying entries for good.
    pub fn halt(&self) {
        self.writer.lock().halt = Halt::Stopped;
    }

    /// The applied index and root hash, which a leader puts into its next entry for the followers
    /// to compare.
    pub fn expected_root(&self) -> pb::Expect {
        let (index, root) = self.roots.lock().newest();
        pb::Expect {
            index,
            root: Bytes::copy_from_slice(&root.to_be_bytes()),
        }
    }

    /// The number of rows in all tables and layers. Does no I/O.
    pub fn rows(&self) -> u64 {
        self.roots
            .lock()
            .tables()
            .values()
            .map(|table| table.rows.unsigned_abs())
            .sum()
    }

    /// This node's root hash at `index`; `None` = the index is not applied yet, or too old.
    pub fn root_at(&self, index: u64) -> Option<u128> {
        self.roots.lock().at(index)
    }

    /// The hashes of all tables at `index`; `None` as for [`Self::root_at`].
    pub fn tables_at(&self, index: u64) -> Option<TableHashes> {
        self.roots.lock().tables_at(index)
    }

    /// The index and hashes that this node submits to the voters when its tables at `at` are
    /// disputed.
    ///
    /// Usually these are the remembered hashes at `at`. If `at` is too old, or the rows do not
    /// match this node's own running hashes, the result is the applied index with hashes computed
    /// from the rows. Reads every row; blocks.
    pub fn hashes_for_inquiry(&self, at: u64) -> Result<(u64, TableHashes), StorageError> {
        let writer = self.writer.lock();
        let rows = hash::recompute(&writer.connection, Schema::of(&writer.connection)?)?;
        let roots = self.roots.lock();
        match roots.tables_at(at) {
            Some(tables) if rows == *roots.tables() => Ok((at, tables)),
            _ => Ok((roots.newest().0, rows)),
        }
    }

    /// Runs `work` under the single writer lock. No entry or snapshot is applied meanwhile, so
    /// `work` must be short.
    pub fn exclusively<T>(&self, work: impl FnOnce() -> T) -> T {
        let _writer = self.writer.lock();
        work()
    }

    /// Writes a snapshot into `dir` and leaves older ones there. Blocks the caller, but not
    /// `apply`.
    pub fn build_snapshot(&self, dir: &Path) -> Result<SnapshotFile, StorageError> {
        snapshot::build(&self.path, dir).inspect_err(|error| {
            if !error.is_failed_copy() {
                self.fail(error);
            }
        })
    }

    /// Copies the whole state to `file`, which must not exist. Blocks the caller, but not `apply`.
    pub fn copy_to(&self, file: &Path) -> Result<(), StorageError> {
        snapshot::copy(&self.path, file)
    }

    /// Checks that `file` is the snapshot at `term` and `index`, and that its rows match its
    /// hashes. Reads every row; blocks.
    pub fn verify_snapshot(file: &Path, term: u64, index: u64) -> Result<(), StorageError> {
        snapshot::verify(file, term, index).map(drop)
    }

    /// Replaces the whole state by a received snapshot; blocks. The caller must have checked the
    /// file's SHA-256.
    ///
    /// A refused file changes nothing. An error while copying stops this state machine.
    pub fn install_snapshot(
        &self,
        file: &Path,
        term: u64,
        index: u64,
        membership: Vec<u8>,
    ) -> Result<(), StorageError> {
        let tables = snapshot::verify(file, term, index)?;
        let mut writer = self.writer.lock();
        if writer.halt != Halt::Running {
            return Err(StorageError::Stopped);
        }
        let outcome = snapshot::install(&mut writer.connection, file, membership);
        match outcome {
            Ok(meta) => {
                *self.roots.lock() = Roots::new(meta.last_index, tables);
                self.publish(&meta);
                Ok(())
            }
            Err(error) => {
                writer.halt = Halt::Stopped;
                self.fail(&error);
                Err(error)
            }
        }
    }

    /// Reports that this node's `state.db` is no longer reliable. Only the first error is kept.
    pub fn fail(&self, error: &StorageError) {
        self.failure.send_if_modified(|failure| {
            let first = failure.is_none();
            if first {
                *failure = Some(error.to_string());
            }
            first
        });
    }

    /// Watches the error that [`Self::fail`] reports.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// How long the current commit has been running; zero if there is none.
    pub fn committing_for(&self) -> Duration {
        self.committing.elapsed()
    }

    /// For tests: makes this node skip all further row changes of `table`.
    #[cfg(debug_assertions)]
    pub fn omit(&self, table: &str) {
        self.omission.set(table);
    }

    /// For tests: lends the committing connection, so that a test can make it fail.
    #[cfg(debug_assertions)]
    pub fn on_writer<T>(&self, work: impl FnOnce(&mut Connection) -> T) -> T {
        work(&mut self.writer.lock().connection)
    }

    /// For tests: whether the rows match the stored hashes.
    #[cfg(debug_assertions)]
    pub fn hashes_match_rows(&self) -> bool {
        self.on_writer(|connection| hash::verified(connection, 0).is_ok())
    }

    /// Publishes how far another process has applied entries to the same file.
    pub fn applied_elsewhere(&self, runtime_index: u64, failover_index: u64) {
        self.watch.send_modify(|applied| {
            *applied = Applied {
                runtime_index,
                failover_index,
                ..*applied
            }
        });
    }

    /// Watches the position, which is published after each applied batch and each installed
    /// snapshot.
    pub fn watch(&self) -> watch::Receiver<Applied> {
        self.watch.subscribe()
    }

    fn publish(&self, meta: &Meta) {
        *self.applied.lock() = AppliedState {
            term: meta.last_term,
            index: meta.last_index,
            membership: meta.membership.clone(),
        };
        self.watch.send_replace(Applied {
            index: meta.last_index,
            revision: meta.runtime_revision,
            runtime_index: meta.runtime_index,
            failover_index: meta.failover_index,
            feature_level: meta.feature_level,
            schema_version: meta.schema_version,
        });
    }
}

/// Looks up a request: its stored result, a refusal if a later request of the client was applied,
/// or `None` if it is new.
pub fn known_result(
    connection: &Connection,
    index: u64,
    id: &RequestId,
) -> Result<Option<ApplyResult>, StorageError> {
    requests::lookup(connection, index, &id.client, id.seq)
}
