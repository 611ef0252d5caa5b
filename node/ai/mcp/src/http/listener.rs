//! Accepts connections: their cap, TLS, and their idle timeouts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use parking_lot::Mutex;
use quorumsql_tasks::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_rustls::TlsAcceptor;

use crate::admission::{Capacity, Demand};
use crate::server::Server;

/// How long a connection lives unless a request with a valid token comes.
const ANONYMOUS_TIME: Duration = Duration::from_secs(10);
/// The most bytes of a request's line and headers.
const MAX_HEAD_BYTES: u32 = 16 << 10;
/// The most concurrent requests on one HTTP/2 connection.
const MAX_STREAMS: u32 = 32;
/// The flow-control window of HTTP/2: the bytes that a client may send before the server reads
/// them.
const WINDOW_BYTES: u32 = 128 << 10;
/// The pause after `accept` has failed, as it does while no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
const USE_HTTPS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 23\r\n\r\nThis port speaks HTTPS\n";

/// A connected client, and the moment at which its connection is closed.
pub(super) struct Client {
    pub(super) address: SocketAddr,
    deadline: Mutex<Instant>,
}

impl Client {
    /// Keeps the connection open for at least `time` from now.
    pub(super) fn keep_for(&self, time: Duration) {
        let mut deadline = self.deadline.lock();
        *deadline = (*deadline).max(Instant::now() + time);
    }

    async fn expired(&self) {
        loop {
            let deadline = *self.deadline.lock();
            if deadline <= Instant::now() {
                return;
            }
            sleep_until(deadline).await;
        }
    }
}

/// Serves the clients of `listener`. Beyond `mcp-max_connections`, a connection is closed at once.
pub fn accept(server: Arc<Server>, listener: TcpListener) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let Ok((socket, address)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let cap = server.config.borrow().settings.max_connections;
            let Ok(permit) = server
                .admission
                .take(&[Demand::one(Capacity::Connections, cap)])
            else {
                server.audit.count("", "connect", 503);
                continue;
            };
            let deadline = Mutex::new(Instant::now() + ANONYMOUS_TIME);
            let server = server.clone();
            let client = Arc::new(Client { address, deadline });
            quorumsql_tasks::spawn(async move {
                server.audit.wake();
                tokio::select! {
                    served = connection(&server, &client, socket) => if let Err(error) = served {
                        tracing::debug!(client = %address, "an MCP connection has failed: {error}");
                    },
                    () = client.expired() => {}
                }
                drop(permit);
                server.audit.wake();
            });
        }
    })
}

type Served = Result<(), Box<dyn std::error::Error + Send + Sync>>;

async fn connection(server: &Arc<Server>, client: &Arc<Client>, mut socket: TcpStream) -> Served {
    socket.set_nodelay(true)?;
    let config = server.config.borrow().clone();
    let tls = config
        .settings
        .use_ssl
        .then(|| config.tls.clone())
        .transpose()?;
    drop(config);
    let Some(tls) = tls else {
        return requests(server, client, socket).await;
    };
    let mut first = [TLS_HANDSHAKE];
    socket.peek(&mut first).await?;
    if first != [TLS_HANDSHAKE] {
        socket.write_all(USE_HTTPS).await?;
        socket.shutdown().await?;
        tokio::io::copy(
            &mut socket.take(MAX_HEAD_BYTES.into()),
            &mut tokio::io::sink(),
        )
        .await?;
        return Ok(());
    }
    requests(server, client, TlsAcceptor::from(tls).accept(socket).await?).await
}

async fn requests(
    server: &Arc<Server>,
    client: &Arc<Client>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Served {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(MAX_HEAD_BYTES as usize);
    builder
        .http2()
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEAD_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES);
    let server = server.clone();
    let client = client.clone();
    let service = service_fn(move |request| {
        let answer = super::answer(server.clone(), client.clone(), request);
        async { Ok::<_, !>(answer.await) }
    });
    builder
        .serve_connection(TokioIo::new(stream), service)
        .await
}
