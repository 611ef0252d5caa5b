//! The status of the cluster and of this node's log.

use std::{net::IpAddr, time::Duration};

/// This node's view of a member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberStatus {
    /// The member's id.
    pub node_id: u64,
    /// The number that identifies the member inside connection ids.
    pub slot: u8,
    /// The member's name.
    pub name: String,
    /// `leader`, `follower`, `candidate`, `learner`, `stopped` (the member takes no part in
    /// consensus) or `unreachable` (not heard for three seconds). A satellite has `satellite`
    /// instead of `learner`, and `absent` instead of `unreachable`.
    pub role: &'static str,
    /// Whether the member votes.
    pub voter: bool,
    /// The address of the member's peer port.
    pub raft_addr: String,
    /// The member's term, as last reported.
    pub term: u64,
    /// The member's applied index, as last reported.
    pub applied_index: u64,
    /// Entries behind the furthest known log position.
    pub lag_entries: u64,
    /// Age of the last contact; `None` = this node itself.
    pub contact_ms: Option<u64>,
    /// The version of the member's build.
    pub build: String,
    /// The highest feature level that the member's build knows; 0 = the member is still starting.
    pub feature_level: u32,
    /// The transport's error for this node's last call to the member; empty if the call was answered.
    pub last_error: String,
    /// For how long the member has neither applied an entry nor received a snapshot; 0 for this node.
    pub unchanged_ms: u64,
    /// The address from which a second process with the member's identity calls.
    pub second_process: Option<IpAddr>,
    /// The name in the member's bootstrap file, if that differs from `name`.
    pub ignored_name: Option<String>,
    /// The advertised address in the member's bootstrap file, if that differs from `raft_addr`.
    pub ignored_addr: Option<String>,
}

impl MemberStatus {
    /// Whether the member is a satellite that is not heard, which is no fault.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.role == "absent"
    }
}

/// This node's view of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterStatus {
    /// The cluster's UUID.
    pub cluster_id: String,
    /// This node's id.
    pub node_id: u64,
    /// This node's slot.
    pub slot: u8,
    /// This node's name.
    pub name: String,
    /// Current term.
    pub term: u64,
    /// The leader, if one is known and was heard recently.
    pub leader_id: Option<u64>,
    /// Applied index of this node.
    pub applied_index: u64,
    /// The cluster's feature level. A build may know a higher one; see `upgrade_obstacle`.
    pub feature_level: u32,
    /// The reason why the cluster cannot be upgraded to the feature level of this node's build, if
    /// any.
    pub upgrade_obstacle: Option<String>,
    /// All members, by node id.
    pub members: Vec<MemberStatus>,
    /// Age of the last contact with a leader that has a quorum; `None` = never since the start.
    pub leader_contact_ms: Option<u64>,
    /// The error with which writes are refused at present, if any.
    pub read_only_reason: Option<String>,
    /// The reason why this node's consensus has stopped or is suspended, if any.
    pub consensus_stopped: Option<String>,
    /// Why this node neither votes nor leads for a while; `None` once consensus has stopped for good.
    pub abstention: Option<Abstention>,
    /// This node's tables differ from the majority's, or no version of the tables has a majority.
    pub config_diverged: bool,
    /// Why load balancers must drop this node: its tables do not follow the cluster's, and waiting for a leader or a
    /// disk will not change that.
    pub unfit_for_clients: Option<String>,
    /// The number of voters.
    pub voters: usize,
    /// The number of voters that answer, including this node.
    pub voters_reachable: usize,
    /// The number of messages from leaders, including heartbeats, that this node has accepted since
    /// its start.
    pub leader_messages: u64,
}

impl ClusterStatus {
    /// The members from which an answer is expected: all but absent satellites.
    #[must_use]
    pub fn expected_members(&self) -> Vec<MemberStatus> {
        let expected = self.members.iter().filter(|member| !member.is_absent());
        expected.cloned().collect()
    }
}

/// Size and health of this node's Raft log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogStatus {
    /// Bytes of the entries that are not purged.
    pub bytes: usize,
    /// Entries that are not durable here yet.
    pub unflushed_entries: u64,
    /// The number of files that the log store wrote but does not flush (sled's `blobs/`). Should be
    /// 0.
    pub strays: usize,
}

/// Why a node neither votes nor leads for a while. Each cause ends without a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Abstention {
    /// The disk has not answered within this time.
    #[error("a flush to the disk takes longer than {} ms", .0.as_millis())]
    SlowDisk(Duration),
    /// The voters keep to another process with this node's identity.
    #[error("another process is this member, and this one runs on a copy of its data directory")]
    SecondProcess,
    /// The node had acknowledged its log up to this index, and has lost a part.
    #[error("the data directory went back in time: its log was acknowledged up to index {0}")]
    Reverted(u64),
}

impl Abstention {
    /// Whether the node's tables may lack changes that the cluster believes to be in force there.
    #[must_use]
    pub fn is_outdated_copy(self) -> bool {
        matches!(self, Self::SecondProcess | Self::Reverted(_))
    }
}
