//! What the harness asks of nodes over gRPC and the admin port, and how it waits. These connections pass no proxy.

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use mysql_async::prelude::{FromRow, Queryable as _};
use quorumsql_proto::admin::cluster_admin_client::ClusterAdminClient;
use quorumsql_proto::admin::{StatusRequest, StatusResponse};
use tokio::time::{sleep, timeout};
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};

use crate::bench::clients::admin;

/// What has not happened after this time will not happen, however slow the machine is.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);
/// Between two looks at a condition.
pub(super) const POLL: Duration = Duration::from_millis(100);

/// Repeats `attempt` until it succeeds; gives up after [`PATIENCE`] with its last error.
pub(super) async fn until<T>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let end = Instant::now() + PATIENCE;
    loop {
        match timeout(PATIENCE, attempt())
            .await
            .unwrap_or_else(|_| Err(anyhow!("no answer")))
        {
            Err(_) if Instant::now() < end => sleep(POLL).await,
            outcome => {
                return outcome
                    .with_context(|| format!("waited {} s for {what}", PATIENCE.as_secs()));
            }
        }
    }
}

/// A client that connects when it is used, and again after a restart of the node.
pub(super) fn grpc(host: &str) -> ClusterAdminClient<Channel> {
    let endpoint =
        Endpoint::from_shared(format!("http://{host}:6034")).expect("a host is an IP address");
    ClusterAdminClient::new(endpoint.connect_lazy())
}

/// A request of the account `admin:admin`.
pub(super) fn as_admin<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(
        "authorization",
        MetadataValue::from_static("Basic YWRtaW46YWRtaW4="),
    );
    request
}

pub(super) async fn status(host: &str) -> anyhow::Result<StatusResponse> {
    Ok(grpc(host)
        .status(StatusRequest::default())
        .await?
        .into_inner())
}

/// One statement on an admin connection of its own.
pub(super) async fn query<T: FromRow + Send + 'static>(
    host: &str,
    sql: &str,
) -> anyhow::Result<Vec<T>> {
    Ok(admin(host).await?.query(sql).await?)
}
