//! Decides which pooled connections a database's sessions may take while its catalog is not current.
//!
//! Nobody waits for a poll. A connection that is older than the doubt is replaced instead, because a
//! new connection has no state, and its login proves the account. Ages are generations of the [`Dialer`].

use std::time::{Duration, Instant};

use quorumsql_wire::sql::Names;

use super::state::MAX_AGE;
use crate::dialer::Dialer;

/// More than the time for which a worker relies on a verdict without looking at it again.
const UNCHECKED_USE: Duration = Duration::from_millis(200);
/// How long new sessions still take the connections from before the first read of the accounts.
const FIRST_LOGINS: Duration = Duration::from_secs(60);

/// The facts that decide which of the pool's connections are still fit.
#[derive(Default)]
pub(super) struct Connections {
    /// Connections of earlier generations were shared under a verdict that may have been too lenient.
    pub(super) oldest: u64,
    /// When statements last relied on the verdict.
    shared: Option<Instant>,
    /// Connections have been shared without a catalog.
    pub(super) were_unjudged: bool,
    /// The called names that the catalog has lacked since the last verdict.
    pub(super) asked: Names,
    /// The names that were `asked` before the last verdict. If that lacks them too, their calls count
    /// as harmless, like those of built-in functions, until a poll finds a routine of that name.
    pub(super) missed: Names,
    /// A hash of the accounts and defaults that decide who may log in, and with which settings. A part
    /// that concerns only this database follows a slash.
    pub(super) accounts: Option<String>,
    /// Connections of earlier generations logged in under other accounts or defaults.
    oldest_login: u64,
    /// Began with the first hash, which cannot show a change from before it.
    first_watched: Option<Generation>,
    /// The logins that stand in for a poll of the accounts.
    recent: Option<Generation>,
}

#[derive(Clone, Copy)]
struct Generation {
    number: u64,
    began: Instant,
}

impl Generation {
    fn next(dialer: &Dialer, began: Instant) -> Self {
        let number = dialer.next_generation();
        Self { number, began }
    }
}

impl Connections {
    /// Records that statements rely on a current verdict.
    pub(super) fn note_shared(&mut self, now: Instant) {
        self.shared = Some(now);
    }

    /// Records that the verdict from the time `polled` is outdated. Statements that ran since then may
    /// have left state, by code that was created directly on the server.
    pub(super) fn note_outdated(&mut self, polled: Option<Instant>, dialer: &Dialer) {
        let is_unpolled = |shared| polled.is_none_or(|polled| polled < shared + UNCHECKED_USE);
        if self.shared.take().is_some_and(is_unpolled) {
            self.oldest = dialer.next_generation();
        }
    }

    /// Records the newest hash of the `accounts`, and returns whether it shows a change.
    pub(super) fn note_accounts(&mut self, accounts: &str, dialer: &Dialer, now: Instant) -> bool {
        let Some(before) = self.accounts.replace(accounts.into()) else {
            self.first_watched = Some(Generation::next(dialer, now));
            // What the logins have ruled out so far stays ruled out.
            self.oldest_login = self.recent.map_or(0, |recent| recent.number);
            return false;
        };
        let has_changed = before != accounts;
        if has_changed {
            self.oldest_login = dialer.next_generation();
        }
        has_changed
    }

    /// The oldest generation whose logins hold for a new session. Unless the accounts `are_watched`, a
    /// login holds only for as long as a poll would.
    pub(super) fn oldest_login(&mut self, are_watched: bool, dialer: &Dialer, now: Instant) -> u64 {
        if let Some(first) = (self.first_watched).take_if(|it| now - it.began >= FIRST_LOGINS) {
            self.oldest_login = self.oldest_login.max(first.number);
        }
        if are_watched {
            return self.oldest_login;
        }
        let recent = match self.recent {
            Some(recent) if now - recent.began < MAX_AGE => recent,
            // The database has just come into use.
            None if self.accounts.is_none() => Generation {
                number: 0,
                began: now,
            },
            _ => Generation::next(dialer, now),
        };
        self.recent = Some(recent);
        self.oldest_login.max(recent.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connections_that_were_shared_after_the_last_poll_are_replaced_and_only_once() {
        let dialer = Dialer::default();
        let now = Instant::now();
        let mut connections = Connections::default();
        connections.note_shared(now);
        connections.note_outdated(Some(now + MAX_AGE), &dialer);
        assert_eq!(connections.oldest, 0);
        connections.note_shared(now);
        for _ in 0..2 {
            connections.note_outdated(Some(now), &dialer);
            assert_eq!(connections.oldest, 1);
        }
    }

    #[test]
    fn a_late_first_poll_brings_no_older_connection_back() {
        let dialer = Dialer::default();
        let start = Instant::now();
        let mut connections = Connections::default();
        let oldest =
            [start, start + MAX_AGE].map(|now| connections.oldest_login(false, &dialer, now));
        assert_eq!(oldest, [0, 1]);
        connections.note_accounts("a", &dialer, start + MAX_AGE);
        assert_eq!(connections.oldest_login(true, &dialer, start + MAX_AGE), 1);
    }

    #[test]
    fn a_new_session_needs_a_poll_of_the_accounts_or_a_recent_login() {
        let dialer = Dialer::default();
        let start = Instant::now();
        let mut connections = Connections::default();
        assert_eq!(connections.oldest_login(false, &dialer, start), 0);
        assert!(!connections.note_accounts("a", &dialer, start));
        for step @ (age, are_watched, oldest) in [
            (MAX_AGE, true, 0),
            (MAX_AGE, false, 2),
            (MAX_AGE + MAX_AGE / 2, false, 2),
            (2 * MAX_AGE, false, 3),
            (2 * MAX_AGE, true, 0),
            (FIRST_LOGINS, true, 1),
        ] {
            let found = connections.oldest_login(are_watched, &dialer, start + age);
            assert_eq!(found, oldest, "{step:?}");
        }
        let later = start + FIRST_LOGINS;
        assert!(!connections.note_accounts("a", &dialer, later));
        assert!(connections.note_accounts("b", &dialer, later));
        assert_eq!(connections.oldest_login(true, &dialer, later), 4);
    }
}
