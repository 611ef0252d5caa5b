//! A client for sustained load on the database `demo`. Unlike [`crate::client::Client`], it keeps
//! the driver's cache of prepared statements, and converts no values.

use anyhow::Context as _;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, Row};

use crate::client::{Protocol, pgsql_login};

/// A connection of either protocol.
pub enum DemoClient {
    /// A connection of `mysql_async`.
    Mysql(Box<Conn>),
    /// A connection of `tokio_postgres`.
    Pgsql(tokio_postgres::Client),
}

impl DemoClient {
    /// Logs in as demo, without TLS.
    pub async fn connect(protocol: Protocol, host: &str, port: u16) -> anyhow::Result<Self> {
        Self::connect_as(protocol, host, port, "demo").await
    }

    /// Logs in to the database `demo`. The password is the user's name.
    pub async fn connect_as(
        protocol: Protocol,
        host: &str,
        port: u16,
        user: &str,
    ) -> anyhow::Result<Self> {
        match protocol {
            Protocol::Mysql => Ok(Self::Mysql(Box::new(
                Conn::new(mysql_options(host, port, user, Some("demo"))).await?,
            ))),
            Protocol::Pgsql => {
                let settings =
                    format!("host={host} port={port} user={user} password={user} dbname=demo");
                Ok(Self::Pgsql(pgsql_login(&settings).await?))
            }
        }
    }

    /// Runs one query and returns the size of the values in bytes.
    pub async fn read(&mut self, sql: &str) -> anyhow::Result<u64> {
        match self {
            Self::Mysql(conn) => {
                let sum = |sum: u64, row: Row| {
                    let lengths = row.unwrap().into_iter().map(|value| {
                        if let mysql_async::Value::Bytes(b) = value {
                            b.len()
                        } else {
                            0
                        }
                    });
                    sum + lengths.sum::<usize>() as u64
                };
                Ok(conn.query_fold(sql, 0, sum).await?)
            }
            Self::Pgsql(client) => {
                let messages = client.simple_query(sql).await?;
                let length = |message: &tokio_postgres::SimpleQueryMessage| match message {
                    tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map_or(0, str::len),
                    _ => 0,
                };
                Ok(messages.iter().map(length).sum::<usize>() as u64)
            }
        }
    }
}

/// The options of a MySQL login whose password is the user's name.
#[must_use]
pub fn mysql_options(host: &str, port: u16, user: &str, database: Option<&str>) -> OptsBuilder {
    // The driver would query the last two settings at each login.
    crate::client::mysql_login((host, port), (user, user))
        .db_name(database)
        .max_allowed_packet(Some(16 << 20))
        .wait_timeout(Some(28_800))
}

/// Runs statements without results, one after the other.
pub async fn execute(conn: &mut Conn, statements: &[String]) -> anyhow::Result<()> {
    for sql in statements {
        conn.query_drop(sql)
            .await
            .with_context(|| sql.chars().take(200).collect::<String>())?;
    }
    Ok(())
}
