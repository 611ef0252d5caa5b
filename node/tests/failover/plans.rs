//! A client whose reads reuse their plans, across a change of the writer.

use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::support::Cluster;

/// Repeats a PostgreSQL read on the first node until it reuses its plan. Each answer must be
/// `expected`.
pub(crate) async fn await_reuse(cluster: &Cluster, sql: &str, expected: &str) {
    const REUSES: &str = "SELECT COALESCE(SUM(plan_reuses), 0) FROM stats_pgsql_query_digest";
    let host = cluster.demo.host(cluster.nodes[0]);
    let login = Client::pgsql((&host, 6133), ("demo", "demo"), "demo").await;
    let mut client = login.expect("a login");
    let before = cluster.ask(REUSES).await;
    eventually("a reused plan", PATIENCE, async || {
        for _ in 0..10 {
            assert_eq!(client.values(Form::Text, sql).await, expected);
        }
        cluster.ask(REUSES).await != before
    })
    .await;
}
