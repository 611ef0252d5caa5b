//! Clients that give up on a slow write, as when its commit waits for a replica. The node then stops
//! the statement on the server, which must acknowledge nothing that a failover could lose.

use std::future::pending;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_postgres::{CancelToken, NoTls};

use quorumsql_harness::client::Protocol;
use quorumsql_harness::demo_client::DemoClient;
use quorumsql_harness::ledger::Writer;

/// How long a write may take.
pub(super) const WRITE_LIMIT: Duration = Duration::from_millis(200);
/// A query rule must give statements with this word a `timeout` of [`WRITE_LIMIT`].
pub(super) const HURRIED: &str = "hurried";

#[derive(Clone, Copy)]
enum GiveUp {
    Leave,
    TimeOut,
    Cancel,
}

/// A client that takes the ways of giving up in turn.
pub(super) struct ImpatientClient {
    protocol: Protocol,
    host: String,
    port: u16,
    ways: [GiveUp; 3],
    session: Option<Session>,
}

/// A connection that is closed when this is dropped, even while a statement runs.
struct Session {
    client: DemoClient,
    cancel: Cancel,
    /// The task that owns the socket of a PostgreSQL connection.
    _socket: JoinSet<Result<(), tokio_postgres::Error>>,
}

enum Cancel {
    KillQuery(u32),
    Request(Box<CancelToken>),
}

impl ImpatientClient {
    pub(super) fn new(protocol: Protocol, host: String, port: u16) -> Self {
        Self {
            protocol,
            host,
            port,
            ways: [GiveUp::Leave, GiveUp::TimeOut, GiveUp::Cancel],
            session: None,
        }
    }
}

impl Writer for ImpatientClient {
    async fn write(&mut self, sql: &str) -> anyhow::Result<()> {
        let host = self.host.as_str();
        let port = self.port;
        let mut session = match self.session.take() {
            Some(session) => session,
            None => Session::open(self.protocol, host, port).await?,
        };
        let Session { client, cancel, .. } = &mut session;
        self.ways.rotate_left(1);
        match self.ways[0] {
            GiveUp::Leave => timeout(WRITE_LIMIT, client.read(sql)).await??,
            GiveUp::TimeOut => client.read(&format!("{sql} /* {HURRIED} */")).await?,
            GiveUp::Cancel => {
                // The statement's own answer counts, also if that is a success.
                let cancelling = async {
                    sleep(WRITE_LIMIT).await;
                    let _node_may_be_down = cancel.send(host, port).await;
                    pending().await
                };
                tokio::select! {
                    answer = client.read(sql) => answer?,
                    never = cancelling => never,
                }
            }
        };
        self.session = Some(session);
        Ok(())
    }
}

impl Session {
    async fn open(protocol: Protocol, host: &str, port: u16) -> anyhow::Result<Self> {
        let mut socket = JoinSet::new();
        let client = match protocol {
            Protocol::Mysql => DemoClient::connect(protocol, host, port).await?,
            Protocol::Pgsql => {
                let url = format!("postgres://demo:demo@{host}:{port}/demo");
                let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
                socket.spawn(connection);
                DemoClient::Pgsql(client)
            }
        };
        let cancel = match &client {
            DemoClient::Mysql(conn) => Cancel::KillQuery(conn.id()),
            DemoClient::Pgsql(client) => Cancel::Request(Box::new(client.cancel_token())),
        };
        Ok(Self {
            client,
            cancel,
            _socket: socket,
        })
    }
}

impl Cancel {
    async fn send(&self, host: &str, port: u16) -> anyhow::Result<()> {
        match self {
            Self::KillQuery(id) => {
                let mut killer = DemoClient::connect(Protocol::Mysql, host, port).await?;
                killer.read(&format!("KILL QUERY {id}")).await.map(drop)
            }
            Self::Request(token) => Ok(token.cancel_query(NoTls).await?),
        }
    }
}
