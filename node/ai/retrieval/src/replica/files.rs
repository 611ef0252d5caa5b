//! The folder of the stores.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The suffixes of a store's files, in the order of their removal. The journal goes first: if it
/// outlived its store, SQLite would apply it to the next store.
const SUFFIXES: [&str; 4] = ["db-wal", "db-shm", "db", "copy"];

#[derive(Clone)]
pub(super) struct Folder(PathBuf);

impl Folder {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("ai/rag"))
    }

    pub(super) fn store(&self, source_id: i64) -> PathBuf {
        self.0.join(format!("{source_id}.db"))
    }

    /// The path to which a peer's store is fetched.
    pub(super) fn copy(&self, source_id: i64) -> PathBuf {
        self.store(source_id).with_extension("copy")
    }

    /// Locks the folder for as long as the returned file is open; `None` if another process has the
    /// lock. While a node restarts it has two workers, and each would keep its own part of a store
    /// in memory.
    pub(super) fn lock(&self) -> io::Result<Option<File>> {
        fs::create_dir_all(&self.0)?;
        let file = File::create(self.0.join("lock"))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// The sources that have files here.
    pub(super) fn source_ids(&self) -> io::Result<Vec<i64>> {
        let mut ids = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let path = entry?.path();
            ids.extend(
                path.file_stem()
                    .and_then(|it| it.to_str()?.parse::<i64>().ok()),
            );
        }
        Ok(ids)
    }

    pub(super) fn remove(&self, source_id: i64) -> io::Result<()> {
        for suffix in SUFFIXES {
            match fs::remove_file(self.store(source_id).with_extension(suffix)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
