//! Suspends the node while a flush takes too long. Silence is no evidence of damage, so nothing ends here.

use std::time::Duration;

use super::Participation;

/// How often a flush under way is checked.
const TICK: Duration = Duration::from_millis(500);

impl Participation {
    /// Runs until dropped. `busy_for` gives the duration of the longest flush that is under way.
    pub(crate) async fn watch_disk(&self, limit: Duration, busy_for: impl Fn() -> Duration) -> ! {
        let mut waited = Duration::ZERO;
        loop {
            // A flush that begins during the longer pause cannot reach the limit before the next check.
            let pause = if waited.is_zero() {
                TICK.max(limit / 2)
            } else {
                TICK
            };
            tokio::time::sleep(pause).await;
            // Each check adds at most its pause, because time in which the whole process was frozen says nothing about
            // the disk.
            waited = busy_for().min(waited + pause);
            let exceeded = (waited > limit).then_some(limit);
            if *self.slow_disk.borrow() == exceeded {
                continue;
            }
            self.slow_disk.send_replace(exceeded);
            if exceeded.is_some() {
                tracing::warn!(?limit, "consensus is suspended until the disk answers");
            } else {
                tracing::info!("the disk answers again, and consensus goes on");
            }
        }
    }
}
