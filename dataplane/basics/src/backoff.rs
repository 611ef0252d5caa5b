//! Exponential back-off: the pauses between the attempts at something that keeps failing.

use std::time::Duration;

/// Pauses that double from `first` up to `longest`. The caller keeps either its last pause or the
/// number of its pauses, and does the waiting.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The pause after the first failure.
    pub first: Duration,
    /// The limit of the doubling.
    pub longest: Duration,
}

impl Backoff {
    /// The pause that follows `last`. Zero is followed by the first pause.
    #[must_use]
    pub fn after(self, last: Duration) -> Duration {
        last.saturating_mul(2).clamp(self.first, self.longest)
    }

    /// The pause that follows `earlier` pauses; `nth(0)` is the first.
    #[must_use]
    pub fn nth(self, earlier: u32) -> Duration {
        let factor = 2_u32.saturating_pow(earlier);
        self.first.saturating_mul(factor).min(self.longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff {
        first: Duration::from_millis(5),
        longest: Duration::from_millis(100),
    };

    #[test]
    fn pauses_double_up_to_the_longest() {
        let mut pause = Duration::ZERO;
        for (earlier, millis) in (0..).zip([5, 10, 20, 40, 80, 100, 100]) {
            pause = BACKOFF.after(pause);
            assert_eq!(pause, Duration::from_millis(millis));
            assert_eq!(BACKOFF.nth(earlier), pause);
        }
    }

    #[test]
    fn endless_failures_do_not_overflow() {
        assert_eq!(BACKOFF.nth(u32::MAX), BACKOFF.longest);
        assert_eq!(BACKOFF.after(Duration::MAX), BACKOFF.longest);
    }
}
