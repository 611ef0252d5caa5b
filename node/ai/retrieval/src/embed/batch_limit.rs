//! The most texts that a service takes in one request, as far as its answers have shown. Pure.

use std::time::Duration;

use tokio::time::Instant;

use super::answer::Fault;

/// How long a limit holds. The service's limit may be raised, or may be one of tokens that only a
/// few long texts have reached.
const LIFETIME: Duration = Duration::from_secs(600);
/// After this many refusals in a row, a smaller request is tried, whatever the status was.
const MAX_REFUSALS: u32 = 3;

/// What is known about the size of requests for one model.
#[derive(Default)]
pub(super) struct BatchLimit {
    largest_accepted: usize,
    /// The limit, and when it expires.
    found: Option<(usize, Instant)>,
    refusals: Option<Refusals>,
    /// The size that is tried after refusals, until one such request succeeds.
    trial: Option<usize>,
    /// The size of the trial that has succeeded. An outage may just have ended, so this size becomes
    /// the limit only if larger requests keep being refused.
    passed: Option<usize>,
}

/// The refusals since a request of this size has last succeeded.
struct Refusals {
    texts: usize,
    count: u32,
    last: Instant,
}

impl BatchLimit {
    pub(super) fn max_texts(&self, now: Instant) -> usize {
        let found = match self.found {
            Some((texts, expiry)) if now < expiry => texts,
            _ => usize::MAX,
        };
        found.min(self.trial.unwrap_or(usize::MAX))
    }

    pub(super) fn note_success(&mut self, texts: usize) {
        self.largest_accepted = self.largest_accepted.max(texts);
        self.refusals.take_if(|refused| texts >= refused.texts);
        self.passed.take_if(|passed| texts > *passed);
        if self.trial.take_if(|trial| texts >= *trial).is_some() {
            self.passed = Some(texts);
        }
    }

    /// Notes that a request has failed with `fault`, although smaller ones have then embedded all
    /// of its `texts`.
    pub(super) fn note_split(&mut self, texts: usize, fault: &Fault, now: Instant) {
        let is_chance = fault.is_retryable() && texts <= self.largest_accepted;
        let half = texts.div_ceil(2);
        if !is_chance && half < self.max_texts(now) {
            self.found = Some((half, now + LIFETIME));
        }
    }

    /// Notes an error status for a request of `texts` that was sent at `sent`. The status does not
    /// tell a size limit from a rate limit or an outage: services answer all three with 429.
    pub(super) fn note_refusal(&mut self, texts: usize, sent: Instant, now: Instant) {
        if texts == 1 || texts > self.max_texts(now) {
            return;
        }
        let count = match &self.refusals {
            // Concurrent requests fail together, and count once.
            Some(earlier) if sent < earlier.last => return,
            Some(earlier) if texts >= earlier.texts => earlier.count + 1,
            _ => 1,
        };
        self.refusals = (count < MAX_REFUSALS).then_some(Refusals {
            texts,
            count,
            last: now,
        });
        if count == MAX_REFUSALS {
            match self.passed.take() {
                Some(passed) if passed < texts => self.found = Some((passed, now + LIFETIME)),
                _ => self.trial = Some(texts.div_ceil(2)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_needs_evidence_and_expires() {
        let now = Instant::now();
        let mut limit = BatchLimit::default();
        limit.note_success(16);
        limit.note_split(16, &Fault::Unclear("HTTP 500".into()), now);
        assert_eq!(limit.max_texts(now), usize::MAX);
        limit.note_split(16, &Fault::Input("HTTP 413".into()), now);
        assert_eq!(limit.max_texts(now), 8);
        assert_eq!(limit.max_texts(now + LIFETIME), usize::MAX);
    }

    #[test]
    fn refusals_set_a_limit_only_if_they_return_after_a_smaller_request() {
        let now = Instant::now();
        let mut limit = BatchLimit::default();
        let refuse = |limit: &mut BatchLimit, texts| {
            (0..MAX_REFUSALS).for_each(|_| limit.note_refusal(texts, now, now));
            limit.max_texts(now)
        };
        // An outage ends during the trial.
        assert_eq!(refuse(&mut limit, 16), 8);
        limit.note_success(8);
        assert_eq!(limit.max_texts(now), usize::MAX);
        limit.note_success(16);

        assert_eq!(refuse(&mut limit, 16), 8);
        assert_eq!(refuse(&mut limit, 8), 4);
        limit.note_success(4);
        assert_eq!(refuse(&mut limit, 16), 4);
        limit.note_success(4);
        assert_eq!(limit.max_texts(now), 4);
        assert_eq!(limit.max_texts(now + LIFETIME), usize::MAX);
    }

    #[test]
    fn a_rate_limit_that_hits_concurrent_requests_changes_no_size() {
        let sent = Instant::now();
        let now = sent + Duration::from_secs(1);
        let mut limit = BatchLimit::default();
        (0..9).for_each(|_| limit.note_refusal(16, sent, now));
        assert_eq!(limit.max_texts(now), usize::MAX);
    }
}
