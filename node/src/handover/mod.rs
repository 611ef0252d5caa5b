//! Restarts the binary without refusing a connection.
//!
//! ```text
//! old process (`successor`)                        new process (`predecessor`)
//! starts the new one                   ◄─ Hello ─  has read its bootstrap file and certificates
//! leaves consensus, still serves  ─ Inheritance ─► opens the data directory, probes the servers
//! follows state.db and the lease      ◄─ Update ─  accepts on the same sockets
//! stops accepting, drains             ─ InForce ─► acknowledges a decision only when both obey it
//! ```
//!
//! The cluster sees the two processes as one member. The messages pass between different builds, so
//! a new field needs a default.

pub(crate) mod channel;
mod predecessor;
mod sockets;
mod successor;

use quorumsql_failover::Renewal;
use quorumsql_runtime::LocalOverride;
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    predecessor::Predecessor,
    sockets::{LentSockets, Sockets},
    successor::Successor,
};

#[derive(Serialize, Deserialize)]
struct Hello {
    build: String,
    /// The highest feature level that the new process knows.
    level: u32,
}

/// Tells the new process that the data directory is free. One listening socket is attached for each
/// address.
#[derive(Serialize, Deserialize)]
struct Inheritance {
    addresses: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Update {
    /// The new process accepts on all its ports.
    serving: bool,
    runtime_index: u64,
    failover_index: u64,
    renewal: Option<Renewal>,
    overrides: Vec<LocalOverride>,
}

/// The index of the failover state by which the old process routes.
#[derive(Serialize, Deserialize)]
struct InForce(u64);
