//! A count with a limit, shared by all workers.

use std::sync::atomic::{AtomicU32, Ordering};

/// A number of things that exist, with a limit that the taker names.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU32);

impl Gauge {
    /// Counts one more unless `max` are counted already.
    pub fn try_take(&self, max: u32) -> bool {
        self.0
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, |held| {
                (held < max).then_some(held + 1)
            })
            .is_ok()
    }

    pub fn put_back(&self) {
        let before = self.0.fetch_sub(1, Ordering::SeqCst);
        debug_assert!(before > 0, "more was put back than taken");
    }

    pub fn get(&self) -> u32 {
        self.0.load(Ordering::SeqCst)
    }
}
