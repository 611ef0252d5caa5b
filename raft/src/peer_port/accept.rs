//! Connections of peers: TLS before anything else, and a line in the log for each that is refused.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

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

/// What the server is given.
type Connection = io::Result<LimitedStream<TlsStream<TcpStream>>>;

/// A connection that does not finish its handshake in time is closed.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Handshakes at once; the oldest is given up for a further one.
const HANDSHAKES: usize = 256;
/// After an error of the listener (no descriptors left).
const PAUSE: Duration = Duration::from_millis(100);

/// Connections that have shown that they are TLS, with or without a client certificate of the cluster. Ends when it is dropped.
pub(crate) fn incoming(
    listener: TcpListener,
    core: Arc<Core>,
    limiter: StreamLimiter,
) -> ReceiverStream<Connection> {
    let (ready, connections) = mpsc::channel(1);
    tokio::spawn(async move {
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
    let handshakes = PendingLogins::new(HANDSHAKES);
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
        let (core, limiter, ready) = (core.clone(), limiter.clone(), ready.clone());
        let crowded = handshakes.admit(|place| {
            let task = async move {
                let shaken = shake_hands(&core, socket).await;
                drop(place);
                match shaken {
                    Ok(Caller::Seed(stream)) => {
                        if let Err(error) = answer_as_member(core, stream).await {
                            tracing::debug!(%peer, %error, "a seed's question is not answered");
                        }
                    }
                    // Closed: the server has ended.
                    Ok(Caller::Peer(stream)) => {
                        drop(ready.send(Ok(limiter.limit(stream, peer))).await)
                    }
                    Err(e) => refuse(&core.refusals, peer, &e),
                }
            };
            tokio::spawn(task).abort_handle()
        });
        if crowded {
            log.log(
                None,
                "tls",
                "too many connections without a handshake: the oldest is closed",
            );
        }
    }
}

enum Caller {
    /// A member, or a node that comes with a token.
    Peer(TlsStream<TcpStream>),
    /// It has shown the secret of the seeds.
    Seed(TlsStream<TcpStream>),
}

async fn shake_hands(core: &Core, socket: TcpStream) -> io::Result<Caller> {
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

/// A balancer that only looks whether the port is open sends nothing: no news.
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
