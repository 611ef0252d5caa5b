//! The state that all logins to servers share, whether a pool, the monitor or a lookup opens them.

use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};

use quorumsql_wire::pgsql::client_keys::KnownKeys;

use crate::dns::NameCache;
use crate::hashing::Hashing;
use crate::known_servers::KnownServers;
use crate::versions::ServerVersions;

/// What a node needs to open a server connection, and what it has learned from earlier ones.
#[derive(Default)]
pub struct Dialer {
    /// Derives password proofs for servers. It is apart from the clients' hashing, so that a flood
    /// of logins delays no server connection.
    pub(crate) hashing: Hashing,
    /// SCRAM keys that were derived for PostgreSQL servers.
    pub(crate) keys: Arc<Mutex<KnownKeys>>,
    /// The DNS caches for MySQL and PostgreSQL servers.
    pub names: [NameCache; 2],
    /// The servers that may be sent a readable password.
    pub known_servers: KnownServers,
    /// The greetings of MySQL servers.
    pub versions: ServerVersions,
    /// The largest `max_allowed_packet` that a MySQL server has reported.
    pub max_packet: AtomicU32,
    /// Goes up when older server connections no longer suit new sessions: PostgreSQL's defaults have
    /// changed (`ALTER ROLE … SET`), or a catalog has shown code that leaves session state.
    pub new_defaults: AtomicU64,
}
