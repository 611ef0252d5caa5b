//! The settings with which consensus starts.

use std::{io, net::TcpListener, path::PathBuf, time::Duration};

use crate::{error::StartError, network::seeds::Seeds};

/// The storage engine of the Raft log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogStoreKind {
    /// A sled database, with the added syncs that durability needs.
    #[default]
    Sled,
    /// A single SQLite file.
    Sqlite,
}

/// Raft's timings, which must be the same on all members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timings {
    /// The interval between the leader's heartbeats, which is also the timeout for a heartbeat's
    /// answer.
    pub heartbeat: Duration,
    /// The shortest election timeout. The timeout starts when the leader lease has ended.
    pub election_min: Duration,
    /// The longest election timeout, which is also the length of the leader lease.
    pub election_max: Duration,
    /// The time limit of one flush of the log or one commit of `state.db`. A slower disk suspends
    /// this node's consensus until the disk answers.
    pub storage_timeout: Duration,
}

impl Timings {
    /// How long a leader without a quorum sends nothing. Without this pause, a leader that reaches only one member
    /// keeps the others from electing a new leader. openraft demands at least the lease plus the longest election
    /// timeout.
    pub(crate) fn quiet_period(&self) -> Duration {
        2 * self.election_max
    }
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(200),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(600),
            storage_timeout: Duration::from_secs(5),
        }
    }
}

/// The settings from the bootstrap file that consensus needs.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The node's name.
    pub name: String,
    /// The storage engine of the log.
    pub log_store: LogStoreKind,
    /// Heartbeat, election and storage timeouts.
    pub timings: Timings,
    /// The address on which peers are accepted, e.g. `127.0.0.1:6035`.
    pub peer_listen: String,
    /// The address at which peers reach this node, e.g. `10.0.0.7:6035`.
    pub advertise: String,
    /// The build's version, as reported to other members.
    pub build: String,
    /// If set, the peer port invites empty nodes that have the seeds' secret.
    pub seeds: Option<Seeds>,
}

impl RaftOptions {
    /// Binds the peer port, to ensure that the node is not running and cannot start while its files
    /// are changed.
    pub(crate) fn reserve_peer_port(&self) -> Result<Option<TcpListener>, StartError> {
        match TcpListener::bind(&self.peer_listen) {
            Err(e) if e.kind() == io::ErrorKind::AddrInUse => Err(StartError::Options(format!(
                "the node is running ({} is in use): stop it first",
                self.peer_listen
            ))),
            // Other errors are ignored: the data directory may have been moved to a machine without
            // this address.
            bound => Ok(bound.ok()),
        }
    }
}
