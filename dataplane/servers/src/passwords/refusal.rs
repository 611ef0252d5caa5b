//! Decides what a refused credential means, for stored, referenced, looked-up and token passwords
//! of both protocols. Pure.
//!
//! | Denial | Connections | Sessions | Next try |
//! |---|---|---|---|
//! | A reference's password, in a rotation | Stay | Share the connections | When it changes; without connections, after a pause |
//! | Any other password | Close | End | After a pause |
//! | The account | Close | End | With the next client |

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::source::ROTATION_TIME;
use crate::connect_error::{ConnectError, Denial, Fault, ServerError};

/// The seconds between the tries of a refused reference; the last repeats. The lockout threshold
/// in the manual counts the four tries that fit into [`ROTATION_TIME`].
const REFERENCE_PAUSES: [u64; 4] = [5, 15, 45, 60];
/// The same for other passwords. Nothing tells the node when such an account has been mended.
const FIXED_PAUSES: [u64; 4] = [1, 2, 4, 8];

/// Whether a credential can change while its sessions last.
#[derive(Clone, Copy, Debug)]
pub(super) enum Credential {
    /// A stored, looked-up or token password, or a reference that its user no longer has.
    Fixed,
    Followed {
        has_connections: bool,
        /// The reference has not been read since the first denial.
        awaits_read: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Verdict {
    /// Sessions and connections stay until another password comes. Otherwise both end.
    pub(super) is_awaited: bool,
    /// The server may be given the same password again now.
    pub(super) may_try: bool,
}

/// What is known at one server of the password that a file had before.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Former {
    #[default]
    Untried,
    /// The server has refused the new password, and accepted the former one.
    Works,
    Obsolete,
}

struct Refusal {
    /// The server's error, or why the password is unfit.
    error: Result<ServerError, String>,
    retries: usize,
    /// The start of the pause before the next try.
    paused: Option<Instant>,
    /// A pool has counted the refusal.
    is_counted: bool,
}

/// How the logins with one credential have fared at one server.
#[derive(Default)]
pub(super) struct LoginRecord {
    /// The password of a reference to which `former` and `refusal` apply.
    password: Option<Arc<str>>,
    former: Former,
    refusal: Option<Refusal>,
    has_succeeded: bool,
    /// The first and the last denial of the present series.
    denials: Option<(Instant, Instant)>,
}

impl LoginRecord {
    /// What a denial means for sessions, connections and further logins.
    pub(super) fn judge(&self, denial: Denial, credential: Credential, now: Instant) -> Verdict {
        let (is_awaited, has_connections, pauses) = match credential {
            Credential::Fixed => (false, false, FIXED_PAUSES),
            Credential::Followed {
                has_connections,
                awaits_read,
            } => {
                // A reference that has never worked here gets only the time for one more read.
                let is_rotation = denial != Denial::Account && (self.has_succeeded || awaits_read);
                let is_in_time = now < self.first_denial().unwrap_or(now) + ROTATION_TIME;
                (is_rotation && is_in_time, has_connections, REFERENCE_PAUSES)
            }
        };
        let may_try = self.refusal.as_ref().is_none_or(|refusal| {
            let pause = Duration::from_secs(pauses[refusal.retries.min(pauses.len() - 1)]);
            !(is_awaited && has_connections) && refusal.paused.is_none_or(|at| now >= at + pause)
        });
        Verdict {
            is_awaited,
            may_try,
        }
    }

    pub(super) fn first_denial(&self) -> Option<Instant> {
        self.denials.map(|(first, _)| first)
    }

    pub(super) fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Whether `password` is still the one that the record is about.
    pub(super) fn concerns(&self, password: &str) -> bool {
        self.password.as_deref() == Some(password)
    }

    /// Takes a reference's passwords, and returns those to try, in order.
    pub(super) fn follow(
        &mut self,
        current: &Arc<str>,
        former: Option<Arc<str>>,
        now: Instant,
    ) -> (Arc<str>, Option<Arc<str>>) {
        let current = Arc::clone(current);
        if !self.concerns(&current) {
            let was_refused = self.refusal.take().is_some() && self.password == former;
            self.former = if was_refused {
                Former::Obsolete
            } else {
                Former::Untried
            };
            self.password = Some(Arc::clone(&current));
        }
        // The pools may not have needed a login since the last rotation.
        if !self.is_refused() {
            self.denials
                .take_if(|(_, last)| now >= *last + ROTATION_TIME);
        }
        match (self.former, former) {
            (Former::Works, Some(former)) => (former, Some(current)),
            (Former::Untried, former) => (current, former),
            _ => (current, None),
        }
    }

    /// Begins a login, or returns the last refusal if the server is to be spared another.
    pub(super) fn admit(
        &mut self,
        credential: Credential,
        now: Instant,
    ) -> Result<(), ConnectError> {
        let verdict = self.judge(Denial::Password, credential, now);
        let Some(refusal) = &mut self.refusal else {
            return Ok(());
        };
        if verdict.may_try {
            (refusal.paused, refusal.retries) = (Some(now), refusal.retries + 1);
            return Ok(());
        }
        Err(match refusal.error.clone() {
            Ok(error) => ConnectError::Server {
                error,
                fault: Fault::Client,
            },
            Err(why) => ConnectError::UnfitPassword(why),
        })
    }

    /// Notes that a pool gets the refusal. Returns whether one has got it before.
    pub(super) fn count(&mut self) -> bool {
        (self.refusal.as_mut()).is_some_and(|it| std::mem::replace(&mut it.is_counted, true))
    }

    pub(super) fn end_pause(&mut self) {
        if let Some(refusal) = &mut self.refusal {
            refusal.paused = None;
        }
    }

    /// Takes the success of a login that started at `began`. A later refusal stands.
    pub(super) fn on_success(&mut self, password: &str, began: Instant) {
        self.has_succeeded = true;
        if self
            .refusal
            .as_ref()
            .is_none_or(|it| it.paused <= Some(began))
        {
            (self.refusal, self.denials) = (None, None);
            self.former = if self.concerns(password) {
                Former::Obsolete
            } else {
                Former::Works
            };
        }
    }

    /// Takes a server's refusal of every password that was tried.
    pub(super) fn on_refusal(&mut self, error: &ConnectError, now: Instant) {
        self.former = Former::Obsolete;
        self.refusal = Some(Refusal {
            error: match error {
                ConnectError::Server { error, .. } => Ok(error.clone()),
                unfit => Err(unfit.to_string()),
            },
            retries: self.refusal.as_ref().map_or(0, |last| last.retries),
            paused: Some(now),
            is_counted: false,
        });
    }

    /// Starts or continues the time for a rotation.
    pub(super) fn on_denial(&mut self, now: Instant) {
        self.denials = Some((self.first_denial().unwrap_or(now), now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn followed(has_connections: bool) -> Credential {
        Credential::Followed {
            has_connections,
            awaits_read: false,
        }
    }

    fn working(now: Instant) -> LoginRecord {
        let mut record = LoginRecord::default();
        record.follow(&"a".into(), None, now);
        record.on_success("a", now);
        record
    }

    fn refuse(record: &mut LoginRecord, now: Instant) {
        record.on_refusal(&ConnectError::UnfitPassword(String::new()), now);
        record.on_denial(now);
    }

    #[test]
    fn a_refused_password_is_tried_again_only_without_connections_and_ever_more_rarely() {
        for (credential, seconds, expected) in [
            (followed(true), 130, &[0, 120][..]),
            (followed(false), 130, &[0, 5, 20, 65, 125]),
            (Credential::Fixed, 30, &[0, 1, 3, 7, 15, 23]),
        ] {
            let start = Instant::now();
            let mut record = working(start);
            let mut tries = Vec::new();
            for second in 0..seconds {
                let now = start + Duration::from_secs(second);
                if record.admit(credential, now).is_ok() {
                    refuse(&mut record, now);
                    tries.push(second);
                }
            }
            assert_eq!(tries, expected);
        }
    }

    #[test]
    fn only_a_reference_that_has_worked_is_awaited_for_two_minutes_from_the_first_refusal() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut record = working(start);
        refuse(&mut record, at(10));
        assert_eq!(
            record.follow(&"b".into(), Some("a".into()), at(99)),
            ("b".into(), None)
        );
        assert!(record.admit(followed(true), at(99)).is_ok());
        refuse(&mut record, at(99));
        record.on_success("b", at(98));
        for (denial, credential, second, expected) in [
            (Denial::Password, followed(true), 129, true),
            (Denial::Unreadable, followed(false), 129, true),
            (Denial::Password, followed(true), 130, false),
            (Denial::Account, followed(true), 99, false),
            (Denial::Password, Credential::Fixed, 99, false),
        ] {
            assert_eq!(
                record.judge(denial, credential, at(second)).is_awaited,
                expected
            );
        }
        assert!(
            !LoginRecord::default()
                .judge(Denial::Password, followed(false), start)
                .is_awaited
        );
    }

    #[test]
    fn the_password_that_works_goes_first() {
        let now = Instant::now();
        let mut record = working(now);
        for (first, second, accepted) in [
            ("b", Some("a"), "a"),
            ("a", Some("b"), "b"),
            ("b", None, "b"),
        ] {
            let order = record.follow(&"b".into(), Some("a".into()), now);
            assert_eq!((&*order.0, order.1.as_deref()), (first, second));
            record.on_success(accepted, now);
        }
    }
}
