//! A client of either protocol, so that one table of cases serves both. Every value is text, and
//! parameters are whole numbers, written `?` in both protocols.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder, Value};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{NoTls, SimpleQueryMessage};

pub(crate) type Rows = Vec<Vec<String>>;

/// How a statement is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Form {
    Text,
    /// It is prepared, executed and closed.
    Prepared,
}

pub(crate) const FORMS: [Form; 2] = [Form::Text, Form::Prepared];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Error {
    /// MySQL's number, or PostgreSQL's SQLSTATE; empty if no server has said it.
    pub(crate) code: String,
    pub(crate) message: String,
}

pub(crate) enum Client {
    Mysql(Conn),
    Pgsql(tokio_postgres::Client),
}

pub(crate) enum Statement {
    Mysql(mysql_async::Statement),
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
    pub(crate) async fn mysql(
        (host, port): (&str, u16),
        (user, password): (&str, &str),
        database: Option<&str>,
    ) -> Result<Self, Error> {
        // With these settings the driver sends no statement of its own.
        let options = OptsBuilder::default()
            .ip_or_hostname(host)
            .tcp_port(port)
            .user(Some(user))
            .pass(Some(password))
            .db_name(database)
            .prefer_socket(false)
            .max_allowed_packet(Some(64 << 20))
            .wait_timeout(Some(3600))
            .stmt_cache_size(0);
        Ok(Self::Mysql(Conn::new(options).await?))
    }

    /// The account `admin` on a node's MySQL admin port.
    pub(crate) async fn admin(host: &str) -> Self {
        let client = Self::mysql((host, 6032), ("admin", "admin"), None).await;
        client.expect("a login on the admin port")
    }

    pub(crate) async fn pgsql(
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

    /// Sends a text, and returns its rows; MySQL: those of its first result.
    pub(crate) async fn query(&mut self, sql: &str) -> Result<Rows, Error> {
        match self {
            Self::Mysql(conn) => Ok(mysql_rows(conn.query(sql).await?)),
            Self::Pgsql(client) => {
                let messages = client.simple_query(sql).await?;
                Ok(messages.iter().filter_map(simple_row).collect())
            }
        }
    }

    pub(crate) async fn prepare(&mut self, sql: &str) -> Result<Statement, Error> {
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

    pub(crate) async fn execute(
        &mut self,
        statement: &Statement,
        values: &[i64],
    ) -> Result<Rows, Error> {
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
    pub(crate) async fn run(&mut self, form: Form, sql: &str) -> Result<Rows, Error> {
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
    pub(crate) async fn values(&mut self, form: Form, sql: &str) -> String {
        let rows = self.run(form, sql).await;
        let rows = rows.unwrap_or_else(|error| panic!("{form:?} {sql}: {error:?}"));
        rows.concat().join(",")
    }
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

/// Knows whole numbers and texts.
fn binary_row(row: &tokio_postgres::Row) -> Vec<String> {
    let text = |at: usize| match *row.columns()[at].type_() {
        Type::INT4 => row.get::<_, Option<i32>>(at).map(|value| value.to_string()),
        Type::INT8 => row.get::<_, Option<i64>>(at).map(|value| value.to_string()),
        _ => row.get(at),
    };
    let texts = (0..row.len()).map(text);
    texts.map(|text| text.unwrap_or("NULL".into())).collect()
}
