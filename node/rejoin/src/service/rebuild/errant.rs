//! Keeps a rebuild from deleting what a former MySQL or MariaDB primary has committed after the
//! failover.
//!
//! A running server can be asked for such commits, but a restart hides them. So a rebuild also saves
//! the binary log, and keeps the old data unless that copy reaches back to the server's last use.

use anyhow::ensure;
use quorumsql_topology::rejoin::Standing;

use crate::discarded::Discarded;
use crate::service::binlog::{self, Position};
use crate::service::config::Product;
use crate::service::host::Host;
use crate::service::{Service, mysql};

/// The file that says whether the server has committed something since its last use.
const HAS_WRITTEN: &str = "has-written.json";
/// The file with the end of the binary log at the server's last use.
const LAST_USE: &str = "binlog-at-last-use.json";

impl Service<'_> {
    pub(super) fn has_written(&self) -> anyhow::Result<bool> {
        self.state.read(HAS_WRITTEN)
    }

    /// Records that a running MySQL or MariaDB has committed something while out of use. Its GTIDs do
    /// not tell such errant transactions from the commits that waited when it was replaced.
    pub(in crate::service) async fn note_writes(&self) -> anyhow::Result<()> {
        let (Product::MariaDb(settings) | Product::Mysql(settings)) = &self.config.product else {
            return Ok(());
        };
        let before = self.has_written()?;
        let after = match self.cluster.standing() {
            Some(Standing::Replica) => false,
            Some(Standing::Replaced | Standing::Exempt | Standing::Unproven) => {
                before || mysql::has_committed_alone(settings).await?
            }
            Some(Standing::Replaceable | Standing::Needed) | None => before,
        };
        if after == before {
            Ok(())
        } else {
            self.state.write(HAS_WRITTEN, &after)
        }
    }

    /// The present end of the binary log, if the server has one.
    pub(in crate::service) fn binlog_end(&self) -> Option<Position> {
        let (Product::MariaDb(settings) | Product::Mysql(settings)) = &self.config.product else {
            return None;
        };
        binlog::end(&Host::new(self.config).ok()?, &settings.binlog_index).ok()
    }

    /// Records `end` if the server is in use. It must be older than the cluster's answer, so that
    /// it cannot be from after a failover.
    pub(in crate::service) fn note_use(&self, end: &Position) -> anyhow::Result<()> {
        if self.cluster.is_in_use() && self.last_use().as_ref() != Some(end) {
            self.state.write_if_room(LAST_USE, end)?;
        }
        Ok(())
    }

    /// Without a readable record, the whole log counts as written since.
    fn last_use(&self) -> Option<Position> {
        self.state.read(LAST_USE).unwrap_or_default()
    }

    /// Saves the end of the binary log. Fails unless that has all commits since the last use.
    pub(super) fn keep_binlog(&self, host: &Host<'_>, id: u64) -> anyhow::Result<()> {
        let (Product::MariaDb(settings) | Product::Mysql(settings)) = &self.config.product else {
            return Ok(());
        };
        let index = &settings.binlog_index;
        // The operator wants no copies, or the server has lost its files.
        if self.config.keep_mib == 0 || !index.try_exists()? {
            return Ok(());
        }
        let discarded = Discarded::new(self.state.path("discarded"), self.config.keep_mib);
        binlog::Copies::new(host, index, &discarded).keep(&format!("rebuild-{id}"))?;
        ensure!(
            binlog::bytes_since(host, index, self.last_use().as_ref())? <= discarded.cap_bytes,
            "it has grown by more than keep_mib since the agent last saw the server in use"
        );
        Ok(())
    }
}
