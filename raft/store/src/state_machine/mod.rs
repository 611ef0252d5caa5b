//! The replicated state: one SQLite file, changed only by applied entries.
//!
//! Pure with respect to consensus: no openraft, no clock, no randomness. Equal entries in equal order give equal rows,
//! hashes and results on every node. `apply` is the only writer that commits; the proposer speculates on its own
//! connection under the same writer lock, for a moment at a time, and always rolls back.

mod accounting;
pub mod apply;
mod audit;
mod batch;
pub mod change;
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
pub use hash::{HashKey, TableHash, Tables, differences, module_hash, root_hash, root_of};

pub use layer_copy::revision_conflict;
pub use member_rows::{AdminPort, admin_ports};
use omission::Omission;
pub use overview::{ModuleLayer, NodeConfig, config_state, module_layers};
pub use result::{ApplyOutcome, ApplyResult, cut};
use roots::Roots;

/// What a log entry carries.
#[derive(Clone, PartialEq, Debug)]
pub enum Payload {
    /// Nothing (a new leader's first entry).
    Blank,
    /// A membership, opaque to the state machine.
    Membership(Vec<u8>),
    /// An encoded `LogEntry`.
    Data(Bytes),
}

/// A committed entry.
#[derive(Clone, PartialEq, Debug)]
pub struct ApplyEntry {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
    /// Its content.
    pub payload: Payload,
}

/// Up to where this state has come.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AppliedState {
    /// Term of the last applied entry; 0 = none.
    pub term: u64,
    /// Its index; 0 = none.
    pub index: u64,
    /// The last membership, as consensus gave it; empty = none.
    pub membership: Vec<u8>,
}

/// A snapshot on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotFile {
    /// Where it is.
    pub path: PathBuf,
    /// Term of the last entry in it.
    pub term: u64,
    /// Index of the last entry in it.
    pub index: u64,
    /// Membership in it.
    pub membership: Vec<u8>,
    /// Bytes.
    pub size: u64,
    /// Of the whole file.
    pub sha256: [u8; 32],
}

/// The replicated state of this node.
pub struct StateMachine {
    path: PathBuf,
    /// The committing connection. Its lock is the single writer lock: the proposer holds it while it speculates.
    writer: Mutex<Writer>,
    applied: Mutex<AppliedState>,
    roots: Mutex<Roots>,
    watch: watch::Sender<Applied>,
    /// Why nothing is applied any more.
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
    /// An entry contradicted the rows: only what the voters have judged may follow.
    Contradicted,
    /// An error: nothing is applied any more.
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

    /// Where `state.db` is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Term, index and membership of what is applied. Cheap.
    pub fn applied(&self) -> AppliedState {
        self.applied.lock().clone()
    }

    /// Nothing is applied any more.
    pub fn halt(&self) {
        self.writer.lock().halt = Halt::Stopped;
    }

    /// What the next entry of a leader says about its tables.
    pub fn expect(&self) -> pb::Expect {
        let (index, root) = self.roots.lock().newest();
        pb::Expect {
            index,
            root: Bytes::copy_from_slice(&root.to_be_bytes()),
        }
    }

    /// The number of rows in all tables and layers. Cheap.
    pub fn rows(&self) -> u64 {
        self.roots
            .lock()
            .tables()
            .values()
            .map(|table| table.rows.unsigned_abs())
            .sum()
    }

    /// This node's root at `index`; `None` = not applied yet, or too long ago.
    pub fn root_at(&self, index: u64) -> Option<u128> {
        self.roots.lock().at(index)
    }

    /// Hashes of all tables at `index`, as [`Self::root_at`].
    pub fn tables_at(&self, index: u64) -> Option<Tables> {
        self.roots.lock().tables_at(index)
    }

    /// What this node has to say when its tables at `at` are in doubt: if its rows do not even have its own hashes, the hashes of
    /// the rows, which count at the applied index. Reads every row; blocks.
    pub fn testify(&self, at: u64) -> Result<(u64, Tables), StorageError> {
        let writer = self.writer.lock();
        let rows = hash::recompute(&writer.connection, Schema::of(&writer.connection)?)?;
        let roots = self.roots.lock();
        match roots.tables_at(at) {
            Some(tables) if rows == *roots.tables() => Ok((at, tables)),
            _ => Ok((roots.newest().0, rows)),
        }
    }

    /// Runs `work` with the single writer lock held: nothing is applied or installed meanwhile, so it must be short.
    pub fn exclusively<T>(&self, work: impl FnOnce() -> T) -> T {
        let _writer = self.writer.lock();
        work()
    }

    /// Writes a snapshot into `dir`, where older ones stay; blocks, but not `apply`.
    pub fn build_snapshot(&self, dir: &Path) -> Result<SnapshotFile, StorageError> {
        snapshot::build(&self.path, dir).inspect_err(|error| self.fail(error))
    }

    /// A copy of everything as a file that does not exist yet; blocks, but not `apply`.
    pub fn copy_to(&self, file: &Path) -> Result<(), StorageError> {
        snapshot::copy(&self.path, file)
    }

    /// Whether `file` is what it is said to be, and its rows have the hashes stored in it. Reads every row; blocks.
    pub fn verify_snapshot(file: &Path, term: u64, index: u64) -> Result<(), StorageError> {
        snapshot::verify(file, term, index).map(drop)
    }

    /// Replaces the whole state by a received snapshot, whose bytes the caller has checked against their SHA-256; blocks.
    /// A refused file leaves everything as it was; an error while copying stops this state machine.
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

    /// Says that this node's `state.db` cannot be relied on any more; the first reason stays.
    pub fn fail(&self, error: &StorageError) {
        self.failure.send_if_modified(|failure| {
            let first = failure.is_none();
            if first {
                *failure = Some(error.to_string());
            }
            first
        });
    }

    /// Follows [`Self::fail`].
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// For how long the commit under way has lasted.
    pub fn committing_for(&self) -> Duration {
        self.committing.elapsed()
    }

    /// From now on changes of `table` are left out on this node.
    #[cfg(debug_assertions)]
    pub fn omit(&self, table: &str) {
        self.omission.set(table);
    }

    /// The committing connection, to make it fail.
    #[cfg(debug_assertions)]
    pub fn on_writer<T>(&self, work: impl FnOnce(&mut Connection) -> T) -> T {
        work(&mut self.writer.lock().connection)
    }

    /// Whether the stored hashes are those of the rows.
    #[cfg(debug_assertions)]
    pub fn hashes_hold(&self) -> bool {
        self.on_writer(|connection| hash::verified(connection, 0).is_ok())
    }

    /// Publishes what another process has applied to the same file.
    pub fn applied_elsewhere(&self, runtime_index: u64, failover_index: u64) {
        self.watch.send_modify(|applied| {
            *applied = Applied {
                runtime_index,
                failover_index,
                ..*applied
            }
        });
    }

    /// Published after each applied batch and each installed snapshot.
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

/// What `connection` knows about a request: its result, a refusal if it comes too late, or nothing.
pub fn known_result(
    connection: &Connection,
    index: u64,
    id: &RequestId,
) -> Result<Option<ApplyResult>, StorageError> {
    requests::lookup(connection, index, &id.client, id.seq)
}
