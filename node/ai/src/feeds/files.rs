//! The batch files of this node. A file is named by its SHA-256, and gets that name only when
//! complete and durable.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use quorumsql_host::own_file;
use quorumsql_proto::feed::Batch;
use quorumsql_proto::peer::BatchCall;
use quorumsql_store::feeds::{MAX_BATCH_BYTES, MAX_FEED_BYTES};
use sha2::{Digest, Sha256};
use tokio::sync::Notify;
use tonic::Status;

use super::LARGE_BATCH_BYTES;

/// Files travel in pieces of this size, so that other calls between members need not wait.
pub(super) const PIECE_BYTES: usize = 512 << 10;
/// The limit for all files together: committed files, and files that wait for their log entry or
/// their removal.
const MAX_DIRECTORY_BYTES: u64 = MAX_FEED_BYTES + (1 << 30);
/// The space that large batches must leave free, so that indexing one large table does not block
/// the changes of all other tables.
const RESERVED_BYTES: u64 = 512 << 20;

/// The directory of batch files. All methods that are not `async` block.
pub(super) struct Files {
    directory: PathBuf,
    written: Notify,
}

impl Files {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            written: Notify::new(),
        }
    }

    /// Runs `work` on a thread that may block.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let files = self.clone();
        let done = quorumsql_tasks::spawn_blocking(move || work(&files)).await;
        done.unwrap_or_else(|panic| Err(io::Error::other(panic)))
            .map_err(|error| {
                tracing::warn!(directory = %self.directory.display(), %error, "a batch file cannot be used");
                Status::unavailable(format!("a batch file cannot be used: {error}"))
            })
    }

    /// Waits until the directory holds a file.
    pub(super) async fn wait_for_any(self: &Arc<Self>) {
        if self.run(Self::size).await.unwrap_or_default() == 0 {
            self.written.notified().await;
        }
    }

    /// Stores a whole file, and returns its hash.
    pub(super) fn store(&self, content: &[u8]) -> io::Result<Vec<u8>> {
        let sha256 = Sha256::digest(content).to_vec();
        self.write(0, &sha256, content.len() as u64, 0, content)?;
        Ok(sha256)
    }

    /// Stores a piece that the member `sender` has sent. Pieces come in order.
    pub(super) fn store_piece(&self, sender: u64, call: &BatchCall, data: &[u8]) -> io::Result<()> {
        self.write(sender, &call.sha256, call.size, call.offset, data)
    }

    fn write(
        &self,
        sender: u64,
        sha256: &[u8],
        size: u64,
        offset: u64,
        data: &[u8],
    ) -> io::Result<()> {
        let end = offset.saturating_add(data.len() as u64);
        if size > MAX_BATCH_BYTES || end > size {
            return Err(io::Error::other("the piece lies outside the file"));
        }
        let limit = match size {
            LARGE_BATCH_BYTES.. => MAX_DIRECTORY_BYTES - RESERVED_BYTES,
            _ => MAX_DIRECTORY_BYTES,
        };
        if offset == 0 && self.size()? + size > limit {
            return Err(io::Error::other(format!(
                "the files would exceed {limit} bytes"
            )));
        }
        fs::create_dir_all(&self.directory)?;
        let path = self.path(sha256);
        let partial = path.with_extension(format!("from-{sender}"));
        let file = File::options()
            .write(true)
            .create(offset == 0)
            .truncate(offset == 0)
            .open(&partial)?;
        self.written.notify_one();
        file.write_all_at(data, offset)?;
        if end < size {
            return Ok(());
        }
        file.sync_all()?;
        if !has_hash(&own_file::read(&partial)?, sha256) {
            fs::remove_file(&partial)?;
            return Err(io::Error::other("the pieces do not have the file's hash"));
        }
        fs::rename(&partial, &path)?;
        // Also sync the parent, because the directory may be new.
        self.directory.ancestors().take(2).try_for_each(sync)
    }

    /// Reads a whole file. A damaged file counts as missing.
    pub(super) fn load(&self, sha256: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let content = if_found(own_file::read(self.path(sha256)))?;
        Ok(content.filter(|content| has_hash(content, sha256)))
    }

    /// Reads the piece at `offset`. The caller checks the hash of all pieces.
    pub(super) fn piece(&self, sha256: &[u8], offset: u64) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = if_found(own_file::open(self.path(sha256)))? else {
            return Ok(None);
        };
        let left = file.metadata()?.len().saturating_sub(offset);
        let mut data = vec![0; left.min(PIECE_BYTES as u64) as usize];
        file.read_exact_at(&mut data, offset)?;
        Ok(Some(data))
    }

    /// Removes the files that belong to no batch in `committed` and have not been written for
    /// `grace`.
    pub(super) fn sweep(&self, committed: &[Batch], grace: Duration) -> io::Result<()> {
        let needed: HashSet<_> = committed.iter().map(|it| self.path(&it.sha256)).collect();
        for (path, metadata) in self.list()? {
            let age = metadata.modified()?.elapsed().unwrap_or_default();
            if age >= grace && !needed.contains(&path) {
                if_found(fs::remove_file(path))?;
            }
        }
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.list()?.iter().map(|(_, file)| file.len()).sum())
    }

    fn list(&self) -> io::Result<Vec<(PathBuf, fs::Metadata)>> {
        let mut files = Vec::new();
        for entry in if_found(fs::read_dir(&self.directory))?
            .into_iter()
            .flatten()
        {
            let entry = entry?;
            files.extend(if_found(entry.metadata())?.map(|metadata| (entry.path(), metadata)));
        }
        Ok(files)
    }

    fn path(&self, sha256: &[u8]) -> PathBuf {
        let name = HEXLOWER.encode(sha256);
        self.directory.join(format!("{name}.batch"))
    }
}

pub(super) fn has_hash(content: &[u8], sha256: &[u8]) -> bool {
    Sha256::digest(content)[..] == *sha256
}

fn sync(directory: &Path) -> io::Result<()> {
    // The parent of a relative path with one component is the empty path.
    own_file::open(Path::new(".").join(directory))?.sync_all()
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files() -> (tempfile::TempDir, Files) {
        let root = tempfile::tempdir().unwrap();
        let files = Files::new(root.path().join("feeds"));
        (root, files)
    }

    #[test]
    fn a_file_exists_only_when_it_is_whole_and_right() {
        let (_root, files) = files();
        let sha256 = Sha256::digest(b"abcd").to_vec();
        let send = |offset, data: &[u8]| files.write(7, &sha256, 4, offset, data);
        assert!(send(2, b"cd").is_err(), "the first piece is missing");
        send(0, b"ab").unwrap();
        assert_eq!(files.piece(&sha256, 0).unwrap(), None);
        assert!(send(2, b"cde").is_err());
        assert!(send(2, b"xx").is_err());
        assert_eq!(files.size().unwrap(), 0);

        send(0, b"ab").unwrap();
        send(2, b"cd").unwrap();
        assert_eq!(files.load(&sha256).unwrap().unwrap(), b"abcd");
        assert_eq!(files.piece(&sha256, 3).unwrap().unwrap(), b"d");
        fs::write(files.path(&sha256), b"abxd").unwrap();
        assert_eq!(files.load(&sha256).unwrap(), None);
    }

    #[test]
    fn a_sweep_keeps_committed_and_young_files() {
        let (_root, files) = files();
        let committed = [Batch {
            sha256: files.store(b"committed").unwrap(),
            ..Batch::default()
        }];
        files.store(b"abandoned").unwrap();
        files.write(7, &[1; 32], 4, 0, b"ab").unwrap();
        files.sweep(&committed, Duration::MAX).unwrap();
        assert_eq!(files.list().unwrap().len(), 3);
        files.sweep(&committed, Duration::ZERO).unwrap();
        assert_eq!(files.list().unwrap().len(), 1);
        assert!(files.load(&committed[0].sha256).unwrap().is_some());
    }
}
