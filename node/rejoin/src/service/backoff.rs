//! The pauses between the service's attempts.

use std::time::{Duration, Instant};

use quorumsql_basics::backoff::Backoff;

const BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    longest: Duration::from_secs(300),
};

/// Counts the attempts at one task, and tells whether the pause after the last one has ended.
#[derive(Default)]
pub(super) struct RetryTimer {
    attempts: u32,
    until: Option<Instant>,
}

impl RetryTimer {
    /// Counts an attempt, and returns the pause that begins at `now`.
    pub(super) fn count(&mut self, now: Instant) -> Duration {
        let pause = BACKOFF.nth(self.attempts);
        self.attempts = self.attempts.saturating_add(1);
        self.until = Some(now + pause);
        pause
    }

    pub(super) fn is_waiting(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_their_cap() {
        let mut backoff = RetryTimer::default();
        let now = Instant::now();
        let pauses: Vec<_> = (0..40).map(|_| backoff.count(now).as_secs()).collect();
        assert_eq!((&pauses[..3], pauses[39]), (&[1, 2, 4][..], 300));
        assert!(backoff.is_waiting(now) && !backoff.is_waiting(now + BACKOFF.longest));
    }
}
