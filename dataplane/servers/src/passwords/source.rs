//! What a node knows of one referenced password, and when it reads the password again. Pure.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_basics::backoff::Backoff;

/// The time between two reads of a file.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest time between two runs of a program for one server and user. It doubles with each
/// run that does not help.
const RUN_INTERVALS: Backoff = Backoff {
    first: Duration::from_secs(1),
    longest: Duration::from_secs(8),
};
/// The time for which a server and a reference may disagree in a rotation. Kubernetes takes over a
/// minute to update a mounted secret.
pub(super) const ROTATION_TIME: Duration = Duration::from_secs(120);

/// A password that has been read.
pub struct Secret {
    /// The password or token.
    pub password: Arc<str>,
    /// For how long the password is valid from now, if its program says so.
    pub lifetime: Option<Duration>,
}

/// A file or a variable, or a program's output for one server and user.
pub(super) struct Source {
    is_program: bool,
    /// The last password that was read, and its expiry.
    last: Option<(Arc<str>, Option<Instant>)>,
    /// The password of a file before `last`.
    previous: Option<Arc<str>>,
    /// Why the last read has failed.
    pub(super) error: Option<String>,
    /// When a read last gave a new password, or the first after an error.
    pub(super) changed: Option<Instant>,
    /// The start of the last read that has ended.
    pub(super) read: Option<Instant>,
    pub(super) due: Option<Instant>,
    pub(super) is_reading: bool,
    /// The runs since a server last accepted the password.
    runs_in_vain: u32,
    /// The configuration in force needs the password, so it is kept current.
    pub(super) is_wanted: bool,
    pub(super) used: Instant,
}

impl Source {
    pub(super) fn new(is_program: bool, now: Instant) -> Self {
        Self {
            is_program,
            last: None,
            previous: None,
            error: None,
            changed: None,
            read: None,
            due: Some(now),
            is_reading: false,
            runs_in_vain: 0,
            is_wanted: false,
            used: now,
        }
    }

    /// The password in force. A token outlasts a failed run of its program, but a password does not
    /// outlast its file.
    pub(super) fn current(&self, now: Instant) -> Result<Arc<str>, &str> {
        let error = self.error.as_deref();
        match &self.last {
            Some((_, Some(expiry))) if *expiry <= now => Err(error.unwrap_or("it has expired")),
            Some((password, _)) if self.is_program || error.is_none() => Ok(Arc::clone(password)),
            _ => Err(error.unwrap_or("it has not been read yet")),
        }
    }

    /// The password that a file had until recently, which a server may still expect.
    pub(super) fn previous(&self, now: Instant) -> Option<Arc<str>> {
        let is_recent = self.changed.is_some_and(|at| now < at + ROTATION_TIME);
        self.previous.clone().filter(|_| is_recent)
    }

    /// Takes the outcome of a read that has started at `began`.
    pub(super) fn on_read(
        &mut self,
        outcome: Result<Secret, String>,
        began: Instant,
        now: Instant,
    ) {
        self.read = Some(began);
        let pause = match outcome {
            Ok(Secret { password, lifetime }) => {
                let is_new = self.last.as_ref().is_none_or(|(old, _)| *old != password);
                if self.error.take().is_some() || is_new {
                    self.previous = self.previous(now);
                    self.changed = Some(now);
                }
                let expiry = lifetime.map(|lifetime| now + lifetime);
                let old = self.last.replace((password, expiry));
                if is_new && !self.is_program {
                    self.previous = old.map(|(password, _)| password);
                }
                lifetime.map(|lifetime| (lifetime * 2 / 3).max(RUN_INTERVALS.first))
            }
            Err(why) => {
                self.error = Some(why);
                Some(self.next_interval())
            }
        };
        self.due = if self.is_program {
            pause.map(|pause| now + pause)
        } else {
            Some(began)
        };
    }

    fn next_interval(&mut self) -> Duration {
        let interval = RUN_INTERVALS.nth(self.runs_in_vain);
        self.runs_in_vain = self.runs_in_vain.saturating_add(1);
        interval
    }

    /// Has a program run again as soon as its rate allows.
    pub(super) fn request_run(&mut self, now: Instant) {
        let last = self.read.unwrap_or(now);
        let earliest = last + RUN_INTERVALS.nth(self.runs_in_vain);
        let is_planned = self.due.is_some_and(|due| due <= earliest.max(now));
        if !self.is_reading && !is_planned {
            self.due = Some(last + self.next_interval());
        }
    }

    pub(super) fn on_acceptance(&mut self) {
        if self.error.is_none() {
            self.runs_in_vain = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(source: &mut Source, password: Option<&str>, lifetime: Option<u64>, at: Instant) {
        let secret = password.map(|password| Secret {
            password: password.into(),
            lifetime: lifetime.map(Duration::from_secs),
        });
        source.on_read(secret.ok_or_else(|| "gone".into()), at, at);
    }

    #[test]
    fn a_password_ends_with_its_file_and_the_former_one_with_the_rotation() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut file = Source::new(false, start);
        assert_eq!(file.current(at(0)), Err("it has not been read yet"));
        read(&mut file, Some("a"), None, at(0));
        read(&mut file, None, None, at(1));
        assert_eq!(file.current(at(1)), Err("gone"));
        read(&mut file, Some("b"), None, at(2));
        assert_eq!(file.current(at(2)), Ok("b".into()));
        assert_eq!(file.previous(at(121)), Some("a".into()));
        read(&mut file, None, None, at(200));
        read(&mut file, Some("b"), None, at(201));
        assert_eq!(file.previous(at(201)), None);
    }

    #[test]
    fn a_token_is_renewed_before_its_expiry_and_used_until_then() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut program = Source::new(true, start);
        read(&mut program, Some("a"), Some(900), at(0));
        assert_eq!(program.due, Some(at(600)));
        read(&mut program, None, None, at(600));
        assert_eq!(program.due, Some(at(601)));
        assert_eq!(program.current(at(899)), Ok("a".into()));
        assert_eq!(program.current(at(900)), Err("gone"));
    }

    #[test]
    fn a_flood_of_refusals_runs_a_program_ever_more_rarely() {
        let start = Instant::now();
        let mut program = Source::new(true, start);
        let mut runs = Vec::new();
        for tenth in 0..300 {
            let now = start + Duration::from_millis(100 * tenth);
            if program.due.is_some_and(|due| due <= now) {
                read(&mut program, Some("a"), None, now);
                runs.push(tenth / 10);
            }
            program.request_run(now);
        }
        assert_eq!(runs, [0, 1, 3, 7, 15, 23]);
    }
}
