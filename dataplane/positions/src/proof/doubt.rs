//! The reasons why a replica's position proves nothing, with their remedies.

/// Why a replica's position proves nothing. The text is a clause.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Doubt {
    /// The writer has no binary log or no GTIDs, or the monitor cannot ask.
    #[error("the monitor can read no position on the primary that writes move")]
    NoWriterPosition,
    /// The replica has no position, or a position of another kind.
    #[error("the monitor can read no position on the replica to compare with the primary's")]
    NoReplicaPosition,
    /// The system identifiers or Galera's UUIDs differ.
    #[error("the replica belongs to another cluster than the primary")]
    OtherCluster,
    /// No source has accepted the replica's history as a part of its own.
    #[error("the replica receives from no source, so it may be on another branch of history")]
    Detached,
    /// PostgreSQL's timelines differ.
    #[error("the replica is on another timeline than the primary")]
    OtherTimeline,
    /// A MariaDB writer has two candidates for the last transaction of a domain.
    #[error("the primary's gtid_slave_pos is ahead of its binary log, so its last GTID is unknown")]
    Unordered,
    /// The replica has positions that the writer has yet to give to other commits.
    #[error("the replica has been ahead of the primary, so it is on another branch of history")]
    Ahead,
    /// The replica has more of a third server's transactions than the writer.
    #[error("the replica has GTIDs that the primary lacks, so it is on another branch of history")]
    Diverged,
    /// The description of a server, and the name of its filter.
    #[error("{0} has the replication filter {1}")]
    Filtered(&'static str, String),
    /// The description of a server whose filters are unknown.
    #[error("the monitor may not see whether {0} has a replication filter")]
    HiddenFilters(&'static str),
    /// PostgreSQL hides a fact from the monitor.
    #[error("the monitor may not see the timeline or the system identifier")]
    HiddenHistory,
    /// The way from the writer to the replica is unknown.
    #[error("the replica follows another source than the primary, whose filters are unknown")]
    OtherSource,
}

impl Doubt {
    /// Whether there are no positions to compare, which is normal for some kinds of server.
    pub fn lacks_position(&self) -> bool {
        matches!(self, Self::NoWriterPosition | Self::NoReplicaPosition)
    }

    /// The operator's remedy, in whole sentences.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::NoWriterPosition | Self::NoReplicaPosition => {
                "Positions need the monitor's login, and log_bin with GTIDs, Galera or streaming \
                 replication. Without them, give read_consistency eventual to reads that may be stale."
            }
            Self::Detached => "Start replication from the primary.",
            Self::OtherCluster | Self::OtherTimeline | Self::Ahead | Self::Diverged => {
                "Make the replica follow the primary; rebuild it if their data differ."
            }
            Self::Unordered => {
                "If this lasts beyond the next write, and the primary replicates from no server, run \
                 there: SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos."
            }
            Self::Filtered(..) => {
                "Remove the filter and rebuild the replica. If no read needs the filtered data, \
                 list the replica in vouched_replicas (docs/configure/read-write-split.md)."
            }
            Self::HiddenFilters(_) => {
                "Grant the monitor REPLICA MONITOR and BINLOG MONITOR on MariaDB, or REPLICATION \
                 CLIENT on MySQL."
            }
            Self::HiddenHistory => {
                "Grant the monitor pg_monitor, and EXECUTE on pg_control_system()."
            }
            Self::OtherSource => {
                "Point the replica at the primary, add its source as a reader, or list the replica \
                 in vouched_replicas (docs/configure/read-write-split.md)."
            }
        }
    }
}
