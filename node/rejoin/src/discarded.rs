//! Copies of the WAL or binary log that a former primary has discarded.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

/// The default limit on the size of all copies.
pub(super) const DEFAULT_MIB: u32 = 1024;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// A directory with one subdirectory for each incident.
pub(super) struct Discarded {
    directory: PathBuf,
    pub(super) cap_bytes: u64,
}

impl Discarded {
    pub(super) fn new(directory: PathBuf, cap_mib: u32) -> Self {
        Self {
            directory,
            cap_bytes: u64::from(cap_mib) << 20,
        }
    }

    pub(super) fn path(&self, incident: &str) -> PathBuf {
        self.directory.join(incident)
    }

    /// Creates the directory of an incident, unless an interrupted run has already done so.
    pub(super) fn create(&self, incident: &str) -> io::Result<PathBuf> {
        let path = self.path(incident);
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&path)?;
        Ok(path)
    }

    /// Removes the oldest incidents until the rest fits the cap. The caller has made sure that
    /// `newest` fits.
    pub(super) fn prune(&self, newest: &Path) -> io::Result<()> {
        let mut older = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            if entry.path() != newest && entry.file_type()?.is_dir() {
                older.push((entry.metadata()?.modified()?, entry.path()));
            }
        }
        older.sort();
        let mut total = used_bytes(newest)?;
        for (_, path) in older.iter().rev() {
            total += used_bytes(path)?;
            if total > self.cap_bytes {
                fs::remove_dir_all(path)?;
            }
        }
        Ok(())
    }
}

/// The disk space of an incident. Counts blocks, because the copy of a binary log has a hole.
fn used_bytes(incident: &Path) -> io::Result<u64> {
    let files = fs::read_dir(incident)?;
    files
        .map(|file| Ok(file?.metadata()?.blocks() * BLOCK_BYTES))
        .sum()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use quorumsql_host::own_file;

    use super::*;

    #[test]
    fn the_oldest_incidents_go_when_the_cap_is_reached() {
        let root = tempfile::tempdir().unwrap();
        let discarded = Discarded::new(root.path().into(), 1);
        for (age, name) in ["b", "c", "a"].into_iter().enumerate() {
            let path = discarded.create(name).unwrap();
            fs::write(path.join("log"), vec![1; 400 << 10]).unwrap();
            let time = UNIX_EPOCH + Duration::from_secs(age as u64);
            own_file::open(&path).unwrap().set_modified(time).unwrap();
            discarded.prune(&path).unwrap();
        }
        let exists = ["b", "c", "a"].map(|name| discarded.path(name).exists());
        assert_eq!(exists, [false, true, true]);
    }
}
