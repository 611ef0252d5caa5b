//! `quorumsql mcp-stdio`: a bridge for clients that start a program and cannot send a header or
//! trust a private authority. Each line of the input becomes one POST.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use quorumsql_host::{tls, user_file};
use quorumsql_tasks::{LocalBoxFuture, boxed};
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::codec::{FramedRead, LinesCodec};

/// The environment variable with the token, if no file is named. The token is not a flag, because
/// `ps` shows flags to all users.
const TOKEN_VARIABLE: &str = "QUORUMSQL_MCP_TOKEN";
/// The longest line: the highest `mcp-max_request_bytes`.
const MAX_LINE_BYTES: usize = 16 << 20;
/// The largest answer.
const MAX_ANSWER_BYTES: usize = 512 << 20;
/// The most concurrent requests; further lines wait.
const MAX_REQUESTS: usize = 16;
const CONNECT_TIME: Duration = Duration::from_secs(10);
/// The timeout of a request, above the highest `mcp-timeout_ms`.
const ANSWER_TIME: Duration = Duration::from_secs(330);

/// `mcp-stdio`
#[derive(clap::Args, Debug)]
pub struct StdioArgs {
    /// The MCP server.
    #[arg(long, value_name = "URL", default_value = "https://127.0.0.1:6071/mcp")]
    url: Uri,
    /// The authority of the node's certificate, DATA/tls/client-ca.pem [default: the system's].
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// File with the token of MCP TOKEN CREATE [default: the variable QUORUMSQL_MCP_TOKEN].
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

/// Relays until the input ends and every request has its answer.
pub fn run(args: &StdioArgs) -> LocalBoxFuture<'_, anyhow::Result<()>> {
    Box::pin(async move {
        let server = Arc::new(Server::new(args)?);
        let mut lines = FramedRead::new(
            tokio::io::stdin(),
            LinesCodec::new_with_max_length(MAX_LINE_BYTES),
        );
        let mut bridge = Bridge::default();
        let mut output = tokio::io::stdout();
        let mut is_open = true;
        loop {
            let answer = tokio::select! {
                line = lines.next(), if is_open && bridge.tasks.len() < MAX_REQUESTS => {
                    let line = line.transpose().context("cannot read the input")?;
                    is_open = line.is_some();
                    line.and_then(|line| bridge.on_line(&server, line))
                }
                Some(ended) = bridge.tasks.join_next() => ended.ok().flatten().inspect(|answer| bridge.on_answer(answer)),
                else => return Ok(()),
            };
            if let Some(answer) = answer {
                output.write_all(format!("{answer}\n").as_bytes()).await?;
                output.flush().await?;
            }
        }
    })
}

#[derive(Default)]
struct Bridge {
    tasks: JoinSet<Option<Value>>,
    /// The running requests, by the JSON of their ids.
    running: HashMap<String, AbortHandle>,
    /// The revision that `initialize` has agreed on, or that the last request named.
    version: Option<String>,
}

impl Bridge {
    /// Starts the request on one input line. Returns an immediate answer only for a line that is
    /// not JSON.
    fn on_line(&mut self, server: &Arc<Server>, line: String) -> Option<Value> {
        let message: Value = match serde_json::from_str(&line) {
            Ok(message) => message,
            Err(_) if line.trim().is_empty() => return None,
            Err(error) => {
                return Some(error_for(
                    &Value::Null,
                    -32700,
                    format!("Parse error: {error}"),
                ));
            }
        };
        let params = &message["params"];
        match message["method"].as_str() {
            // Closing the connection cancels the call on the node that runs it, even behind a load
            // balancer.
            Some("notifications/cancelled") => {
                self.running
                    .remove(&params["requestId"].to_string())?
                    .abort();
                return None;
            }
            Some("initialize") => self.version = None,
            _ => {}
        }
        if let Some(version) = params["_meta"]["io.modelcontextprotocol/protocolVersion"].as_str() {
            self.version = Some(version.into());
        }
        let server = server.clone();
        let version = self.version.clone();
        let id = message["id"].to_string();
        let task = self.tasks.spawn(boxed(async move {
            server.answer(&message, version, line).await
        }));
        self.running.retain(|_, task| !task.is_finished());
        self.running.insert(id, task);
        None
    }

    fn on_answer(&mut self, answer: &Value) {
        if let Some(version) = answer["result"]["protocolVersion"].as_str() {
            self.version = Some(version.into());
        }
    }
}

fn error_for(id: &Value, code: i32, message: String) -> Value {
    json!({"jsonrpc": "2.0", "id": id, "error": {"code": code, "message": message}})
}

struct Server {
    url: Uri,
    host: String,
    tls: Option<TlsConnector>,
    authorization: String,
}

impl Server {
    fn new(args: &StdioArgs) -> anyhow::Result<Self> {
        let host = args
            .url
            .host()
            .context("--url names no host")?
            .trim_matches(['[', ']']);
        let is_local = host == "localhost"
            || host
                .parse()
                .is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
        let tls = match args.url.scheme_str() {
            Some("https") => Some(Arc::new(tls::https_client(args.ca.as_deref())?).into()),
            Some("http") if is_local => None,
            _ => bail!(
                "--url must begin with https://, or the token would cross the network in clear"
            ),
        };
        let token = match &args.token_file {
            Some(file) => user_file::read_secret(file)
                .with_context(|| format!("cannot read {}", file.display()))?,
            None => std::env::var(TOKEN_VARIABLE).unwrap_or_default(),
        };
        ensure!(
            !token.trim().is_empty(),
            "no token: set {TOKEN_VARIABLE}, or give --token-file"
        );
        Ok(Self {
            url: args.url.clone(),
            host: host.into(),
            tls,
            authorization: format!("Bearer {}", token.trim()),
        })
    }

    /// Posts `message`, and returns the answer for the client. Every request gets an answer with
    /// its id, even after a failure.
    async fn answer(
        &self,
        message: &Value,
        version: Option<String>,
        line: String,
    ) -> Option<Value> {
        let posted = async {
            let answered = timeout(
                ANSWER_TIME,
                self.post(self.request(message, version, line)?),
            );
            answered.await.context("no answer in time")?
        };
        let id = &message["id"];
        let failure = |why: String| {
            eprintln!("{}: {why}", self.url);
            error_for(id, -32603, format!("{}: {why}", self.url))
        };
        let mut answer = match posted.await {
            Ok((StatusCode::ACCEPTED, _)) => return None,
            Ok((status, body)) => serde_json::from_slice(&body)
                .ok()
                .filter(|answer: &Value| answer["jsonrpc"] == "2.0")
                .unwrap_or_else(|| failure(format!("HTTP status {status}"))),
            Err(error) => failure(format!("{error:#}")),
        };
        // The server refuses some requests before it reads their ids.
        answer["id"] = id.clone();
        (!id.is_null() || !message["method"].is_string()).then_some(answer)
    }

    fn request(
        &self,
        message: &Value,
        version: Option<String>,
        line: String,
    ) -> anyhow::Result<Request<Full<Bytes>>> {
        let mut request = Request::post(self.url.path())
            .header(
                header::HOST,
                self.url
                    .authority()
                    .map_or("", |authority| authority.as_str()),
            )
            .header(header::AUTHORIZATION, &self.authorization)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, "quorumsql mcp-stdio");
        let params = &message["params"];
        for (name, value) in [
            ("mcp-protocol-version", version.as_deref()),
            ("mcp-method", message["method"].as_str()),
            (
                "mcp-name",
                params["name"].as_str().or(params["uri"].as_str()),
            ),
        ] {
            if let Some(value) = value {
                request = request.header(name, header_text(value));
            }
        }
        Ok(request.body(line.into())?)
    }

    async fn post(&self, request: Request<Full<Bytes>>) -> anyhow::Result<(StatusCode, Bytes)> {
        let port = self
            .url
            .port_u16()
            .unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let connecting = timeout(CONNECT_TIME, TcpStream::connect((self.host.as_str(), port)));
        let socket = connecting
            .await
            .context("cannot connect")?
            .context("cannot connect")?;
        socket.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return exchange(socket, request).await;
        };
        let stream = tls
            .connect(ServerName::try_from(self.host.clone())?, socket)
            .await;
        exchange(
            stream.context("TLS has failed (is --ca the node's client-ca.pem?)")?,
            request,
        )
        .await
    }
}

/// Sends one request. The connection lives in this future, so dropping it ends the call.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
) -> anyhow::Result<(StatusCode, Bytes)> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let answer = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MAX_ANSWER_BYTES)
            .collect()
            .await
            .map_err(anyhow::Error::from_boxed)?;
        Ok((head.status, body.to_bytes()))
    };
    // With the sender gone, the connection ends after this one answer.
    tokio::join!(answer, connection).0
}

/// Encodes a header's value. The protocol wraps a value in base64 unless it is visible ASCII.
fn header_text(value: &str) -> String {
    match value.bytes().all(|byte| byte.is_ascii_graphic()) && !value.starts_with("=?") {
        true => value.into(),
        false => format!(
            "=?base64?{}?=",
            base64::engine::general_purpose::STANDARD.encode(value)
        ),
    }
}
