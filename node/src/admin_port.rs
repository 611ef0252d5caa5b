//! Tells the cluster the address of this node's MySQL admin port. The rows of `proxysql_servers`
//! are derived from these addresses.

use std::sync::Arc;

use quorumsql_host::config::ListenSection;
use quorumsql_raft::Consensus;
use quorumsql_runtime::Runtime;

use crate::interfaces;

/// Writes this node's rows of `node_overrides` where they differ from the bootstrap file.
pub(crate) async fn report(listen: ListenSection, consensus: Consensus, runtime: Arc<Runtime>) {
    let requires_tls = listen.demands_tls(&listen.admin_mysql).to_string();
    let mut changes = runtime.watch();
    for (name, value, without_row) in [
        ("admin-mysql_ifaces", listen.admin_mysql, None),
        ("admin-mysql_requires_tls", requires_tls, Some("false")),
    ] {
        // A node that has just joined has no variables yet.
        if changes
            .wait_for(|now| now.committed.variables.get(name).is_some())
            .await
            .is_err()
        {
            return;
        }
        if interfaces::row(&runtime, name).as_deref().or(without_row) != Some(&value) {
            interfaces::seed(&consensus, name, &value).await;
        }
    }
}
