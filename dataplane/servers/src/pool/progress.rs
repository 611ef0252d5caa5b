//! How far a replica has caught up with its writer. `consistency` writes these values, and the pool
//! picks servers by them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The replication progress of one row's server. Times are microseconds of the node's clock.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The server has applied everything that the writer had committed at this time.
    /// [`Self::WRITER`] if the server is the writer.
    pub(crate) applied: AtomicU64,
    /// Like `applied`, but proven by replication positions, never derived from an assumed lag.
    pub(crate) proven: AtomicU64,
    /// Until this time, the server is trusted to replicate from no other.
    pub(crate) sole_writer_until: AtomicU64,
    /// The row is outside the replication pairs, and has supplied results to the query cache.
    pub(crate) fills_cache: AtomicBool,
    /// The server lags so much that reads should not wait for it.
    pub(crate) is_late: AtomicBool,
}

impl Progress {
    /// The progress of the writer itself, which satisfies every read.
    pub(crate) const WRITER: u64 = u64::MAX;

    pub(crate) fn set(&self, applied: u64) {
        self.applied.store(applied, Ordering::Release);
        self.proven.store(applied, Ordering::Release);
    }

    /// Whether the server has applied everything that the writer had committed at `since`.
    #[inline]
    pub(crate) fn has(&self, since: u64) -> bool {
        self.applied.load(Ordering::Acquire) >= since
    }
}
