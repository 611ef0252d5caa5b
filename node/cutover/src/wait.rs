//! A wait for a condition on a server, whose error names the last obstacle.

use std::time::{Duration, Instant};

use quorumsql_replication::ExecutorError;

/// The time for the answer to a wait's last poll, before the server counts as silent.
pub(crate) const LAST_ANSWER: Duration = Duration::from_millis(500);

/// The shortest and the longest pause between two polls. The pause grows with the time waited.
const PAUSES: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));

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
            let text = format!("after {} ms, {obstacle}", self.limit.as_millis());
            return Err(ExecutorError::Precondition(text));
        }
        tokio::time::sleep((waited / 5).clamp(PAUSES.0, PAUSES.1)).await;
        Ok(())
    }
}
