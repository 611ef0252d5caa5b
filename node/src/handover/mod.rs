//! Restarts the binary without refusing a connection.
//!
//! ```text
//! old process (`successor`)                        new process (`predecessor`)
//! starts the new one                   ◄─ Hello ─  has read its bootstrap file and certificates
//! shares its sockets              ─ Inheritance ─► binds the addresses that are new
//! answers the operator              ◄─ Prepared ─  holds every listener, or says why not
//! leaves consensus, still serves  ─ Inheritance ─► opens the data directory, probes the servers
//! follows state.db and the lease      ◄─ Update ─  accepts on the same sockets
//! stops accepting, drains             ─ InForce ─► acknowledges a decision only when both obey it
//! ```
//!
//! Until `Prepared`, a failure changes nothing. After a later failure, the old process starts its
//! own build with its own bootstrap settings.
//!
//! The cluster sees the two processes as one member. The messages pass between different builds, so
//! a new field needs a default.

mod offer;
mod predecessor;
mod sockets;
mod successor;

use quorumsql_failover::Renewal;
use quorumsql_runtime::LocalOverride;
use serde::{Deserialize, Serialize};

use self::offer::Offer;
pub(crate) use self::{
    offer::hold_listeners,
    predecessor::Predecessor,
    sockets::{Sockets, Wanted},
    successor::Successor,
};

#[derive(Serialize, Deserialize)]
struct Hello {
    build: String,
    /// The highest feature level that the new process knows.
    level: u32,
}

/// Passes the listening sockets: one is attached for each address.
#[derive(Serialize, Deserialize)]
struct Inheritance {
    addresses: Vec<String>,
    /// Asks for [`Prepared`]. Without an offer, the data directory is free.
    #[serde(default)]
    offer: Option<Offer>,
}

/// Whether the new process can take over.
#[derive(Serialize, Deserialize)]
struct Prepared(Result<(), String>);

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
