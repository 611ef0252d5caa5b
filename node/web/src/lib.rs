//! The web console and the REST API on port 6080 (docs/operate/monitoring.md#web-console,
//! docs/configure/admin.md#rest-and-grpc).
//!
//! ```text
//! request ─► access ─┬─► assets (the console's files)
//!                    └─► routes ─► logins ─┬─► gateway ─► the gRPC services
//!                                          └─► views, traffic ─► all members
//! ```
//!
//! The console is an ordinary client of the REST API. The console's files are in `assets/`.
#![forbid(unsafe_code)]

mod access;
mod assets;
mod cache;
mod error;
mod gateway;
mod handlers;
mod logins;
mod messages;
mod openapi;
mod reply;
mod routes;
mod traffic;
mod views;

use std::io;
use std::sync::Arc;

use axum::middleware::from_fn_with_state;
use parking_lot::Mutex;
use quorumsql_api::grpc::{Protection, Services};
use quorumsql_api::web_listener::{WebClient, WebListener};
use quorumsql_failover::operator::Operator;
use quorumsql_host::config::is_loopback;
use quorumsql_host::lifecycle::Lifecycle;
use quorumsql_stats::Statistics;
use quorumsql_tasks::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};

/// The most concurrent changes, statements and streams. Admin accounts and stats accounts each have
/// this limit.
const MAX_LONG_CALLS: usize = 32;

/// The parts of the node that the web port shows.
#[derive(Clone)]
pub struct Web {
    services: Services,
    node: Operator,
    statistics: Arc<Statistics>,
}

impl Web {
    /// Also starts answering the consoles of other members, even while this node's port is closed.
    pub fn new(
        services: Services,
        node: Operator,
        statistics: Arc<Statistics>,
        life: Arc<Lifecycle>,
    ) -> Self {
        views::own::register(&node, &statistics, life);
        Self {
            services,
            node,
            statistics,
        }
    }

    /// Serves until the future is dropped, which ends all logins and streams.
    pub fn serve(
        self,
        listener: TcpListener,
        protection: Protection,
    ) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            let (_open, mut closed) = watch::channel(());
            let port = Arc::new(Port {
                is_tls: matches!(protection, Protection::Tls(_)),
                is_loopback: is_loopback(listener.local_addr()?.ip()),
                logins: Mutex::default(),
                views: views::Views::default(),
                cluster: cache::Cache::default(),
                traffic: Mutex::default(),
                admin_calls: Arc::new(Semaphore::new(MAX_LONG_CALLS)),
                stats_calls: Arc::new(Semaphore::new(MAX_LONG_CALLS)),
                closed: closed.clone(),
                web: self,
            });
            let router = handlers::router()
                .merge(assets::router())
                .layer(from_fn_with_state(port.clone(), access::guard))
                .with_state(port.clone());
            let serving = axum::serve(
                WebListener::open(listener, protection)?,
                router.into_make_service_with_connect_info::<WebClient>(),
            )
            .with_graceful_shutdown(async move { drop(closed.changed().await) });
            tokio::select! {
                served = serving.into_future() => served,
                () = traffic::sample(&port) => Ok(()),
            }
        })
    }
}

/// The state that the requests of an open port share.
struct Port {
    web: Web,
    is_tls: bool,
    is_loopback: bool,
    logins: Mutex<logins::Logins>,
    views: views::Views,
    /// The status of cluster and failover, for `/overview`.
    cluster: cache::Cache<serde_json::Value>,
    traffic: Mutex<traffic::Traffic>,
    admin_calls: Arc<Semaphore>,
    stats_calls: Arc<Semaphore>,
    /// The sender is dropped when the port closes.
    closed: watch::Receiver<()>,
}
