//! The errors that keep a node from starting.

/// Exit code of a node whose tables a majority contradicts.
pub(crate) const EXIT_DIVERGED: u8 = 79;

/// Why `init`, `join` or `start` failed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// `run` found a directory that belongs to no cluster. A node that lost its disk must not become a new cluster.
    #[error(
        "data directory is empty: run quorumsql init for a new cluster, or quorumsql join to enter one; \
         a member that has lost its disk takes its old place with quorumsql join --replace ID \
         (ask another node: quorumsql ctl status for the ID, quorumsql token create for a token)"
    )]
    Empty,
    /// `init` or `join` found a directory that belongs to a cluster.
    #[error(
        "data directory already belongs to node {node_id} of cluster {cluster_id}, and is left as it is. \
         To add nodes to that cluster, see docs/start/three-nodes.md (a single node needs quorumsql init --advertise HOST). \
         To give up this node and its configuration, stop it and move the directory aside"
    )]
    Formed {
        /// The cluster that the directory belongs to.
        cluster_id: String,
        /// The node that the directory belongs to.
        node_id: u64,
    },
    /// `identity`, log and state disagree.
    #[error("identity of this data directory: {0}")]
    Identity(String),
    /// The node was removed, has lost its log, or shares its id with another data directory.
    #[error("{0}")]
    Removed(String),
    /// The log is damaged before its end.
    #[error(
        "raft log damaged at index {index}: {reason}; remove this member and join it again, or run raft-rebuild on a single node"
    )]
    LogDamaged {
        /// First damaged entry.
        index: u64,
        /// The kind of damage.
        reason: String,
    },
    /// The cluster has gone on to a feature level that this build does not know.
    #[error("{0}")]
    NewerState(String),
    /// An option that this build does not offer, or a value that cannot be right.
    #[error("{0}")]
    Options(String),
    /// This node's tables differ from the cluster's.
    #[error("configuration diverged: {0}")]
    Diverged(String),
    /// Storage failed.
    #[error("storage: {0}")]
    Storage(String),
    /// The log store reports corrupt data. Unlike [`Self::LogDamaged`], no single entry is known.
    #[error(
        "storage: {0}; the log is damaged: remove this member (`quorumsql ctl remove ID` through another node), \
         set its data directory aside and join it again; a cluster's only voter is helped by `quorumsql raft-rebuild`"
    )]
    LogUnreadable(String),
    /// Storage failed because the disk is full, so the files need no repair.
    #[error(
        "the disk of {directory} is full ({cause}). Make room and start the node again: \
         it has lost nothing, and need not be replaced"
    )]
    DiskFull {
        /// The data directory.
        directory: String,
        /// The failed operation and its error.
        cause: String,
    },
    /// Another process holds the log.
    #[error("storage: {0}")]
    LogInUse(String),
    /// The peer port cannot be opened.
    #[error("cannot listen for peers on {address}: {reason}")]
    Listen {
        /// Configured address.
        address: String,
        /// Error of the system.
        reason: String,
    },
    /// A certificate or key is missing or unusable.
    #[error("peer tls: {0}")]
    Tls(String),
    /// The cluster refused, or could not be asked.
    #[error("join: {0}")]
    Join(String),
    /// The file is not a backup, or is damaged.
    #[error("{0}")]
    Backup(String),
    /// openraft did not start.
    #[error("consensus: {0}")]
    Consensus(String),
}

impl StartError {
    pub(crate) fn storage(cause: impl std::fmt::Display) -> Self {
        Self::Storage(cause.to_string())
    }

    /// The process's exit code: 74 (EX_IOERR) for storage, 78 (EX_CONFIG) where an operator must decide, 79 for
    /// diverged tables, and else 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Diverged(_) => EXIT_DIVERGED,
            Self::LogDamaged { .. }
            | Self::Storage(_)
            | Self::LogUnreadable(_)
            | Self::DiskFull { .. }
            | Self::LogInUse(_) => 74,
            Self::Empty
            | Self::Formed { .. }
            | Self::Identity(_)
            | Self::Removed(_)
            | Self::NewerState(_)
            | Self::Options(_) => 78,
            Self::Listen { .. }
            | Self::Tls(_)
            | Self::Join(_)
            | Self::Backup(_)
            | Self::Consensus(_) => 1,
        }
    }
}
