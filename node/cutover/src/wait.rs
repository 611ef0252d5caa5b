//! A wait for a condition on a server, whose error names the last obstacle.

use std::time::{Duration, Instant};

use quorumsql_replication::ExecutorError;

/// The time for the answer to a wait's last poll, before the server counts as silent.
pub(crate) const LAST_ANSWER: Duration = Duration::from_millis(500);

/// The bounds of the pause between two polls, which grows with the time waited.
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Wait {
    began: Instant,
    limit: Duration,
}

impl Wait {
    pub(crate) fn up_to(limit: Duration) -> Self {
        let began = Instant::now();
        Self { began, limit }
    }

    /// Pauses before the next poll, or fails with the clause `obstacle` if the time is up.
    pub(crate) async fn pause(&self, obstacle: &str) -> Result<(), ExecutorError> {
        let waited = self.began.elapsed();
        if waited >= self.limit {
            return Err(ExecutorError::WaitExpired {
                limit: self.limit,
                obstacle: obstacle.into(),
            });
        }
        tokio::time::sleep((waited / 5).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)).await;
        Ok(())
    }
}
