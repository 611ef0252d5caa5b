//! The requests for a read of one catalog, and what statements do until each is served.
//!
//! Each request gets the next *ticket*. An attempt serves all tickets that were issued before it
//! began.

use std::time::{Duration, Instant};

use super::budget::Priority;

/// The longest that a client who would otherwise fail waits for a reader that makes no progress.
pub const MAX_WAIT: Duration = Duration::from_secs(3);
/// The same for a read that could run on a replica, and would otherwise go to the writer.
pub const REPLICA_WAIT: Duration = Duration::from_millis(100);

/// The tickets of one catalog.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requests {
    /// The newest ticket.
    pub(super) issued: u64,
    /// The newest ticket whose attempt has ended, perhaps in failure. Waits end with it.
    pub(super) attempted: u64,
    /// The newest ticket that has a verdict; 0 before the first verdict.
    pub(super) cleared: u64,
    /// The ticket for a missing or outdated verdict, which all statements need.
    pub(super) outdated: u64,
    /// The ticket that must be cleared before any connection passes to another client.
    pub(super) doubted: u64,
    /// PostgreSQL: the next attempt must read the catalog, whatever its poll finds.
    pub(super) must_read: bool,
    /// The newest ticket that only some statements need: for a routine, a schema or DDL.
    partial: u64,
    /// The newest ticket of [`Priority::Needed`].
    needed: u64,
    /// The last attempt could not reach its server.
    pub(super) is_unreachable: bool,
    /// When the reader got its work, or last brought a verdict.
    progress: Option<Instant>,
}

impl Default for Requests {
    /// A catalog begins in doubt: ticket 1 stands for its first verdict.
    fn default() -> Self {
        Self {
            issued: 1,
            attempted: 1,
            cleared: 0,
            outdated: 0,
            doubted: 1,
            must_read: false,
            partial: 0,
            needed: 0,
            is_unreachable: false,
            progress: None,
        }
    }
}

impl Requests {
    /// Issues a ticket.
    pub(super) fn issue(&mut self, now: Instant) -> u64 {
        // Further requests do not extend the wait, so a hanging reader delays statements only once.
        if !self.is_pending() {
            self.progress = Some(now);
        }
        self.issued += 1;
        self.issued
    }

    /// Records that no reader has been at work so far, so that the waits for one begin only now.
    pub(super) fn restart_waits(&mut self, now: Instant) {
        if self.is_pending() {
            self.progress = Some(now);
        }
    }

    pub(super) fn note_outdated(&mut self, now: Instant) {
        self.outdated = self.issue(now);
        self.doubted = self.outdated;
    }

    /// Issues a ticket that only some statements need.
    pub(super) fn issue_partial(&mut self, now: Instant) -> u64 {
        self.partial = self.issue(now);
        self.partial
    }

    /// Frees the read for `ticket` from the budget. Returns whether no read was needed before.
    pub(super) fn need(&mut self, ticket: u64) -> bool {
        let was_needed = self.needed > self.cleared;
        self.needed = self.needed.max(ticket.min(self.issued));
        !was_needed && self.needed > self.cleared
    }

    pub(super) fn priority(&self) -> Priority {
        if self.needed > self.cleared {
            Priority::Needed
        } else if self.is_urgent() {
            Priority::Due
        } else {
            Priority::Routine
        }
    }

    /// Records the end of the attempt for `ticket`, which has brought a verdict if `is_cleared`.
    pub(super) fn note_attempt(&mut self, ticket: u64, is_cleared: bool, now: Instant) {
        self.attempted = ticket;
        if is_cleared {
            self.cleared = ticket;
            self.progress = Some(now);
        }
    }

    /// Whether there is more to do than a routine poll.
    pub(super) fn is_urgent(&self) -> bool {
        self.is_pending() || self.is_in_doubt()
    }

    /// Whether a ticket has had no attempt yet.
    pub(super) fn is_pending(&self) -> bool {
        self.issued > self.attempted
    }

    /// Whether the last verdict may be too lenient for some statement.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.doubted > self.cleared || self.has_partial_doubt()
    }

    pub(super) fn has_partial_doubt(&self) -> bool {
        self.partial > self.cleared
    }

    /// Whether a statement that needs `ticket` must run on the writer, where a verdict can pin it.
    /// While the writer is away, the replicas go on serving.
    #[inline]
    pub(super) fn needs_writer(&self, ticket: u64) -> bool {
        self.cleared == 0 || ticket.max(self.outdated) > self.cleared && !self.is_unreachable
    }

    /// Whether the reader has brought no verdict for [`MAX_WAIT`].
    pub(super) fn is_late(&self, now: Instant) -> bool {
        self.progress.is_none_or(|since| since + MAX_WAIT <= now)
    }

    /// When a wait with this `limit` for `ticket` ends at the latest; `None` if there is no wait.
    pub(super) fn deadline(&self, ticket: u64, limit: Duration, now: Instant) -> Option<Instant> {
        Some(self.progress? + limit).filter(|end| *end > now && !self.has_served(ticket))
    }

    /// Whether a wait for `ticket` is over.
    pub(super) fn has_served(&self, ticket: u64) -> bool {
        ticket.min(self.issued) <= self.attempted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_verdict_from_after_the_ddl_ends_the_doubt() {
        let mut requests = Requests::default();
        let now = Instant::now();
        assert!(requests.is_in_doubt() && requests.needs_writer(0));
        requests.note_attempt(requests.issued, true, now);
        let earlier = requests.issue(now);
        assert!(!requests.is_in_doubt());
        let ddl = requests.issue_partial(now);
        requests.note_attempt(earlier, true, now);
        assert!(requests.is_in_doubt() && requests.needs_writer(ddl) && !requests.needs_writer(0));
        requests.note_attempt(requests.issued, false, now);
        assert!(requests.is_in_doubt());
        assert!(requests.has_served(requests.issued));
        requests.note_attempt(requests.issued, true, now);
        assert!(!requests.is_in_doubt());
    }

    #[test]
    fn a_read_has_a_budget_only_while_nobody_waits_for_it() {
        let mut requests = Requests::default();
        let now = Instant::now();
        requests.note_attempt(requests.issued, true, now);
        let ticket = requests.issue_partial(now);
        assert_eq!(requests.priority(), Priority::Due);
        requests.need(ticket);
        assert_eq!(requests.priority(), Priority::Needed);
        requests.note_attempt(ticket, true, now);
        assert_eq!(requests.priority(), Priority::Routine);
    }

    #[test]
    fn a_read_waits_for_a_ticket_that_has_had_no_reader() {
        let mut requests = Requests::default();
        let now = Instant::now();
        let ticket = requests.issue_partial(now);
        let later = now + 2 * MAX_WAIT;
        requests.restart_waits(later);
        let end = requests.deadline(ticket, REPLICA_WAIT, later);
        assert_eq!(end, Some(later + REPLICA_WAIT));
    }

    #[test]
    fn a_hanging_reader_delays_reads_once() {
        let mut requests = Requests::default();
        let now = Instant::now();
        let first = requests.issue(now);
        let later = now + 2 * MAX_WAIT;
        let second = requests.issue(later);
        let waits = |requests: &Requests| requests.deadline(second, REPLICA_WAIT, later);
        assert!(waits(&requests).is_none() && requests.is_late(later));
        requests.note_attempt(first, true, later);
        assert!(waits(&requests).is_some());
    }
}
