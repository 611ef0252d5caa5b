//! Notices a configuration file that is refused again and again.
//!
//! A person who runs `ctl apply` reads the refusal. A deployment tool, such as the Helm chart's
//! container `configure`, only tries again, and the repetition is what tells the two apart.

use std::time::Instant;

use parking_lot::Mutex;

use super::observations::WINDOW;
use crate::masking::mask_quoted;

/// The number of equal refusals in a row that make a problem.
const REPEATS: u32 = 3;

/// The newest refusal of a configuration file on this node.
#[derive(Default)]
pub struct ConfigRefusals(Mutex<Option<Streak>>);

/// Equal refusals, each within [`WINDOW`] of the one before.
struct Streak {
    reason: String,
    count: u32,
    last: Instant,
    /// Nobody will try again, so the refusal counts until a file is accepted.
    is_lasting: bool,
}

impl ConfigRefusals {
    /// Notes that a file was refused.
    pub fn record(&self, reason: &str) {
        self.record_at(reason, Instant::now());
    }

    /// Notes that the node's own file was refused, which no person has seen.
    pub fn record_lasting(&self, reason: &str) {
        self.record(reason);
        if let Some(streak) = &mut *self.0.lock() {
            streak.is_lasting = true;
        }
    }

    /// Notes that a file was accepted.
    pub fn clear(&self) {
        *self.0.lock() = None;
    }

    fn record_at(&self, reason: &str, now: Instant) {
        // Stats accounts read the problems.
        let reason = mask_quoted(reason);
        let mut streak = self.0.lock();
        let earlier = match &*streak {
            Some(streak) if streak.reason == reason && now - streak.last < WINDOW => streak.count,
            _ => 0,
        };
        *streak = Some(Streak {
            reason,
            count: earlier.saturating_add(1),
            last: now,
            is_lasting: false,
        });
    }

    /// The reason, while the same refusal keeps coming.
    pub(super) fn repeated(&self, now: Instant) -> Option<String> {
        let streak = self.0.lock();
        let streak = streak.as_ref()?;
        let keeps_coming = streak.count >= REPEATS && now - streak.last < WINDOW;
        (keeps_coming || streak.is_lasting).then(|| streak.reason.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_that_keeps_coming_is_a_problem() {
        let start = Instant::now();
        let refusals = ConfigRefusals::default();
        for reason in ["a", "a", "b 'secret'", "b 'secret'"] {
            refusals.record_at(reason, start);
            assert_eq!(refusals.repeated(start), None);
        }
        refusals.record_at("b 'secret'", start);
        assert_eq!(refusals.repeated(start).as_deref(), Some("b '***'"));

        let later = start + WINDOW;
        assert_eq!(refusals.repeated(later), None);
        for count in 1..=REPEATS {
            refusals.record_at("b 'secret'", later);
            assert_eq!(refusals.repeated(later).is_some(), count == REPEATS);
        }
        refusals.clear();
        assert_eq!(refusals.repeated(later), None);
    }
}
