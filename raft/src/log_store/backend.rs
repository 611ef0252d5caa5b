//! The interface of a storage engine for the log, and checksums for stored values.
//!
//! Only the writer thread calls the methods that change something. A backend never flushes unasked.

use std::{io, ops::Range, sync::Arc};

/// A key of the small values beside the entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MetaKey {
    /// The last vote.
    Vote,
    /// The last purged log id.
    Purged,
    /// The last log id that is known to be committed.
    Committed,
    /// The version of the store's format: 1.
    Format,
    /// Cluster, node and incarnation to which the log belongs.
    Identity,
    /// The number of flushes so far; see [`super::witness`].
    DurablePoints,
    /// How far this node had come before its log went back in time; index 0 = the log is refilled.
    RevertedFrom,
}

impl MetaKey {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Vote => "vote",
            Self::Purged => "purged",
            Self::Committed => "committed",
            Self::Format => "format",
            Self::Identity => "identity",
            Self::DurablePoints => "durable_points",
            Self::RevertedFrom => "reverted_from",
        }
    }
}

/// An entry as read from the backend.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Scanned {
    pub(crate) index: u64,
    /// The encoded entry, or a description of the damage.
    pub(crate) bytes: Result<Vec<u8>, String>,
}

impl Scanned {
    /// The index and the encoded entry, for a reader that cannot go on after a damaged entry.
    pub(super) fn into_entry(self) -> io::Result<(u64, Vec<u8>)> {
        match self.bytes {
            Ok(bytes) => Ok((self.index, bytes)),
            Err(reason) => Err(damaged(format!("entry {}: {reason}", self.index))),
        }
    }
}

/// A storage engine that holds entries by index. The caller stops for good at the first error.
pub(crate) trait Backend: Send {
    /// Adds entries in order.
    fn append(&mut self, entries: &[(u64, bytes::Bytes)]) -> io::Result<()>;

    /// Removes all entries after `index`, starting with the last; `None` removes all entries.
    fn truncate_after(&mut self, index: Option<u64>) -> io::Result<()>;

    /// Removes at most `most` of the oldest rows up to `index`, and returns the count. A count below `most` means that
    /// no row is left. Removed rows may reappear after a crash, but stay hidden by the durable `purged` mark.
    fn purge(&mut self, index: u64, most: usize) -> io::Result<usize>;

    /// Sets a small value.
    fn put_meta(&mut self, key: MetaKey, value: &[u8]) -> io::Result<()>;

    /// Makes all earlier writes durable. Messages call such a flush a "durable point".
    fn sync(&mut self) -> io::Result<()>;

    /// Reads a small value. A wrong checksum is an error.
    fn meta(&mut self, key: MetaKey) -> io::Result<Option<Vec<u8>>>;

    /// Visits all entries from `from` on in order, including damaged entries. Entries come one at a time, because the
    /// log may not fit in memory.
    fn scan(&mut self, from: u64, visit: &mut dyn FnMut(Scanned)) -> io::Result<()>;

    /// Syncs and counts the files that [`Self::sync`] does not cover. No such file is expected.
    fn sync_strays(&mut self) -> io::Result<usize> {
        Ok(0)
    }

    /// A handle for readers on other threads.
    fn reader(&self) -> Arc<dyn BackendReader>;
}

/// Reads entries that are no longer in memory.
pub(crate) trait BackendReader: Send + Sync {
    /// The intact entries of `range`, in order.
    fn read(&self, range: Range<u64>) -> io::Result<Vec<(u64, Vec<u8>)>>;
}

/// Prefixes `value` with its CRC32.
pub(crate) fn seal(value: &[u8]) -> Vec<u8> {
    let mut sealed = crc32fast::hash(value).to_be_bytes().to_vec();
    sealed.extend_from_slice(value);
    sealed
}

/// Strips the CRC32 that [`seal`] has added; `None` if the checksum is wrong.
pub(crate) fn unseal(sealed: &[u8]) -> Option<&[u8]> {
    let (crc, value) = sealed.split_first_chunk::<4>()?;
    (crc32fast::hash(value) == u32::from_be_bytes(*crc)).then_some(value)
}

pub(crate) fn damaged(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}
