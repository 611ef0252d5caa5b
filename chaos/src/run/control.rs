//! Requests to nodes over gRPC and the admin port, and the limits of waits. These connections pass
//! no proxy.

use std::time::Duration;

use mysql_async::prelude::{FromRow, Queryable as _};
use quorumsql_harness::admin;
use quorumsql_harness::wait::Polling;
use quorumsql_proto::admin::cluster_admin_client::ClusterAdminClient;
use quorumsql_proto::admin::{StatusRequest, StatusResponse};
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};

/// A time limit that only a hang exceeds, however slow the machine is.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);
/// Between two looks at a condition.
pub(super) const POLL: Duration = Duration::from_millis(100);
pub(super) const POLLING: Polling = Polling::every_ms(100, PATIENCE);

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

/// Runs one statement in a new admin session, and returns typed rows.
pub(super) async fn query<T: FromRow + Send + 'static>(
    host: &str,
    sql: &str,
) -> anyhow::Result<Vec<T>> {
    Ok(admin::connect(host).await?.query(sql).await?)
}
