//! Connections to MySQL and MariaDB servers.

pub mod align;
pub mod call;
mod compression;
mod init;
pub(crate) mod login;
pub(crate) mod packets;
pub mod prepared;
mod reset;
pub mod rows;
pub mod settings;

use std::fmt;
use std::future::Future;
use std::io;
use std::sync::Arc;

use quorumsql_config::{ConnectionSetup, Protocol, Server};
use quorumsql_io::{Chunk, Link};
use quorumsql_observe::stats::WorkerCells;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::mysql::server_auth::Proof;
use quorumsql_wire::mysql::track::{Change, changes};
use quorumsql_wire::mysql::{Capabilities, Status};
use tokio::sync::oneshot;

use crate::pool::{ConnectError, Dialect, Evidence, LastWord, PoolKey, WorkerResources};
use crate::versions::is_mariadb;
use prepared::PreparedStatements;
use reset::LoginState;
use settings::Settings;

/// Capabilities of a client that change what a server answers: part of the pool key.
pub const KEY_CAPABILITIES: Capabilities = Capabilities(
    Capabilities::FOUND_ROWS.0
        | Capabilities::LONG_FLAG.0
        | Capabilities::NO_SCHEMA.0
        | Capabilities::ODBC.0
        | Capabilities::LOCAL_FILES.0
        | Capabilities::INTERACTIVE.0
        | Capabilities::TRANSACTIONS.0
        | Capabilities::MULTI_STATEMENTS.0
        | Capabilities::MULTI_RESULTS.0
        | Capabilities::PS_MULTI_RESULTS.0
        | Capabilities::DEPRECATE_EOF.0
        | Capabilities::BULK.0
        | Capabilities::EXTENDED_METADATA.0,
);

/// MySQL and MariaDB for the pool.
#[derive(Debug)]
pub struct Mysql;

/// What a login at a server needs beside the pool key.
#[derive(Clone, Debug)]
pub struct ServerLogin {
    /// What the client proved.
    pub proof: Proof,
    /// Collation id of its handshake.
    pub charset: u8,
    /// Connections that were opened before this value of `Dialer::new_defaults` are not for it.
    pub born: u64,
}

/// A server connection, logged in.
pub struct Backend {
    pub link: Link,
    pub state: BackendState,
    /// Of the worker that has it.
    cells: Arc<WorkerCells>,
}

/// Whose server it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Product {
    /// MySQL.
    Mysql,
    /// MariaDB.
    Mariadb,
}

impl Product {
    /// As the version of its greeting says.
    pub(crate) fn of(server_version: &str) -> Self {
        if is_mariadb(server_version) {
            Self::Mariadb
        } else {
            Self::Mysql
        }
    }
}

/// What is known of it.
#[derive(Debug)]
pub struct BackendState {
    /// The server's id of it, for KILL.
    pub thread_id: u32,
    /// Whose server it is.
    pub product: Product,
    /// Negotiated.
    pub capabilities: Capabilities,
    /// That of the hostgroup for which it was opened.
    pub setup: Option<Arc<ConnectionSetup>>,
    /// What is set on it.
    pub settings: Settings,
    /// Commands whose answers have not come to their end.
    pub due: u32,
    /// Status of the last answer that had one.
    pub status: Status,
    /// Something has run since that may have begun a transaction and whose answer, an error, had no status.
    pub in_doubt: bool,
    /// KILL QUERYs that were sent for its statement, and would hit the next one: each is ready when the server has it.
    pub kills: Vec<oneshot::Receiver<()>>,
    /// What others would find on it.
    pub traces: Traces,
    /// Its `LAST_INSERT_ID()` is surely the session's.
    pub has_insert_id: bool,
    /// What it had behind its login.
    login: LoginState,
    /// It is as behind its login, or its last reset.
    pub(crate) is_new: bool,
    /// It must not go to another session, reset or not: it has told its id, or keeps the texts of statements.
    pub is_ones_own: bool,
    /// `Dialer::new_defaults` when it was opened.
    pub(crate) born: u64,
    /// Prepared statements.
    pub prepared: PreparedStatements,
}

/// What a session may have left on its connection beside its settings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Traces {
    /// Nothing.
    Nothing,
    /// Of a statement: its warnings, its error, its insert id.
    OfStatement,
    /// What no server tells of, as a statement leaves it that fails halfway: a lock, a role, a variable.
    OfSession,
}

/// What an answer changed that the session must know.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SessionChanges {
    /// The schema; it is in [`BackendState::settings`].
    pub schema: bool,
    /// Something that is not tracked.
    pub untracked: bool,
}

impl BackendState {
    /// Whether a transaction is open.
    pub fn in_transaction(&self) -> bool {
        self.status.contains(Status::IN_TRANS)
    }

    /// MySQL tells that the session has changed with the next OK, not with the EOF of the result set that changed it.
    pub fn tells_late(&self) -> bool {
        self.product == Product::Mysql && !self.capabilities.contains(Capabilities::DEPRECATE_EOF)
    }

    /// It has more of these from now on.
    pub fn leave(&mut self, traces: Traces) {
        self.traces = self.traces.max(traces);
    }

    /// Takes over what an answer says about the connection.
    pub fn on_answer(&mut self, answer: &ServerResponse) -> SessionChanges {
        if let Some(status) = answer.status {
            (self.status, self.in_doubt) = (status, false);
            self.settings.autocommit = status.contains(Status::AUTOCOMMIT);
        }
        if answer.warnings > 0 || answer.insert_id > 0 || answer.error.is_some() {
            self.leave(Traces::OfStatement);
        }
        let mut changed = SessionChanges::default();
        let mut state = false;
        for change in changes(&answer.state) {
            match change {
                Ok(Change::Schema(name)) => {
                    self.settings.schema = String::from_utf8_lossy(name).into_owned();
                    changed.schema = true;
                }
                Ok(Change::Variable { name, .. }) if is_tracked(name) => {}
                // Whatever the server says in a way that is not understood counts as a change.
                Ok(Change::Variable { .. }) | Err(_) => changed.untracked = true,
                Ok(Change::State(on)) => state |= on,
                Ok(Change::Other(_)) => {}
            }
        }
        // A new schema is reported as changed state, too.
        changed.untracked |= state && !changed.schema;
        changed
    }
}

/// Variables whose value the session knows by other means, or that mean nothing to the next client.
fn is_tracked(name: &[u8]) -> bool {
    matches!(name, b"autocommit" | b"sql_mode" | b"statement_id")
}

impl Dialect for Mysql {
    const PROTOCOL: Protocol = Protocol::Mysql;
    type Backend = Backend;
    type Login = ServerLogin;
    type State = BackendState;

    fn connect(
        worker: &WorkerResources,
        server: &Server,
        key: &PoolKey,
        login: &ServerLogin,
    ) -> impl Future<Output = Result<Backend, ConnectError>> {
        login::connect(worker, server, key, login)
    }

    fn link(backend: &mut Backend) -> &mut Link {
        &mut backend.link
    }

    fn id_on_server(backend: &Backend) -> Option<u32> {
        Some(backend.state.thread_id)
    }

    fn into_parts(backend: Backend) -> (Link, BackendState) {
        (backend.link, backend.state)
    }

    fn from_parts(link: Link, state: BackendState, worker: &WorkerResources) -> Backend {
        let cells = Arc::clone(&worker.cells);
        Backend { link, state, cells }
    }

    fn evidence(backend: &mut Backend) -> Evidence {
        let state = &backend.state;
        let last_word = match (state.in_transaction(), state.in_doubt) {
            (true, _) => LastWord::InTransaction,
            (false, true) => LastWord::Unknown,
            (false, false) => LastWord::Idle,
        };
        let (leftovers, is_ones_own) = (state.traces != Traces::Nothing, state.is_ones_own);
        Evidence {
            responses_due: state.due > 0,
            last_word,
            cancelled: !state.kills.is_empty(),
            leftovers,
            is_ones_own,
        }
    }

    fn fits(backend: &Backend, login: &ServerLogin) -> bool {
        backend.state.born >= login.born
    }

    fn on_idle_bytes(_backend: &mut Backend, bytes: &Chunk) -> bool {
        // A server speaks unasked only to say why it closes (timeout, shutdown, KILL).
        tracing::debug!(bytes = bytes.len(), "an idle server connection spoke");
        false
    }

    async fn ping(backend: &mut Backend) -> io::Result<()> {
        match backend.pipeline(&[vec![byte::PING]]).await {
            Ok(answers) if answers.iter().all(Result::is_ok) => Ok(()),
            Ok(_) => Err(io::Error::other("the server refuses a ping")),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    fn goodbye() -> &'static [u8] {
        &[1, 0, 0, 0, 1]
    }
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backend")
            .field("thread_id", &self.state.thread_id)
            .finish_non_exhaustive()
    }
}
