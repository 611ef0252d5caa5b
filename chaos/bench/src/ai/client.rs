//! An MCP client over one kept HTTP connection, which does the same for every server.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

/// The newest revision that all three servers speak.
const REVISION: &str = "2025-06-18";

/// Longest wait for an answer.
const PATIENCE: Duration = Duration::from_secs(60);

/// The address of a server, and the token for requests.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) address: String,
    pub(super) token: Option<String>,
}

pub(super) struct Client {
    stream: BufReader<TcpStream>,
    /// The lines that every request has.
    headers: String,
}

impl Client {
    /// Connects, without `initialize`.
    pub(super) fn connect(endpoint: &Endpoint) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(&endpoint.address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut headers = format!(
            "POST /mcp HTTP/1.1\r\nHost: {}\r\nContent-Type: application/json\r\n\
             Accept: application/json, text/event-stream\r\nMCP-Protocol-Version: {REVISION}\r\n",
            endpoint.address
        );
        if let Some(token) = &endpoint.token {
            headers += &format!("Authorization: Bearer {token}\r\n");
        }
        let stream = BufReader::new(stream);
        Ok(Self { stream, headers })
    }

    /// Connects and shakes hands.
    pub(super) fn initialize(endpoint: &Endpoint) -> anyhow::Result<Self> {
        let mut client = Self::connect(endpoint)?;
        let hello = json!({
            "protocolVersion": REVISION,
            "capabilities": {},
            "clientInfo": {"name": "bench", "version": "1"},
        });
        client.request("initialize", &hello)?;
        Ok(client)
    }

    /// The result of a request.
    pub(super) fn request(&mut self, method: &str, params: &Value) -> anyhow::Result<Value> {
        let body = self.exchange(method, params)?.1;
        let event = body
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("data:"));
        let mut answer: Value = serde_json::from_str(event.unwrap_or(&body))
            .with_context(|| format!("{method}: {body}"))?;
        let result = answer["result"].take();
        ensure!(
            !result.is_null() && result["isError"] != true,
            "{method}: {body}"
        );
        Ok(result)
    }

    /// The text that a model gets from a call, given as its `name` and `arguments`.
    pub(super) fn text(&mut self, call: &Value) -> anyhow::Result<String> {
        let result = self.request("tools/call", call)?;
        let blocks = result["content"].as_array().into_iter().flatten();
        let texts: Vec<_> = blocks.filter_map(|block| block["text"].as_str()).collect();
        Ok(texts.join("\n"))
    }

    /// Sends a request, and returns the answer's status and body.
    pub(super) fn exchange(
        &mut self,
        method: &str,
        params: &Value,
    ) -> anyhow::Result<(u16, String)> {
        let body =
            json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).to_string();
        let request = format!(
            "{}Content-Length: {}\r\n\r\n{body}",
            self.headers,
            body.len()
        );
        self.stream.get_mut().write_all(request.as_bytes())?;
        let status = self.line()?;
        let status = status.get(9..12).context("no HTTP status")?.parse()?;
        let mut length = None;
        loop {
            let line = self.line()?.to_ascii_lowercase();
            if line.is_empty() {
                break;
            }
            if let Some(digits) = line.strip_prefix("content-length:") {
                length = Some(digits.trim().parse()?);
            }
        }
        let mut body = Vec::new();
        match length {
            Some(length) => self.read(length, &mut body)?,
            None => self.read_chunks(&mut body)?,
        }
        Ok((status, String::from_utf8(body)?))
    }

    fn read_chunks(&mut self, body: &mut Vec<u8>) -> anyhow::Result<()> {
        loop {
            let length = u64::from_str_radix(&self.line()?, 16)?;
            self.read(length, body)?;
            self.line()?;
            if length == 0 {
                return Ok(());
            }
        }
    }

    fn read(&mut self, length: u64, body: &mut Vec<u8>) -> anyhow::Result<()> {
        (&mut self.stream).take(length).read_to_end(body)?;
        Ok(())
    }

    fn line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        ensure!(
            self.stream.read_line(&mut line)? > 0,
            "the server has closed"
        );
        Ok(line.trim_end().to_owned())
    }
}
