//! The share of a server's time that a node's catalog readers may take.

use std::time::{Duration, Instant};

/// The work that each budget allows at once, after a quiet time.
const BURST: Duration = Duration::from_secs(5);
/// The same for [`Priority::Due`] on a crowded server. A first read costs as much as hundreds of
/// statements, and many of its databases may see fewer.
const CROWDED_BURST: Duration = Duration::from_millis(500);
/// How long a budget counts as [`Budgets::is_short`] after a reader has had to wait.
const SHORT_FOR: Duration = Duration::from_secs(60);

/// The reason for a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Priority {
    /// The reader looks for changes.
    Routine,
    /// A verdict is missing or in doubt, but nobody waits for it yet.
    Due,
    /// A client waits for the verdict, or a MySQL schema has come into use. Such a read has no budget.
    Needed,
}

impl Priority {
    /// The seconds that must pass for each second of such reads.
    fn spacing(self) -> u32 {
        match self {
            Self::Routine => 20,
            Self::Due => 10,
            Self::Needed => 0,
        }
    }
}

/// A leaky bucket for each [`Priority`], so that neither kind of read can starve the other.
#[derive(Default)]
pub(super) struct Budgets {
    /// The times at which the buckets will be empty.
    empty_at: [Option<Instant>; 3],
    last_refusal: [Option<Instant>; 3],
}

impl Budgets {
    pub(super) fn charge(&mut self, priority: Priority, cost: Duration, now: Instant) {
        let empty_at = self.empty_at[priority as usize].get_or_insert(now);
        *empty_at = now.max(*empty_at) + cost * priority.spacing();
    }

    /// Whether a read may begin now.
    pub(super) fn admit(&mut self, priority: Priority, is_crowded: bool, now: Instant) -> bool {
        let burst = match priority {
            Priority::Due if is_crowded => CROWDED_BURST,
            _ => BURST,
        };
        let limit = now + burst * priority.spacing();
        let is_admitted = self.empty_at[priority as usize].is_none_or(|at| at <= limit);
        if !is_admitted {
            self.last_refusal[priority as usize] = Some(now);
        }
        is_admitted
    }

    /// Whether reads of this `priority` are being put off.
    pub(super) fn is_short(&self, priority: Priority, now: Instant) -> bool {
        self.last_refusal[priority as usize].is_some_and(|at| now - at < SHORT_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of reads in an hour, if one of `cost` is due every two seconds.
    fn spent(priority: Priority, cost: Duration) -> u64 {
        let mut budgets = Budgets::default();
        let start = Instant::now();
        let mut spent = Duration::ZERO;
        for poll in 0..1800 {
            let now = start + Duration::from_secs(2 * poll);
            if budgets.admit(priority, false, now) {
                budgets.charge(priority, cost, now);
                spent += cost;
            }
        }
        assert!(!budgets.is_short(priority, start + Duration::from_secs(3600) + SHORT_FOR));
        spent.as_secs()
    }

    #[test]
    fn dear_rereads_take_their_share_and_cheap_ones_never_wait() {
        let second = Duration::from_secs(1);
        assert_eq!(spent(Priority::Routine, second), 3600 / 20 + 5);
        assert_eq!(spent(Priority::Due, second), 3600 / 10 + 5);
        assert_eq!(spent(Priority::Routine, second / 10), 180);
        assert_eq!(spent(Priority::Needed, second), 1800);
    }

    #[test]
    fn a_crowded_server_puts_off_first_reads_but_no_polls() {
        let mut budgets = Budgets::default();
        let now = Instant::now();
        for priority in [Priority::Routine, Priority::Due] {
            budgets.charge(priority, 2 * CROWDED_BURST, now);
            assert!(budgets.admit(priority, false, now));
            let is_poll = priority == Priority::Routine;
            assert_eq!(budgets.admit(priority, true, now), is_poll);
        }
        assert!(budgets.is_short(Priority::Due, now) && !budgets.is_short(Priority::Routine, now));
    }
}
