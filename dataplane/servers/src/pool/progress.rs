//! How far a replica has caught up with its writer. `consistency` writes it, and the pool picks servers by it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// How far the server of a reader's row is known to have come.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// It has all that the writer had committed at this time; [`Self::WRITER`] if it is the writer.
    pub(crate) applied: AtomicU64,
    /// As `applied`, but only by positions, never by an assumed lag.
    pub(crate) proven: AtomicU64,
    /// Until this time the server counts as one that replicates from no other.
    pub(crate) sole_writer_until: AtomicU64,
    /// The row is outside the pairs, and has given results to the query cache.
    pub(crate) fills_cache: AtomicBool,
    /// It lags so much that no read should wait for it.
    pub(crate) is_late: AtomicBool,
}

impl Progress {
    pub(crate) const WRITER: u64 = u64::MAX;

    pub(crate) fn set(&self, applied: u64) {
        self.applied.store(applied, Ordering::Release);
        self.proven.store(applied, Ordering::Release);
    }

    /// Whether it has all that the writer had committed at the time `since`.
    #[inline]
    pub(crate) fn has(&self, since: u64) -> bool {
        self.applied.load(Ordering::Acquire) >= since
    }
}
