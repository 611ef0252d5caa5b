//! The console's sessions, and the addresses that have tried wrong passwords. The caller supplies
//! the time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use subtle::ConstantTimeEq as _;

const MAX_AGE: Duration = Duration::from_secs(8 * 3600);
const MAX_IDLE: Duration = Duration::from_secs(30 * 60);
/// The most sessions of one account. A further login ends the oldest session.
const MAX_SESSIONS: usize = 64;
/// After this many failed logins within [`FAILURE_WINDOW`], an address must wait for the window's
/// end.
const MAX_FAILURES: u32 = 10;
const FAILURE_WINDOW: Duration = Duration::from_secs(60);
/// The most addresses whose failures are counted. A further address replaces the oldest.
const MAX_ADDRESSES: usize = 4096;

/// The two secrets of a session. Browsers send a cookie to all ports of a host, so the cookie alone
/// grants nothing: each request also needs the token, which only the console's pages have.
#[derive(Clone, Debug)]
pub(crate) struct SessionKeys {
    pub(crate) cookie: String,
    pub(crate) token: String,
}

impl SessionKeys {
    pub(crate) fn random() -> Result<Self, getrandom::Error> {
        let secret = || {
            let mut bytes = [0_u8; 32];
            getrandom::fill(&mut bytes)?;
            Ok::<_, getrandom::Error>(HEXLOWER.encode(&bytes))
        };
        Ok(Self {
            cookie: secret()?,
            token: secret()?,
        })
    }
}

struct Session {
    user: String,
    /// Checked at each request, so that a new password or a removed account ends the session.
    authorization: String,
    token: String,
    opened: Instant,
    used: Instant,
}

impl Session {
    fn is_alive(&self, now: Instant) -> bool {
        now - self.opened < MAX_AGE && now - self.used < MAX_IDLE
    }
}

#[derive(Default)]
pub(crate) struct Logins {
    /// The sessions by cookie.
    sessions: HashMap<String, Session>,
    /// The time of each address's first failure, and the number of failures.
    failures: HashMap<IpAddr, (Instant, u32)>,
}

impl Logins {
    pub(crate) fn open(
        &mut self,
        keys: SessionKeys,
        user: &str,
        authorization: &str,
        now: Instant,
    ) {
        self.sessions.retain(|_, session| session.is_alive(now));
        let own = self.sessions.values().filter(|other| other.user == user);
        let opened: Vec<_> = own.map(|session| session.opened).collect();
        if let Some(oldest) = opened.iter().min().filter(|_| opened.len() >= MAX_SESSIONS) {
            self.sessions
                .retain(|_, other| other.user != user || other.opened != *oldest);
        }
        let session = Session {
            user: user.into(),
            authorization: authorization.into(),
            token: keys.token,
            opened: now,
            used: now,
        };
        self.sessions.insert(keys.cookie, session);
    }

    /// Marks a session as used, and returns the `authorization` header with which the session was
    /// opened.
    pub(crate) fn resume(&mut self, cookie: &str, token: &str, now: Instant) -> Option<String> {
        let session = self.sessions.get_mut(cookie)?;
        let has_token = bool::from(session.token.as_bytes().ct_eq(token.as_bytes()));
        (has_token && session.is_alive(now)).then(|| {
            session.used = now;
            session.authorization.clone()
        })
    }

    pub(crate) fn close(&mut self, cookie: &str) {
        self.sessions.remove(cookie);
    }

    /// How long `address` must wait before trying a password again.
    pub(crate) fn wait(&self, address: IpAddr, now: Instant) -> Option<Duration> {
        let (since, count) = self.failures.get(&address)?;
        let left = FAILURE_WINDOW.saturating_sub(now - *since);
        (*count >= MAX_FAILURES && !left.is_zero()).then_some(left)
    }

    pub(crate) fn count_failure(&mut self, address: IpAddr, now: Instant) {
        self.failures
            .retain(|_, (since, _)| now - *since < FAILURE_WINDOW);
        if self.failures.len() >= MAX_ADDRESSES
            && let Some((&oldest, _)) = self.failures.iter().min_by_key(|(_, (since, _))| *since)
        {
            self.failures.remove(&oldest);
        }
        self.failures.entry(address).or_insert((now, 0)).1 += 1;
    }
}

/// The value of the cookie `name` in a `Cookie` header.
pub(crate) fn cookie<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = header
        .split(';')
        .filter_map(|one| one.trim().split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn open(logins: &mut Logins, user: &str, now: Instant) -> SessionKeys {
        let keys = SessionKeys::random().unwrap();
        logins.open(keys.clone(), user, "Basic x", now);
        keys
    }

    fn resumes(logins: &mut Logins, keys: &SessionKeys, now: Instant) -> bool {
        logins.resume(&keys.cookie, &keys.token, now).is_some()
    }

    #[test]
    fn a_session_needs_both_keys_and_ends_when_idle_or_old() {
        let mut logins = Logins::default();
        let start = Instant::now();
        let [busy, idle] = ["a", "b"].map(|user| open(&mut logins, user, start));
        assert!(logins.resume(&busy.cookie, &idle.token, start).is_none());
        assert!(logins.resume(&busy.cookie, "", start).is_none());
        assert!(!resumes(&mut logins, &idle, start + MAX_IDLE));
        for step in 1..32 {
            assert!(resumes(&mut logins, &busy, start + MAX_IDLE / 2 * step));
        }
        assert!(!resumes(&mut logins, &busy, start + MAX_AGE));
    }

    #[test]
    fn an_account_pushes_out_only_its_own_sessions() {
        let mut logins = Logins::default();
        let mut now = Instant::now();
        let [admin, first] = ["admin", "stats"].map(|user| open(&mut logins, user, now));
        for _ in 0..MAX_SESSIONS {
            now += SECOND;
            open(&mut logins, "stats", now);
        }
        assert!(resumes(&mut logins, &admin, now) && !resumes(&mut logins, &first, now));
        assert_eq!(logins.sessions.len(), MAX_SESSIONS + 1);
    }

    #[test]
    fn an_address_that_fails_waits_for_the_end_of_the_minute() {
        let mut logins = Logins::default();
        let now = Instant::now();
        let [one, other] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        for _ in 0..MAX_FAILURES {
            assert_eq!(logins.wait(one, now), None);
            logins.count_failure(one, now);
        }
        assert_eq!(logins.wait(one, now + SECOND), Some(SECOND * 59));
        assert_eq!(logins.wait(other, now), None);
        assert_eq!(logins.wait(one, now + FAILURE_WINDOW), None);
    }

    #[test]
    fn the_own_cookie_is_found_among_any_others() {
        bolero::check!().with_type::<String>().for_each(|others| {
            let header = format!("{}; own=value", others.replace("own", "x"));
            assert_eq!(cookie(&header, "own"), Some("value"));
        });
    }
}
