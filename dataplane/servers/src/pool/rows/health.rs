//! Back-off and shunning. When too many connects to a server fail within a second, the pool tries
//! it less and less often, and shuns it if the hostgroup has another server.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_basics::backoff::Backoff;
use quorumsql_config::Variables;
use quorumsql_io::ticker::micros;
use quorumsql_observe::stats::LoginFailure;

const WINDOW: Duration = Duration::from_secs(1);
/// How long a server counts as slow after its last slow login.
const SLOW_FOR: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(10),
    // Leaves room for the tick by which a waiting statement may be late, to total one second.
    longest: Duration::from_millis(900),
};

/// The connect failures of one server row, shared by all workers. The lock is taken only to open a
/// connection, and while the server is shunned.
#[derive(Debug, Default)]
pub(crate) struct Health {
    shunned: AtomicBool,
    /// When the server last came into service, on the clock of [`micros`].
    returned: AtomicU64,
    failures: Mutex<Failures>,
}

#[derive(Debug, Default)]
struct Failures {
    window_start: Option<Instant>,
    count: u32,
    last: Option<Instant>,
    /// Time between two attempts; zero if the server is not failing.
    backoff: Duration,
    next_attempt: Option<Instant>,
    newest: LoginFailure,
    /// The time and the count of [`Health::note_slow_logins`].
    slow_logins: Option<(Instant, u32)>,
}

impl Health {
    #[inline]
    pub(crate) fn is_shunned(&self) -> bool {
        self.shunned.load(Ordering::Relaxed)
    }

    /// Asks for leave to open a connection. While the server is failing, only one caller in each
    /// back-off interval gets `true`.
    pub(crate) fn claim_dial(&self, now: Instant) -> bool {
        let mut failures = self.failures.lock();
        let is_due = failures.next_attempt.is_none_or(|next| now >= next);
        if is_due {
            if !failures.backoff.is_zero() {
                failures.backoff = BACKOFF.after(failures.backoff);
            }
            failures.next_attempt = (!failures.backoff.is_zero()).then(|| now + failures.backoff);
        }
        is_due
    }

    /// Counts a failed connect. If that shuns the server, returns the number of failures in the
    /// current second. The hostgroup's last usable server (`is_last`) is never shunned.
    pub(crate) fn on_failure(
        &self,
        now: Instant,
        variables: &Variables,
        is_last: bool,
    ) -> Option<u32> {
        let mut failures = self.failures.lock();
        if failures
            .window_start
            .is_none_or(|start| now.saturating_duration_since(start) >= WINDOW)
        {
            failures.window_start = Some(now);
            failures.count = 0;
        }
        failures.count += 1;
        failures.last = Some(now);
        let limit = variables
            .shun_on_failures
            .min(variables.connect_retries_on_failure.saturating_add(1));
        if failures.backoff.is_zero() {
            if failures.count < limit {
                return None;
            }
            (failures.backoff, failures.next_attempt) = (BACKOFF.first, Some(now + BACKOFF.first));
        }
        (limit > 0 && !is_last && !self.shunned.swap(true, Ordering::Relaxed))
            .then_some(failures.count)
    }

    /// How many logins in a row have run out of time although the host had accepted them.
    pub(crate) fn slow_logins(&self, now: Instant) -> u32 {
        match self.failures.lock().slow_logins {
            Some((noted, count)) if now.saturating_duration_since(noted) < SLOW_FOR => count,
            _ => 0,
        }
    }

    pub(crate) fn note_slow_logins(&self, now: Instant, count: u32) {
        self.failures.lock().slow_logins = Some((now, count));
    }

    /// Delays the next attempt because the server has too many connections. This is not a failure.
    pub(crate) fn on_full(&self, now: Instant) {
        self.failures.lock().next_attempt = Some(now + BACKOFF.first);
    }

    /// Ends back-off and shunning because the server has answered a login begun at `dialled`,
    /// unless a connect has failed since then.
    pub(crate) fn on_answer(&self, dialled: Instant) {
        let mut failures = self.failures.lock();
        if failures.last.is_some_and(|last| last <= dialled) {
            self.recover(&mut failures);
        }
    }

    fn recover(&self, failures: &mut Failures) {
        (failures.backoff, failures.next_attempt) = (Duration::ZERO, None);
        if self.shunned.swap(false, Ordering::Relaxed) {
            self.note_return();
        }
    }

    /// Records that the server comes into service, which begins its slow start.
    pub(crate) fn note_return(&self) {
        self.returned.store(micros(), Ordering::Relaxed);
    }

    /// How long the server has been back in service at `now`, a time of [`micros`].
    pub(crate) fn back_for(&self, now: u64) -> Duration {
        Duration::from_micros(now.saturating_sub(self.returned.load(Ordering::Relaxed)))
    }

    /// Remembers why an attempt failed.
    pub(crate) fn note(&self, failure: LoginFailure) {
        self.failures.lock().newest = failure;
    }

    /// The last failed attempt; its message is empty if none has failed.
    pub(crate) fn last_failure(&self) -> LoginFailure {
        self.failures.lock().newest.clone()
    }

    /// Ends the shunning if enough time has passed since the server's last failure.
    #[cold]
    pub(crate) fn try_recover(&self, now: Instant, variables: &Variables) -> bool {
        let Some(wait) = recovery_time(variables) else {
            return false;
        };
        let mut failures = self.failures.lock();
        let recovered = failures
            .last
            .is_none_or(|last| now.saturating_duration_since(last) > wait);
        if recovered {
            self.recover(&mut failures);
        }
        recovered
    }
}

/// How long a server stays shunned: `shun_recovery_time_sec`, capped one second below
/// `connect_timeout_server_max` as in ProxySQL, and at least one second. `None` if the variable is
/// 0, which disables recovery by time.
pub(crate) fn recovery_time(variables: &Variables) -> Option<Duration> {
    let second = Duration::from_secs(1);
    let cap =
        Duration::from_secs(variables.connect_timeout_server_max.as_secs()).saturating_sub(second);
    (!variables.shun_recovery_time.is_zero())
        .then(|| variables.shun_recovery_time.min(cap).max(second))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn enough_failures_within_a_second_shun() {
        let health = Health::default();
        let start = Instant::now();
        let variables = Variables::default();
        for millis in [0, 200, 400, 900] {
            assert_eq!(
                health.on_failure(start + ms(millis), &variables, false),
                None
            );
        }
        // A new second starts a new count.
        for millis in [1000, 1100, 1200, 1300] {
            assert_eq!(
                health.on_failure(start + ms(millis), &variables, false),
                None
            );
        }
        assert_eq!(
            health.on_failure(start + ms(1400), &variables, false),
            Some(5)
        );
        assert_eq!(
            health.on_failure(start + ms(1500), &variables, false),
            None,
            "told once"
        );
        assert!(health.is_shunned());
    }

    #[test]
    fn few_retries_lower_the_limit_and_zero_switches_off() {
        let start = Instant::now();
        let one = Variables {
            connect_retries_on_failure: 0,
            ..Variables::default()
        };
        assert_eq!(Health::default().on_failure(start, &one, false), Some(1));
        let off = Variables {
            shun_on_failures: 0,
            ..Variables::default()
        };
        let health = Health::default();
        assert!((0..100).all(|_| health.on_failure(start, &off, false).is_none()));
    }

    #[test]
    fn recovery_is_by_time_since_the_last_failure() {
        let variables = Variables {
            connect_retries_on_failure: 0,
            ..Variables::default()
        };
        let health = Health::default();
        let start = Instant::now();
        health.on_failure(start, &variables, false);
        assert!(!health.try_recover(start + ms(9000), &variables));
        health.on_failure(start + ms(2000), &variables, false);
        assert!(health.try_recover(start + ms(11_001), &variables));
        assert!(!health.is_shunned());
    }

    #[test]
    fn recovery_time_has_its_caps() {
        let with = |recovery, max| Variables {
            shun_recovery_time: Duration::from_secs(recovery),
            connect_timeout_server_max: ms(max),
            ..Variables::default()
        };
        let times = [
            with(10, 10_000),
            with(60, 100_000),
            with(5, 10),
            with(0, 10_000),
        ]
        .map(|variables| recovery_time(&variables));
        assert_eq!(
            times,
            [Some(ms(9000)), Some(ms(60_000)), Some(ms(1000)), None]
        );
    }

    #[test]
    fn the_last_server_is_dialled_at_least_once_a_second_and_never_shunned() {
        let health = Health::default();
        let start = Instant::now();
        let variables = Variables::default();
        let fails =
            |now| health.claim_dial(now) && health.on_failure(now, &variables, true).is_none();
        let attempts: Vec<u64> = (0..4000)
            .filter(|millis| fails(start + ms(*millis)))
            .collect();
        assert_eq!(
            attempts,
            [
                0, 1, 2, 3, 4, 14, 34, 74, 154, 314, 634, 1274, 2174, 3074, 3974
            ]
        );
        assert!(!health.is_shunned());
        health.on_answer(start + ms(4000));
        assert!((0..3).all(|_| health.claim_dial(start + ms(4000))));
    }
}
