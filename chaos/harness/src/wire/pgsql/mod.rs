//! A PostgreSQL client that sends and reads single messages.
//!
//! Methods that return a `Result` report a lost connection as an [`io::Error`]. The others are for
//! tests that expect a certain dialogue, and panic on anything else.

mod login;
mod requests;
mod responses;

use std::io;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, ToSocketAddrs};

pub use login::Login;
pub use requests::*;
pub use responses::*;

/// Ends a hang. The limit is longer than any that a test sets itself.
const LIMIT: Duration = Duration::from_secs(300);

/// A connection to a node or a server.
pub struct Connection {
    /// For bytes that are no whole messages.
    pub socket: TcpStream,
    /// The session's key, after the login.
    pub key: CancelKey,
    received: BytesMut,
}

impl Connection {
    /// Connects, and sends nothing.
    pub async fn open(address: impl ToSocketAddrs) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(Self {
            socket,
            key: CancelKey::default(),
            received: BytesMut::new(),
        })
    }

    /// Logs in with the startup `parameters` that follow the user's name. Returns the messages
    /// after the authentication, of which ReadyForQuery is the last.
    pub async fn log_in(
        &mut self,
        (user, password): (&str, &str),
        parameters: &[(&str, &str)],
    ) -> Result<Vec<Message>> {
        let parameters = [&[("user", user)], parameters].concat();
        self.try_send(&[startup(&parameters)]).await?;
        let mut login = Login::new(user, password);
        let mut welcome = Vec::new();
        while !login.is_complete {
            let (tag, body) = self.receive().await?;
            self.try_send(&[login.on_message(tag, &body)?]).await?;
            if tag != b'R' {
                welcome.push((tag, body));
            }
        }
        self.key = login.key;
        Ok(welcome)
    }

    /// Sends the messages in one write.
    pub async fn try_send(&mut self, messages: &[Vec<u8>]) -> io::Result<()> {
        within_limit("a write", self.socket.write_all(&messages.concat())).await
    }

    /// Reads the next message.
    pub async fn receive(&mut self) -> Result<Message> {
        within_limit(
            "a message",
            read_message(&mut self.socket, &mut self.received),
        )
        .await
    }

    /// Sends the messages in one write, which must succeed.
    pub async fn send(&mut self, messages: &[Vec<u8>]) {
        self.try_send(messages).await.expect("an open connection");
    }

    /// Reads the next message, or returns `None` at the end of the connection.
    pub async fn next(&mut self) -> Option<Message> {
        match self.receive().await {
            Ok(message) => Some(message),
            Err(error) if error.is::<io::Error>() => None,
            Err(error) => panic!("{error}"),
        }
    }

    /// Sends a Query without waiting for the answer.
    pub async fn query(&mut self, sql: &str) {
        self.send(&[query(sql)]).await;
    }

    /// Sends a Query, and returns the [tags](Self::tags) of the answer.
    pub async fn ask(&mut self, sql: &str) -> String {
        self.query(sql).await;
        self.tags().await
    }

    /// Reads up to and including ReadyForQuery, or to the end of the connection.
    pub async fn messages(&mut self) -> Vec<Message> {
        self.messages_until(b'Z').await
    }

    async fn messages_until(&mut self, last: u8) -> Vec<Message> {
        let mut messages = Vec::new();
        while let Some((tag, body)) = self.next().await {
            messages.push((tag, body));
            if tag == last {
                break;
            }
        }
        messages
    }

    /// Reads up to ReadyForQuery, and returns the tags and then the transaction status, such as
    /// `TDCZI`. Parameters and notices are left out.
    pub async fn tags(&mut self) -> String {
        self.tags_until(b'Z').await
    }

    /// Like [`tags`](Self::tags), up to and including the first message with the tag `last`.
    pub async fn tags_until(&mut self, last: u8) -> String {
        let mut tags = String::new();
        for (tag, body) in self.messages_until(last).await {
            match tag {
                b'S' | b'N' => {}
                b'Z' => tags.extend(['Z', char::from(body[0])]),
                _ => tags.push(char::from(tag)),
            }
        }
        tags
    }

    /// Reads to the end of the connection. The last message must be an error, whose code and text
    /// are returned.
    pub async fn final_error(&mut self) -> (String, String) {
        let mut last = None;
        while let Some((tag, body)) = self.next().await {
            last = (tag == b'E').then(|| ErrorFields::decode(&body).expect("a well-formed error"));
        }
        let error = last.expect("an error before the end");
        (error.code, error.message)
    }

    /// Cancels what this session runs, with [`cancel_at`] the same address.
    pub async fn cancel(&self) {
        let address = self.socket.peer_addr().expect("an open connection");
        let outcome = cancel_at(address, &self.key).await;
        outcome.expect("the cancel request is taken");
    }
}

/// Sends a cancel request on a new connection, and waits for the close that confirms it.
pub async fn cancel_at(address: impl ToSocketAddrs, key: &CancelKey) -> Result<()> {
    let mut connection = Connection::open(address).await?;
    connection.try_send(&[cancel_request(key)]).await?;
    let answered = within_limit("the close", connection.socket.read(&mut [0])).await?;
    ensure!(answered == 0, "a cancel request was answered");
    Ok(())
}

async fn within_limit<T>(what: &str, future: impl Future<Output = T>) -> T {
    let outcome = tokio::time::timeout(LIMIT, future).await;
    outcome.unwrap_or_else(|_| panic!("waited {} s for {what}", LIMIT.as_secs()))
}
