//! Connections to MySQL and MariaDB servers.
//!
//! A [`Backend`] is one connection, and its [`BackendState`] follows what the server's responses
//! report. [`align`] gives it a session's [`settings`], [`prepared`] tracks its prepared
//! statements, and [`call`] and [`rows`] run the proxy's internal commands.

pub mod align;
pub mod call;
pub mod check;
mod compression;
mod init;
pub(crate) mod login;
pub(crate) mod packets;
mod pipelining;
pub mod prepared;
mod reset;
pub mod rows;
mod same_machine;
pub mod settings;
mod tenure;
pub mod user_variables;
pub mod variable_values;

use std::fmt;
use std::future::Future;
use std::io;
use std::sync::Arc;

use quorumsql_config::{ConnectionSetup, PasswordRef, Protocol, Server};
use quorumsql_descriptors::Share;
use quorumsql_io::Link;
use quorumsql_observe::stats::WorkerCells;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::mysql::server_auth::Proof;
use quorumsql_wire::mysql::track::{Change, changes};
use quorumsql_wire::mysql::{Capabilities, Status};
use tokio::sync::oneshot;

use crate::machine::Machine;
use crate::named_server::NamedServer;
use crate::pool::pipelining::AnswerEnd;
use crate::pool::{
    ConnectError, Dialect, Evidence, PoolKey, ReportedTransaction, Residue, WorkerResources,
};
use crate::versions::is_mariadb;
use prepared::PreparedStatements;
use reset::LoginState;
use settings::Settings;

pub use reset::DefaultAutocommit;
pub use same_machine::SameMachine;
pub use tenure::Tenure;

/// Client capabilities that change a server's responses, and are therefore part of the pool key.
pub const KEY_CAPABILITIES: Capabilities = Capabilities(
    Capabilities::FOUND_ROWS.0
        | Capabilities::LONG_FLAG.0
        | Capabilities::NO_SCHEMA.0
        | Capabilities::ODBC.0
        | Capabilities::LOCAL_FILES.0
        | Capabilities::IGNORE_SPACE.0
        | Capabilities::INTERACTIVE.0
        | Capabilities::TRANSACTIONS.0
        | Capabilities::MULTI_STATEMENTS.0
        | Capabilities::MULTI_RESULTS.0
        | Capabilities::PS_MULTI_RESULTS.0
        | Capabilities::DEPRECATE_EOF.0
        | Capabilities::BULK.0
        | Capabilities::EXTENDED_METADATA.0,
);

/// The pool's [`Dialect`] for MySQL and MariaDB.
#[derive(Debug)]
pub struct Mysql;

/// The data that a login to a server needs besides the pool key.
#[derive(Clone, Debug)]
pub struct ServerLogin {
    /// The credential obtained from the client's login.
    pub proof: Proof,
    /// The reference whose present password replaces `proof`.
    pub password_ref: Option<PasswordRef>,
    /// The collation id from the client's handshake.
    pub charset: u8,
    /// The session takes no connection that was opened before this `Dialer::generation`.
    pub born: u64,
    /// The session takes no connection that logged in before this generation.
    pub accounts: u64,
    /// No statement has raised `accounts` to what the session's catalog demands yet.
    pub is_new: bool,
    /// The server that a private session has asked for.
    pub server: Option<Arc<NamedServer>>,
}

impl ServerLogin {
    /// A login with `proof` that accepts any idle connection.
    #[must_use]
    pub const fn new(proof: Proof, charset: u8) -> Self {
        Self {
            proof,
            password_ref: None,
            charset,
            born: 0,
            accounts: 0,
            is_new: false,
            server: None,
        }
    }
}

/// A logged-in server connection.
pub struct Backend {
    /// The socket, with its TLS and compression.
    pub link: Link,
    /// The connection's known state.
    pub state: BackendState,
    /// The counters of the worker that owns the connection.
    cells: Arc<WorkerCells>,
}

/// The server's product.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Product {
    /// MySQL.
    Mysql,
    /// MariaDB.
    Mariadb,
}

impl Product {
    /// Derives the product from the version in the server's greeting.
    pub(crate) fn of(server_version: &str) -> Self {
        if is_mariadb(server_version) {
            Self::Mariadb
        } else {
            Self::Mysql
        }
    }
}

/// The proxy's knowledge of a server connection.
#[derive(Debug)]
pub struct BackendState {
    /// The server's id for the connection, as KILL takes it.
    pub thread_id: u32,
    /// The machine on which `thread_id` is valid; `None` if the server did not say.
    machine: Option<Machine>,
    /// MySQL or MariaDB.
    pub product: Product,
    /// The negotiated capabilities.
    pub capabilities: Capabilities,
    /// The `init_connect` and ignored variables of the hostgroup that the connection was opened
    /// for.
    pub setup: Option<Arc<ConnectionSetup>>,
    /// The connection's current settings.
    pub settings: Settings,
    /// The number of commands whose responses are not complete yet.
    pub due: u32,
    /// The status flags of the last response that had any.
    pub status: Status,
    /// `sql_mode` had `ANSI_QUOTES` after the login, and has it again after each reset.
    pub has_ansi_default: bool,
    /// A transaction may be open despite `status`: a later statement that can begin one failed, and
    /// an ERR packet has no status flags.
    pub in_doubt: bool,
    /// KILL QUERY commands in flight, which could hit the connection's next statement. Each
    /// receiver completes when the server has processed its command.
    pub kills: Vec<oneshot::Receiver<()>>,
    /// Leftover state that the next session would see.
    pub traces: Leftovers,
    /// The client whose stored code may have left state since the last reset.
    pub residue: Residue,
    /// A routine has read user variables since the last reset, and keeps their types.
    pub has_typed_variables: bool,
    /// The connection's `LAST_INSERT_ID()` is known to be the session's.
    pub has_insert_id: bool,
    /// The connection's `ROW_COUNT()`, which internal commands change too.
    pub row_count: i64,
    /// The state right after the login, which a reset must restore.
    login: LoginState,
    /// No command has run since the login or the last reset.
    pub(crate) is_new: bool,
    /// The connection must never serve another session, even after a reset: for example, a client
    /// has learned its id, or it keeps statement texts.
    pub is_dedicated: bool,
    /// The session that the connection's id stands for.
    pub tenure: Tenure,
    /// The newest `Dialer::generation` whose sessions may rely on the connection's login.
    accounts: u64,
    /// The generation when the connection was opened, or reset between clients.
    pub born: u64,
    /// The statements prepared on the connection.
    pub prepared: PreparedStatements,
}

/// State besides settings that a session may have left on a connection, from least to most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Leftovers {
    /// No leftovers.
    Nothing,
    /// The warnings, error or insert id of a statement.
    OfStatement,
    /// State that the server does not report, such as a lock, role or variable left by a statement
    /// that failed halfway.
    OfSession,
}

/// The session state changes that a response reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SessionChanges {
    /// The schema changed; the new one is in [`BackendState::settings`].
    pub schema: bool,
    /// State changed that the proxy does not track.
    pub untracked: bool,
}

impl BackendState {
    /// Whether a transaction is open.
    pub fn in_transaction(&self) -> bool {
        self.status.contains(Status::IN_TRANS)
    }

    /// The `autocommit` that the server gives a session of this account.
    #[inline]
    pub fn default_autocommit(&self) -> DefaultAutocommit {
        self.login.autocommit
    }

    /// The connection's `sql_mode` before any session has set one, as an SQL literal.
    pub fn default_sql_mode(&self) -> &str {
        self.login.sql_mode.as_deref().unwrap_or("DEFAULT")
    }

    /// The account as which the server has logged the connection in: `user@host`.
    pub fn account(&self) -> Option<&str> {
        self.login.account()
    }

    /// Whether the server reports a state change only in the next OK packet. MySQL does not report
    /// it in the EOF of the result set that caused it.
    pub fn reports_changes_late(&self) -> bool {
        self.product == Product::Mysql && !self.capabilities.contains(Capabilities::DEPRECATE_EOF)
    }

    /// Records leftover state; a higher level that is already recorded stays.
    pub fn leave(&mut self, traces: Leftovers) {
        self.traces = self.traces.max(traces);
    }

    /// Updates the state from a response's status flags and session tracking data.
    pub fn on_answer(&mut self, answer: &ServerResponse) -> SessionChanges {
        if let Some(status) = answer.status {
            (self.status, self.in_doubt) = (status, false);
            self.settings.autocommit = status.contains(Status::AUTOCOMMIT);
        }
        self.row_count = answer.row_count().unwrap_or(self.row_count);
        if answer.warnings > 0 || answer.insert_id > 0 || answer.error.is_some() {
            self.leave(Leftovers::OfStatement);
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
                // Tracking data that cannot be decoded counts as a change.
                Ok(Change::Variable { .. }) | Err(_) => changed.untracked = true,
                Ok(Change::State(on)) => state |= on,
                Ok(Change::Other(_)) => {}
            }
        }
        // The server also sets its "state changed" flag for a new schema.
        changed.untracked |= state && !changed.schema;
        changed
    }
}

/// Whether the session learns this variable's value by other means, or the value does not matter to
/// the next client.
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
        login::connect(worker, (server, None, Share::Server), key, login)
    }

    fn reference(login: &ServerLogin) -> Option<&PasswordRef> {
        login.password_ref.as_ref()
    }

    fn link(backend: &mut Backend) -> &mut Link {
        &mut backend.link
    }

    fn id_on_server(backend: &Backend) -> Option<u32> {
        Some(backend.state.thread_id)
    }

    #[inline]
    fn named_server(login: &ServerLogin) -> Option<&NamedServer> {
        login.server.as_deref()
    }

    fn machine(backend: &Self::Backend) -> Option<Machine> {
        backend.state.machine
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
        let transaction = match (state.in_transaction(), state.in_doubt) {
            (true, _) => ReportedTransaction::InTransaction,
            (false, true) => ReportedTransaction::Unknown,
            (false, false) => ReportedTransaction::Idle,
        };
        Evidence {
            responses_due: state.due > 0,
            transaction,
            cancelled: !state.kills.is_empty(),
            leftovers: state.traces != Leftovers::Nothing || state.is_dedicated,
        }
    }

    fn fits(backend: &Backend, login: &ServerLogin) -> bool {
        backend.state.born >= login.born
            && backend.state.accounts >= login.accounts
            && Self::named_server(login).is_none_or(|named| named.accepts(backend.state.machine))
    }

    async fn ping(backend: &mut Backend) -> io::Result<()> {
        match backend.pipeline(&[vec![byte::PING]]).await {
            Ok(answers) if answers.iter().all(Result::is_ok) => Ok(()),
            Ok(_) => Err(io::Error::other("the server refuses a ping")),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    async fn reset(backend: &mut Backend) -> bool {
        matches!(backend.reset().await, Ok(true))
    }

    #[inline]
    fn residue(backend: &Backend) -> Option<&Residue> {
        Some(&backend.state.residue)
    }

    #[inline]
    fn may_pipeline(backend: &Backend) -> bool {
        backend.may_pipeline()
    }

    #[inline]
    fn find_answer(backend: &Backend, input: &mut [u8], _: u8) -> AnswerEnd {
        pipelining::find_answer(backend.state.capabilities, input)
    }

    async fn answers_in_order(backend: &mut Backend) -> Option<bool> {
        backend.answers_in_order().await.ok()
    }

    fn is_reset_as_new(backend: &Backend) -> bool {
        backend.may_be_reset_for_others()
    }

    fn login_generation(backend: &mut Backend) -> Option<&mut u64> {
        Some(&mut backend.state.accounts)
    }

    fn born(backend: &Backend) -> u64 {
        backend.state.born
    }

    fn born_if_resettable(backend: &mut Backend) -> Option<&mut u64> {
        (backend.may_be_reset_for_others()).then_some(&mut backend.state.born)
    }

    async fn read_catalog(
        backend: &mut Backend,
        sql: &str,
        limit: usize,
    ) -> io::Result<Option<Vec<Vec<String>>>> {
        let rows = backend.select_catalog(sql, limit).await;
        let rows = rows.map_err(io::Error::other)?;
        if Self::reset(backend).await {
            Ok(rows)
        } else {
            Err(io::Error::other("the connection cannot be reset"))
        }
    }

    /// Only MariaDB shows user variables to every account.
    async fn shows_state(backend: &mut Self::Backend) -> Option<bool> {
        const VARIABLES: &str =
            "SELECT 1 FROM information_schema.USER_VARIABLES WHERE VARIABLE_VALUE IS NOT NULL";
        let followed = backend.state.settings.user_variables.names().count();
        let sql = format!("{VARIABLES} LIMIT {followed}, 1");
        Some(
            backend.state.product == Product::Mariadb
                && !backend.select_row(&sql).await.ok()?.is_empty(),
        )
    }

    fn quit_message() -> &'static [u8] {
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
