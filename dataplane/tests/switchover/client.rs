//! A client of either protocol whose answers are texts.

use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use quorumsql_config::Protocol;
use quorumsql_harness::client::pgsql_login;
use quorumsql_harness::wait::Polling;
use tokio::task::JoinHandle;
use tokio_postgres::{NoTls, SimpleQueryMessage};

/// A time limit that only a hang exceeds.
pub(crate) const LIMIT: Duration = Duration::from_secs(90);
pub(crate) const POLLING: Polling = Polling::every_ms(10, LIMIT);

pub(crate) enum Client {
    Mysql(mysql_async::Conn),
    Pgsql(tokio_postgres::Client),
}

impl Client {
    pub(crate) async fn connect(protocol: Protocol, port: u16) -> Result<Self, String> {
        if protocol == Protocol::Mysql {
            // These options keep the driver from sending statements.
            let url = format!(
                "mysql://demo:demo@127.0.0.1:{port}/demo?prefer_socket=false&max_allowed_packet=1048576&wait_timeout=600"
            );
            return mysql_async::Conn::from_url(url)
                .await
                .map(Self::Mysql)
                .map_err(mysql_error);
        }
        let url = format!("postgres://demo:demo@127.0.0.1:{port}/demo");
        Ok(Self::Pgsql(pgsql_login(&url).await.map_err(pgsql_error)?))
    }

    /// `ok` and the first value, if there is one; or the error's code and text; or `closed`.
    pub(crate) async fn ask(&mut self, sql: &str) -> String {
        let first = |message: &SimpleQueryMessage| {
            if let SimpleQueryMessage::Row(row) = message {
                row.get(0).map(String::from)
            } else {
                None
            }
        };
        let answer = async {
            match self {
                Self::Mysql(conn) => conn
                    .query_first::<String, _>(sql)
                    .await
                    .map_err(mysql_error),
                Self::Pgsql(client) => client
                    .simple_query(sql)
                    .await
                    .map(|all| all.iter().find_map(first))
                    .map_err(pgsql_error),
            }
        };
        let answer = tokio::time::timeout(LIMIT, answer)
            .await
            .unwrap_or_else(|_| panic!("{sql} hangs"));
        answer.map_or_else(
            |error| error,
            |value| value.map_or("ok".into(), |value| format!("ok {value}")),
        )
    }

    /// Like [`Self::ask`] with a prepared statement, but returns no value.
    pub(crate) async fn execute(&mut self, sql: &str) -> String {
        let answer = match self {
            Self::Mysql(conn) => conn.exec_drop(sql, ()).await.map_err(mysql_error),
            Self::Pgsql(client) => client
                .execute(sql, &[])
                .await
                .map(drop)
                .map_err(pgsql_error),
        };
        answer.err().unwrap_or("ok".into())
    }

    /// The answer must begin with `expected`.
    pub(crate) async fn gets(&mut self, sql: &str, expected: &str) {
        let answer = self.ask(sql).await;
        assert!(
            answer.starts_with(expected),
            "{sql}: {answer}, not {expected}"
        );
    }

    /// Runs [`Self::gets`] in the background.
    pub(crate) fn will_get(mut self, sql: &str, expected: &str) -> JoinHandle<Self> {
        let sql = sql.to_owned();
        let expected = expected.to_owned();
        tokio::spawn(async move {
            self.gets(&sql, &expected).await;
            self
        })
    }

    pub(crate) async fn run(&mut self, statements: &[&str]) {
        for sql in statements {
            self.gets(sql, "ok").await;
        }
    }

    /// The connection's id in the greeting.
    pub(crate) fn mysql_id(&self) -> u32 {
        let Self::Mysql(conn) = self else {
            panic!("not a MySQL client");
        };
        conn.id()
    }

    /// When it is awaited: KILL QUERY or a CancelRequest for this client, at `port`.
    pub(crate) fn cancel(&self, port: u16) -> futures::future::BoxFuture<'static, ()> {
        match self {
            Self::Mysql(conn) => {
                let kill = format!("KILL QUERY {}", conn.id());
                Box::pin(async move {
                    Self::connect(Protocol::Mysql, port)
                        .await
                        .expect("demo logs in")
                        .run(&[&kill])
                        .await
                })
            }
            Self::Pgsql(client) => {
                let token = client.cancel_token();
                Box::pin(async move {
                    token
                        .cancel_query(NoTls)
                        .await
                        .expect("the request is sent")
                })
            }
        }
    }
}

fn mysql_error(error: mysql_async::Error) -> String {
    if let mysql_async::Error::Server(error) = error {
        format!("{} {}", error.code, error.message)
    } else {
        format!("closed: {error}")
    }
}

fn pgsql_error(error: tokio_postgres::Error) -> String {
    error
        .as_db_error()
        .map_or(format!("closed: {error}"), |error| {
            format!("{} {}", error.code().code(), error.message())
        })
}

/// Waits for the answer of [`Client::will_get`], and returns the client.
pub(crate) async fn answered(client: JoinHandle<Client>) -> Client {
    client.await.expect("the answer is the expected one")
}
