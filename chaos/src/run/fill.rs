//! Brings the Raft log, its caches and the admin audit to their caps. The workloads alone would
//! take most of an hour for that, and their growth until then would look like a leak.

use std::time::Duration;

use anyhow::Context as _;
use futures::future::try_join_all;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::admin;
use quorumsql_harness::wait::try_eventually;

use super::control::status;
use super::invariants::resources::KEPT_ENTRIES;

/// Enough for the leader to commit in batches.
const WRITERS: usize = 16;
const LIMIT: Duration = Duration::from_secs(25 * 60);

/// Writes as many entries as the log keeps, through the node at `host`.
pub(super) async fn fill_log(host: &str) -> anyhow::Result<()> {
    let end = status(host).await?.applied_index + KEPT_ENTRIES;
    let what = format!("entry {end} of the Raft log");
    // An election ends a write, on a busy machine also without a fault.
    let writer = |_| try_eventually(&what, LIMIT, async || write_until(host, end).await);
    // Each attempt may take the whole limit. The extra second lets a writer report its own error.
    let writers = try_join_all((0..WRITERS).map(writer));
    tokio::time::timeout(LIMIT + Duration::from_secs(1), writers)
        .await
        .with_context(|| format!("the Raft log has not reached entry {end}"))??;
    Ok(())
}

async fn write_until(host: &str, end: u64) -> anyhow::Result<()> {
    let mut session = admin::connect(host).await?;
    while status(host).await?.applied_index < end {
        for number in 0..20 {
            let sql = format!("UPDATE pgsql_query_rules SET comment = {number} WHERE rule_id = 2");
            session.query_drop(sql).await?;
        }
    }
    Ok(())
}
