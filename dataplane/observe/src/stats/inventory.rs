//! Rows that list the current sessions, idle server connections and prepared statements. The query
//! path does not maintain these lists: a worker inspects its sessions and pools on request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::origin::Origin;
use quorumsql_config::workload::Class;
use quorumsql_io::{Endpoint, Link};
use quorumsql_types::{HostgroupId, ServerAddress};
use rustls::ProtocolVersion;

/// The TLS version of a connection; empty for plain text.
pub fn tls_version(link: &Link) -> &'static str {
    match link.tls().and_then(|tls| tls.protocol_version()) {
        None => "",
        Some(ProtocolVersion::TLSv1_2) => "TLSv1.2",
        Some(_) => "TLSv1.3",
    }
}

/// The part of a session's state that can be inspected even while the session waits for a server
/// connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct SessionSummary {
    /// The hostgroup that the session uses or waits for.
    pub hostgroup: Option<HostgroupId>,
    /// The workload class of the statement that is running on a server.
    pub running: Option<Class>,
    /// A transaction is open.
    pub in_transaction: bool,
    /// Session state pins the session to its server connection.
    pub is_pinned: bool,
    /// The number of the session's prepared statements.
    pub statements: u32,
}

/// A row of `stats_*_processlist`.
#[derive(Clone, Debug, Default)]
pub struct SessionRow {
    /// The index of the session's worker.
    pub worker: usize,
    /// The session's id.
    pub id: u32,
    /// The session's user, schema and addresses; `None` before the login.
    pub origin: Option<Arc<Origin>>,
    /// The client's address.
    pub client: Endpoint,
    /// The time since the client connected.
    pub age: Duration,
    /// The client's TLS version (PostgreSQL). Empty for plain text, and while the session waits for
    /// a server connection.
    pub tls: &'static str,
    /// MySQL's connection attribute `program_name`, or PostgreSQL's `application_name`. The latter is
    /// empty while the session waits for a server connection.
    pub application_name: String,
    /// The session's hostgroup and transaction state.
    pub summary: SessionSummary,
    /// The server connection that the session holds.
    pub server: Option<ConnectionEnds>,
    /// The number of statements that are prepared on that connection (PostgreSQL).
    pub server_statements: usize,
    /// The session's activity, as ProxySQL names it.
    pub command: &'static str,
    /// The time spent in the current activity.
    pub time: Duration,
    /// How long the session has held its server connection.
    pub held: Duration,
    /// The age of the open transaction.
    pub transaction_time: Option<Duration>,
    /// Digest text of the running statement.
    pub statement: Option<String>,
    /// Digest text of the last statement, if the session is idle and holds a server connection.
    pub last_statement: Option<String>,
    /// The reasons why the session keeps its connection, as ProxySQL's status bits.
    pub status_flags: Option<u32>,
    /// The reasons for pinning by name, each with the digest of the statement that caused it.
    pub pins: Vec<(&'static str, u64)>,
}

impl SessionRow {
    /// For how long the session may have blocked others on its server: the age of its transaction,
    /// of its explicit lock or of its running statement, whichever is oldest.
    #[must_use]
    pub fn busy_time(&self) -> Option<Duration> {
        self.server.as_ref()?;
        let has_lock = self.has_table_lock() || self.has_named_lock();
        let lock = has_lock.then_some(self.held);
        let statement = (self.command != "Sleep").then_some(self.time);
        self.transaction_time.max(lock).max(statement)
    }

    /// The age of the statement that the session's server works on. A tunnel or a replication
    /// stream has none that the node could see.
    #[must_use]
    pub fn statement_time(&self) -> Option<Duration> {
        self.server.as_ref()?;
        matches!(self.command, "Query" | "Prepare" | "Execute").then_some(self.time)
    }

    /// Whether the session is pinned by `LOCK TABLES` or the like.
    #[must_use]
    pub fn has_table_lock(&self) -> bool {
        self.status_flags.is_some_and(|flags| flags & 0x10 != 0)
    }

    /// Whether the session is pinned by a named or advisory lock.
    #[must_use]
    pub fn has_named_lock(&self) -> bool {
        self.status_flags.is_some_and(|flags| flags & 0x40 != 0)
    }
}

/// The addresses and id that identify a server connection on its server.
#[derive(Clone, Debug)]
pub struct ConnectionEnds {
    /// The server's address.
    pub address: ServerAddress,
    /// The proxy's end of the socket.
    pub local: Endpoint,
    /// The server's thread id or process id.
    pub id: Option<u32>,
}

/// A row of `stats_*_free_connections`.
#[derive(Clone, Debug)]
pub struct IdleRow {
    /// The socket's file descriptor.
    pub descriptor: i32,
    /// The hostgroup that the connection counts against.
    pub hostgroup: HostgroupId,
    /// The connection's addresses and id.
    pub ends: ConnectionEnds,
    /// The user that the connection is logged in as.
    pub user: String,
    /// Schema or database.
    pub schema: String,
    /// The `init_connect` that ran after the login.
    pub init_connect: Option<String>,
    /// The connection's `time_zone`; `None` for the server's default.
    pub time_zone: Option<String>,
    /// The connection's `sql_mode`; `None` for the server's default.
    pub sql_mode: Option<String>,
    /// MySQL's `autocommit`.
    pub autocommit: bool,
    /// The number of statements that are prepared on the connection (PostgreSQL).
    pub statements: usize,
    /// The time since the connection was last used.
    pub idle: Duration,
    /// The time since the connection was opened.
    pub age: Duration,
}

/// A statement that clients of one worker have prepared.
#[derive(Clone, Debug, Default)]
pub struct PreparedRow {
    /// The user that prepared the statement.
    pub user: String,
    /// Schema or database.
    pub schema: String,
    /// The hash of the digest text.
    pub digest: u64,
    /// The digest text.
    pub text: String,
    /// The number of result columns (MySQL).
    pub columns: u16,
    /// The number of parameters. PostgreSQL counts only the parameters whose types the client gave.
    pub parameters: usize,
    /// The number of handles that clients hold.
    pub clients: u64,
    /// The number of handles on server connections.
    pub servers: u64,
}

/// Counts the client and server handles of prepared statements, keyed by the hash of the pool key
/// and the hash of the statement.
#[derive(Debug, Default)]
pub struct PreparedHandles {
    clients: HashMap<(u64, u64), PreparedRow>,
    servers: HashMap<(u64, u64), u64>,
}

impl PreparedHandles {
    /// Counts one client handle. Calls `describe` for the first handle of a statement.
    pub fn add_client(
        &mut self,
        pool: u64,
        statement: u64,
        describe: impl FnOnce() -> PreparedRow,
    ) {
        self.clients
            .entry((pool, statement))
            .or_insert_with(describe)
            .clients += 1;
    }

    /// Counts the statements that are prepared on one server connection.
    pub fn add_server(&mut self, pool: u64, statements: impl Iterator<Item = u64>) {
        statements.for_each(|statement| *self.servers.entry((pool, statement)).or_default() += 1);
    }

    /// Returns a row for each statement that a client holds.
    pub fn rows(self) -> Vec<PreparedRow> {
        self.clients
            .into_iter()
            .map(|(key, row)| PreparedRow {
                servers: self.servers.get(&key).copied().unwrap_or(0),
                ..row
            })
            .collect()
    }
}

/// Sums over the sessions of one worker and protocol.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerGauges {
    /// Sessions in a transaction.
    pub transactions: u64,
    /// Sessions that hold a server connection or wait for one.
    pub busy: u64,
    /// Sessions that wait for a server connection.
    pub waiting: u64,
    /// Sessions that are pinned to a server connection.
    pub pinned: u64,
    /// Prepared statements of clients.
    pub statements: u64,
}
