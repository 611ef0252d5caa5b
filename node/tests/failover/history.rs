//! The invariant after every fault: no two nodes had different writers at the same index.

use crate::support::Cluster;

/// Asserts that all nodes have applied the same decisions. Each decision begins with the version
/// and the writers of the previous decision, unless the domain is new, and leaves at most one
/// writer. Tokens never fall.
pub(crate) async fn assert_one_history(cluster: &Cluster) {
    let protocol = cluster.protocol;
    let last = cluster.ask("SELECT MAX(seq) FROM failover_decisions").await;
    let applied = format!(
        "FROM failover_decisions WHERE protocol = '{protocol}' AND role_version_after > role_version_before AND seq <= {last}"
    );
    let history = format!(
        "SELECT \"index\", decision_id, role_version_after, writers_after {applied} ORDER BY 1"
    );
    cluster.wait(&history, &cluster.ask(&history).await).await;
    let follows = "json_array_length(writers_after) <= 1 AND token >= LAG(token, 1, 0) OVER w AND (role_version_before = 0 \
        OR role_version_before = LAG(role_version_after) OVER w AND writers_before = LAG(writers_after) OVER w)";
    let all = format!(
        "SELECT MIN(follows) FROM (SELECT {follows} AS follows {applied} WINDOW w AS (ORDER BY \"index\"))"
    );
    assert_eq!(cluster.ask(&all).await, "1", "{}", cluster.report().await);
}
