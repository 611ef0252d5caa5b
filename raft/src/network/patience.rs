//! The timeouts of messages that a peer answers only after a flush. The timeout for entries grows until a slow link can
//! carry a message.

use std::time::Duration;

/// The initial timeout for a message with entries. The peer answers only after flushing its log.
pub(super) const ENTRIES_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a vote. openraft suggests the shortest election timeout, which a slow disk exceeds, but counts a late
/// answer for as long as the election runs.
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest timeout: the time of the largest message at 110 kbit/s.
const LONGEST: Duration = Duration::from_secs(600);
/// The size from which a message's duration indicates the link's speed.
const LARGE_BYTES: usize = 16 << 10;

/// The timeout for large messages to one peer, learned from the last large message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Patience(Duration);

impl Patience {
    /// The time for a message of `bytes`, if the link is known to need more than
    /// [`ENTRIES_TIMEOUT`].
    pub(super) fn extended(self, bytes: usize) -> Option<Duration> {
        (bytes >= LARGE_BYTES && self.0 > ENTRIES_TIMEOUT).then_some(self.0)
    }

    /// Learns from a message of `bytes` that was answered or failed after `took`. A quick failure
    /// means that the peer is down, not that the link is slow.
    pub(super) fn learn(&mut self, bytes: usize, took: Duration, is_answered: bool) {
        if bytes >= LARGE_BYTES && (is_answered || took >= ENTRIES_TIMEOUT) {
            self.0 = (took * 2).min(LONGEST);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_doubles_until_it_is_enough_and_shrinks_with_a_quick_answer() {
        let mut patience = Patience::default();
        let large = 1 << 20;
        let seconds = Duration::from_secs;
        patience.learn(large, Duration::from_millis(500), false);
        patience.learn(100, seconds(2), false);
        assert_eq!(patience.extended(large), None);
        for (took, next) in [(2, 4), (4, 8), (512, 600)] {
            patience.learn(large, seconds(took), false);
            assert_eq!(patience.extended(large), Some(seconds(next)));
        }
        assert_eq!(patience.extended(100), None);
        patience.learn(large, seconds(5), true);
        assert_eq!(patience.extended(large), Some(seconds(10)));
        patience.learn(large, Duration::from_millis(50), true);
        assert_eq!(patience.extended(large), None);
    }
}
