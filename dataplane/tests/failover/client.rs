//! A client of either protocol whose answers are texts.

use std::time::{Duration, Instant};

use mysql_async::prelude::Queryable as _;
use quorumsql_config::Protocol;
use tokio::task::JoinHandle;
use tokio_postgres::{NoTls, SimpleQueryMessage};

/// Nothing takes longer unless it hangs.
pub(crate) const LIMIT: Duration = Duration::from_secs(90);

pub(crate) enum Client {
    Mysql(mysql_async::Conn),
    Pgsql(tokio_postgres::Client),
}

impl Client {
    pub(crate) async fn connect(protocol: Protocol, port: u16) -> Result<Self, String> {
        if protocol == Protocol::Mysql {
            // With these options it sends no statement of its own.
            let url = format!(
                "mysql://demo:demo@127.0.0.1:{port}/demo?prefer_socket=false&max_allowed_packet=1048576&wait_timeout=600"
            );
            return mysql_async::Conn::from_url(url)
                .await
                .map(Self::Mysql)
                .map_err(mysql_error);
        }
        let url = format!("postgres://demo:demo@127.0.0.1:{port}/demo");
        let (client, connection) = tokio_postgres::connect(&url, NoTls)
            .await
            .map_err(pgsql_error)?;
        tokio::spawn(connection);
        Ok(Self::Pgsql(client))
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

    /// The same as a prepared statement, without its value.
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

    /// The same while the test goes on.
    pub(crate) fn will_get(mut self, sql: &str, expected: &str) -> JoinHandle<Self> {
        let (sql, expected) = (sql.to_owned(), expected.to_owned());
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

/// The client of [`Client::will_get`], once it has got it.
pub(crate) async fn answered(client: JoinHandle<Client>) -> Client {
    client.await.expect("the answer is the expected one")
}

pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + LIMIT;
    while !condition() {
        assert!(Instant::now() < end, "waited for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await; // the pause between two looks at the condition
    }
}
