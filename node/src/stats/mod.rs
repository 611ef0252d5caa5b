//! What this node counts and sees, under ProxySQL's names (admin-tables.md 7 to 10, docs/statistics.md).
//!
//! ```text
//! data plane, monitor, process ─► figures ─┬─► tables ─► admin SQL
//!                                          ├─► /metrics
//! other nodes ─► members ─► tables         └─► sampler ─► history (stats.db)
//! ```
//! Nothing here is replicated. What is not measured is absent or NULL.

pub(crate) mod audit;
pub(crate) mod checksums;
pub(crate) mod figures;
pub(crate) mod history;
pub(crate) mod members;
mod processes;
pub(crate) mod sampler;
pub(crate) mod spelling;
pub(crate) mod tables;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use quorumsql_dataplane::DataPlane;
use quorumsql_dataplane::config::{HostgroupId, Protocol, ServerAddress};
use quorumsql_dataplane::stats::PoolRow;
use quorumsql_raft::Consensus;
use tokio::runtime::Handle;

use crate::dumps::Dumps;
use crate::lifecycle::Lifecycle;
use crate::monitor::Monitor;
use crate::stats::audit::Audit;
use history::HistoryFile;

/// Both, in the order of [`Protocol::index`].
pub(crate) const PROTOCOLS: [Protocol; 2] = [Protocol::Mysql, Protocol::Pgsql];

/// The sources of all statistics of this node.
pub(crate) struct Statistics {
    consensus: Consensus,
    dataplane: DataPlane,
    monitor: Monitor,
    life: Arc<Lifecycle>,
    /// The control plane's runtime.
    control: Handle,
    /// The pools of each protocol when their `_reset` table was read last. The counters themselves go on, for `/metrics`.
    pools_at_reset: [Mutex<BTreeMap<(HostgroupId, ServerAddress), PoolRow>>; 2],
    pub(crate) history: HistoryFile,
    pub(crate) dumps: Dumps,
    /// Logins and commands on this node. Other members ask for them; stats accounts do not see them.
    pub(crate) audit: Audit,
}

impl Statistics {
    /// Answers the other members from now on. Call it on the control plane's runtime.
    pub(crate) fn start(
        consensus: Consensus,
        dataplane: DataPlane,
        monitor: Monitor,
        life: Arc<Lifecycle>,
        data_dir: &Path,
    ) -> Arc<Self> {
        let (control, history) = (
            Handle::current(),
            HistoryFile::new(data_dir.join("stats.db"), tables::history_tables()),
        );
        let statistics = Arc::new(Self {
            consensus,
            dataplane,
            monitor,
            life,
            control,
            pools_at_reset: Default::default(),
            history,
            dumps: Dumps::new(data_dir),
            audit: Audit::default(),
        });
        statistics.answer_members();
        statistics
    }
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}
