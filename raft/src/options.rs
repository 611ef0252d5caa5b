//! The settings with which consensus starts.

use std::{io, net::TcpListener, path::PathBuf, time::Duration};

use crate::{error::StartError, network::seeds::Seeds};

/// Where the Raft log lives.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogStoreKind {
    /// A sled database, with the added syncs that make it durable.
    #[default]
    Sled,
    /// One SQLite file.
    Sqlite,
}

/// Timings that must agree in a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timings {
    /// Interval of the leader's heartbeats, and the time that their answers may take. openraft wakes five times in it.
    pub heartbeat: Duration,
    /// Shortest election timeout. It begins when the leader lease has ended.
    pub election_min: Duration,
    /// Longest election timeout; also the leader lease.
    pub election_max: Duration,
    /// One durable point of the log may take this long; then this node's consensus stops.
    pub storage_timeout: Duration,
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

/// Facts of the bootstrap file that consensus needs.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The node's name.
    pub name: String,
    /// Log store.
    pub log_store: LogStoreKind,
    /// Timings.
    pub timings: Timings,
    /// Where peers are accepted, e.g. `127.0.0.1:6035`.
    pub peer_listen: String,
    /// How peers reach this node, e.g. `10.0.0.7:6035`.
    pub advertise: String,
    /// Build shown to others.
    pub build: String,
    /// With them, the peer port invites empty nodes that have the secret.
    pub seeds: Option<Seeds>,
}

impl RaftOptions {
    /// Takes the peer port, so that the node neither runs nor starts while its files are worked on.
    pub(crate) fn keep_stopped(&self) -> Result<Option<TcpListener>, StartError> {
        match TcpListener::bind(&self.peer_listen) {
            Err(e) if e.kind() == io::ErrorKind::AddrInUse => Err(StartError::Options(format!(
                "the node is running ({} is in use): stop it first",
                self.peer_listen
            ))),
            // The directory may be on another machine by now.
            bound => Ok(bound.ok()),
        }
    }
}
