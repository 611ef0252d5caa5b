//! The listener of the web port: HTTP/1.1 with or without TLS, under the limits for unauthenticated
//! clients.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use quorumsql_raft::{LimitLifter, LimitedStream, StreamLimits};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

use crate::grpc::Protection;
use crate::preauth::{HANDSHAKE_TIME, PreauthListener};

/// The limits that apply until a request with an account lifts them.
const STREAM_LIMITS: StreamLimits = StreamLimits {
    connections: 512,
    first: Duration::from_secs(10),
    next: Some(Duration::from_secs(60)),
    bytes: 64 * 1024,
};

/// A plain or encrypted connection.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Transport for S {}

/// A listener that accepts until dropped.
pub struct WebListener {
    arrivals: PreauthListener<Box<dyn Transport>>,
    local: SocketAddr,
}

impl WebListener {
    /// Begins to accept.
    pub fn open(listener: TcpListener, protection: Protection) -> io::Result<Self> {
        let local = listener.local_addr()?;
        let greet = move |socket| greet(socket, protection.clone());
        let arrivals =
            PreauthListener::with(listener, STREAM_LIMITS, std::future::pending(), greet);
        Ok(Self { arrivals, local })
    }
}

async fn greet(socket: TcpStream, protection: Protection) -> Option<Box<dyn Transport>> {
    socket.set_nodelay(true).ok()?;
    let Protection::Tls(certificates) = protection else {
        return Some(Box::new(socket));
    };
    let mut config = ServerConfig::clone(&certificates.current().grpc);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let handshake = TlsAcceptor::from(Arc::new(config)).accept(socket);
    let stream = tokio::time::timeout(HANDSHAKE_TIME, handshake).await.ok()?;
    let stream = stream.inspect_err(|error| tracing::debug!(%error, "TLS handshake failed"));
    Some(Box::new(stream.ok()?))
}

impl Listener for WebListener {
    type Io = LimitedStream<Box<dyn Transport>>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        match self.arrivals.next().await {
            Some(arrival) => arrival,
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

/// The other end of a connection.
#[derive(Clone, Debug)]
pub struct WebClient {
    /// The client's address.
    pub address: SocketAddr,
    /// Lifts the limits for unauthenticated clients.
    pub lifter: LimitLifter,
}

impl Connected<IncomingStream<'_, WebListener>> for WebClient {
    fn connect_info(stream: IncomingStream<'_, WebListener>) -> Self {
        Self {
            address: *stream.remote_addr(),
            lifter: stream.io().lifter(),
        }
    }
}
