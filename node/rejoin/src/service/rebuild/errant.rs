//! Notices that a former MySQL or MariaDB primary has committed something after the failover, which
//! rules out an automatic rebuild.
//!
//! A restart hides such commits, so a rebuild keeps the old data even if none was seen.

use quorumsql_topology::rejoin::Standing;

use crate::service::config::Product;
use crate::service::{Service, mysql};

/// The file that says whether the server has committed something since its last use.
const HAS_WRITTEN: &str = "has-written.json";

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
}
