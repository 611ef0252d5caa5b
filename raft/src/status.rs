//! What consensus reports about the cluster and its own log.

/// A member as this node knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus {
    /// Node id.
    pub node_id: u64,
    /// Slot.
    pub slot: u8,
    /// Name.
    pub name: String,
    /// `leader`, `follower`, `candidate`, `learner`; `stopped`: it takes no part in consensus any more; `unreachable`: it was not
    /// heard for three seconds.
    pub role: &'static str,
    /// Whether it votes.
    pub voter: bool,
    /// Address of its peer port.
    pub raft_addr: String,
    /// Its term, as last reported.
    pub term: u64,
    /// Its applied index, as last reported.
    pub applied_index: u64,
    /// Entries behind the furthest known log position.
    pub lag_entries: u64,
    /// Age of the last contact; `None` = this node itself.
    pub contact_ms: Option<u64>,
    /// Its build.
    pub build: String,
    /// The highest feature level that its build knows; 0 = not reported yet.
    pub feature_level: u32,
}

/// The cluster as this node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterStatus {
    /// UUID.
    pub cluster_id: String,
    /// This node.
    pub node_id: u64,
    /// This node's slot.
    pub slot: u8,
    /// This node's name.
    pub name: String,
    /// Current term.
    pub term: u64,
    /// Leader, if one is known and heard.
    pub leader_id: Option<u64>,
    /// Applied index of this node.
    pub applied_index: u64,
    /// What the cluster has; a build may know more, see `upgrade_obstacle`.
    pub feature_level: u32,
    /// Set = the cluster cannot go on to the feature level that this node's build knows, and why.
    pub upgrade_obstacle: Option<String>,
    /// All members, by node id.
    pub members: Vec<MemberStatus>,
    /// Age of the last contact with a leader that has a quorum; `None` = never since the start.
    pub leader_contact_ms: Option<u64>,
    /// Set = writes are refused now, with this text.
    pub read_only_reason: Option<String>,
    /// Set = this node takes no part in consensus any more, and why.
    pub consensus_stopped: Option<String>,
    /// This node's tables differ from those of a majority, or there is no majority.
    pub config_diverged: bool,
    /// Voters.
    pub voters: usize,
    /// Voters that answer, this one included.
    pub voters_reachable: usize,
    /// Messages of leaders, heartbeats among them, that this node has accepted since its start.
    pub leader_messages: u64,
}

/// Size and health of this node's Raft log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogStatus {
    /// Bytes of the entries that are not purged.
    pub bytes: usize,
    /// Entries that are not durable here yet.
    pub unflushed_entries: u64,
    /// Files that the log store wrote outside of what is made durable (sled's `blobs/`); none is expected.
    pub strays: usize,
}
