//! The state shared by all logins to servers: those of the pools, the monitor and user lookups.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_wire::pgsql::client_keys::KnownKeys;

use crate::dns::NameCache;
use crate::hashing::Hashing;
use crate::known_servers::KnownServers;
use crate::login_warnings::LoginWarnings;
use crate::passwords::Passwords;
use crate::versions::ServerVersions;

/// The caches that a node uses to open server connections, and the facts learned from earlier
/// logins.
#[derive(Default)]
pub struct Dialer {
    /// Computes password proofs for servers. Client logins have a separate queue, so that a flood
    /// of them delays no server connection.
    pub(crate) hashing: Hashing,
    /// SCRAM keys that were derived for PostgreSQL servers.
    pub(crate) keys: Arc<Mutex<KnownKeys>>,
    /// The DNS caches for MySQL and PostgreSQL servers.
    pub names: [NameCache; 2],
    /// The servers that may be sent a readable password.
    pub known_servers: KnownServers,
    /// The servers that have refused the monitor's default account. Nobody else tries it there.
    pub(crate) without_monitor: parking_lot::Mutex<HashSet<ServerAddress>>,
    /// The warnings that came with recent logins.
    pub login_warnings: LoginWarnings,
    /// The passwords that the configuration refers to.
    pub passwords: Passwords,
    /// The greetings of MySQL servers.
    pub versions: ServerVersions,
    /// The largest `max_allowed_packet` that a MySQL server has reported.
    pub max_packet: AtomicU32,
    /// Each connection notes this number when it is opened, so that a session can rule out older ones.
    generation: AtomicU64,
    /// The oldest generation that suits new PostgreSQL sessions. Raised when the accounts or their
    /// defaults have changed (`ALTER ROLE … SET`).
    pub new_defaults: AtomicU64,
    /// The same for MySQL's accounts and global defaults. No reset catches up with those.
    pub mysql_accounts: AtomicU64,
    /// Counts the pooled connections for which there was no descriptor. Each worker closes as many
    /// of its idle connections.
    pub(crate) shortages: AtomicU64,
}

impl Dialer {
    /// The generation of a connection that is opened now.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Begins a generation that none of the existing connections has.
    pub(crate) fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// The oldest generation that has logged in after the last known change of the accounts.
    pub(crate) fn oldest_login(&self, protocol: Protocol) -> &AtomicU64 {
        match protocol {
            Protocol::Mysql => &self.mysql_accounts,
            Protocol::Pgsql => &self.new_defaults,
        }
    }

    /// Makes the existing server connections unfit for new PostgreSQL sessions.
    pub fn renew_connections(&self) {
        (self.new_defaults).fetch_max(self.next_generation(), Ordering::Relaxed);
    }
}
