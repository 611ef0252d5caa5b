//! The traits and types that a database implements to be served over the MySQL and PostgreSQL protocols.

use std::fmt;
use std::future::Future;
use std::net::IpAddr;
use std::sync::LazyLock;

use quorumsql_config::Protocol;
use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_wire::{mysql, pgsql};
pub use rusqlite::types::Value;

/// The default of [`Session::max_message_bytes`].
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// The protocol that the client speaks.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, serde::Serialize, serde::Deserialize)]
pub enum Face {
    /// MySQL and MariaDB clients.
    Mysql,
    /// PostgreSQL clients.
    Pgsql,
}

/// The user and origin of a login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Login {
    /// The client's protocol.
    pub face: Face,
    /// The user name as the client sent it.
    pub user: String,
    /// The initial schema or database; empty = none.
    pub database: String,
    /// The client's address.
    pub peer: IpAddr,
    /// The connection's number on its listener.
    pub connection_id: u32,
}

/// The secret that a password is checked against. Unknown names get an account too, so that a client cannot find out
/// which users exist.
#[derive(Clone, PartialEq, Eq)]
pub struct Account {
    /// Clear text, `*HEX` (native), `$A$…` (caching_sha2) or `SCRAM-SHA-256$…`; empty = no password.
    pub secret: String,
    /// Whether the user exists. Check this only after the password has been verified.
    pub exists: bool,
}

impl Account {
    /// The account of an existing user.
    pub fn of_user(secret: impl Into<String>) -> Self {
        Self {
            secret: secret.into(),
            exists: true,
        }
    }

    /// The account of an unknown name, with a password that nobody knows. The secret has the same form as `like`, and
    /// stays the same while this process runs.
    pub fn stand_in(like: &str, login: &Login) -> Self {
        let secret = match login.face {
            Face::Mysql => mysql::auth::StoredPassword::stand_in(like, &*HIDDEN, &login.user),
            Face::Pgsql => pgsql::password::StoredPassword::stand_in(like, &*HIDDEN, &login.user),
        };
        Self {
            secret,
            exists: false,
        }
    }

    /// The salt of PostgreSQL's challenge to `user`, for a secret in clear text.
    pub(crate) fn salt(user: &str) -> Vec<u8> {
        pgsql::scram::Verifier::salt_for(&*HIDDEN, user)
    }
}

/// The random key from which the secrets and salts of unknown users are derived.
static HIDDEN: LazyLock<[u8; 32]> = LazyLock::new(|| {
    let mut secret = [0; 32];
    if let Err(error) = getrandom::fill(&mut secret) {
        // Logins need fresh random bytes too, so no login can succeed.
        tracing::error!(%error, "the operating system gives no randomness");
    }
    secret
});

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Account(…)")
    }
}

/// The settings that a listener announces to its clients.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Parameters {
    /// Version in the MySQL greeting, or `server_version` of PostgreSQL.
    pub server_version: String,
    /// MySQL: the authentication plugin that the greeting names.
    pub default_plugin: String,
    /// PostgreSQL: further `ParameterStatus` pairs.
    pub pgsql: Vec<(String, String)>,
    /// Whether to stop offering TLS. A listener that requires TLS offers TLS regardless.
    pub plain: bool,
    /// The prefix of MySQL's "Access denied" messages: `ProxySQL Error: ` or empty.
    pub access_denied_prefix: &'static str,
}

/// The session state that the protocols report to the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// A transaction is open.
    pub in_transaction: bool,
    /// PostgreSQL: the open transaction has failed.
    pub failed: bool,
    /// MySQL: the AUTOCOMMIT flag.
    pub autocommit: bool,
    /// The number of warnings of the last statement.
    pub warnings: u16,
}

/// The type of a result column in MySQL / PostgreSQL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ColumnKind {
    /// VAR_STRING / text.
    Text,
    /// BIGINT / int8.
    Integer,
    /// INT / int4. SQLite stores 64 bits in any column, so the binary format sends the nearest value that fits.
    Int4,
    /// BIGINT / numeric, for whole numbers.
    Numeric,
    /// DOUBLE / float8.
    Real,
    /// BLOB / bytea.
    Blob,
}

/// A result column.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Column {
    /// The column's name.
    pub name: String,
    /// The column's type in the protocol.
    pub kind: ColumnKind,
}

impl Column {
    /// A text column.
    pub fn text(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            kind: ColumnKind::Text,
        }
    }
}

/// A result set.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Rows {
    /// The columns, in order.
    pub columns: Vec<Column>,
    /// The rows, each with one value for each column.
    pub rows: Vec<Vec<Value>>,
    /// PostgreSQL notices that are sent before the rows.
    pub notices: Vec<String>,
}

impl Rows {
    /// A result set whose columns are all text.
    pub fn text(names: &[&str], rows: Vec<Vec<Value>>) -> Self {
        Self {
            columns: names.iter().map(|name| Column::text(*name)).collect(),
            rows,
            notices: Vec::new(),
        }
    }
}

/// The result of a statement without a result set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Done {
    /// The number of affected rows.
    pub affected: u64,
    /// The rowid of the last INSERT; 0 = none.
    pub last_insert_id: u64,
    /// The info text of MySQL's OK packet.
    pub info: String,
    /// PostgreSQL command tag, e.g. `INSERT 0 1`; empty = the statement's first word.
    pub tag: String,
    /// Texts that PostgreSQL clients receive as WARNING.
    pub notices: Vec<String>,
    /// The message and detail that PostgreSQL clients receive as NOTICE.
    pub notice: Option<(&'static str, &'static str)>,
    /// The server ends the connection after this answer (`PROXYSQL SHUTDOWN`).
    pub close: bool,
}

/// The result of a statement.
#[derive(Clone, PartialEq, Debug)]
pub enum StatementResult {
    /// A result set.
    Rows(Rows),
    /// Completion without a result set.
    Done(Done),
}

/// The parameters and columns of a statement that has not run yet.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Description {
    /// The number of parameters.
    pub parameters: usize,
    /// Result columns; `None` = no result set.
    pub columns: Option<Vec<Column>>,
}

/// An error with its codes in both protocols.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// MySQL error number.
    pub mysql_code: u16,
    /// MySQL SQLSTATE.
    pub mysql_state: String,
    /// PostgreSQL SQLSTATE.
    pub pgsql_state: String,
    /// The message, the same in both protocols.
    pub message: String,
}

impl SqlError {
    /// One of the node's own errors.
    pub fn of(error: impl Into<ErrorMessage>) -> Self {
        let message = error.into();
        let error = message.error;
        let mysql = error.mysql();
        Self::new(
            mysql.number,
            mysql.sqlstate,
            error.pgsql(),
            message.into_text(Protocol::Mysql),
        )
    }

    /// The row that the codes stand for, if a change was refused for a reason that callers act on.
    pub fn error(&self) -> Option<NodeError> {
        NodeError::of_refused_change(self.mysql_code, &self.pgsql_state)
    }

    /// An error with the codes that a database server would send: MySQL's number and SQLSTATE, and
    /// PostgreSQL's SQLSTATE.
    pub fn new(
        mysql_code: u16,
        mysql_state: &str,
        pgsql_state: &str,
        message: impl Into<String>,
    ) -> Self {
        Self {
            mysql_code,
            mysql_state: mysql_state.into(),
            pgsql_state: pgsql_state.into(),
            message: message.into(),
        }
    }

    /// The error that ends a connection whose message is malformed or longer than [`Session::max_message_bytes`].
    pub(crate) fn unreadable(why: &impl fmt::Display) -> Self {
        Self::of(NodeError::AdminUnreadable.with(format!("the message cannot be read: {why}")))
    }
}

/// A database that can be served over both protocols.
pub trait Database: Send + Sync + 'static {
    /// State of one connection.
    type Session: Session;

    /// The settings that listeners of `face` announce. Called during each login.
    fn parameters(&self, face: Face) -> impl Future<Output = Parameters> + Send;

    /// The account to check the password against. An unknown user gets [`Account::stand_in`].
    ///
    /// # Errors
    /// A refusal that needs no password and reveals no account (`User 'admin' can only connect locally`).
    fn account(&self, login: &Login) -> impl Future<Output = Result<Account, SqlError>> + Send;

    /// Opens the session of an authenticated client.
    ///
    /// # Errors
    /// A refusal (too many sessions).
    fn open(&self, login: Login) -> impl Future<Output = Result<Self::Session, SqlError>> + Send;

    /// Reports that a login was refused with `message`.
    fn refused(&self, login: &Login, message: &str) {
        let _ = (login, message);
    }

    /// Cancels the running statement of a PostgreSQL connection. The cancel key has been verified.
    fn cancel(&self, connection_id: u32) {
        let _ = connection_id;
    }
}

/// The state of one connection. Dropping a method's future, as when the client leaves, interrupts the statement.
pub trait Session: Send + 'static {
    /// Executes one statement. `params` are bound to `?` in order, or to `$n` by number.
    fn execute(
        &mut self,
        sql: &str,
        params: &[Value],
    ) -> impl Future<Output = Result<StatementResult, SqlError>> + Send;

    /// Returns the parameters and columns of a statement, without side effects.
    fn describe(&mut self, sql: &str)
    -> impl Future<Output = Result<Description, SqlError>> + Send;

    /// Changes the current database (MySQL's COM_INIT_DB).
    ///
    /// # Errors
    /// The database does not exist.
    fn use_database(&mut self, name: &str) -> Result<(), SqlError>;

    /// Restores the state after login (COM_RESET_CONNECTION, DISCARD ALL).
    ///
    /// # Errors
    /// The database does not support a reset.
    fn reset(&mut self) -> Result<(), SqlError>;

    /// The status to report in the next packet.
    fn status(&self) -> Status;

    /// The longest message that the client may send. A longer message ends the connection.
    fn max_message_bytes(&self) -> usize {
        MAX_MESSAGE_BYTES
    }
}
