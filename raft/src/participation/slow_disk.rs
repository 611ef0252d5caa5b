//! Suspends the node while a flush takes too long. Silence is no evidence of damage, so nothing ends here.

use std::{convert::Infallible, time::Duration};

use super::Participation;

/// How often the disk is checked.
const TICK: Duration = Duration::from_millis(500);

impl Participation {
    /// Runs until dropped. `busy_for` gives the duration of the longest flush that is under way.
    pub(crate) async fn watch_disk(
        &self,
        limit: Duration,
        busy_for: impl Fn() -> Duration,
    ) -> Infallible {
        let mut waited = Duration::ZERO;
        loop {
            tokio::time::sleep(TICK).await;
            // Each check adds at most one tick, because time in which the whole process was frozen says nothing about
            // the disk.
            waited = busy_for().min(waited + TICK);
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
