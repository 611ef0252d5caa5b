//! Answers the service for database hosts on the health port.
//!
//! Members open that port to other machines anyway, so the service needs neither the admin gRPC port
//! nor a restart of the nodes. Only the service's own calls are offered. As for `/metrics`, they need
//! TLS and a stats account, so that no admin password can be guessed here.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::routing::any_service;
use quorumsql_proto::limits::CALL_TIME;
use quorumsql_raft::LimitedStream;
use quorumsql_tasks::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Server;
use tonic::transport::server::{Connected, TcpConnectInfo};
use tonic::{Request, Status};

use super::{MAX_STREAMS, Services};
use crate::preauth::PlainOrTls;

/// The calls of `quorumsql_ctl::standing`.
const CALLS: [&str; 4] = [
    "/quorumsql.admin.v1.Failover/GetStatus",
    "/quorumsql.admin.v1.Failover/ListStandings",
    "/quorumsql.admin.v1.Failover/ReportRebuild",
    "/quorumsql.admin.v1.Failover/WatchDecisions",
];
/// The most connections that wait for the control plane. Further ones are closed.
const MAX_WAITING: usize = 64;

/// The health port's end of [`channel`].
pub struct HostSender(mpsc::Sender<HostStream>);

/// The connections for [`serve`].
pub struct HostReceiver(mpsc::Receiver<HostStream>);

struct HostStream {
    stream: LimitedStream<PlainOrTls>,
    address: SocketAddr,
}

/// Connects the health port, which opens first, with the gRPC services.
#[must_use]
pub fn channel() -> (HostSender, HostReceiver) {
    let (sender, receiver) = mpsc::channel(MAX_WAITING);
    (HostSender(sender), HostReceiver(receiver))
}

impl HostSender {
    /// Never waits, so that a busy control plane delays no health check.
    pub(crate) fn pass(&self, stream: LimitedStream<PlainOrTls>, address: SocketAddr) {
        let _closed_if_full = self.0.try_send(HostStream { stream, address });
    }
}

/// Serves until the future is dropped.
pub fn serve(hosts: HostReceiver, services: Services) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async move {
        let node = services.consensus.identity().node_id;
        let all = services.routes.into_axum_router();
        let mut offered = Routes::default().into_axum_router();
        for call in CALLS {
            offered = offered.route(call, any_service(all.clone()));
        }
        let admit = move |request: Request<()>| {
            if !services.credentials.is_of_stats_account(&request) {
                return Err(Status::unauthenticated(
                    "the health port needs an account of admin-stats_credentials",
                ));
            }
            services.credentials.audit(&request, &services.audit, node);
            Ok(request)
        };
        let clients = futures::stream::unfold(hosts, async |mut hosts| {
            let client = hosts.0.recv().await?;
            Some((io::Result::Ok(client), hosts))
        });
        let mut server = Server::builder()
            .http2_keepalive_interval(Some(Duration::from_secs(20)))
            .max_concurrent_streams(MAX_STREAMS)
            .timeout(CALL_TIME)
            .layer(InterceptorLayer::new(admit));
        let router = server.add_routes(Routes::from(offered));
        Ok(router.serve_with_incoming(clients).await?)
    })
}

impl Connected for HostStream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        TcpConnectInfo {
            local_addr: None,
            remote_addr: Some(self.address),
        }
    }
}

impl AsyncRead for HostStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for HostStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
