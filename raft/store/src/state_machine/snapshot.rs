//! Builds, verifies and installs snapshots. A snapshot is the whole state in one SQLite file.

use std::fs::{self, File};
use std::io::{self, Read};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;

use rusqlite::{Connection, OpenFlags};
use sha2::{Digest, Sha256};

use super::connection::{copy_pages, open_read_only};
use super::schema::check_version;
use super::{SnapshotFile, StorageError, TableHashes, hash};
use crate::meta::Meta;

/// With this nice value, a snapshot gets about a tenth of a busy core.
const NICENESS: i32 = 10;
/// A copy is flushed whenever it has grown by this many bytes.
const FLUSH_BYTES: u64 = 1 << 20;
/// SQLite runs this many instructions, a few hundred rows, between two checks of the copy's size.
const INSTRUCTIONS_PER_CHECK: i32 = 1000;

/// Writes `<term>-<index>.db` into `dir`: copy, fsync, rename, fsync of the directory. The metadata
/// is read from the copy, so that it matches the rows although entries are applied meanwhile.
pub(super) fn build(state: &Path, dir: &Path) -> Result<SnapshotFile, StorageError> {
    fs::create_dir_all(dir).map_err(StorageError::io("snapshot directory"))?;
    let temporary = temporary_name(dir)?;
    let built = in_background(|| write(state, dir, &temporary));
    if built.is_err() {
        // Ignore a failed cleanup: the build's own error is returned.
        let _ = fs::remove_file(&temporary);
    }
    built
}

/// Runs `work` on a low-priority thread, so that queries and commits go first. The thread is a new
/// one, because a thread cannot raise its priority again.
fn in_background<T: Send>(
    work: impl FnOnce() -> Result<T, StorageError> + Send,
) -> Result<T, StorageError> {
    thread::scope(|scope| {
        let thread = thread::Builder::new()
            .name("snapshot".into())
            .spawn_scoped(scope, || {
                // On Linux, `nice` affects only this thread. If the call fails, other threads
                // merely wait a little longer.
                let _ = rustix::process::nice(NICENESS);
                work()
            });
        thread
            .map_err(StorageError::io("starting a snapshot"))?
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic))
    })
}

fn temporary_name(dir: &Path) -> Result<PathBuf, StorageError> {
    let mut random = [0_u8; 8];
    getrandom::fill(&mut random).map_err(|error| {
        StorageError::Refused(format!("no randomness for a file name: {error}"))
    })?;
    Ok(dir.join(format!("tmp-{:016x}", u64::from_be_bytes(random))))
}

fn write(state: &Path, dir: &Path, temporary: &Path) -> Result<SnapshotFile, StorageError> {
    copy(state, temporary)?;
    let copied = open_read_only(temporary)?;
    let meta = Meta::read(&copied)?;
    // Never hand out a snapshot whose rows do not match their hashes.
    hash::verified(&copied, meta.last_index)?;
    let (size, sha256) = digest(temporary)?;
    let path = dir.join(format!("{}-{}.db", meta.last_term, meta.last_index));
    open_own_file(temporary)
        .and_then(|file| file.sync_all())
        .map_err(StorageError::io("fsync of a snapshot"))?;
    fs::rename(temporary, &path).map_err(StorageError::io("rename of a snapshot"))?;
    open_own_file(dir)
        .and_then(|directory| directory.sync_all())
        .map_err(StorageError::io("fsync of the snapshot directory"))?;
    Ok(SnapshotFile {
        path,
        term: meta.last_term,
        index: meta.last_index,
        membership: meta.membership,
        size,
        sha256,
    })
}

/// Writes a consistent copy of `state` to `target`, which must not exist.
pub(super) fn copy(state: &Path, target: &Path) -> Result<(), StorageError> {
    let Some(name) = target.to_str() else {
        return Err(StorageError::Refused(format!(
            "{} is not UTF-8",
            target.display()
        )));
    };
    let mut source = Connection::open_with_flags(state, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    let copy = File::create_new(target).map_err(StorageError::io("creating a copy of state.db"))?;
    // No checkpoint can empty the WAL while the copy reads, so the WAL is flushed too. Opening it
    // is safe: closing a descriptor drops a file's POSIX locks, but SQLite holds none on the WAL.
    let wal = open_own_file(format!("{}-wal", state.display())).ok();
    source.progress_handler(INSTRUCTIONS_PER_CHECK, Some(flush_in_steps(copy, wal)))?;
    source.execute("VACUUM INTO ?1", [name])?;
    Ok(())
}

/// Returns a progress handler that flushes both files while the copy grows. A single flush at the
/// end would delay the log's flushes on the same file system, and so every write, by half a second.
fn flush_in_steps(copy: File, wal: Option<File>) -> impl FnMut() -> bool {
    let mut flushed = 0;
    move || {
        let size = copy.metadata().map_or(0, |file| file.len());
        if size >= flushed + FLUSH_BYTES {
            flushed = size;
            // An error can be ignored here, because the kernel reports it on SQLite's own
            // descriptor too.
            wal.iter()
                .chain([&copy])
                .for_each(|file| drop(file.sync_data()));
        }
        false
    }
}

#[expect(clippy::disallowed_methods, reason = "no user gives us these files")]
fn open_own_file(path: impl AsRef<Path>) -> io::Result<File> {
    File::open(path)
}

fn digest(path: &Path) -> Result<(u64, [u8; 32]), StorageError> {
    let mut file = open_own_file(path).map_err(StorageError::io("reading a snapshot"))?;
    let mut hasher = Sha256::new();
    let mut buffer = vec![0_u8; 64 << 10];
    let mut size = 0;
    loop {
        let read = file
            .read(&mut buffer)
            .map_err(StorageError::io("reading a snapshot"))?;
        if read == 0 {
            return Ok((size, hasher.finalize().into()));
        }
        hasher.update(&buffer[..read]);
        size += read as u64;
    }
}

/// Checks that a received file is the snapshot at `term` and `index`, and that its rows match its
/// hashes.
pub(super) fn verify(file: &Path, term: u64, index: u64) -> Result<TableHashes, StorageError> {
    let connection = open_read_only(file)?;
    check_version(&connection)?;
    let meta = Meta::read(&connection)?;
    if (meta.last_term, meta.last_index) != (term, index) {
        let found_term = meta.last_term;
        let found = meta.last_index;
        return Err(StorageError::Refused(format!(
            "snapshot holds entry {found} of term {found_term}, not {index} of term {term}"
        )));
    }
    hash::verified(&connection, index).map_err(|error| match error {
        StorageError::Altered { differences, .. } => StorageError::Refused(format!(
            "the rows of snapshot {term}-{index} do not have the hashes stored in it: {differences}"
        )),
        error => error,
    })
}

/// Copies the file over the live state in one step: readers keep their view until it is complete.
pub(super) fn install(
    live: &mut Connection,
    file: &Path,
    membership: Vec<u8>,
) -> Result<Meta, StorageError> {
    let source = open_read_only(file)?;
    // The log is purged up to the snapshot afterwards, so this transaction must survive a power
    // loss by itself.
    live.pragma_update(None, "synchronous", "FULL")?;
    copy_pages(&source, live, "a snapshot")?;
    live.flush_prepared_statement_cache();
    let mut meta = Meta::read(live)?;
    if meta.membership != membership {
        meta.membership = membership;
        meta.write(live)?;
    }
    live.pragma_update(None, "synchronous", "NORMAL")?;
    Ok(meta)
}
