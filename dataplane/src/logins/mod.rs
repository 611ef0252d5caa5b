//! What workers share for logins, and what clients that have not logged in can make a traffic port spend.
//!
//! | what | at most | where it is bounded |
//! |---|---|---|
//! | places of strangers | 8192; the oldest goes for one more | `worker::sessions` |
//! | places under `max_connections` | none: they are taken when the password is right | `limits` |
//! | time of one | `connect_timeout_client`, from the first byte to the end of the login | `frontend::login_with_timeout` |
//! | memory of one | a buffer of 16 KiB for what has arrived, one more within TLS | `MAX_LOGIN_PACKET`, `io/src/tls.rs` |
//! | a worker's CPU | parsing, one TLS handshake, some SHA-256 | |
//! | the hashing thread's CPU | one RSA decryption and one hash of 256 bytes and 100,000 rounds a login, in turns by address | [`Hashing`], `Sha2Hash::rounds_for` |
//! | lookups at the servers | of a hostgroup 4 at a time, and 20 a second that find nobody | `lookup::lane` |
//! | log lines | 4 of an address and 256 in all in a minute, of 300 bytes of the client's | [`RefusalLog`] |
//!
//! And what they can learn: not whether a user exists. Who does not has an account too, with a password that nobody knows
//! (`accounts`), and a refusal comes so long after the client's last word as if the dearest check had been made.

pub(crate) mod access;
pub(crate) mod accounts;
mod host_cache;
pub(crate) mod lookup;
mod worker;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_servers::hashing::Hashing;
use quorumsql_wire::mysql::server_auth::ServerKey;
use xxhash_rust::xxh3::xxh3_64;
use zeroize::Zeroizing;

pub(crate) use accounts::{Account, Secret};
pub(crate) use host_cache::HostCache;
pub use host_cache::HostErrors;
pub(crate) use worker::WorkerLogins;

/// Ticks from a client's last word to its refusal. A tick is longer than any check takes, and one more because the first is not whole.
pub(crate) const REFUSAL_TICKS: u64 = 2;

/// Passwords in clear that are remembered.
const MAX_KNOWN: usize = 10_000;

/// What logins have in common, those of all workers and of the monitor.
#[derive(Default)]
pub(crate) struct Logins {
    /// Hides which users exist.
    pub(crate) secret: Secret,
    /// Tells who was not let in.
    pub(crate) refusals: RefusalLog,
    /// Checks the passwords of clients.
    pub(crate) clients: Hashing,
    /// Passwords behind MySQL's stored hashes.
    pub(crate) known: Arc<KnownPasswords>,
    /// For MySQL's clients without TLS; unless one is set, it follows from `secret`.
    pub(crate) rsa_key: OnceLock<Arc<ServerKey>>,
    /// Users that are not in the tables.
    pub(crate) lookups: lookup::Lookups,
    /// Failed logins of MySQL's and PostgreSQL's clients.
    pub(crate) hosts: [HostCache; 2],
}

impl Logins {
    pub(crate) fn rsa_key(&self) -> Arc<ServerKey> {
        let derive = || Arc::new(ServerKey::derived(self.secret.bytes()));
        Arc::clone(self.rsa_key.get_or_init(derive))
    }
}

/// Passwords that a full authentication proved, by stored hash: the fast path needs them. In memory only.
#[derive(Default)]
pub(crate) struct KnownPasswords(Mutex<HashMap<String, Zeroizing<Vec<u8>>>>);

impl KnownPasswords {
    /// The password behind a stored hash, if a login proved it.
    pub(crate) fn of(&self, stored: &str) -> Option<Zeroizing<Vec<u8>>> {
        self.0.lock().get(stored).cloned()
    }

    /// Remembers the password behind a stored hash.
    pub(crate) fn note(&self, stored: &str, clear: &Zeroizing<Vec<u8>>) {
        let mut known = self.0.lock();
        if known.len() >= MAX_KNOWN {
            known.clear();
        }
        known.insert(stored.to_owned(), clear.clone());
    }
}

/// Time in which lines are counted together.
const WHILE: Duration = Duration::from_secs(60);
/// Clients with lines in that time.
const CLIENTS: usize = 64;
/// Lines of one of them, each for another reason (another user, say).
const LINES: usize = 4;
/// Bytes of a reason that are written.
const LENGTH: usize = 300;

/// Says who was refused and why; once for the same client and reason in a minute, and of a flood only how many there were.
#[derive(Debug, Default)]
pub struct RefusalLog(Mutex<CurrentMinute>);

#[derive(Debug, Default)]
struct CurrentMinute {
    began: Option<Instant>,
    /// Reasons that have a line, by client.
    told: HashMap<Box<str>, Vec<u64>>,
    /// Refusals without a line.
    silent: u64,
}

impl RefusalLog {
    /// `client` is an address without its port. `reason` may hold text of the client's: it is a field, so that it is quoted.
    pub fn log(&self, client: &str, reason: &str) {
        let end = (0..=reason.len().min(LENGTH))
            .rev()
            .find(|end| reason.is_char_boundary(*end))
            .unwrap_or(0);
        let reason = &reason[..end];
        if self.is_news(client, reason) {
            tracing::info!(client, reason, "client refused");
        }
    }

    /// As `log`, of a client that may go on.
    pub(crate) fn warn(&self, client: &str, text: &'static str) {
        if self.is_news(client, text) {
            tracing::warn!(client, "{text}");
        }
    }

    fn is_news(&self, client: &str, reason: &str) -> bool {
        let (is_told, silent) = self.0.lock().take(client, reason, Instant::now());
        if silent > 0 {
            tracing::info!(silent, "further clients were refused without a line");
        }
        is_told
    }
}

impl CurrentMinute {
    /// Whether this refusal has a line, and how many had none in the minute that is over.
    fn take(&mut self, client: &str, reason: &str, now: Instant) -> (bool, u64) {
        let mut silent = 0;
        if self
            .began
            .is_none_or(|began| now.saturating_duration_since(began) >= WHILE)
        {
            silent = self.silent;
            *self = Self {
                began: Some(now),
                ..Self::default()
            };
        }
        if self.told.len() < CLIENTS && !self.told.contains_key(client) {
            self.told.insert(client.into(), Vec::new());
        }
        let reason = xxh3_64(reason.as_bytes());
        let is_told = match self.told.get_mut(client) {
            Some(reasons) if reasons.len() < LINES && !reasons.contains(&reason) => {
                reasons.push(reason);
                true
            }
            _ => {
                self.silent += 1;
                false
            }
        };
        (is_told, silent)
    }
}

#[cfg(test)]
mod tests;
