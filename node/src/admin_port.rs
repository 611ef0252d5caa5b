//! Tells the cluster where this node's MySQL admin port is. The rows of `proxysql_servers` follow from it.

use std::net::SocketAddr;
use std::sync::Arc;

use quorumsql_raft::Consensus;

use crate::config::ListenSection;
use crate::runtime::Runtime;
use crate::{grpc, interfaces};

/// Writes this node's rows of `node_overrides` where they differ from its bootstrap file.
pub(crate) async fn report(listen: ListenSection, consensus: Consensus, runtime: Arc<Runtime>) {
    let is_open = listen.admin_mysql.parse().is_ok_and(|address: SocketAddr| !grpc::is_loopback(address.ip()));
    let requires_tls = (is_open && !listen.allow_insecure).to_string();
    let mut changes = runtime.watch();
    for (name, value, without_row) in
        [("admin-mysql_ifaces", listen.admin_mysql, None), ("admin-mysql_requires_tls", requires_tls, Some("false"))]
    {
        // A node that has just joined has no variables yet, and a cluster at level 3 lacks the second one.
        if changes.wait_for(|now| now.committed.variables.get(name).is_some()).await.is_err() {
            return;
        }
        let effective = runtime.effective();
        let row = effective.committed.overrides.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str());
        if row.or(without_row) != Some(&value) {
            interfaces::seed(&consensus, name, &value).await;
        }
    }
}
