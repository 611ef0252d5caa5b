//! A count with a limit, shared by all workers.

use std::sync::atomic::{AtomicU32, Ordering};

/// An atomic count of resources in use. The caller supplies the limit with each increment.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU32);

impl Gauge {
    /// Increments the count unless it has reached `max`. Returns whether it did.
    pub fn try_take(&self, max: u32) -> bool {
        self.0
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |held| {
                (held < max).then_some(held + 1)
            })
            .is_ok()
    }

    /// Undoes one successful [`Self::try_take`].
    pub fn put_back(&self) {
        let before = self.0.fetch_sub(1, Ordering::SeqCst);
        debug_assert!(before > 0, "more was put back than taken");
    }

    /// The current count.
    #[inline]
    pub fn get(&self) -> u32 {
        self.0.load(Ordering::SeqCst)
    }
}
