//! Gives an election on slow disks the time to finish.
//!
//! An election is a chain of flushes: the candidate's vote, a voter's vote, the winner's vote as the leader, and the
//! follower's vote for that leader. openraft's timers keep running meanwhile, so on slow disks each election would be
//! overtaken by the next. A node whose vote was slow to flush therefore neither asks for nor grants pre-votes for a
//! while. Only the disk's speed sets that pause, so good disks elect as soon as the timings say.

use std::time::Duration;

use tonic::Status;

use super::Participation;
use crate::options::Timings;

impl Participation {
    /// Fails while the election in which this node last voted may still succeed.
    pub(crate) fn check_pre_vote(&self) -> Result<(), Status> {
        match self.log.last_vote_flush() {
            Some(flush) if flush.ended.elapsed() < pause_after(flush.took, &self.timings) => Err(
                Status::unavailable("an election on slow disks is under way"),
            ),
            _ => Ok(()),
        }
    }
}

/// The time without pre-votes after a vote whose flush `took` so long.
fn pause_after(took: Duration, timings: &Timings) -> Duration {
    // The winner is heard after three flushes.
    if 3 * took < timings.election_min {
        return Duration::ZERO;
    }
    // The next flush is another node's, and may be slower. A winner that has had no answer within its lease also keeps
    // one quiet period.
    2 * took.min(timings.storage_timeout) + timings.quiet_period() + timings.election_max
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn good_disks_get_no_pause_and_a_hang_gets_a_bounded_one() {
        for (took, pause) in [
            (0, 0),
            (99, 0),
            (1000, 3800),
            (5000, 11_800),
            (60_000, 11_800),
        ] {
            assert_eq!(
                pause_after(Duration::from_millis(took), &Timings::default()),
                Duration::from_millis(pause)
            );
        }
    }
}
