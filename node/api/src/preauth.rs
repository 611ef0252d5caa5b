//! Holds back clients of the gRPC and HTTP ports until they have sent something, and limits them
//! afterwards. The gRPC and HTTP servers would wait for a request for ever.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_descriptors::Position;
use quorumsql_raft::{LimitedStream, PendingLogins, StreamLimiter, StreamLimits};
use quorumsql_runtime::tls::Certificates;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// The time that a client has to send its first byte.
const FIRST_BYTE: Duration = Duration::from_secs(10);
/// The time limit of a TLS handshake.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// The most silent clients per listener.
const MAX_PENDING_LOGINS: usize = 512;
/// The pause after a failed accept, as when no descriptors are left.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);

/// The first byte of a TLS handshake, with which no HTTP request begins.
const TLS_HANDSHAKE: u8 = 0x16;

/// The name of HTTP/2 in a TLS handshake.
pub(crate) const HTTP_2: &[u8] = b"h2";

/// A connection to a port that accepts both plain text and TLS.
pub(crate) type PlainOrTls = Either<TcpStream, TlsStream<TcpStream>>;

/// A listener that yields only clients that have sent something.
pub(crate) struct PreauthListener<S = TcpStream> {
    arrivals: mpsc::Receiver<(LimitedStream<S>, SocketAddr)>,
}

impl PreauthListener {
    /// Accepts on `listener` until the listener is dropped.
    pub(crate) fn open(listener: TcpListener, limits: StreamLimits) -> Self {
        Self::with(listener, limits, std::future::pending(), async |socket| {
            Some(socket)
        })
    }
}

impl PreauthListener<PlainOrTls> {
    /// Listens for HTTP/1.1 with or without TLS, and for HTTP/2 with TLS. Accepts until `end`; clients that connected
    /// earlier are still served.
    pub(crate) fn open_either(
        listener: TcpListener,
        limits: StreamLimits,
        end: impl Future<Output = ()> + Send + 'static,
        certificates: Arc<Certificates>,
    ) -> Self {
        Self::with(listener, limits, end, move |socket| {
            let shown = certificates.current();
            async move {
                let mut first = [0];
                socket.peek(&mut first).await.ok()?;
                if first != [TLS_HANDSHAKE] {
                    return Some(Either::Left(socket));
                }
                let mut config = ServerConfig::clone(&shown.grpc);
                // The server's order decides, so only a client without HTTP/1.1 gets HTTP/2.
                config.alpn_protocols = vec![b"http/1.1".to_vec(), HTTP_2.to_vec()];
                handshake(Arc::new(config), socket).await.map(Either::Right)
            }
        })
    }
}

impl PreauthListener<TlsStream<TcpStream>> {
    /// Like [`PreauthListener::open`], but with TLS and the current certificate.
    pub(crate) fn open_tls(
        listener: TcpListener,
        limits: StreamLimits,
        certificates: Arc<Certificates>,
    ) -> Self {
        Self::with(listener, limits, std::future::pending(), move |socket| {
            handshake(certificates.current().grpc.clone(), socket)
        })
    }
}

async fn handshake(config: Arc<ServerConfig>, socket: TcpStream) -> Option<TlsStream<TcpStream>> {
    let ended =
        tokio::time::timeout(HANDSHAKE_TIME, TlsAcceptor::from(config).accept(socket)).await;
    ended
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .inspect_err(|error| tracing::debug!(%error, "TLS handshake failed"))
        .ok()
}

impl<S: Send + 'static> PreauthListener<S> {
    /// Starts accepting. `greet` turns the socket of a client that has sent something into the
    /// server's stream, or drops the client by returning `None`.
    pub(crate) fn with<F: Future<Output = Option<S>> + Send + 'static>(
        listener: TcpListener,
        limits: StreamLimits,
        end: impl Future<Output = ()> + Send + 'static,
        greet: impl Fn(TcpStream) -> F + Clone + Send + Sync + 'static,
    ) -> Self {
        let (ready, arrivals) = mpsc::channel(16);
        let limiter = StreamLimiter::new(limits);
        quorumsql_tasks::spawn(async move {
            tokio::select! {
                () = accept(&listener, &limiter, &ready, &greet) => {}
                () = ready.closed() => {}
                () = end => {}
            }
        });
        Self { arrivals }
    }

    /// The next client; `None` after the listener has ended.
    pub(crate) async fn next(&mut self) -> Option<(LimitedStream<S>, SocketAddr)> {
        self.arrivals.recv().await
    }

    /// The clients as a stream, for tonic.
    pub(crate) fn into_stream(self) -> impl futures::Stream<Item = io::Result<LimitedStream<S>>> {
        futures::stream::unfold(self, |mut listener| async move {
            listener
                .next()
                .await
                .map(|(socket, _)| (Ok(socket), listener))
        })
    }
}

async fn accept<S: Send + 'static, F: Future<Output = Option<S>> + Send + 'static>(
    listener: &TcpListener,
    limiter: &StreamLimiter,
    ready: &mpsc::Sender<(LimitedStream<S>, SocketAddr)>,
    greet: &(impl Fn(TcpStream) -> F + Clone + Send + 'static),
) {
    let pending_logins = PendingLogins::new(MAX_PENDING_LOGINS);
    loop {
        let (socket, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let limiter = limiter.clone();
        let ready = ready.clone();
        let greet = greet.clone();
        let position = Position::of(&socket);
        pending_logins.admit(position, |place| {
            let task = async move {
                let spoke = tokio::time::timeout(FIRST_BYTE, socket.peek(&mut [0])).await;
                let greeted = if matches!(spoke, Ok(Ok(1..))) {
                    greet(socket).await
                } else {
                    None
                };
                drop(place);
                if let Some(stream) = greeted {
                    // The server may have ended.
                    let _ = ready
                        .send((limiter.limit(stream, peer, position), peer))
                        .await;
                }
            };
            quorumsql_tasks::spawn(task).abort_handle()
        });
        // An evicted connection frees its descriptor only when its task runs.
        tokio::task::yield_now().await;
    }
}
