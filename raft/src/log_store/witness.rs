//! Detects a log that has lost its end.
//!
//! A store whose newest bytes are gone (a deleted `-wal`, a truncated file) opens as a valid older store. The node
//! would then vote as if it had never acknowledged the lost entries. So flushes are counted twice: in the store, and in
//! a witness file beside the store. The file is written after each flush and never synced, so a crash can leave the
//! file behind or unreadable, but never ahead.
//!
//! A flush also fails if the files of the store are no longer in their directory.

use std::{fs::File, io, os::unix::fs::FileExt, path::Path, sync::Arc};

use super::backend::{Backend, BackendReader, MetaKey, Scanned, seal, unseal};
use crate::{own_file, presence::Presence};

/// The name of the witness file under `raft/`.
const FILE: &str = "durable-points";

/// A backend whose flushes are also counted in the witness file.
pub(super) struct WitnessedBackend {
    backend: Box<dyn Backend>,
    file: File,
    presence: Presence,
    /// The count of flushes in the store.
    durable_points: u64,
}

impl WitnessedBackend {
    /// Compares both counts. `None` = the store is behind the witness file.
    pub(super) fn open(
        mut backend: Box<dyn Backend>,
        directory: &Path,
    ) -> io::Result<Option<Self>> {
        let count = |bytes: Option<&[u8]>| {
            bytes
                .and_then(|bytes| bytes.try_into().ok())
                .map_or(0, u64::from_be_bytes)
        };
        let path = directory.join(FILE);
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path);
        let file = file.map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        })?;
        let witnessed = count(unseal(&own_file::read(&path)?));
        let durable_points = count(backend.meta(MetaKey::DurablePoints)?.as_deref());
        Ok((durable_points >= witnessed).then_some(Self {
            backend,
            file,
            presence: Presence::of(super::files(directory)),
            durable_points,
        }))
    }
}

impl Backend for WitnessedBackend {
    fn sync(&mut self) -> io::Result<()> {
        self.durable_points += 1;
        let count = self.durable_points.to_be_bytes();
        self.backend.put_meta(MetaKey::DurablePoints, &count)?;
        self.backend.sync()?;
        self.presence.check()?;
        self.file.write_all_at(&seal(&count), 0)
    }

    fn append(&mut self, entries: &[(u64, bytes::Bytes)]) -> io::Result<()> {
        self.backend.append(entries)
    }

    fn truncate_after(&mut self, index: Option<u64>) -> io::Result<()> {
        self.backend.truncate_after(index)
    }

    fn purge(&mut self, index: u64, most: usize) -> io::Result<usize> {
        self.backend.purge(index, most)
    }

    fn put_meta(&mut self, key: MetaKey, value: &[u8]) -> io::Result<()> {
        self.backend.put_meta(key, value)
    }

    fn meta(&mut self, key: MetaKey) -> io::Result<Option<Vec<u8>>> {
        self.backend.meta(key)
    }

    fn scan(&mut self, from: u64, visit: &mut dyn FnMut(Scanned)) -> io::Result<()> {
        self.backend.scan(from, visit)
    }

    fn sync_strays(&mut self) -> io::Result<usize> {
        self.backend.sync_strays()
    }

    fn reader(&self) -> Arc<dyn BackendReader> {
        self.backend.reader()
    }
}
