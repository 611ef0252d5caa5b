//! The wait for the catalog of stored code, which several test programs share.

use quorumsql_harness::nodes::Nodes;

/// Uses the database `demo` in a writer hostgroup, and waits until the node has read its code.
///
/// Until then, statements run on the writer, keep their connections, and are not retried. No other
/// client may hold a connection of the hostgroup.
pub(crate) async fn await_verdict(nodes: &Nodes, node: usize, hostgroup: u32) {
    let first = format!("/* hostgroup={hostgroup} */ SELECT 1");
    nodes.client(node).await.query(&first).await.expect(&first);
    let of_demo = nodes.pick("", "AND database = 'demo'");
    let is_read = format!(
        "SELECT count(*) > 0 FROM stats_{{p}}_sharing \
         WHERE hostgroup = {hostgroup} {of_demo} AND verdict NOT IN ('never read', 'outdated')"
    );
    nodes.await_admin(node, &is_read, "1").await;
    let used = format!(
        "SELECT sum(ConnUsed) FROM stats_{{p}}_connection_pool WHERE hostgroup = {hostgroup}"
    );
    nodes.await_admin(node, &used, "0").await;
}
