//! A client of either protocol, so that one table of cases serves both. Every value is text, and
//! parameters are whole numbers, written `?` in both protocols.

use std::fmt;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder, Value};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{NoTls, SimpleQueryMessage};

use crate::wait::{PATIENCE, equal, eventually};

/// A result set as text, with `NULL` for NULL.
pub type Rows = Vec<Vec<String>>;

/// The wire protocol of a client or a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    /// MySQL and MariaDB.
    Mysql,
    /// PostgreSQL.
    Pgsql,
}

impl Protocol {
    /// Both protocols, MySQL first.
    pub const BOTH: [Self; 2] = [Self::Mysql, Self::Pgsql];

    /// Chooses the value for this protocol.
    pub fn pick<T>(self, mysql: T, pgsql: T) -> T {
        if self == Self::Mysql { mysql } else { pgsql }
    }

    /// The prefix of the protocol's tables and variables.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.pick("mysql", "pgsql")
    }

    /// The protocol's name for people.
    #[must_use]
    pub fn title(self) -> &'static str {
        self.pick("MySQL", "PostgreSQL")
    }

    /// The port on which a node serves the protocol by default.
    #[must_use]
    pub fn node_port(self) -> u16 {
        self.pick(6033, 6133)
    }

    /// Replaces each `{p}` by the protocol's name.
    #[must_use]
    pub fn expand(self, text: &str) -> String {
        text.replace("{p}", self.name())
    }
}

/// How a statement is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// The text protocol, or PostgreSQL's simple query.
    Text,
    /// The statement is prepared, executed and closed.
    Prepared,
}

/// Both forms, for cases that must hold in each.
pub const FORMS: [Form; 2] = [Form::Text, Form::Prepared];

/// A failed login or statement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Error {
    /// MySQL's number, or PostgreSQL's SQLSTATE; empty if the error did not come from a server.
    pub code: String,
    /// The server's message, or else the driver's.
    pub message: String,
}

impl Error {
    /// Whether the message contains `part`.
    #[must_use]
    pub fn contains(&self, part: &str) -> bool {
        self.message.contains(part)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{} {}", self.code, self.message);
        formatter.write_str(text.trim_start())
    }
}

impl std::error::Error for Error {}

/// A connection through the driver of its protocol.
pub enum Client {
    /// A connection of `mysql_async`.
    Mysql(Conn),
    /// A connection of `tokio_postgres`.
    Pgsql(tokio_postgres::Client),
}

/// A statement that a [`Client`] has prepared.
pub enum Statement {
    /// Belongs to a [`Client::Mysql`].
    Mysql(mysql_async::Statement),
    /// Belongs to a [`Client::Pgsql`].
    Pgsql(tokio_postgres::Statement),
}

impl From<mysql_async::Error> for Error {
    fn from(error: mysql_async::Error) -> Self {
        let (code, message) = match error {
            mysql_async::Error::Server(error) => (error.code.to_string(), error.message),
            other => (String::new(), other.to_string()),
        };
        Self { code, message }
    }
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        let (code, message) = match error.as_db_error() {
            Some(error) => (error.code().code().into(), error.message().into()),
            None => (String::new(), error.to_string()),
        };
        Self { code, message }
    }
}

impl Client {
    /// Logs in with either protocol. `account` is a user name and a password.
    pub async fn connect(
        protocol: Protocol,
        address: (&str, u16),
        account: (&str, &str),
        database: &str,
    ) -> Result<Self, Error> {
        match protocol {
            Protocol::Mysql => Self::mysql(address, account, Some(database)).await,
            Protocol::Pgsql => Self::pgsql(address, account, database).await,
        }
    }

    /// Logs in with the MySQL protocol, which needs no database.
    pub async fn mysql(
        address: (&str, u16),
        account: (&str, &str),
        database: Option<&str>,
    ) -> Result<Self, Error> {
        let options = quiet_mysql_login(address, account).db_name(database);
        Ok(Self::Mysql(Conn::new(options).await?))
    }

    /// Logs in with the PostgreSQL protocol.
    pub async fn pgsql(
        (host, port): (&str, u16),
        (user, password): (&str, &str),
        database: &str,
    ) -> Result<Self, Error> {
        let mut config = tokio_postgres::Config::new();
        config.host(host).port(port).dbname(database);
        let (client, connection) = config.user(user).password(password).connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(Self::Pgsql(client))
    }

    /// Sends `sql` as text and returns the rows. MySQL returns only the first result set.
    pub async fn query(&mut self, sql: &str) -> Result<Rows, Error> {
        match self {
            Self::Mysql(conn) => Ok(rows(conn, sql).await?),
            Self::Pgsql(client) => {
                let messages = client.simple_query(sql).await?;
                Ok(messages.iter().filter_map(simple_row).collect())
            }
        }
    }

    /// Prepares `sql`, in which each `?` is a 64-bit integer.
    pub async fn prepare(&mut self, sql: &str) -> Result<Statement, Error> {
        match self {
            Self::Mysql(conn) => Ok(Statement::Mysql(conn.prep(sql).await?)),
            Self::Pgsql(client) => {
                let types = vec![Type::INT8; sql.matches('?').count()];
                let number = |sql: String, at| sql.replacen('?', &format!("${at}"), 1);
                let sql = (1..=types.len()).fold(sql.to_owned(), number);
                Ok(Statement::Pgsql(client.prepare_typed(&sql, &types).await?))
            }
        }
    }

    /// Executes a statement of this client with `values` as its parameters.
    pub async fn execute(&mut self, statement: &Statement, values: &[i64]) -> Result<Rows, Error> {
        match (self, statement) {
            (Self::Mysql(conn), Statement::Mysql(statement)) => {
                Ok(mysql_rows(conn.exec(statement, values.to_vec()).await?))
            }
            (Self::Pgsql(client), Statement::Pgsql(statement)) => {
                let values = values.iter().map(|value| value as &(dyn ToSql + Sync));
                let rows = client.query(statement, &values.collect::<Vec<_>>()).await?;
                Ok(rows.iter().map(binary_row).collect())
            }
            _ => panic!("the statement is of the other protocol"),
        }
    }

    /// Sends a statement without parameters in one of the two forms.
    pub async fn run(&mut self, form: Form, sql: &str) -> Result<Rows, Error> {
        if form == Form::Text {
            return self.query(sql).await;
        }
        let statement = self.prepare(sql).await?;
        let rows = self.execute(&statement, &[]).await?;
        if let (Self::Mysql(conn), Statement::Mysql(statement)) = (self, statement) {
            conn.close(statement).await?;
        }
        Ok(rows)
    }

    /// All values of a statement that must succeed, separated by commas.
    pub async fn values(&mut self, form: Form, sql: &str) -> String {
        let rows = self.run(form, sql).await;
        let rows = rows.unwrap_or_else(|error| panic!("{form:?} {sql}: {error:?}"));
        rows.concat().join(",")
    }

    /// Waits up to a minute until [`Self::values`] of `sql` is `expected`.
    pub async fn await_values(&mut self, sql: &str, expected: &str) {
        let check = async || equal(self.values(Form::Text, sql).await, expected);
        eventually(sql, PATIENCE, check).await;
    }

    /// Logs out. A MySQL client that is dropped with its runtime would count as aborted.
    pub(crate) async fn close(self) -> Result<(), Error> {
        match self {
            Self::Mysql(conn) => Ok(conn.disconnect().await?),
            Self::Pgsql(_) => Ok(()),
        }
    }
}

/// The options of a login over TCP. `account` is a user name and a password.
#[must_use]
pub fn mysql_login((host, port): (&str, u16), (user, password): (&str, &str)) -> OptsBuilder {
    OptsBuilder::default()
        .ip_or_hostname(host)
        .tcp_port(port)
        .user(Some(user))
        .pass(Some(password))
        .prefer_socket(false)
}

/// Like [`mysql_login`], but the driver sends no statement of its own and caches no prepared one.
#[must_use]
pub fn quiet_mysql_login(address: (&str, u16), account: (&str, &str)) -> OptsBuilder {
    mysql_login(address, account)
        .max_allowed_packet(Some(64 << 20))
        .wait_timeout(Some(3600))
        .stmt_cache_size(0)
}

/// Logs in with a PostgreSQL connection string, and drives the connection in a task.
pub async fn pgsql_login(settings: &str) -> Result<tokio_postgres::Client, tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::connect(settings, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Sends `sql` as text on a MySQL connection, and returns the first result set.
pub async fn rows(conn: &mut Conn, sql: &str) -> mysql_async::Result<Rows> {
    Ok(mysql_rows(conn.query(sql).await?))
}

fn mysql_rows(rows: Vec<mysql_async::Row>) -> Rows {
    let text = |value| match value {
        Value::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        other => other.as_sql(true),
    };
    let row = |row: mysql_async::Row| row.unwrap().into_iter().map(text).collect();
    rows.into_iter().map(row).collect()
}

fn simple_row(message: &SimpleQueryMessage) -> Option<Vec<String>> {
    let SimpleQueryMessage::Row(row) = message else {
        return None;
    };
    let text = |at| row.get(at).unwrap_or("NULL").to_owned();
    Some((0..row.len()).map(text).collect())
}

/// Converts a row of integer and text columns.
fn binary_row(row: &tokio_postgres::Row) -> Vec<String> {
    let text = |at: usize| match *row.columns()[at].type_() {
        Type::INT4 => row.get::<_, Option<i32>>(at).map(|value| value.to_string()),
        Type::INT8 => row.get::<_, Option<i64>>(at).map(|value| value.to_string()),
        _ => row.get(at),
    };
    let texts = (0..row.len()).map(text);
    texts.map(|text| text.unwrap_or("NULL".into())).collect()
}

/// Runs a session from blocking code.
pub(crate) fn block_on<T: Send>(session: impl AsyncFnOnce() -> T + Send) -> T {
    let block = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().expect("a runtime");
        runtime.block_on(session())
    };
    // The calling thread may belong to a runtime, and then cannot start another.
    std::thread::scope(|scope| scope.spawn(block).join()).expect("the session does not panic")
}
