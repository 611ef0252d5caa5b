//! Admin gRPC on port 6034: ClusterAdmin, Config, Sql, Setup, Failover, Retrieval, Traffic, health,
//! reflection.
//!
//! On loopback, status, health and reflection answer without credentials, and every change needs an
//! admin account. Off loopback, the port needs TLS or an explicit `listen.allow_insecure`, and
//! every call needs an account. The socket in the data directory has the same services, and needs
//! no account.

mod backup;
mod cluster_admin;
mod config;
pub mod credentials;
mod details;
mod errors;
mod failover;
mod health;
pub mod hosts;
pub mod limits;
mod reflection;
mod retrieval;
mod sessions;
mod setup;
mod sql;
mod traffic;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quorumsql_admin::AdminServer;
use quorumsql_failover::operator::Operator;
use quorumsql_host::config::is_loopback;
use quorumsql_proto::admin::cluster_admin_server::ClusterAdminServer;
use quorumsql_proto::admin::config_server::ConfigServer;
use quorumsql_proto::admin::failover_server::FailoverServer;
use quorumsql_proto::admin::retrieval_server::{Retrieval, RetrievalServer};
use quorumsql_proto::admin::setup_server::SetupServer;
use quorumsql_proto::admin::traffic_server::TrafficServer;
use quorumsql_proto::limits::{CALL_TIME, MAX_DOCUMENT_BYTES};
use quorumsql_raft::{Consensus, StreamLimits};
use quorumsql_runtime::tls::Certificates;
use quorumsql_setup::Checker;
use quorumsql_stats::audit::Audit;
use quorumsql_store::command::Channel;
use quorumsql_tasks::BoxFuture;
use tokio::net::{TcpListener, UnixListener};
use tonic::service::interceptor::InterceptedService;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Server;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Request, Status};

use self::cluster_admin::ClusterAdminService;
use self::config::ConfigService;
use self::credentials::{Credentials, Right};
pub use self::details::reason_of;
use self::failover::FailoverService;
use self::limits::{MAX_MESSAGE_BYTES, MAX_QUERY_BYTES};
use self::retrieval::RetrievalService;
use self::sessions::Sessions;
use self::sql::SqlService;
use crate::preauth::{PAUSE, PreauthListener};

/// The request bytes that a connection may have in flight, which is HTTP/2's initial window.
const WINDOW_BYTES: u32 = 65_535;
/// The most concurrent calls on a connection.
const MAX_STREAMS: u32 = 64;
/// The limits on connections, with or without an account. A live connection answers a ping every 20
/// s.
const STREAM_LIMITS: StreamLimits = StreamLimits {
    connections: 512,
    first: Duration::from_secs(10),
    next: Some(Duration::from_secs(60)),
    bytes: 1024 * 1024,
};

/// How the listener is protected.
#[derive(Clone)]
pub enum Protection {
    /// Loopback, or `allow_insecure`.
    Plain,
    /// TLS with the current certificate.
    Tls(Arc<Certificates>),
}

/// The services of `quorumsql.admin.v1`. The gRPC port and REST call the same instances. Cheap to
/// clone.
#[derive(Clone)]
pub struct Services {
    /// The services. Each call checks its own account.
    pub routes: Routes,
    /// The accounts that the services accept.
    pub credentials: Credentials,
    /// Where logins are recorded.
    pub audit: Audit,
    consensus: Consensus,
}

impl Services {
    /// Builds the services without serving them.
    pub fn new(
        operator: Operator,
        admin: &AdminServer,
        retrieval: Arc<impl Retrieval>,
        checker: Arc<Checker>,
        credentials: Credentials,
    ) -> Self {
        let retrieval = RetrievalServer::new(RetrievalService {
            node: retrieval,
            credentials: credentials.clone(),
        });
        let routes = Routes::new(retrieval.max_decoding_message_size(MAX_QUERY_BYTES));
        Self::beside(routes, operator, admin, checker, credentials)
    }

    /// Adds the other services to `routes`. Not generic, so that this crate compiles them.
    fn beside(
        routes: Routes,
        operator: Operator,
        admin: &AdminServer,
        checker: Arc<Checker>,
        credentials: Credentials,
    ) -> Self {
        let consensus = operator.consensus.clone();
        let cluster = ClusterAdminServer::new(ClusterAdminService::new(
            consensus.clone(),
            operator.runtime.clone(),
            admin.clone(),
            credentials.clone(),
        ));
        let failover = FailoverServer::new(FailoverService {
            audit: admin.audit(),
            consensus: consensus.clone(),
            operator,
            credentials: credentials.clone(),
        });
        let traffic = TrafficServer::new(traffic::TrafficService {
            admin: admin.clone(),
            credentials: credentials.clone(),
        });
        let sessions = |right| Sessions {
            admin: admin.clone(),
            credentials: credentials.clone(),
            right,
        };
        let config = ConfigServer::new(ConfigService {
            consensus: consensus.clone(),
            sessions: sessions(Right::Change),
        });
        let config = InterceptedService::new(
            config.max_decoding_message_size(MAX_DOCUMENT_BYTES),
            sessions(Right::Change),
        );
        let setup = SetupServer::new(setup::SetupService {
            checker,
            admin: admin.clone(),
            sessions: sessions(Right::Change),
        });
        let sql = InterceptedService::new(SqlService(sessions(Right::Read)), sessions(Right::Read));
        let routes = routes
            .add_service(cluster.max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(failover.max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(traffic.max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(setup.max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(config)
            .add_service(sql);
        Self {
            routes: routes.prepare(),
            credentials,
            audit: admin.audit(),
            consensus,
        }
    }
}

/// Serves until the future is dropped.
pub fn serve(
    listener: TcpListener,
    protection: Protection,
    services: Services,
) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async move {
        let Services {
            routes,
            credentials,
            audit,
            consensus,
        } = services;
        let server = Server::builder()
            .tcp_nodelay(true)
            .http2_keepalive_interval(Some(Duration::from_secs(20)))
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_concurrent_streams(MAX_STREAMS)
            .timeout(CALL_TIME);
        let node = consensus.identity().node_id;
        let (health, health_updates) = health::service(consensus);
        let router = server
            .layer(InterceptorLayer::new(move |request: tonic::Request<()>| {
                credentials.audit(&request, &audit, node);
                anonymous_only_from_loopback(request, &credentials)
            }))
            .add_routes(routes)
            .add_service(health.max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(reflection::v1()?.max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(reflection::v1alpha()?.max_decoding_message_size(MAX_MESSAGE_BYTES));
        let served = async {
            match protection {
                Protection::Plain => {
                    router
                        .serve_with_incoming(
                            PreauthListener::open(listener, STREAM_LIMITS).into_stream(),
                        )
                        .await
                }
                Protection::Tls(certificates) => {
                    router
                        .serve_with_incoming(
                            PreauthListener::open_tls(listener, STREAM_LIMITS, certificates)
                                .into_stream(),
                        )
                        .await
                }
            }
        };
        tokio::select! {
            served = served => served?,
            () = health_updates => {}
        }
        Ok(())
    })
}

/// Serves the socket in the data directory until the future is dropped.
pub fn serve_owner(
    listener: UnixListener,
    services: Services,
) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async move {
        let node = services.consensus.identity().node_id;
        let admit = move |mut request: Request<()>| {
            // The services identify a client by its address, so give this client a local address.
            request.extensions_mut().insert(TcpConnectInfo {
                local_addr: None,
                remote_addr: Some((Ipv4Addr::LOCALHOST, 0).into()),
            });
            credentials::trust_owner(&mut request);
            services.credentials.audit(&request, &services.audit, node);
            Ok(request)
        };
        let clients = futures::stream::unfold(listener, async |listener| {
            loop {
                match listener.accept().await {
                    Ok((client, _)) => return Some((std::io::Result::Ok(client), listener)),
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
        });
        let mut server = Server::builder()
            .max_concurrent_streams(MAX_STREAMS)
            .timeout(CALL_TIME)
            .layer(InterceptorLayer::new(admit));
        let router = server.add_routes(services.routes);
        Ok(router.serve_with_incoming(clients).await?)
    })
}

/// Requires an account from other machines, even for calls that only read.
fn anonymous_only_from_loopback(
    request: Request<()>,
    credentials: &Credentials,
) -> Result<Request<()>, Status> {
    if !is_local(request.remote_addr()) {
        credentials.check(&request, Right::Read)?;
    }
    Ok(request)
}

/// The channel of a call. Only the REST gateway can mark a call with a channel; a client cannot.
fn channel_of<T>(request: &Request<T>) -> Channel {
    let marked = request.extensions().get();
    marked.copied().unwrap_or(Channel::Grpc)
}

/// Whether a client is on this machine. An unknown address counts as remote.
pub(crate) fn is_local(address: Option<SocketAddr>) -> bool {
    address.is_some_and(|address| is_loopback(address.ip()))
}
