//! The parts of this node that failover works with.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_dataplane::DataPlane;
use quorumsql_monitor::Monitor;
use quorumsql_raft::Consensus;
use quorumsql_runtime::{LocalOverride, Runtime};
use quorumsql_store::command::ReadLevel;
use quorumsql_topology::FailoverVariables;

use super::lease::Renewal;

/// For a call to another member, and for committed state to come into force. Either takes milliseconds.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
/// Before something is tried again that needs a leader.
pub(super) const RETRY: Duration = Duration::from_millis(25);

/// This node.
pub(super) struct LocalNode {
    pub(super) id: u64,
    pub(super) consensus: Consensus,
    pub(super) runtime: Arc<Runtime>,
    pub(super) monitor: Monitor,
    pub(super) dataplane: DataPlane,
    /// Decisions that it committed, and how long that took in all.
    pub(super) commits: Mutex<(u64, Duration)>,
    /// Its route lease.
    pub(super) renewal: Mutex<Option<Renewal>>,
    /// Its local overrides from which the holder has drawn its conclusions.
    pub(super) weighed: Mutex<Vec<LocalOverride>>,
}

impl LocalNode {
    pub(super) fn variables(&self) -> FailoverVariables {
        self.runtime.effective().committed.variables.failover()
    }

    /// Index of the newest failover state that is applied here; it may not be in force yet.
    pub(super) fn applied_index(&self) -> u64 {
        self.consensus.watch().borrow().failover_index
    }

    /// Waits until this node routes by the failover state of `index`; `false` = it does not in time.
    pub(super) async fn in_force(&self, index: u64) -> bool {
        let mut effective = self.runtime.watch();
        matches!(
            tokio::time::timeout(
                PATIENCE,
                effective.wait_for(|effective| effective.states.index >= index)
            )
            .await,
            Ok(Ok(_))
        )
    }

    /// Waits until every decision that was committed before the call is in force here; `false` = no quorum confirmed that in time.
    pub(super) async fn catch_up(&self) -> bool {
        self.consensus
            .barrier(ReadLevel::Linearizable, PATIENCE)
            .await
            .is_ok()
            && self.in_force(self.applied_index()).await
    }
}
