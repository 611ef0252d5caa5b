//! The login state that all workers share, and the limits on unauthenticated clients.
//!
//! `frontend/*/login.rs` drives a login with the dialogues of `quorumsql_wire`. `access` first
//! checks the client's TLS, address and certificate. `lookup` asks servers about users that are not in
//! the tables. `quorumsql_config::mapping` turns the client's user and database into those of the
//! servers: a session's `Origin` has the client's names, and its pool key the servers'.
//!
//! | Resource | Limit for unauthenticated clients | Enforced by |
//! |---|---|---|
//! | Connections | 8192; the oldest is closed for a new one | `worker::sessions` |
//! | Pace | Above 512 connections, one more for each turn of the first worker's driver | `worker::accept` |
//! | Descriptors | Those of clients; a further client is refused | `worker::refuse` |
//! | Permits under `max_connections` | None: they are taken once the password is right | [`crate::client_limits`] |
//! | Time per client | `connect_timeout_client`, from the first byte to the end of the login | `frontend::login_with_timeout` |
//! | Memory per client | A 16 KiB input buffer; with TLS one more, and 20 KiB for a token | `MAX_LOGIN_PACKET`, `dataplane/io/src/tls` |
//! | A worker's CPU | Parsing, one TLS handshake, some SHA-256 | |
//! | The hashing thread's CPU | Per login, one RSA decryption and one hash of 256 bytes and 100,000 rounds; addresses take turns | [`Hashing`], `Sha2Hash::rounds_for` |
//! | Lookups on servers | Per hostgroup, 4 at a time, and 20 a second that find no user | `lookup::lane` |
//! | Log lines | Per minute, 4 for an address and 256 in all, with 300 bytes of client input each | [`RefusalLog`] |
//!
//! An unauthenticated client cannot learn whether a user exists. An unknown name gets a stand-in
//! account with a password that nobody knows (`accounts`), and each refusal is delayed as if the
//! most expensive check had run.
//!
//! Only credentials that were checked and found wrong count against an address. A login that the
//! node cannot check ends with `Unavailable`.

pub(crate) mod access;
pub(crate) mod accounts;
mod host_cache;
pub(crate) mod lookup;
mod worker;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorumsql_observe::logs::RefusalLog;
use quorumsql_servers::hashing::Hashing;
use quorumsql_wire::mysql::server_auth::ServerKey;
use zeroize::Zeroizing;

pub(crate) use accounts::{Account, Secret};
pub(crate) use host_cache::HostCache;
pub use host_cache::HostErrors;
pub(crate) use worker::WorkerLogins;

/// Ticks from a client's last message to its refusal. One tick is longer than any check takes; the
/// second is needed because the first is partial.
pub(crate) const REFUSAL_TICKS: u64 = 2;

/// The node cannot check a login. The log says why; a client that has not logged in is not told.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unavailable;

/// The most cleartext passwords that [`KnownPasswords`] holds.
const MAX_KNOWN: usize = 10_000;

/// The login state that all workers share.
#[derive(Default)]
pub(crate) struct Logins {
    /// The seed of the stand-in accounts that hide which users exist.
    pub(crate) secret: Secret,
    /// Logs refused logins.
    pub(crate) refusals: RefusalLog,
    /// Checks the passwords of clients.
    pub(crate) clients: Hashing,
    /// The cleartext passwords of MySQL's stored hashes.
    pub(crate) known: Arc<KnownPasswords>,
    /// The key with which MySQL clients without TLS encrypt passwords. Derived from `secret` unless
    /// one is set.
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

/// Cleartext passwords that a full authentication has proved, by stored hash. MySQL's fast
/// authentication needs them. They are kept in memory only.
#[derive(Default)]
pub(crate) struct KnownPasswords(Mutex<HashMap<String, Zeroizing<Vec<u8>>>>);

impl KnownPasswords {
    /// The password of a stored hash, if a login has proved it.
    pub(crate) fn of(&self, stored: &str) -> Option<Zeroizing<Vec<u8>>> {
        self.0.lock().get(stored).cloned()
    }

    /// Remembers the password of a stored hash.
    pub(crate) fn note(&self, stored: &str, clear: &Zeroizing<Vec<u8>>) {
        let mut known = self.0.lock();
        if known.len() >= MAX_KNOWN {
            known.clear();
        }
        known.insert(stored.to_owned(), clear.clone());
    }
}

#[cfg(test)]
mod tests;
