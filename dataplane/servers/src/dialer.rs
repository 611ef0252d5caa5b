//! The state shared by all logins to servers: those of the pools, the monitor and user lookups.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorumsql_config::ServerAddress;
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
    /// Incremented when existing server connections no longer suit new sessions: PostgreSQL's
    /// defaults have changed (`ALTER ROLE … SET`), or a catalog has shown stored code that leaves
    /// session state.
    pub new_defaults: AtomicU64,
    /// Incremented when the accounts or global defaults of a MySQL server have changed. Unlike
    /// `new_defaults`, no reset catches up with that.
    pub mysql_accounts: AtomicU64,
    /// Counts the pooled connections for which there was no descriptor. Each worker closes as many
    /// of its idle connections.
    pub(crate) shortages: AtomicU64,
}

impl Dialer {
    /// Makes the existing server connections unfit for sessions that require the returned value.
    pub fn renew_connections(&self) -> u64 {
        self.new_defaults.fetch_add(1, Ordering::Relaxed) + 1
    }
}
