//! The parts of this node that failover works with.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_dataplane::DataPlane;
use quorumsql_monitor::Monitor;
use quorumsql_raft::Consensus;
use quorumsql_runtime::{LocalOverride, Runtime};
use quorumsql_store::command::ReadLevel;
use quorumsql_topology::promotion::KnownMachines;
use quorumsql_topology::{DomainId, FailoverVariables};

use super::lease::Renewal;
use super::message::{PeerAnswer, PeerCall};

/// The timeout for a call to another member, and for committed state to come into force. Both
/// normally take milliseconds.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
/// The pause before retrying something that needs a leader.
pub(super) const RETRY: Duration = Duration::from_millis(25);

pub(super) struct LocalNode {
    pub(super) id: u64,
    pub(super) consensus: Consensus,
    pub(super) runtime: Arc<Runtime>,
    pub(super) monitor: Monitor,
    pub(super) dataplane: DataPlane,
    /// The number of proposals so far. A leader whose disk has paused takes up its locks again with
    /// the same tokens, and a decision with the id of an earlier one would pass for committed.
    pub(super) proposals: AtomicU64,
    /// The number of decisions that this node has committed, and their total duration.
    pub(super) commits: Mutex<(u64, Duration)>,
    /// The last renewal of this node's route lease.
    pub(super) renewal: Mutex<Option<Renewal>>,
    /// The machines of each domain, as of the last lease.
    pub(super) machines: Mutex<BTreeMap<DomainId, KnownMachines>>,
    /// This node's local overrides that the leader has taken into account.
    pub(super) weighed: Mutex<Vec<LocalOverride>>,
}

impl LocalNode {
    pub(super) fn variables(&self) -> FailoverVariables {
        self.runtime.effective().committed.variables.failover()
    }

    /// Calls another member over the network; `None` if no answer came in time.
    pub(super) async fn call(
        &self,
        to: u64,
        call: &PeerCall,
        timeout: Duration,
    ) -> Option<PeerAnswer> {
        let body = serde_json::to_vec(call).ok()?;
        let answer = self.consensus.call_failover(to, body.into(), timeout);
        serde_json::from_slice(&answer.await?).ok()
    }

    /// The index of the newest failover state that is applied on this node. That state may not be
    /// in force yet.
    pub(super) fn applied_index(&self) -> u64 {
        self.consensus.watch().borrow().failover_index
    }

    /// Waits until this node routes by the failover state of `index`. Returns false after the
    /// timeout.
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

    /// Waits until every decision that was committed before the call is in force on this node.
    /// Returns false if no quorum confirmed that in time.
    pub(super) async fn catch_up(&self) -> bool {
        self.consensus
            .barrier(ReadLevel::Linearizable, PATIENCE)
            .await
            .is_ok()
            && self.in_force(self.applied_index()).await
    }
}
