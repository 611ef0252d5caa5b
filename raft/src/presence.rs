//! Detects files that were deleted or replaced while open. Writes and flushes to such a file succeed, but the next start
//! does not find them.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::PathBuf};

/// Paths, each with the inode that it had when the store was opened.
#[derive(Clone)]
pub(crate) struct Presence(Vec<(PathBuf, u64)>);

impl Presence {
    /// Remembers those of `paths` that exist.
    pub(crate) fn of(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let with_inode = |path: PathBuf| {
            let inode = fs::metadata(&path).ok()?.ino();
            Some((path, inode))
        };
        Self(paths.into_iter().filter_map(with_inode).collect())
    }

    /// Fails if the file system says that a path no longer leads to its file.
    pub(crate) fn check(&self) -> io::Result<()> {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        for (path, inode) in &self.0 {
            let is_gone = match fs::metadata(path) {
                Ok(found) => found.ino() != *inode,
                // Other errors, such as a changed permission, prove no loss.
                Err(error) => matches!(
                    error.kind(),
                    NotFound | NotADirectory | StaleNetworkFileHandle
                ),
            };
            if is_gone {
                return Err(io::Error::other(format!(
                    "{} was deleted, moved or replaced",
                    path.display()
                )));
            }
        }
        Ok(())
    }
}
