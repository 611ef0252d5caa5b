//! A client that sends and reads single messages.

use quorumsql_wire::pgsql::auth::{CleartextPolicy, ClientAuth, ClientStep};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::{frame, frontend, startup};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::Plane;

/// The end of a Bind without parameters.
pub(crate) const NO_VALUES: &[u8] = &[0; 6];

/// Parse, Bind and Execute of the unnamed statement, without parameters and without Sync.
pub(crate) fn run_unnamed(out: &mut Vec<u8>, sql: &str) {
    frontend::parse(out, b"", sql.as_bytes(), b"");
    run_prepared(out, b"");
}

/// Bind and Execute of a prepared statement, without parameters and without Sync.
pub(crate) fn run_prepared(out: &mut Vec<u8>, name: &[u8]) {
    frontend::bind(out, b"", name, NO_VALUES);
    frontend::execute(out, b"", 0);
}

pub(crate) fn copy_data(out: &mut Vec<u8>, data: &[u8]) {
    frame::encode(out, b'd', |out| out.extend_from_slice(data));
}

pub(crate) fn copy_done(out: &mut Vec<u8>) {
    frame::encode(out, b'c', |_| {});
}

/// A client made of bytes.
pub(crate) struct Raw {
    pub(crate) socket: TcpStream,
    buffer: Vec<u8>,
    /// The body of `BackendKeyData`.
    pub(crate) key: Vec<u8>,
}

impl Raw {
    pub(crate) async fn open(port: u16) -> Self {
        Self {
            socket: TcpStream::connect(("127.0.0.1", port)).await.unwrap(),
            buffer: Vec::new(),
            key: Vec::new(),
        }
    }

    pub(crate) async fn login(plane: &Plane) -> Self {
        let raw = Self::login_at(plane.port).await;
        assert_eq!(raw.key[0], 3, "process ids carry the slot");
        raw
    }

    pub(crate) async fn login_at(port: u16) -> Self {
        Self::login_with(port, &[]).await
    }

    /// With more parameters at start-up.
    pub(crate) async fn login_with(port: u16, more: &[(&str, &str)]) -> Self {
        Self::login_as(port, &[&[("client_encoding", "UTF8")], more].concat()).await
    }

    /// With no parameters but the user, the database and `more`.
    pub(crate) async fn login_as(port: u16, more: &[(&str, &str)]) -> Self {
        let mut raw = Self::open(port).await;
        let demo = [("user", "demo"), ("database", "demo")];
        let parameters = demo.into_iter().chain(more.iter().copied());
        raw.send(|out| startup::startup_message(out, parameters))
            .await;
        let mut auth = ClientAuth::new("demo", "demo", CleartextPolicy::Refuse);
        loop {
            let (tag, body) = raw.next().await.unwrap();
            assert_eq!(tag, b'R', "{}", String::from_utf8_lossy(&body));
            let mut out = Vec::new();
            let step = auth.on_request(&body, &[7; 18], &mut out).unwrap();
            raw.socket.write_all(&out).await.unwrap();
            if step == ClientStep::Done {
                break;
            }
        }
        loop {
            match raw.next().await.unwrap() {
                (b'K', body) => raw.key = body,
                (b'Z', _) => break,
                (tag, _) => assert_eq!(tag, b'S'),
            }
        }
        raw
    }

    /// Sends a cancel request for what this client runs, and waits for its end.
    pub(crate) async fn cancel(&self, plane: &Plane) {
        let mut other = Self::open(plane.port).await;
        let (pid, secret) = self.key.split_at(4);
        other
            .send(|out| {
                startup::cancel_request(out, u32::from_be_bytes(pid.try_into().unwrap()), secret)
            })
            .await;
        assert!(
            other.next().await.is_none(),
            "a cancel request is not answered"
        );
    }

    pub(crate) async fn send(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut out = Vec::new();
        encode(&mut out);
        self.socket.write_all(&out).await.unwrap();
    }

    /// Sends a Query without waiting for the answer.
    pub(crate) async fn query(&mut self, sql: &str) {
        self.send(|out| frontend::query(out, sql.as_bytes())).await;
    }

    /// Sends a Query and returns the tags of the answer.
    pub(crate) async fn ask(&mut self, sql: &str) -> String {
        self.query(sql).await;
        self.tags().await
    }

    /// The next message; `None` = closed.
    pub(crate) async fn next(&mut self) -> Option<(u8, Vec<u8>)> {
        loop {
            if let Some(frame) = frame::decode(&self.buffer, usize::MAX).unwrap() {
                let message = (frame.tag, frame.body.to_vec());
                let size = frame.size();
                self.buffer.drain(..size);
                return Some(message);
            }
            if self.socket.read_buf(&mut self.buffer).await.unwrap_or(0) == 0 {
                return None;
            }
        }
    }

    /// The messages up to and with ReadyForQuery, or up to the end of the connection.
    pub(crate) async fn messages(&mut self) -> Vec<(u8, Vec<u8>)> {
        self.messages_until(b'Z').await
    }

    async fn messages_until(&mut self, last: u8) -> Vec<(u8, Vec<u8>)> {
        let mut messages = Vec::new();
        while let Some((tag, body)) = self.next().await {
            messages.push((tag, body));
            if tag == last {
                break;
            }
        }
        messages
    }

    /// Tags up to ReadyForQuery, whose status follows its tag; parameters and notices are left out.
    pub(crate) async fn tags(&mut self) -> String {
        self.tags_until(b'Z').await
    }

    pub(crate) async fn tags_until(&mut self, last: u8) -> String {
        let mut tags = String::new();
        for (tag, body) in self.messages_until(last).await {
            if !matches!(tag, b'S' | b'N') {
                tags.push(tag as char);
            }
            if tag == b'Z' {
                tags.push(body[0] as char);
            }
        }
        tags
    }

    /// Reads the final error, and checks that the connection then ends.
    pub(crate) async fn last_words(&mut self) -> (String, String) {
        let mut last = None;
        while let Some((tag, body)) = self.next().await {
            last = (tag == b'E').then(|| ErrorFields::decode(&body).unwrap());
        }
        let fields = last.expect("an error before the end");
        (fields.code, fields.message)
    }
}
