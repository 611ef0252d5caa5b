//! Authorises calls on the peer port, before a byte of the body is read.
//!
//! Every method but `Internal.Join` demands a client certificate with the key of the node that the
//! call's metadata names. An unknown node gets UNAVAILABLE and retries; meanwhile this node asks
//! the other members about the caller.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use tonic::{
    Status,
    body::Body,
    codegen::{BoxFuture, http},
    server::NamedService,
    transport::server::{TcpConnectInfo, TlsConnectInfo},
};
use tower::Service;

use crate::network::client::Peers;
use crate::network::limited_stream::StreamLimiter;
use crate::network::refusals::Refusals;
use crate::network::roster::{Roster, Unrecognised};
use crate::network::{metadata, tls};

/// The verified id of the calling node. Absent only in `Join` calls of nodes that are not members
/// yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PeerId(pub(crate) u64);

const JOIN: &str = "/quorumsql.peer.v1.Internal/Join";

/// The cluster, node and members against which a call is checked.
pub(crate) struct Admission {
    pub(crate) cluster_id: String,
    pub(crate) node_id: u64,
    pub(crate) roster: Arc<Roster>,
    pub(crate) peers: Peers,
    pub(crate) limiter: StreamLimiter,
    pub(crate) refusals: Arc<Refusals>,
}

/// Wraps a gRPC service in the admission check. `join` serves the one method that is open to
/// non-members, with a small message limit.
#[derive(Clone)]
pub(crate) struct Gate<S> {
    admission: Arc<Admission>,
    members: S,
    join: Option<S>,
}

impl<S> Gate<S> {
    pub(crate) fn members_only(admission: Arc<Admission>, members: S) -> Self {
        Self {
            admission,
            members,
            join: None,
        }
    }

    pub(crate) fn with_join(admission: Arc<Admission>, members: S, join: S) -> Self {
        Self {
            admission,
            members,
            join: Some(join),
        }
    }
}

impl<S: NamedService> NamedService for Gate<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Gate<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = !>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<http::Response<Body>, !>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        // The wrapped services are always ready: tonic's generated servers hold no capacity.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        match self.admission.check(&request) {
            Ok(peer) => {
                request.extensions_mut().insert(peer);
                Box::pin(self.members.call(request))
            }
            Err(status) => match &mut self.join {
                Some(join) if request.uri().path() == JOIN => Box::pin(join.call(request)),
                _ => {
                    let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
                    let peer = connection.and_then(|connection| connection.get_ref().remote_addr());
                    self.admission
                        .refusals
                        .log(peer, request.uri().path(), status.message());
                    Box::pin(std::future::ready(Ok(status.into_http())))
                }
            },
        }
    }
}

impl Admission {
    fn check(&self, request: &http::Request<Body>) -> Result<PeerId, Status> {
        let header = |name| {
            request
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok())
        };
        let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
        let certificates = connection.and_then(TlsConnectInfo::peer_certs);
        let certificate = certificates.as_ref().and_then(|chain| chain.first());
        let certificate = certificate.ok_or_else(|| {
            Status::unauthenticated("a client certificate of the cluster is required")
        })?;
        if header(metadata::CLUSTER) != Some(self.cluster_id.as_str()) {
            return Err(Status::permission_denied("another cluster"));
        }
        if header(metadata::TO).and_then(|to| to.parse().ok()) != Some(self.node_id) {
            return Err(Status::permission_denied(format!(
                "this is node {}",
                self.node_id
            )));
        }
        let from = header(metadata::FROM)
            .and_then(|from| from.parse().ok())
            .ok_or_else(|| Status::permission_denied("no sender"))?;
        let key = tls::KeyHash::of_certificate(certificate)
            .map_err(|e| Status::unauthenticated(e.to_string()))?;
        let certified = || tls::is_node(certificate, from, &self.cluster_id);
        self.roster
            .recognise(from, key, certified)
            .map_err(|e| match e {
                Unrecognised::Stranger(_) => Status::unavailable(e.to_string()),
                Unrecognised::OtherKey(_) => Status::permission_denied(e.to_string()),
            })?;
        self.roster
            .admits(&self.cluster_id, from, header(metadata::INCARNATION))?;
        if let Some(address) = connection.and_then(|connection| connection.get_ref().remote_addr())
        {
            self.limiter.lift(address);
            if let Some(process) = header(metadata::PROCESS).and_then(|text| text.parse().ok())
                && !self
                    .peers
                    .processes()
                    .admit(from, process, address.ip(), Instant::now())
            {
                return Err(metadata::second_process(from));
            }
        }
        Ok(PeerId(from))
    }
}
