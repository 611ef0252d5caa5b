//! toxiproxy, with any number of proxies or in front of one database.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{directory, words};
use crate::process::{Process, connects, free_port};

const LIMIT: Duration = Duration::from_secs(60);

/// A running toxiproxy.
#[derive(Debug)]
pub struct ToxiproxyServer {
    api: u16,
    _process: Process,
    _dir: TempDir,
}

impl ToxiproxyServer {
    /// Starts the program that `QUORUMSQL_TOXIPROXY` names, or the one that `deploy/test` has installed, without proxies.
    ///
    /// # Panics
    /// When toxiproxy is not installed.
    #[must_use]
    pub fn start() -> Self {
        let program = std::env::var("QUORUMSQL_TOXIPROXY")
            .unwrap_or_else(|_| "target/deploy/toxiproxy/server".into());
        let dir = directory("toxiproxy");
        let api = free_port();
        let argv = words(&[
            "env",
            "LOG_LEVEL=fatal",
            &program,
            "-host",
            "127.0.0.1",
            "-port",
            &api.to_string(),
        ]);
        let mut process = Process::start("toxiproxy", None, &argv, &dir.path().join("log"));
        process.wait_ready(LIMIT, || connects(&format!("127.0.0.1:{api}")));
        Self {
            api,
            _process: process,
            _dir: dir,
        }
    }

    /// Calls toxiproxy's HTTP API.
    ///
    /// # Errors
    /// When toxiproxy refuses the call, or does not answer.
    pub fn call(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<()> {
        let body = body.to_string();
        let mut answer = String::new();
        let mut socket =
            TcpStream::connect(("127.0.0.1", self.api)).context("toxiproxy has ended")?;
        socket.set_read_timeout(Some(LIMIT))?;
        socket.write_all(
            format!(
                "{method} /{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
            .as_bytes(),
        )?;
        socket
            .read_to_string(&mut answer)
            .with_context(|| format!("toxiproxy does not answer {method} /{path}"))?;
        ensure!(
            answer.starts_with("HTTP/1.0 2"),
            "toxiproxy refuses {method} /{path} {body}: {answer}"
        );
        Ok(())
    }
}

/// A running toxiproxy with one proxy.
#[derive(Debug)]
pub struct Toxiproxy {
    /// Port on 127.0.0.1 that leads to the server.
    pub port: u16,
    server: ToxiproxyServer,
}

impl Toxiproxy {
    /// Starts toxiproxy in front of `server` (`host:port`).
    ///
    /// # Panics
    /// When toxiproxy is not installed.
    #[must_use]
    pub fn start(server: &str) -> Self {
        let proxy = Self {
            port: free_port(),
            server: ToxiproxyServer::start(),
        };
        proxy.post(
            "proxies",
            &json!({"name": "server", "listen": proxy.address(), "upstream": server}),
        );
        proxy
    }

    /// `127.0.0.1:port`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Spoils what the server sends, e.g. `("latency", "latency", 900)` or `("reset_peer", "timeout", 0)`.
    pub fn add_toxic(&self, kind: &str, attribute: &str, value: u64) {
        self.post(
            "proxies/server/toxics",
            &json!({"type": kind, "attributes": {attribute: value}}),
        );
    }

    /// Removes all toxics.
    pub fn heal(&self) {
        self.post("reset", &json!({}));
    }

    fn post(&self, path: &str, body: &Value) {
        self.server
            .call("POST", path, body)
            .expect("toxiproxy takes the call");
    }
}
