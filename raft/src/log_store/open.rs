//! Opens or creates the log, checks the owner, and verifies the entries.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use prost::Message;
use quorumsql_proto::peer as pb;

use crate::{convert, error::StartError, options::LogStoreKind};

use super::{
    Backend, KnownPosition, LogStore, MetaKey, SharedLog, WriterLoop, backend::damaged,
    reader::decode_entry, sled, sqlite, tail::LogTail, witness::WitnessedBackend, writer::Writer,
};

const FORMAT: &[u8] = b"1";

impl LogStore {
    /// Opens and verifies the log under `raft/`, or creates a new log. `owner` must match the stored owner.
    pub(crate) fn open(
        directory: &Path,
        kind: LogStoreKind,
        owner: &str,
    ) -> Result<Self, StartError> {
        let path = place(directory, kind)?;
        let start = |backend| {
            let backend = witnessed(backend, directory)?
                .ok_or_else(|| storage(damaged("it has lost its end")))?;
            Self::recover(backend, owner, WriterLoop::spawn)
        };
        open_backend(&path, kind)
            .and_then(start)
            .map_err(|error| at(&path, error))
    }

    /// Opens the log of a node that has had one. `None` = the log is missing, blank or truncated. No new log is
    /// created, because the node would then vote as if it had never acknowledged anything.
    pub(crate) fn reopen(
        directory: &Path,
        kind: LogStoreKind,
        owner: &str,
    ) -> Result<Option<Self>, StartError> {
        Self::open_existing(directory, kind, owner, |backend| {
            witnessed(backend, directory)
        })
    }

    /// Like [`Self::reopen`], but also accepts a truncated log. The result must only be read.
    pub(crate) fn salvage(
        directory: &Path,
        kind: LogStoreKind,
        owner: &str,
    ) -> Result<Option<Self>, StartError> {
        Self::open_existing(directory, kind, owner, |backend| Ok(Some(backend)))
    }

    fn open_existing(
        directory: &Path,
        kind: LogStoreKind,
        owner: &str,
        admit: impl FnOnce(Box<dyn Backend>) -> Result<Option<Box<dyn Backend>>, StartError>,
    ) -> Result<Option<Self>, StartError> {
        let path = place(directory, kind)?;
        if !path.exists() {
            return Ok(None);
        }
        let start = |backend| {
            let Some(mut backend) = admit(backend)? else {
                return Ok(None);
            };
            let format = backend.meta(MetaKey::Format).map_err(storage)?;
            format
                .map(|_| Self::recover(backend, owner, WriterLoop::spawn))
                .transpose()
        };
        open_backend(&path, kind)
            .and_then(start)
            .map_err(|error| at(&path, error))
    }

    /// Loads the log from `backend`. `run` starts the writer's loop.
    pub(crate) fn recover(
        mut backend: Box<dyn Backend>,
        owner: &str,
        run: impl FnOnce(WriterLoop) -> io::Result<()>,
    ) -> Result<Self, StartError> {
        check_owner(backend.as_mut(), owner)?;
        let mut state = LogTail::default();
        state.vote = read_meta::<pb::Vote>(backend.as_mut(), MetaKey::Vote)?
            .map(|vote| convert::vote_from(&vote));
        state.purged = read_meta::<pb::LogId>(backend.as_mut(), MetaKey::Purged)?
            .map(|id| convert::log_id_from(&id));
        state.committed = read_meta::<pb::LogId>(backend.as_mut(), MetaKey::Committed)?
            .map(|id| convert::log_id_from(&id));
        state.reverted_from = read_meta::<pb::LogId>(backend.as_mut(), MetaKey::RevertedFrom)?
            .map(|pb::LogId { term, index }| KnownPosition { term, index })
            .filter(|from| from.index != 0);
        state.last = state.purged;
        load_entries(backend.as_mut(), &mut state)?;
        let flushed_below = state.end();
        let older = Mutex::new(Some(backend.reader()));
        let (writer, writes) = Writer::new(backend, flushed_below);
        run(writes).map_err(storage)?;
        let shared = SharedLog {
            state: Mutex::new(state),
            older,
            progress: writer.progress(),
            last_vote_flush: Mutex::default(),
        };
        Ok(Self {
            shared: Arc::new(shared),
            writer,
        })
    }
}

fn read_meta<M: Message + Default>(
    backend: &mut dyn Backend,
    key: MetaKey,
) -> Result<Option<M>, StartError> {
    let Some(bytes) = backend.meta(key).map_err(storage)? else {
        return Ok(None);
    };
    M::decode(&bytes[..])
        .map(Some)
        .map_err(|e| StartError::Storage(format!("raft log, {}: {e}", key.name())))
}

/// Reads every entry after the purged mark, and keeps the newest in memory. Only the last entry may be damaged: that
/// write was interrupted by a crash and never acknowledged, so the entry is removed.
fn load_entries(backend: &mut dyn Backend, state: &mut LogTail) -> Result<(), StartError> {
    // A log that was never purged may begin at any index.
    let mut expected = state.purged.map(|id| id.index + 1);
    let mut wrong: Option<(u64, String)> = None;
    let mut refused = None;
    let from = state.first();
    let scanned = backend.scan(from, &mut |row| {
        let index = *expected.get_or_insert(row.index);
        if refused.is_some() {
            return;
        }
        if wrong.is_some() || row.index != index {
            // An entry follows a damaged or missing entry, so the damage is not just a torn end.
            refused = Some(
                wrong
                    .take()
                    .unwrap_or_else(|| (index, "missing".to_owned())),
            );
            return;
        }
        match row
            .bytes
            .and_then(|bytes| decode_entry(&bytes, index).map(|entry| (entry, bytes.len())))
        {
            Ok((entry, bytes)) => {
                state.push(entry, bytes);
                state.evict(u64::MAX);
            }
            Err(reason) => wrong = Some((index, reason)),
        }
        expected = Some(index + 1);
    });
    scanned.map_err(storage)?;
    if let Some((index, reason)) = refused {
        return Err(StartError::LogDamaged { index, reason });
    }
    if let Some((index, reason)) = wrong {
        tracing::warn!(
            index,
            reason,
            "raft log: the last entry is incomplete and removed"
        );
        backend
            .truncate_after(index.checked_sub(1))
            .and_then(|()| backend.sync())
            .map_err(storage)?;
    }
    Ok(())
}

/// The files under `raft/` in which a log of either kind keeps its entries.
pub(crate) fn files(directory: &Path) -> [PathBuf; 3] {
    ["log/db", "log.sqlite", "log.sqlite-wal"].map(|name| directory.join(name))
}

/// The path of a log of this kind under `raft/`.
fn place(directory: &Path, kind: LogStoreKind) -> Result<PathBuf, StartError> {
    let sled = directory.join("log");
    let sqlite = directory.join("log.sqlite");
    let (path, other, name) = match kind {
        LogStoreKind::Sled => (sled, sqlite, "sqlite"),
        LogStoreKind::Sqlite => (sqlite, sled, "sled"),
    };
    // A second, empty log would have forgotten this node's vote.
    if other.exists() {
        return Err(StartError::Options(format!(
            "this node's raft log is {}: set [raft] log_store = \"{name}\"",
            other.display()
        )));
    }
    Ok(path)
}

fn open_backend(path: &Path, kind: LogStoreKind) -> Result<Box<dyn Backend>, StartError> {
    let backend: Box<dyn Backend> = match kind {
        LogStoreKind::Sled => Box::new(sled::SledBackend::open(path).map_err(storage)?),
        LogStoreKind::Sqlite => Box::new(sqlite::SqliteBackend::open(path).map_err(storage)?),
    };
    #[cfg(debug_assertions)]
    let backend = super::faults::wrap(backend, path.parent().unwrap_or(path));
    Ok(backend)
}

/// Wraps `backend` in the check for a lost end; `None` = the log is truncated.
fn witnessed(
    backend: Box<dyn Backend>,
    directory: &Path,
) -> Result<Option<Box<dyn Backend>>, StartError> {
    Ok(WitnessedBackend::open(backend, directory)
        .map_err(storage)?
        .map(|backend| Box::new(backend) as _))
}

/// Records `owner` in a new log, or checks the owner of an existing log. The owner never changes.
fn check_owner(backend: &mut dyn Backend, owner: &str) -> Result<(), StartError> {
    match backend.meta(MetaKey::Format).map_err(storage)? {
        None => {
            backend.put_meta(MetaKey::Format, FORMAT).map_err(storage)?;
            backend
                .put_meta(MetaKey::Identity, owner.as_bytes())
                .map_err(storage)?;
            backend.sync().map_err(storage)
        }
        Some(format) if format != FORMAT => Err(StartError::Storage(format!(
            "raft log has format {}, this build knows 1",
            String::from_utf8_lossy(&format)
        ))),
        Some(_) => match backend.meta(MetaKey::Identity).map_err(storage)? {
            Some(found) if found == owner.as_bytes() => Ok(()),
            found => Err(StartError::Identity(format!(
                "the raft log belongs to {}, this node is {owner}",
                found.map_or_else(
                    || "nobody".into(),
                    |found| String::from_utf8_lossy(&found).into_owned()
                )
            ))),
        },
    }
}

fn storage(e: io::Error) -> StartError {
    match e.kind() {
        io::ErrorKind::InvalidData => StartError::LogUnreadable(format!("raft log: {e}")),
        io::ErrorKind::ResourceBusy => StartError::LogInUse(format!("raft log: {e}")),
        _ => StartError::Storage(format!("raft log: {e}")),
    }
}

/// Adds the log's path to the message of `error`.
fn at(path: &Path, error: StartError) -> StartError {
    match error {
        StartError::Storage(text) => StartError::Storage(format!("{}: {text}", path.display())),
        StartError::LogUnreadable(text) => {
            StartError::LogUnreadable(format!("{}: {text}", path.display()))
        }
        StartError::LogInUse(text) => StartError::LogInUse(format!("{}: {text}", path.display())),
        StartError::LogDamaged { index, reason } => StartError::LogDamaged {
            index,
            reason: format!("{reason} in {}", path.display()),
        },
        other => other,
    }
}
