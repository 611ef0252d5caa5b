//! Clients of our own: admin connections, idle ones that have run one query, and readers of big results.

use std::sync::Arc;

use anyhow::Context as _;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, Row, SslOpts};
use quorumsql_harness::client::pgsql_login;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::rig::{Protocol, Way};

/// Most logins at once: a server with one thread a connection is not to be measured while it drowns.
const LOGINS: usize = 32;

/// A connection of either protocol.
pub(crate) enum Client {
    Mysql(Box<Conn>),
    Pgsql(tokio_postgres::Client),
}

impl Client {
    /// Logs in as demo. Only MySQL's client speaks TLS.
    pub(crate) async fn over(protocol: Protocol, way: &Way) -> anyhow::Result<Self> {
        if way.tls.is_none() {
            return Self::connect(protocol, &way.host, way.port).await;
        }
        let tls = SslOpts::default().with_danger_accept_invalid_certs(true);
        let options = mysql(&way.host, way.port, "demo", Some("demo")).ssl_opts(tls);
        Ok(Self::Mysql(Box::new(Conn::new(options).await?)))
    }

    /// Logs in as demo, without TLS.
    pub(crate) async fn connect(protocol: Protocol, host: &str, port: u16) -> anyhow::Result<Self> {
        Self::connect_as(protocol, host, port, "demo").await
    }

    /// Logs in to the database `demo`. The password is the user's name.
    pub(crate) async fn connect_as(
        protocol: Protocol,
        host: &str,
        port: u16,
        user: &str,
    ) -> anyhow::Result<Self> {
        match protocol {
            Protocol::Mysql => Ok(Self::Mysql(Box::new(
                Conn::new(mysql(host, port, user, Some("demo"))).await?,
            ))),
            Protocol::Pgsql => {
                let settings =
                    format!("host={host} port={port} user={user} password={user} dbname=demo");
                Ok(Self::Pgsql(pgsql_login(&settings).await?))
            }
        }
    }

    /// Runs one query and returns the size of the values in bytes.
    pub(crate) async fn read(&mut self, sql: &str) -> anyhow::Result<u64> {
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

fn mysql(host: &str, port: u16, user: &str, database: Option<&str>) -> OptsBuilder {
    let options = OptsBuilder::default()
        .ip_or_hostname(host)
        .tcp_port(port)
        .user(Some(user))
        .pass(Some(user))
        .db_name(database);
    // The driver would query these two settings at each login.
    options
        .prefer_socket(false)
        .max_allowed_packet(Some(16 << 20))
        .wait_timeout(Some(28_800))
}

/// A client on the MySQL port of the node at `host`.
pub(crate) async fn traffic(host: &str) -> anyhow::Result<Conn> {
    Conn::new(mysql(host, 6033, "demo", Some("demo")))
        .await
        .with_context(|| format!("no login on the MySQL port of {host}"))
}

/// Runs statements without results, one after the other.
pub(crate) async fn execute(conn: &mut Conn, statements: &[String]) -> anyhow::Result<()> {
    for sql in statements {
        conn.query_drop(sql)
            .await
            .with_context(|| sql.chars().take(200).collect::<String>())?;
    }
    Ok(())
}

/// `count` connections that have run one query each.
pub(crate) async fn idle(
    protocol: Protocol,
    way: &Way,
    count: usize,
) -> anyhow::Result<Vec<Client>> {
    let (places, mut logins) = (Arc::new(Semaphore::new(LOGINS)), JoinSet::new());
    for _ in 0..count {
        let (way, places) = (way.clone(), places.clone());
        logins.spawn(async move {
            let _place = places.acquire().await?;
            let mut client = Client::over(protocol, &way).await?;
            client.read("SELECT 1").await?;
            anyhow::Ok(client)
        });
    }
    let mut clients = Vec::with_capacity(count);
    while let Some(client) = logins.join_next().await {
        clients.push(client?.with_context(|| {
            format!(
                "idle client {} of {count} through {}",
                clients.len() + 1,
                way.name
            )
        })?);
    }
    Ok(clients)
}
