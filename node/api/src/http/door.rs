//! The listener of the HTTP port. A client that starts a TLS handshake gets TLS, so that load
//! balancers and Prometheus can share the port. A gRPC client is passed to `grpc::hosts`.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use quorumsql_raft::{LimitLifter, LimitedStream, StreamLimits};
use tokio::net::TcpListener;
use tokio_util::either::Either;

use super::HealthFacts;
use crate::grpc::hosts::HostSender;
use crate::preauth::{HTTP_2, PlainOrTls, PreauthListener};

/// The limits on connections. A request is only a line and some headers.
const STREAM_LIMITS: StreamLimits = StreamLimits {
    connections: 512,
    first: Duration::from_secs(10),
    next: Some(Duration::from_secs(60)),
    bytes: 16 * 1024,
};

/// A client of the HTTP port.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    pub(super) is_tls: bool,
    pub(super) lifter: LimitLifter,
}

impl Connected<IncomingStream<'_, Door>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Door>) -> Self {
        Self {
            address: *stream.remote_addr(),
            is_tls: matches!(stream.io().get_ref(), Either::Right(_)),
            lifter: stream.io().lifter(),
        }
    }
}

/// The listener, which passes a client on only after the client has sent something.
pub(super) struct Door {
    listener: PreauthListener<PlainOrTls>,
    local: SocketAddr,
    hosts: HostSender,
}

impl Door {
    pub(super) fn open(
        listener: TcpListener,
        facts: &HealthFacts,
        hosts: HostSender,
    ) -> io::Result<Self> {
        let local = listener.local_addr()?;
        let life = facts.life.clone();
        let end = async move { life.handed_over().await };
        let certificates = facts.certificates.clone();
        Ok(Self {
            listener: PreauthListener::open_either(listener, STREAM_LIMITS, end, certificates),
            local,
            hosts,
        })
    }
}

impl axum::serve::Listener for Door {
    type Io = LimitedStream<PlainOrTls>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        while let Some((stream, address)) = self.listener.next().await {
            match stream.get_ref() {
                Either::Right(tls) if tls.get_ref().1.alpn_protocol() == Some(HTTP_2) => {
                    self.hosts.pass(stream, address);
                }
                _ => return (stream, address),
            }
        }
        // A new process has taken over the port.
        std::future::pending().await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}
