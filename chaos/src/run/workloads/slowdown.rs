//! Stretches the workloads' pauses while the machine cannot keep up: otherwise they would starve the nodes of a slow machine for good.

use std::time::Duration;

use parking_lot::Mutex;

/// With CPU to spare, even a debug build answers a status request within this time.
const PROMPT: Duration = Duration::from_millis(25);
const MAX_FACTOR: u32 = 8;

#[derive(Default)]
pub(super) struct Slowdown {
    /// Moving average of the time for a status request, which passes no proxy and needs no quorum.
    latency: Mutex<Duration>,
}

impl Slowdown {
    pub(super) fn observe(&self, latency: Duration) {
        let mut average = self.latency.lock();
        *average = (*average * 7 + latency.min(PROMPT * MAX_FACTOR)) / 8;
    }

    pub(super) async fn sleep(&self, pause: Duration) {
        let factor = self.latency.lock().div_duration_f64(PROMPT).max(1.0);
        tokio::time::sleep(pause.mul_f64(factor)).await;
    }
}
