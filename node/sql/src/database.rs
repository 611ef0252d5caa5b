//! What a database must offer to be served by both faces.

use std::fmt;
use std::future::Future;
use std::net::IpAddr;
use std::sync::LazyLock;

use quorumsql_wire::{mysql, pgsql};
pub use rusqlite::types::Value;

/// See [`Session::max_message_bytes`].
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// The protocol that the client speaks.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, serde::Serialize, serde::Deserialize)]
pub enum Face {
    /// MySQL and MariaDB clients.
    Mysql,
    /// PostgreSQL clients.
    Pgsql,
}

/// Who is logging in, from where.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Login {
    /// Protocol.
    pub face: Face,
    /// User name as sent.
    pub user: String,
    /// Initial schema or database; empty = none.
    pub database: String,
    /// Client address.
    pub peer: IpAddr,
    /// Number of the connection on this listener.
    pub connection_id: u32,
}

/// What the faces check a password against. Every name has one, so that strangers cannot tell which users exist.
#[derive(Clone, PartialEq, Eq)]
pub struct Account {
    /// Clear text, `*HEX` (native), `$A$…` (caching_sha2) or `SCRAM-SHA-256$…`; empty = no password.
    pub secret: String,
    /// Whether there is such a user. Only to be asked once the password is right.
    pub exists: bool,
}

impl Account {
    /// A user's.
    pub fn of_user(secret: impl Into<String>) -> Self {
        Self {
            secret: secret.into(),
            exists: true,
        }
    }

    /// That of a name which is none, with a password that nobody knows. It looks like the one with the secret `like`, and always the same
    /// while this process lives.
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

    /// The salt of PostgreSQL's challenge to `user`, where the secret is clear text.
    pub(crate) fn salt(user: &str) -> Vec<u8> {
        pgsql::scram::Verifier::salt_for(&*HIDDEN, user)
    }
}

/// What strangers would have to know to tell who exists.
static HIDDEN: LazyLock<[u8; 32]> = LazyLock::new(|| {
    let mut secret = [0; 32];
    if let Err(error) = getrandom::fill(&mut secret) {
        // Logins need fresh randomness and fail by themselves.
        tracing::error!(%error, "the operating system gives no randomness");
    }
    secret
});

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Account(…)")
    }
}

/// What a listener says before and after login.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Parameters {
    /// Version in the MySQL greeting, or `server_version` of PostgreSQL.
    pub server_version: String,
    /// MySQL: plugin in the greeting.
    pub default_plugin: String,
    /// PostgreSQL: further `ParameterStatus` pairs.
    pub pgsql: Vec<(String, String)>,
    /// TLS is not offered by a listener that does not demand it.
    pub plain: bool,
    /// First words of the texts of failed MySQL logins: `ProxySQL Error: ` or nothing.
    pub access_denied_prefix: &'static str,
}

/// Flags of the wire that a session decides.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// A transaction is open.
    pub in_transaction: bool,
    /// PostgreSQL: the open transaction has failed.
    pub failed: bool,
    /// MySQL: AUTOCOMMIT.
    pub autocommit: bool,
    /// Warnings of the last statement.
    pub warnings: u16,
}

/// How a result column goes over the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ColumnKind {
    /// VAR_STRING / text.
    Text,
    /// BIGINT / int8.
    Integer,
    /// INT / int4. SQLite stores 64 bits in any column: the binary form shows the nearest value that fits.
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
    /// Its name.
    pub name: String,
    /// Its type on the wire.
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
    /// Columns.
    pub columns: Vec<Column>,
    /// Rows; each has as many values as there are columns.
    pub rows: Vec<Vec<Value>>,
    /// PostgreSQL notices that go before it.
    pub notices: Vec<String>,
}

impl Rows {
    /// Rows of text columns.
    pub fn text(names: &[&str], rows: Vec<Vec<Value>>) -> Self {
        Self {
            columns: names.iter().map(|name| Column::text(*name)).collect(),
            rows,
            notices: Vec::new(),
        }
    }
}

/// A statement without a result set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Done {
    /// Affected rows.
    pub affected: u64,
    /// rowid of the last INSERT; 0 = none.
    pub last_insert_id: u64,
    /// Info text of the OK packet.
    pub info: String,
    /// PostgreSQL command tag, e.g. `INSERT 0 1`; empty = the statement's first word.
    pub tag: String,
    /// PostgreSQL notices.
    pub notices: Vec<String>,
    /// The message and detail of a PostgreSQL NOTICE, which is no warning.
    pub notice: Option<(&'static str, &'static str)>,
    /// The server ends the connection after this answer (`PROXYSQL SHUTDOWN`).
    pub close: bool,
}

/// What a statement answers.
#[derive(Clone, PartialEq, Debug)]
pub enum StatementResult {
    /// A result set.
    Rows(Rows),
    /// None.
    Done(Done),
}

/// What is known of a statement before it runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Description {
    /// Number of parameters.
    pub parameters: usize,
    /// Result columns; `None` = no result set.
    pub columns: Option<Vec<Column>>,
}

/// An error in both dialects.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// MySQL error number.
    pub mysql_code: u16,
    /// MySQL SQLSTATE.
    pub mysql_state: String,
    /// PostgreSQL SQLSTATE.
    pub pgsql_state: String,
    /// Text.
    pub message: String,
}

impl SqlError {
    /// An error with its codes in both dialects.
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

    /// The last answer to a client whose message is broken, or longer than [`Session::max_message_bytes`].
    pub(crate) fn unreadable(why: &impl fmt::Display) -> Self {
        Self::new(
            1153,
            "08S01",
            "08P01",
            format!("the message cannot be read: {why}"),
        )
    }
}

/// A database that both faces can serve.
pub trait Database: Send + Sync + 'static {
    /// State of one connection.
    type Session: Session;

    /// What listeners of `face` say about themselves. Called once per connection.
    fn parameters(&self, face: Face) -> impl Future<Output = Parameters> + Send;

    /// The account to check the password against, be it a user's or one that stands in for it.
    ///
    /// # Errors
    /// A refusal that needs no password and tells nothing (`User 'admin' can only connect locally`).
    fn account(&self, login: &Login) -> impl Future<Output = Result<Account, SqlError>> + Send;

    /// The session of a client that has proven who it is.
    ///
    /// # Errors
    /// A refusal (too many sessions).
    fn open(&self, login: Login) -> impl Future<Output = Result<Self::Session, SqlError>> + Send;

    /// A login was refused with this message.
    fn refused(&self, login: &Login, message: &str) {
        let _ = (login, message);
    }

    /// Ends what PostgreSQL connection `connection_id` runs; who asks has shown its key.
    fn cancel(&self, connection_id: u32) {
        let _ = connection_id;
    }
}

/// One connection's logical state. If a future is dropped (client gone) its statement is interrupted where it is.
pub trait Session: Send + 'static {
    /// Executes one statement. `params` are bound to `?` in order, or to `$n` by number.
    fn execute(
        &mut self,
        sql: &str,
        params: &[Value],
    ) -> impl Future<Output = Result<StatementResult, SqlError>> + Send;

    /// Says what a statement takes and returns, without effects.
    fn describe(&mut self, sql: &str)
    -> impl Future<Output = Result<Description, SqlError>> + Send;

    /// MySQL's COM_INIT_DB.
    ///
    /// # Errors
    /// No such database.
    fn use_database(&mut self, name: &str) -> Result<(), SqlError>;

    /// Back to the state after login (COM_RESET_CONNECTION, DISCARD ALL).
    ///
    /// # Errors
    /// Not supported here.
    fn reset(&mut self) -> Result<(), SqlError>;

    /// Flags for the next packet.
    fn status(&self) -> Status;

    /// The longest message that its client may send. A longer one ends the connection.
    fn max_message_bytes(&self) -> usize {
        MAX_MESSAGE_BYTES
    }
}
