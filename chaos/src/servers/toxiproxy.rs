//! toxiproxy in front of one server.

use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{directory, words};
use crate::process::{Process, connects, free_port, run};

/// A running toxiproxy with one proxy.
#[derive(Debug)]
pub struct Toxiproxy {
    /// Port on 127.0.0.1 that leads to the server.
    pub port: u16,
    api: u16,
    _process: Process,
    _dir: TempDir,
}

impl Toxiproxy {
    /// Starts it in front of `server` (`host:port`).
    ///
    /// # Panics
    /// When it is not installed.
    #[must_use]
    pub fn start(server: &str) -> Self {
        let program = std::env::var("QUORUMSQL_TOXIPROXY").expect("QUORUMSQL_TOXIPROXY names toxiproxy's server; deploy/test sets it");
        let (dir, api) = (directory("toxiproxy"), free_port());
        let argv = words(&[&program, "-host", "127.0.0.1", "-port", &api.to_string()]);
        let mut process = Process::start("toxiproxy", None, &argv, &dir.path().join("log"));
        process.wait_ready(Duration::from_secs(60), || connects(&format!("127.0.0.1:{api}")));
        let proxy = Self { port: free_port(), api, _process: process, _dir: dir };
        proxy.post("proxies", &json!({"name": "server", "listen": proxy.address(), "upstream": server}));
        proxy
    }

    /// `127.0.0.1:port`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Spoils what the server sends, e.g. `("latency", "latency", 900)` or `("reset_peer", "timeout", 0)`.
    pub fn add_toxic(&self, kind: &str, attribute: &str, value: u64) {
        self.post("proxies/server/toxics", &json!({"type": kind, "attributes": {attribute: value}}));
    }

    /// Removes all toxics.
    pub fn heal(&self) {
        self.post("reset", &json!({}));
    }

    fn post(&self, path: &str, body: &Value) {
        let _answer = run(&["curl", "-sSf", "-d", &body.to_string(), &format!("http://127.0.0.1:{}/{path}", self.api)]);
    }
}
