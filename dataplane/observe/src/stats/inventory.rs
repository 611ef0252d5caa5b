//! What exists at this moment: sessions, idle server connections and prepared statements. No statement keeps these up to date; a worker
//! looks at its sessions and pools when it is asked.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::origin::Origin;
use quorumsql_io::{Endpoint, Link};
use quorumsql_types::{HostgroupId, ServerAddress};
use rustls::ProtocolVersion;

/// Bytes that are shown of a statement.
const MAX_TEXT: usize = 2048;

/// A digest text as it is shown.
pub fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(MAX_TEXT)]).into_owned()
}

/// The TLS version of a connection; empty = none.
pub fn tls_version(link: &Link) -> &'static str {
    match link.tls().and_then(|tls| tls.protocol_version()) {
        None => "",
        Some(ProtocolVersion::TLSv1_2) => "TLSv1.2",
        Some(_) => "TLSv1.3",
    }
}

/// What is known of a session even while it waits for a server connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct SessionSummary {
    /// The hostgroup that it uses or waits for.
    pub hostgroup: Option<HostgroupId>,
    /// The class of the statement that a server runs for it.
    pub running: Option<quorumsql_config::workload::Class>,
    /// A transaction is open.
    pub in_transaction: bool,
    /// Session state ties it to its server connection.
    pub is_pinned: bool,
    /// Its prepared statements.
    pub statements: u32,
}

/// A row of `stats_*_processlist`.
#[derive(Clone, Debug, Default)]
pub struct SessionRow {
    /// Number of its worker.
    pub worker: usize,
    /// Connection id.
    pub id: u32,
    /// `None` = it has not logged in.
    pub origin: Option<Arc<Origin>>,
    /// The client's address.
    pub client: Endpoint,
    /// Time since it connected.
    pub age: Duration,
    /// Its TLS version (PostgreSQL). Empty also while it waits for a server connection.
    pub tls: &'static str,
    /// Its `application_name`, likewise.
    pub application_name: String,
    /// Hostgroup and transaction.
    pub summary: SessionSummary,
    /// The server connection that it holds.
    pub server: Option<ConnectionEnds>,
    /// What it does, in ProxySQL's words.
    pub command: &'static str,
    /// For how long.
    pub time: Duration,
    /// For how long it has held its server connection.
    pub held: Duration,
    /// The age of its transaction.
    pub transaction_time: Option<Duration>,
    /// Digest text of the running statement.
    pub statement: Option<String>,
    /// Why it keeps its connection, in ProxySQL's bits.
    pub status_flags: Option<u32>,
    /// The same in words, each with the digest that caused it.
    pub pins: Vec<(&'static str, u64)>,
}

/// By what a server connection is found on its server.
#[derive(Clone, Debug)]
pub struct ConnectionEnds {
    /// The server.
    pub address: ServerAddress,
    /// Our end.
    pub local: Endpoint,
    /// The server's thread id or process id.
    pub id: Option<u32>,
}

/// A row of `stats_*_free_connections`.
#[derive(Clone, Debug)]
pub struct IdleRow {
    /// File descriptor.
    pub descriptor: i32,
    /// The hostgroup on whose account it is.
    pub hostgroup: HostgroupId,
    /// Its ends.
    pub ends: ConnectionEnds,
    /// As whom it has logged in.
    pub user: String,
    /// Schema or database.
    pub schema: String,
    /// What ran after its login.
    pub init_connect: Option<String>,
    /// `None` = the server's default.
    pub time_zone: Option<String>,
    /// `None` = the server's default.
    pub sql_mode: Option<String>,
    /// MySQL's `autocommit`.
    pub autocommit: bool,
    /// Time since its last use.
    pub idle: Duration,
    /// Time since it was opened.
    pub age: Duration,
}

/// A statement that clients of one worker have prepared.
#[derive(Clone, Debug, Default)]
pub struct PreparedRow {
    /// Whose it is.
    pub user: String,
    /// Schema or database.
    pub schema: String,
    /// Its digest.
    pub digest: u64,
    /// Its digest text.
    pub text: String,
    /// Columns of its result (MySQL).
    pub columns: u16,
    /// Parameters; PostgreSQL: those whose types the client has named.
    pub parameters: usize,
    /// Handles that clients have.
    pub clients: u64,
    /// Handles on server connections.
    pub servers: u64,
}

/// Handles of prepared statements, by the hash of the pool key and the key of the statement.
#[derive(Debug, Default)]
pub struct PreparedHandles {
    clients: HashMap<(u64, u64), PreparedRow>,
    servers: HashMap<(u64, u64), u64>,
}

impl PreparedHandles {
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

    pub fn add_server(&mut self, pool: u64, statements: impl Iterator<Item = u64>) {
        statements.for_each(|statement| *self.servers.entry((pool, statement)).or_default() += 1);
    }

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
    /// Those of them that wait.
    pub waiting: u64,
    /// Sessions that their state ties to a server connection.
    pub pinned: u64,
    /// Prepared statements of clients.
    pub statements: u64,
}
