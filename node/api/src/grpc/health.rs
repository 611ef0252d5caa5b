//! The standard gRPC health service. The overall status is SERVING while the process is up.
//! `quorumsql.admin.v1.ClusterAdmin` is SERVING if a leader was heard within 5 s.

use std::time::Duration;

use quorumsql_proto::admin::cluster_admin_server::ClusterAdminServer;
use quorumsql_raft::Consensus;
use tonic_health::pb::health_server::{Health, HealthServer};

use super::cluster_admin::ClusterAdminService;

/// The longest time since the leader was heard that still counts as SERVING.
const LEADER_CONTACT: Duration = Duration::from_secs(5);

/// The time between two updates of the status.
const INTERVAL: Duration = Duration::from_secs(1);

/// Returns the service, and a future that updates the status for as long as the future is polled.
pub(super) fn service(
    consensus: Consensus,
) -> (HealthServer<impl Health>, impl Future<Output = ()>) {
    let (reporter, service) = tonic_health::server::health_reporter();
    let updates = async move {
        loop {
            let contact = consensus.status().leader_contact_ms;
            if contact.is_some_and(|millis| Duration::from_millis(millis) < LEADER_CONTACT) {
                reporter
                    .set_serving::<ClusterAdminServer<ClusterAdminService>>()
                    .await;
            } else {
                reporter
                    .set_not_serving::<ClusterAdminServer<ClusterAdminService>>()
                    .await;
            }
            quorumsql_tasks::next_beat(INTERVAL).await;
        }
    };
    (service, updates)
}
