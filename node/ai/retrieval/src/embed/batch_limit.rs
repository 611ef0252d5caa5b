//! The most texts that a service takes in one request, as far as its answers have shown. Pure.

use std::time::Duration;

use tokio::time::Instant;

use super::answer::Fault;

/// How long a limit holds. The service's limit may be raised, or may be one of tokens that only a
/// few long texts have reached.
const LIFETIME: Duration = Duration::from_secs(600);

/// What is known about the size of requests for one model.
#[derive(Default)]
pub(super) struct BatchLimit {
    largest_accepted: usize,
    /// The limit, and when it expires.
    found: Option<(usize, Instant)>,
}

impl BatchLimit {
    pub(super) fn max_texts(&self, now: Instant) -> usize {
        match self.found {
            Some((texts, expiry)) if now < expiry => texts,
            _ => usize::MAX,
        }
    }

    pub(super) fn note_success(&mut self, texts: usize) {
        self.largest_accepted = self.largest_accepted.max(texts);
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
}
