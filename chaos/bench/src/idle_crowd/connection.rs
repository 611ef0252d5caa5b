//! The least that a client needs of either protocol. A driver would derive the SCRAM key anew for
//! each login, which takes ten times the node's work, and would keep buffers for each idle client.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock, Mutex};

use anyhow::{Context as _, ensure};
use quorumsql_harness::wire::mysql::{EOF, ERR, Login, OK, command, frame};
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::handshake::{Greeting, NATIVE};
use quorumsql_wire::pgsql::auth::{CleartextPolicy, ClientAuth};
use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::client_keys::KnownKeys;
use quorumsql_wire::pgsql::{frontend, startup};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use crate::rig::Protocol;

/// The user name, the password and the database.
const DEMO: &str = "demo";
const MYSQL_LOGIN: Login = Login {
    capabilities: Capabilities::PROTOCOL_41
        .with(Capabilities::LONG_PASSWORD)
        .with(Capabilities::SECURE_CONNECTION)
        .with(Capabilities::PLUGIN_AUTH),
    schema: None,
    plugin: Some(NATIVE),
    ..Login::DEMO
};

static KEYS: LazyLock<Arc<Mutex<KnownKeys>>> = LazyLock::new(Arc::default);

/// The outcome of a statement: success, or the text of the error.
pub(super) type Answer = Result<(), String>;

/// A client that has logged in.
pub(super) struct Connection {
    protocol: Protocol,
    socket: TcpStream,
}

impl Connection {
    pub(super) async fn open(
        protocol: Protocol,
        from: Ipv4Addr,
        to: SocketAddr,
    ) -> anyhow::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let mut socket = socket.connect(to).await?;
        let mut dialogue = Dialogue::new(protocol, &mut socket);
        match protocol {
            Protocol::Mysql => dialogue.log_in_to_mysql().await?,
            Protocol::Pgsql => dialogue.log_in_to_pgsql().await?,
        }
        Ok(Self { protocol, socket })
    }

    /// Runs one statement. Fails only if the connection is lost.
    pub(super) async fn query(&mut self, sql: &str) -> anyhow::Result<Answer> {
        let mut dialogue = Dialogue::new(self.protocol, &mut self.socket);
        match self.protocol {
            Protocol::Mysql => dialogue.query_mysql(sql).await,
            Protocol::Pgsql => dialogue.query_pgsql(sql).await,
        }
    }

    /// Waits until the node closes the connection, or announces that.
    pub(super) async fn ended(&mut self) {
        let _any_outcome = self.socket.read(&mut [0]).await;
    }
}

/// An exchange of messages. The buffer is freed when the exchange ends.
struct Dialogue<'a> {
    protocol: Protocol,
    socket: &'a mut TcpStream,
    received: Vec<u8>,
    taken: usize,
}

impl<'a> Dialogue<'a> {
    fn new(protocol: Protocol, socket: &'a mut TcpStream) -> Self {
        Self {
            protocol,
            socket,
            received: Vec::with_capacity(1024),
            taken: 0,
        }
    }

    /// Reads the next message. Returns the tag (for MySQL the first byte) and the bytes after the
    /// header.
    async fn next(&mut self) -> anyhow::Result<(u8, &[u8])> {
        loop {
            let unread = &self.received[self.taken..];
            let header = match (self.protocol, unread) {
                (Protocol::Mysql, &[a, b, c, _, first, ..]) => {
                    Some((first, 4, 4 + u32::from_le_bytes([a, b, c, 0]) as usize))
                }
                (Protocol::Pgsql, &[tag, a, b, c, d, ..]) => {
                    Some((tag, 5, 1 + u32::from_be_bytes([a, b, c, d]) as usize))
                }
                _ => None,
            };
            if let Some((kind, start, end)) = header
                && end <= unread.len()
            {
                let body = self.taken + start..self.taken + end;
                self.taken = body.end;
                return Ok((kind, self.received.get(body).context("a bad length")?));
            }
            let count = self.socket.read_buf(&mut self.received).await?;
            ensure!(count > 0, "the node has closed the connection");
        }
    }

    async fn log_in_to_mysql(&mut self) -> anyhow::Result<()> {
        let (first, greeting) = self.next().await?;
        ensure!(first != ERR, "{}", text(greeting));
        let (response, _) = MYSQL_LOGIN.respond(&Greeting::decode(greeting)?)?;
        self.socket.write_all(&frame(1, &response)).await?;
        let (first, answer) = self.next().await?;
        ensure!(first == OK, "{}", text(answer));
        Ok(())
    }

    async fn query_mysql(&mut self, sql: &str) -> anyhow::Result<Answer> {
        let query = command(byte::QUERY, sql.as_bytes());
        self.socket.write_all(&query).await?;
        let mut has_columns = false;
        loop {
            match self.next().await? {
                (ERR, error) => return Ok(Err(text(error))),
                (OK, _) if !has_columns => return Ok(Ok(())),
                (EOF, _) if std::mem::replace(&mut has_columns, true) => return Ok(Ok(())),
                _ => {}
            }
        }
    }

    async fn log_in_to_pgsql(&mut self) -> anyhow::Result<()> {
        let mut auth =
            ClientAuth::new(DEMO, DEMO, CleartextPolicy::Refuse).remembering(Arc::clone(&KEYS));
        let mut out = Vec::new();
        startup::startup_message(&mut out, [("user", DEMO), ("database", DEMO)]);
        loop {
            self.socket.write_all(&out).await?;
            out.clear();
            match self.next().await? {
                // The password is no secret, so the nonce need not be random.
                (tag::AUTHENTICATION, request) => {
                    auth.on_request(request, &[0; _], &mut out)?;
                }
                (tag::READY, _) => return Ok(()),
                (kind, body) => ensure!(kind != tag::ERROR, "{}", text(body)),
            }
        }
    }

    async fn query_pgsql(&mut self, sql: &str) -> anyhow::Result<Answer> {
        let mut out = Vec::new();
        let mut answer = Ok(());
        frontend::query(&mut out, sql.as_bytes());
        self.socket.write_all(&out).await?;
        loop {
            match self.next().await? {
                (tag::ERROR, error) => answer = Err(text(error)),
                (tag::READY, _) => return Ok(answer),
                _ => {}
            }
        }
    }
}

/// The readable part of an error message.
fn text(message: &[u8]) -> String {
    String::from_utf8_lossy(message).replace(|it: char| !it.is_ascii_graphic(), " ")
}
