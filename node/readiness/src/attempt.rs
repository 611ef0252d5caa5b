//! The rule for when to repeat a trial login. Pure.
//!
//! Servers lock an account after some wrong passwords in a row, however far apart, and on a replica
//! no client may ever reset that count. A pause alone therefore protects no account.

use std::time::{Duration, Instant};

use crate::login::{FailureKind, LoginFailure};
use crate::profile::Epoch;

/// The pause between two logins of a user that a server accepts.
pub(crate) const USER_PAUSE: Duration = Duration::from_secs(60);
/// The pause between the executor's logins, and after a failure that cannot lock an account.
pub(crate) const SHORT_PAUSE: Duration = Duration::from_secs(15);
/// The shortest pause on a server whose accounts keep changing.
const CHANGE_PAUSE: Duration = Duration::from_secs(5);
/// The most wrong passwords in a row without a change on the server and an operator's command.
const MAX_STRIKES: u32 = 2;

/// The last login of one account on one server.
pub(crate) struct Attempt {
    pub(crate) failure: Option<LoginFailure>,
    pub(crate) at: Instant,
    stamp: String,
    /// The wrong passwords since the last success.
    strikes: u32,
}

impl Attempt {
    pub(crate) fn new(
        earlier: Option<&Self>,
        failure: Option<LoginFailure>,
        epoch: &Epoch,
        at: Instant,
    ) -> Self {
        let before = earlier.map_or(0, |earlier| earlier.strikes);
        let strikes = (failure.as_ref()).map_or(0, |failure| {
            before + u32::from(failure.kind == FailureKind::Password)
        });
        Self {
            failure,
            at,
            stamp: epoch.stamp.clone(),
            strikes,
        }
    }

    /// Whether to log in again. `pause` follows a success, and `request` is the time of an
    /// operator's command that waits.
    pub(crate) fn is_due(
        &self,
        epoch: &Epoch,
        pause: Duration,
        request: Option<Instant>,
        now: Instant,
    ) -> bool {
        let age = now - self.at;
        let is_asked = request.is_some_and(|at| at > self.at);
        let has_restarted = epoch.started.is_some_and(|at| at > self.at);
        let has_changed = epoch.stamp != self.stamp;
        let pause = self.failure.as_ref().map_or(pause, |_| SHORT_PAUSE);
        match self.strikes {
            // A restart resets the server's counts.
            _ if has_restarted => true,
            0 => is_asked || age >= if has_changed { CHANGE_PAUSE } else { pause },
            1..MAX_STRIKES => has_changed || age >= USER_PAUSE,
            // The command alone is no reason, because a monitoring tool may poll it.
            _ => is_asked && has_changed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of the logins within `seconds`.
    fn logins(kind: Option<FailureKind>, seconds: u64, changes: bool, asks: bool) -> Vec<u64> {
        let start = Instant::now();
        let mut last = None::<Attempt>;
        let tries = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let stamp = if changes { *second } else { 0 }.to_string();
            let epoch = Epoch {
                stamp,
                started: None,
            };
            let request = asks.then_some(now);
            let is_due = (last.as_ref())
                .is_none_or(|attempt| attempt.is_due(&epoch, USER_PAUSE, request, now));
            if is_due {
                let failure = kind.map(|kind| LoginFailure {
                    kind,
                    ..LoginFailure::inconclusive("")
                });
                last = Some(Attempt::new(last.as_ref(), failure, &epoch, now));
            }
            is_due
        };
        (0..seconds).filter(tries).collect()
    }

    #[test]
    fn a_third_wrong_password_takes_a_change_and_a_command() {
        let wrong = Some(FailureKind::Password);
        assert_eq!(logins(wrong, 86_400, false, false), [0, 60]);
        assert_eq!(logins(wrong, 86_400, true, false), [0, 1]);
        assert_eq!(logins(wrong, 86_400, false, true), [0, 60]);
        assert_eq!(logins(wrong, 3, true, true), [0, 1, 2]);
    }

    #[test]
    fn other_logins_are_repeated() {
        assert_eq!(logins(None, 130, false, false), [0, 60, 120]);
        assert_eq!(logins(None, 11, true, false), [0, 5, 10]);
        assert_eq!(logins(None, 3, false, true), [0, 1, 2]);
        assert_eq!(
            logins(Some(FailureKind::Access), 31, false, false),
            [0, 15, 30]
        );
    }
}
