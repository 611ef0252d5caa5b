//! One source's index on this node: a SQLite file, and its vectors and metadata in memory.
//!
//! A store is a function of the batches applied to it. Answers depend only on the documents that
//! the store holds, never on the order in which they were added and removed. All methods block.

mod apply;
mod bigrams;
mod chunk_set;
mod deleted;
mod distance;
mod matrix;
mod metadata;
mod rank;
mod read;
mod rounded;
#[cfg(test)]
mod scan_tests;
mod shortlist;
#[cfg(test)]
pub(crate) mod tests;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use prost::Message as _;
use rusqlite::{Connection, OpenFlags, Row};

pub(crate) use self::chunk_set::ChunkSet;
pub(crate) use self::distance::Metric;
pub use self::distance::cosine_distance;
use self::matrix::Matrix;
use self::metadata::MetadataIndex;
pub(crate) use self::rank::Ranked;
pub(crate) use self::read::{Counts, Passage, Unembedded};
use crate::batch::Layout;
use crate::words::create_words;

/// The version of `layout.sql`. A file of another version is made again.
const VERSION: u32 = 1;
/// The number of SQLite's virtual machine steps between two checks of whether the caller still
/// waits.
const STEPS_BETWEEN_CHECKS: i32 = 1000;

/// Why work on a store failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file must be rebuilt.
    #[error("the store is damaged: {0}")]
    Damaged(String),
    /// Any other error of SQLite, such as a full disk.
    #[error(transparent)]
    Sqlite(rusqlite::Error),
    /// The caller has stopped waiting.
    #[error("the search was abandoned")]
    Abandoned,
    /// The index has no active model.
    #[error("the source has no vectors")]
    NoVectors,
    /// A query's vector does not fit the active model.
    #[error("the vector has dimension {given}, and the index has dimension {expected}")]
    Dimension {
        /// The dimension of the index.
        expected: usize,
        /// The dimension of the query.
        given: usize,
    },
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        use rusqlite::Error::{FromSqlConversionFailure, InvalidColumnType, Utf8Error};
        use rusqlite::ErrorCode::{DatabaseCorrupt, NotADatabase, OperationInterrupted};
        match (error.sqlite_error_code(), &error) {
            (Some(DatabaseCorrupt | NotADatabase), _)
            | (_, FromSqlConversionFailure(..) | InvalidColumnType(..) | Utf8Error(..)) => {
                Self::Damaged(error.to_string())
            }
            (Some(OperationInterrupted), _) => Self::Abandoned,
            _ => Self::Sqlite(error),
        }
    }
}

/// The last batch that a store has applied; all zero for none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Position {
    /// The batch's number in the feed.
    pub number: u64,
    /// The index of the batch's Raft log entry.
    pub index: u64,
    /// The hash of the batch's file.
    pub sha256: Vec<u8>,
    /// When the leader made the batch, in milliseconds since 1970.
    pub created_ms: u64,
}

/// An open store.
pub(crate) struct Store {
    path: PathBuf,
    /// Idle connections. The caller bounds how many read at once.
    readers: Mutex<Vec<Connection>>,
    writer: Mutex<Connection>,
    /// Locked for writing while a batch commits, so that readers see the same state in the file and
    /// in memory.
    memory: RwLock<Memory>,
    damage: OnceLock<String>,
}

/// The part of a store that is kept in memory.
struct Memory {
    position: Position,
    layout: Layout,
    /// The number of chunks, which every search by vectors needs.
    chunks: u64,
    matrix: Matrix,
    metadata: MetadataIndex,
    /// Counted at the first request after each batch.
    counts: OnceLock<Counts>,
}

/// A consistent view of a store. No batch commits while a snapshot exists.
pub(crate) struct Snapshot<'a> {
    connection: Connection,
    memory: RwLockReadGuard<'a, Memory>,
    abandoned: &'a AtomicBool,
}

/// Views of several stores.
pub(crate) struct Snapshots<'a>(Vec<(&'a Store, Snapshot<'a>)>);

impl Snapshots<'_> {
    /// Runs `work` on the store at a position of the list that [`read_all`] was given.
    pub(crate) fn on<T>(
        &self,
        position: usize,
        work: impl FnOnce(&Snapshot<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (store, snapshot) = &self.0[position];
        store.note(work(snapshot))
    }
}

/// Runs `work` on snapshots of `stores`. All callers must list stores in the same order, because
/// each snapshot holds a lock. The work fails soon after `abandoned` is set.
pub(crate) fn read_all<T>(
    stores: &[&Store],
    abandoned: &Arc<AtomicBool>,
    work: impl FnOnce(&Snapshots<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut snapshots = Snapshots(Vec::new());
    for store in stores {
        let snapshot = store.note(store.snapshot(abandoned))?;
        snapshots.0.push((store, snapshot));
    }
    let result = work(&snapshots)?;
    for (store, Snapshot { connection, .. }) in snapshots.0 {
        connection.execute_batch("ROLLBACK")?;
        store.readers.lock().push(connection);
    }
    Ok(result)
}

impl Store {
    /// Opens or creates the file, which no other process may be writing. Vectors that take more
    /// than `flat_max_bytes` are held with 8 bits a value.
    pub(crate) fn open(path: &Path, flat_max_bytes: u64) -> Result<Self, Error> {
        let mut writer = Connection::open(path)?;
        writer.busy_timeout(Duration::from_secs(10))?;
        apply::add_functions(&writer)?;
        // Batches that a power failure takes from the file are applied again.
        writer.execute_batch(
            "PRAGMA page_size = 8192; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
             PRAGMA journal_size_limit = 67108864; PRAGMA cache_size = -8192",
        )?;
        match writer.pragma_query_value(None, "user_version", |row| row.get(0))? {
            VERSION => {}
            0 => lay_out(&mut writer)?,
            other => return Err(Error::Damaged(format!("it has version {other}"))),
        }
        extend_layout(&writer)?;
        let (position, layout) = read_state(&writer)?;
        let chunks = count(&writer, "SELECT count(*) FROM chunks", [])?;
        let matrix = Matrix::load(&writer, layout.active.as_ref(), chunks, flat_max_bytes)?;
        let metadata = MetadataIndex::load(&writer, &layout, None)?;
        Ok(Self {
            path: path.into(),
            readers: Mutex::default(),
            writer: Mutex::new(writer),
            memory: RwLock::new(Memory {
                position,
                layout,
                chunks,
                matrix,
                metadata,
                counts: OnceLock::new(),
            }),
            damage: OnceLock::new(),
        })
    }

    /// The damage that a reader has found in the file, if any.
    pub(crate) fn damage(&self) -> Option<String> {
        self.damage.get().cloned()
    }

    fn note<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        if let Err(error @ Error::Damaged(_)) = &outcome {
            self.damage.get_or_init(|| error.to_string());
        }
        outcome
    }

    fn snapshot<'a>(&'a self, abandoned: &'a Arc<AtomicBool>) -> Result<Snapshot<'a>, Error> {
        let idle = self.readers.lock().pop();
        let mut connection = idle.map_or_else(|| self.open_reader(), Ok)?;
        let flag = abandoned.clone();
        let is_abandoned = move || flag.load(Ordering::Relaxed);
        connection.progress_handler(STEPS_BETWEEN_CHECKS, Some(is_abandoned))?;
        let memory = self.memory.read();
        connection.execute_batch("BEGIN")?;
        Ok(Snapshot {
            connection,
            memory,
            abandoned,
        })
    }

    /// The last batch that was applied.
    pub(crate) fn position(&self) -> Position {
        self.memory.read().position.clone()
    }

    fn open_reader(&self) -> Result<Connection, Error> {
        if !self.path.exists() {
            return Err(Error::Damaged("its file is gone".into()));
        }
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        Ok(Connection::open_with_flags(&self.path, flags)?)
    }
}

impl Snapshot<'_> {
    /// The last batch that was applied.
    pub(crate) fn position(&self) -> &Position {
        &self.memory.position
    }

    /// The layout that the last batch has stated.
    pub(crate) fn layout(&self) -> &Layout {
        &self.memory.layout
    }
}

/// Adds the column, the indexes and the table that `layout.sql` lacks. Builds that do not know them can still
/// read and write the file, so [`VERSION`] stays.
fn extend_layout(connection: &Connection) -> rusqlite::Result<()> {
    let sql = "SELECT 1 FROM pragma_table_info('chunks') WHERE name = 'is_truncated'";
    if !connection.prepare(sql)?.exists([])? {
        connection.execute_batch(
            "BEGIN; ALTER TABLE chunks ADD COLUMN is_truncated INTEGER NOT NULL DEFAULT 0;
             CREATE INDEX truncated_chunks ON chunks (id) WHERE is_truncated;
             CREATE INDEX refused_vectors ON vectors (model, text_hash) WHERE length(vector) = 0;
             COMMIT",
        )?;
    }
    connection.execute_batch(deleted::TABLE)
}

fn lay_out(connection: &mut Connection) -> rusqlite::Result<()> {
    let transaction = connection.transaction()?;
    transaction.execute_batch(include_str!("layout.sql"))?;
    create_words(&transaction, "")?;
    transaction.pragma_update(None, "user_version", VERSION)?;
    transaction.commit()
}

fn read_state(connection: &Connection) -> Result<(Position, Layout), Error> {
    let sql = "SELECT batch_number, batch_index, batch_sha256, created_ms, layout FROM state";
    let mut states = all(connection, sql, [], |row| {
        let position = Position {
            number: unsigned(row, 0)?,
            index: unsigned(row, 1)?,
            sha256: row.get(2)?,
            created_ms: unsigned(row, 3)?,
        };
        let layout = Layout::decode(blob(row, 4)?);
        let layout = layout.map_err(|error| Error::Damaged(error.to_string()))?;
        Ok((position, layout))
    })?;
    let missing = || Error::Damaged("it has no state".into());
    states.pop().ok_or_else(missing)
}

/// Reads all rows of a query.
fn all<T>(
    connection: &Connection,
    sql: &str,
    parameters: impl rusqlite::Params,
    read: impl FnMut(&Row<'_>) -> Result<T, Error>,
) -> Result<Vec<T>, Error> {
    let mut statement = connection.prepare_cached(sql)?;
    statement.query_and_then(parameters, read)?.collect()
}

/// Runs a query that returns one count.
fn count(
    connection: &Connection,
    sql: &str,
    parameters: impl rusqlite::Params,
) -> Result<u64, Error> {
    let counts = all(connection, sql, parameters, |row| unsigned(row, 0))?;
    Ok(counts.iter().sum())
}

fn unsigned(row: &Row<'_>, column: usize) -> Result<u64, Error> {
    Ok(row.get::<_, i64>(column)?.cast_unsigned())
}

fn blob<'a>(row: &'a Row<'_>, column: usize) -> Result<&'a [u8], Error> {
    let value = row.get_ref(column)?.as_blob();
    value.map_err(|error| Error::Damaged(error.to_string()))
}
