//! A sequence lock, for counters that must be read as a consistent set.

use std::sync::atomic::{AtomicU64, Ordering, fence};

/// Lets any thread take a consistent snapshot of several counters. The single writer never waits.
#[derive(Debug, Default)]
pub(super) struct SeqLock {
    /// Odd during a write.
    version: AtomicU64,
}

impl SeqLock {
    /// Runs `update`, which must not panic. Only the owning worker may call this.
    #[inline]
    pub(super) fn write(&self, update: impl FnOnce()) {
        let version = self.version.load(Ordering::Relaxed);
        self.version.store(version + 1, Ordering::Relaxed);
        fence(Ordering::Release);
        update();
        self.version.store(version + 2, Ordering::Release);
    }

    /// Repeats `copy` until no write has overlapped with the copying.
    pub(super) fn read<T>(&self, copy: impl Fn() -> T) -> T {
        loop {
            let version = self.version.load(Ordering::Acquire);
            if version.is_multiple_of(2) {
                let copied = copy();
                fence(Ordering::Acquire);
                if self.version.load(Ordering::Relaxed) == version {
                    return copied;
                }
            }
            // The writer may need this core to finish.
            std::thread::yield_now();
        }
    }
}
