//! A tool outside the cluster that promotes PostgreSQL's replicas, which are asynchronous.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::ensure;
use tokio::time::sleep;

use crate::site::{Host, Site};

/// The time for which the tool misses the primary before it promotes. Patroni's default is 30 s.
const DETECTION: Duration = Duration::from_secs(5);
/// The most that a replica lags when the fault strikes.
const LAG: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct OtherTool {
    /// The times from shortly before each fault to its promotion.
    windows: Vec<Range<Instant>>,
    /// The primary that the other servers do not follow yet.
    promoted: Option<Host>,
}

impl OtherTool {
    /// Promotes `replica`, whose primary has just been lost.
    pub(super) async fn promote(&mut self, replica: Host) -> anyhow::Result<()> {
        let struck = Instant::now();
        sleep(DETECTION).await;
        replica.query("SELECT pg_promote()").await?;
        self.windows.push(struck - LAG..Instant::now());
        self.promoted = Some(replica);
        Ok(())
    }

    /// Makes all other servers new replicas of the promoted one.
    pub(super) async fn repair(&mut self, site: &Site) -> anyhow::Result<()> {
        if let Some(primary) = self.promoted.take() {
            for server in site.servers().iter().filter(|server| **server != primary) {
                server.call(&["clone", primary.0]).await?;
            }
        }
        Ok(())
    }

    /// Whether asynchronous replication may lose a write that was acknowledged at this time.
    pub(super) fn may_lose(&self, acknowledged: Instant) -> bool {
        (self.windows.iter()).any(|window| window.contains(&acknowledged))
    }
}

/// Fails unless all replicas are readers, and no alert is left.
pub(super) async fn require_whole(site: &Site) -> anyhow::Result<()> {
    let sql = "SELECT hostname FROM failover_roles WHERE role = 'reader' AND NOT latched";
    let readers = site.cluster.ask(sql).await?.len();
    ensure!(
        readers + 1 == site.servers().len(),
        "not all replicas are readers"
    );
    let status = site.status().await?;
    ensure!(
        status.text("alerts").is_empty(),
        "{}",
        status.text("alerts")
    );
    Ok(())
}
