//! Accepts connections on the peer port, completes the TLS handshakes, and logs each refusal.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use quorumsql_descriptors::Position;
use rustls::server::Acceptor;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::mpsc,
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;

use crate::network::limited_stream::{LimitedStream, StreamLimiter};
use crate::network::pending_logins::PendingLogins;
use crate::network::refusals::Refusals;
use crate::network::validity::advise;
use crate::{core::Core, membership::formation::answer_as_member, network::seeds::SEED_NAME};

/// A connection as the gRPC server receives it.
type Connection = io::Result<LimitedStream<TlsStream<TcpStream>>>;

/// A connection that does not finish its handshake in time is closed.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The most concurrent handshakes. A further connection closes the oldest.
const MAX_HANDSHAKES: usize = 256;
/// The pause after a failed `accept`, as when no file descriptors are left.
const PAUSE: Duration = Duration::from_millis(100);

/// Yields the connections that have completed TLS, with or without a client certificate of the
/// cluster. Dropping the stream stops accepting.
pub(crate) fn incoming(
    listener: TcpListener,
    core: Arc<Core>,
    limiter: StreamLimiter,
) -> ReceiverStream<Connection> {
    let (ready, connections) = mpsc::channel(1);
    quorumsql_tasks::spawn(async move {
        tokio::select! {
            () = accept(listener, core, limiter, ready.clone()) => {}
            () = ready.closed() => {}
        }
    });
    ReceiverStream::new(connections)
}

async fn accept(
    listener: TcpListener,
    core: Arc<Core>,
    limiter: StreamLimiter,
    ready: mpsc::Sender<Connection>,
) {
    let handshakes = PendingLogins::new(MAX_HANDSHAKES);
    loop {
        let (socket, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(e) => {
                tracing::warn!(error = %e, "peer port cannot accept");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let log = &core.refusals;
        let core = core.clone();
        let limiter = limiter.clone();
        let ready = ready.clone();
        let position = Position::of(&socket);
        let crowded = handshakes.admit(position, |place| {
            let task = async move {
                let caller = handshake(&core, socket).await;
                drop(place);
                match caller {
                    Ok(Caller::Seed(stream)) => {
                        if let Err(error) = answer_as_member(core, stream).await {
                            tracing::debug!(%peer, %error, "a seed's question is not answered");
                        }
                    }
                    // Sending fails only if the server has ended.
                    Ok(Caller::Peer(stream)) => {
                        drop(ready.send(Ok(limiter.limit(stream, peer, position))).await)
                    }
                    Err(e) => refuse(&core.refusals, peer, &e),
                }
            };
            quorumsql_tasks::spawn(task).abort_handle()
        });
        if crowded {
            log.log(
                None,
                "tls",
                "too many connections without a handshake: the oldest is closed",
            );
        }
        // An evicted connection frees its descriptor only when its task runs.
        tokio::task::yield_now().await;
    }
}

enum Caller {
    /// A member, or a node that comes with a token.
    Peer(TlsStream<TcpStream>),
    /// A node that has proved knowledge of the seeds' secret.
    Seed(TlsStream<TcpStream>),
}

async fn handshake(core: &Core, socket: TcpStream) -> io::Result<Caller> {
    socket.set_nodelay(true)?;
    let handshake = async {
        let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let is_seed = start.client_hello().server_name() == Some(SEED_NAME);
        Ok::<_, io::Error>(match core.options.seeds.as_ref().filter(|_| is_seed) {
            Some(seeds) => Caller::Seed(start.into_stream(seeds.server_config()).await?),
            None => Caller::Peer(start.into_stream(core.tls.server_config()).await?),
        })
    };
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "no handshake within 5 s");
    tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
        .await
        .map_err(late)?
}

/// Logs a failed handshake. A connection that closes early is logged at debug level only, because
/// load balancers probe the port that way.
fn refuse(refusals: &Refusals, peer: SocketAddr, e: &io::Error) {
    if e.kind() == io::ErrorKind::UnexpectedEof {
        tracing::debug!(%peer, "peer port: connection closed before its handshake");
    } else {
        let reason = e
            .get_ref()
            .and_then(|cause| cause.downcast_ref())
            .map_or_else(|| e.to_string(), advise);
        refusals.log(Some(peer), "tls", &reason);
    }
}
